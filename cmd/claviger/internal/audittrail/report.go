package audittrail

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// maxFindings limits the findings of each kind that a report lists. Its counts include the others.
const maxFindings = 20

// report is the result of 'claviger audit verify'. It counts lines, so a repeated line counts twice.
type report struct {
	Verified    int    `json:"verified"`
	Unpublished int    `json:"unpublished"`
	Wrong       int    `json:"wrong"`
	Missing     uint64 `json:"missing"` // numbers that neither a line nor a gap accounts for
	Refusals    int    `json:"refusals"`
	Gaps        int    `json:"gaps"`

	Policies     []*savedTrail `json:"policies,omitempty"`
	Findings     []finding     `json:"findings,omitempty"`
	MoreFindings int           `json:"more_findings,omitempty"`
}

type finding struct {
	Line   int    `json:"line"` // of the file
	Kind   string `json:"kind"`
	Detail string `json:"detail"`
}

// savedTrail is what a file has of one policy's trail.
type savedTrail struct {
	Name  string `json:"policy"`
	ID    api.ID `json:"policy_id"`
	First uint64 `json:"first"` // the number of the oldest release
	Last  uint64 `json:"last"`

	releases []savedRelease
	evicted  []api.AuditGap
}

type savedRelease struct {
	line                int
	epoch, leaf, number uint64
}

func (r *report) addFinding(n int, kind, detail string) {
	listed := 0
	for _, f := range r.Findings {
		if f.Kind == kind {
			listed++
		}
	}
	if listed == maxFindings {
		r.MoreFindings++
		return
	}
	r.Findings = append(r.Findings, finding{Line: n, Kind: kind, Detail: detail})
}

func (r *report) addWrong(n int, detail string) {
	r.Wrong++
	r.addFinding(n, "WRONG", detail)
}

func (r *report) trailOf(l line) *savedTrail {
	for _, t := range r.Policies {
		if t.ID == l.PolicyID {
			return t
		}
	}
	t := &savedTrail{Name: l.Policy, ID: l.PolicyID}
	r.Policies = append(r.Policies, t)
	return t
}

// addGap lists a gap among the releases, because anybody can write one in place of a line.
func (r *report) addGap(n int, l line) {
	r.Gaps++
	switch {
	case l.Reason == api.GapEvicted:
		evicted := api.AuditGap{Reason: l.Reason, First: l.First, Last: l.Last}
		t := r.trailOf(l)
		t.evicted = append(t.evicted, evicted)
		r.addFinding(n, "gap", describeGap(evicted))
	case l.Node == "" && l.Reason != gapNodeSilent: // an outage only delays key releases
		r.addFinding(n, "gap", l.Detail)
	}
}

func (r *report) addRelease(n int, l line) {
	t := r.trailOf(l)
	if t.Name != l.Policy {
		r.addWrong(n, fmt.Sprintf("it calls the policy %q, but an earlier line calls it %q", l.Policy, t.Name))
	}
	t.releases = append(t.releases, savedRelease{line: n, epoch: l.Epoch, leaf: *l.Leaf, number: l.Number})
}

// checkNumbers checks that the numbers rise by one in the order of the log. Only a recovery can set them back.
func (t *savedTrail) checkNumbers(r *report) {
	if len(t.releases) == 0 {
		return
	}
	slices.SortFunc(t.evicted, func(a, b api.AuditGap) int { return cmp.Compare(a.First, b.First) })
	slices.SortStableFunc(t.releases, func(a, b savedRelease) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.leaf, b.leaf)) })
	previous := t.releases[0]
	t.First = previous.number
	for _, next := range t.releases[1:] {
		inOrder := cmp.Compare(next.number, previous.number) == cmp.Compare(next.leaf, previous.leaf)
		if next.epoch == previous.epoch && !inOrder {
			r.addWrong(next.line, fmt.Sprintf("its number contradicts that of line %d", previous.line))
		} else if expected := t.skipEvicted(previous.number + 1); next.number > expected {
			r.Missing += next.number - expected
			r.addFinding(next.line, "missing", fmt.Sprintf("key releases %d to %d should come before it", expected, next.number-1))
		}
		previous = next
	}
	t.Last = previous.number
}

// skipEvicted returns the first number from the given one that lies in no gap.
func (t *savedTrail) skipEvicted(number uint64) uint64 {
	for _, g := range t.evicted {
		if g.First <= number && number <= g.Last {
			number = g.Last + 1
		}
	}
	return number
}

func (r *report) printText(w io.Writer) {
	rows := cli.Rows{W: w}
	for _, f := range r.Findings {
		rows.Add(f.Kind, "line %d: %s", f.Line, f.Detail)
	}
	if r.MoreFindings > 0 {
		rows.Add("", "and %d more", r.MoreFindings)
	}
	for _, t := range r.Policies {
		rows.Add("policy", "%s, called %q, numbers %d to %d", t.ID, t.Name, t.First, t.Last)
	}
	rows.Add("verified", "%s", cli.Count(r.Verified, "key release"))
	if r.Refusals+r.Gaps > 0 {
		rows.Add("not provable", "%s of refusals, and %s", cli.Count(r.Refusals, "line"), cli.Count(r.Gaps, "gap"))
	}
}

// verdict treats an unpublished line as a failure, because an invented line can name a leaf beyond the end of the log.
func (r *report) verdict(partial bool) error {
	switch {
	case r.Wrong > 0:
		return fmt.Errorf("the file has %s", cli.Count(r.Wrong, "WRONG line"))
	case r.Unpublished > 0:
		return fmt.Errorf("the published log lacks %s: repeat the check after the next 'claviger log publish'.\n"+
			"A line that stays unpublished was lost in a recovery, or is not genuine", cli.Count(r.Unpublished, "key release"))
	case r.Missing > 0 && !partial:
		return fmt.Errorf("the file lacks %s; if you have selected its lines, as with --name, add --partial", cli.Count(r.Missing, "key release"))
	case r.Verified == 0:
		return errors.New("the file has no key release, so nothing was verified")
	}
	return nil
}
