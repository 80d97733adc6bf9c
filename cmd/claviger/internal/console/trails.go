package console

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/audittrail"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// trailBudget is how long one refresh asks for further pages. A trail can be read only from its start, so long trails take several
// refreshes at first.
const trailBudget = 5 * time.Second

// maxTrailEvents is how many releases and how many refusals of each policy the console remembers for its filter.
const maxTrailEvents = 1000

// trails holds the ends of the audit trails of the teams' policies.
type trails struct {
	mu       sync.Mutex // held during a whole refresh
	byPolicy map[api.ID]*trailTail
}

// trailTail is the end of one audit trail. Its lists are bounded, and have the newest element last.
type trailTail struct {
	policy  api.PolicyLine
	source  audittrail.Trail   // without Client and Now
	history buildmatch.History // as of the last visit
	cursor  string
	visited time.Time
	denied  bool   // the key is not an approver's; asked again only after the policy has changed
	problem string // why the last refresh has not reached the end

	releases, refusals []trailEvent
	gaps               []audittrail.Line
}

// trailEvent is a key release, or a number of equal refusals.
type trailEvent struct {
	trailSubject
	Time  time.Time `json:"time"`
	Count uint64    `json:"count,omitempty"`

	// These depend on the policy's present state, so only a view has them.
	namedBuild
	Command string `json:"command,omitempty"` // see copyCommands

	measurements api.Build
}

// trailSubject is what equal refusals have in common.
type trailSubject struct {
	Policy   string   `json:"policy"`
	PolicyID api.ID   `json:"policy_id"`
	Request  string   `json:"request"`
	Build    string   `json:"build"` // its id, as in 'claviger audit'
	Machine  api.ID   `json:"machine"`
	Code     api.Code `json:"code,omitempty"`
	Means    string   `json:"means,omitempty"`
	Clauses  string   `json:"clauses,omitempty"`
}

// trailsView is the audit trails on the page. Gaps and Unread map a text to the policies that it concerns.
type trailsView struct {
	Readable int                 `json:"readable"` // how many policies have not denied the key
	Complete []string            `json:"complete"` // the policies whose trails were read to their end
	Releases []trailEvent        `json:"releases"`
	Refusals []trailEvent        `json:"refusals"`
	Gaps     map[string][]string `json:"gaps"`
	Unread   map[string][]string `json:"unread"`
}

// getTrails reads what is new in the trails, and returns their newest lines.
func (r *consoleReader) getTrails(req *http.Request) (any, error) {
	filter := filterOf(req)
	r.trails.mu.Lock()
	defer r.trails.mu.Unlock()
	if err := r.listTrails(req.Context()); err != nil {
		return nil, err
	}
	tails := slices.SortedFunc(maps.Values(r.trails.byPolicy), func(a, b *trailTail) int { return a.visited.Compare(b.visited) })
	if len(tails) == 0 {
		return viewOfTrails(nil, filter), nil
	}
	target, err := r.Cluster.Open()
	if err != nil {
		return nil, err
	}
	err = r.Cluster.Call(req.Context(), target, nil, func(ctx context.Context, c *client.Client) error {
		deadline := time.Now().Add(trailBudget)
		for _, tail := range tails {
			source := tail.source
			source.Client = c
			source.Now = target.Now
			if !tail.denied {
				tail.recordOutcome(tail.readToEnd(ctx, source, deadline))
			}
		}
		return nil
	})
	view := viewOfTrails(tails, filter)
	if r.simulated && len(view.Refusals) > 0 {
		copyCommands(view.Refusals, r.readEvents(req.Context()).Refusals)
	}
	return view, err
}

// listTrails makes r.trails match the teams' present policies.
func (r *consoleReader) listTrails(ctx context.Context) error {
	listed := map[api.ID]*trailTail{}
	for _, team := range r.teams {
		policies, err := r.List(ctx, team)
		if err != nil {
			return err
		}
		statement, signature, err := r.Session(ctx, team) // once for all policies, because each call attests a node
		if err != nil {
			return err
		}
		session := func(context.Context, string) (string, []byte, error) { return statement, signature, nil }
		for _, p := range policies {
			tail := r.trails.byPolicy[p.ID]
			if tail == nil || (tail.denied && tail.policy.Accepted != p.Accepted) {
				tail = &trailTail{}
			}
			tail.policy = p
			tail.source = audittrail.Trail{Policy: p.ID.String(), Session: session}
			listed[p.ID] = tail
		}
	}
	r.trails.byPolicy = listed
	return nil
}

var errTrailBehind = errors.New("the console is still reading, so newer lines may be missing")

func (t *trailTail) readToEnd(ctx context.Context, source audittrail.Trail, deadline time.Time) error {
	if time.Now().After(deadline) {
		return errTrailBehind
	}
	t.visited = time.Now()
	pager, err := source.Open(ctx)
	if err != nil {
		return err
	}
	t.history = pager.History()
	for {
		page, err := pager.Read(ctx, t.cursor)
		if err != nil {
			return err
		}
		t.addPage(page)
		if !page.More {
			return nil
		}
		if time.Now().After(deadline) {
			return errTrailBehind
		}
	}
}

func (t *trailTail) recordOutcome(err error) {
	switch {
	case err == nil:
		t.problem = ""
	case isNoApprover(err):
		*t = trailTail{policy: t.policy, denied: true, problem: "only a policy's approvers may read its audit trail"}
	case errors.Is(err, audittrail.ErrCursor): // the cluster continues another history
		*t = trailTail{policy: t.policy, problem: errTrailBehind.Error()}
	default:
		t.problem = cli.Plain(fmt.Sprintf("%.*s", maxReasonText, err))
	}
}

// isNoApprover reports whether the cluster has refused a read because its signer is not one of the policy's approvers.
func isNoApprover(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && problem.Code == api.CodeStatement && problem.Stage == "signatures"
}

func (t *trailTail) addPage(page audittrail.Page) {
	t.cursor = page.Next
	for _, l := range keepLast(page.Lines, maxTrailEvents) {
		t.releases = keepLast(append(t.releases, trailEventOf(l)), maxTrailEvents)
	}
	for _, l := range page.Refusals {
		e := trailEventOf(l)
		if at := slices.IndexFunc(t.refusals, func(old trailEvent) bool { return old.trailSubject == e.trailSubject }); at >= 0 {
			e.Count += t.refusals[at].Count
			e.Time = latest(e.Time, t.refusals[at].Time)
			t.refusals = slices.Delete(t.refusals, at, at+1)
		}
		t.refusals = keepLast(append(t.refusals, e), maxTrailEvents)
	}
	t.gaps = slices.DeleteFunc(t.gaps, audittrail.Line.IsOutage)
	t.gaps = keepLast(append(t.gaps, page.Gaps...), maxEvents)
}

func keepLast[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

// selectEvents returns the newest events of one of the tail's lists that pass a filter, with the standing of their builds.
func (t *trailTail) selectEvents(list []trailEvent, filter eventFilter) (selected []trailEvent) {
	if !filter.selectsPolicy(t.policy.Name) {
		return nil
	}
	known := map[string]namedBuild{}
	for _, e := range slices.Backward(list) {
		key := fmt.Sprint(e.measurements)
		if _, ok := known[key]; !ok {
			known[key] = nameBuild(t.history, buildmatch.OfRecord(e.measurements))
		}
		e.namedBuild = known[key]
		hashes := []string{e.id, e.Build}
		for _, register := range buildmatch.Registers(e.measurements) {
			hashes = append(hashes, register.Value)
		}
		if !filter.selectsBuild(e.name, hashes...) {
			continue
		}
		selected = append(selected, e)
		if len(selected) == maxEvents {
			break
		}
	}
	slices.Reverse(selected)
	return selected
}

func trailEventOf(l audittrail.Line) trailEvent {
	return trailEvent{Time: l.Time, Count: l.Count, measurements: l.Build, trailSubject: trailSubject{
		Policy:   l.Policy,
		PolicyID: l.PolicyID,
		Request:  sanitizeText(l.Request(), maxReasonText),
		Build:    l.BuildID,
		Machine:  l.Machine,
		Code:     l.Code,
		Means:    keyRefusals[l.Code],
		Clauses:  explainClauses(l.Clauses),
	}}
}

func viewOfTrails(tails []*trailTail, filter eventFilter) trailsView {
	view := trailsView{Complete: []string{}, Gaps: map[string][]string{}, Unread: map[string][]string{}}
	slices.SortFunc(tails, func(a, b *trailTail) int { return strings.Compare(a.policy.Name, b.policy.Name) })
	for _, t := range tails {
		if !t.denied {
			view.Readable++
		}
		if t.problem != "" {
			view.Unread[t.problem] = append(view.Unread[t.problem], t.policy.Name)
		} else {
			view.Complete = append(view.Complete, t.policy.Name)
		}
		for _, gap := range t.gaps {
			detail := sanitizeText(gap.Detail, maxReasonText)
			view.Gaps[detail] = slices.Compact(append(view.Gaps[detail], t.policy.Name))
		}
		view.Releases = append(view.Releases, t.selectEvents(t.releases, filter)...)
		view.Refusals = append(view.Refusals, t.selectEvents(t.refusals, filter)...)
	}
	view.Releases = newestTrailEvents(view.Releases)
	view.Refusals = newestTrailEvents(view.Refusals)
	return view
}

// newestTrailEvents returns the newest events first. Within one second, the order of the trail decides.
func newestTrailEvents(list []trailEvent) []trailEvent {
	slices.SortStableFunc(list, func(a, b trailEvent) int { return a.Time.Compare(b.Time) })
	newest := append([]trailEvent{}, keepLast(list, maxEvents)...)
	slices.Reverse(newest)
	return newest
}
