package admin

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// mergeUsage merges u, the evidence that one more node has seen, into the total so far, and returns the new total. For the
// first node, the total is nil.
func mergeUsage(total, u *api.Usage) *api.Usage {
	if total == nil {
		return u
	}
	total.More += u.More
	total.Forgotten = total.Forgotten || u.Forgotten
	for _, w := range u.Evidence {
		at := slices.IndexFunc(total.Evidence, func(o api.PolicyWitness) bool { return sameEvidence(o, w) })
		if at < 0 {
			total.Evidence = append(total.Evidence, w)
			continue
		}
		w.Releases += total.Evidence[at].Releases
		if total.Evidence[at].Last.After(w.Last) {
			w.Last = total.Evidence[at].Last
		}
		total.Evidence[at] = w
	}
	return total
}

// sameEvidence reports whether two nodes describe the same build and TCB, with the same verdicts.
func sameEvidence(a, b api.PolicyWitness) bool {
	sameTCB := a.Status == b.Status && a.SVN == b.SVN && slices.Equal(a.Advisories, b.Advisories)
	sameVerdicts := a.Allowed == b.Allowed && a.Would == b.Would && reflect.DeepEqual(a.Failures, b.Failures)
	sameBuild := reflect.DeepEqual(a.Build, b.Build) && a.Signer == b.Signer && a.Product == b.Product
	return sameBuild && sameTCB && sameVerdicts
}

// Trial describes how a change of a policy would affect the workloads that recently obtained keys.
type Trial struct {
	Policy string              `json:"policy"`
	Lose   []api.PolicyWitness `json:"lose"`
	Gain   []api.PolicyWitness `json:"gain"`
	Keep   []api.PolicyWitness `json:"keep"`
	More   uint64              `json:"more"`

	New     bool     `json:"new,omitempty"`     // the policy does not exist yet
	Missing []string `json:"missing,omitempty"` // the slots of the nodes that did not answer, whose workloads are not listed

	NarrowsKeys bool `json:"narrows_keys,omitempty"` // see KeyRulesCaution

	Incomplete []string `json:"incomplete,omitempty"` // the other reasons why more workloads may lose access
}

// KeyRulesCaution explains why the losses of a change to the rules for keys or certificates cannot be listed.
const KeyRulesCaution = "a workload that stays allowed may still lose a key or a certificate's name under the new rules, which this preview does not evaluate; " +
	"'claviger audit' shows what is in use"

// narrowsKeyRules reports whether d may refuse a key name, a purpose or a certificate that old allows. A document without key
// rules allows all keys.
func narrowsKeyRules(old, d *govern.Document) bool {
	return access.Of(old).Beyond(access.Of(d)).Has(access.Keys, access.Certificates)
}

// Try evaluates a document against the workloads that use the policy of its name.
func (r *Reader) Try(ctx context.Context, d *govern.Document) (*Trial, error) {
	p, u, err := r.LookUpUsage(ctx, d.Policy, d)
	if p == nil && Code(err) == CodeNotFound {
		t := groupWorkloads(d.Policy, &clusterUsage{Usage: &api.Usage{}})
		t.New = true
		return t, nil
	}
	if err != nil {
		return nil, err
	}
	history, err := govern.Trace(p)
	if err != nil {
		return nil, err
	}
	return TrialOf(govern.InForce(history), d, u), nil
}

// TrialOf describes the change from the document old to d. The nodes have evaluated u against d.
func TrialOf(old, d *govern.Document, u *clusterUsage) *Trial {
	t := groupWorkloads(d.Policy, u)
	t.NarrowsKeys = narrowsKeyRules(old, d)
	if !narrowsAccess(old, d) {
		return t
	}
	if u.Forgotten {
		t.Incomplete = append(t.Incomplete, "a node has forgotten evidence, because its table was full")
	}
	if u.More > 0 {
		t.Incomplete = append(t.Incomplete, "a node's list was truncated")
	}
	for i, use := range u.Uses {
		isSameBuild := func(later api.PolicyUse) bool { return reflect.DeepEqual(use.Build, later.Build) }
		if !slices.ContainsFunc(u.Uses[i+1:], isSameBuild) {
			t.addRecordedUse(use, u.Evidence, *old, *d)
		}
	}
	return t
}

// addRecordedUse judges a build from the replicated state, as far as the nodes lack its evidence, as after a restart.
// The record has only measurements, so it cannot show whether the build meets other requirements.
func (t *Trial) addRecordedUse(use api.PolicyUse, evidence []api.PolicyWitness, old, d govern.Document) {
	build := buildmatch.OfUsage(use.Build)
	isForOtherBuild := func(entry govern.Alternative) bool {
		return buildmatch.Compare(entry, build).Verdict == buildmatch.Contradicts
	}
	old.Allow = slices.DeleteFunc(slices.Clone(old.Allow), isForOtherBuild)
	d.Allow = slices.DeleteFunc(slices.Clone(d.Allow), isForOtherBuild)
	for _, w := range evidence {
		if seen := buildmatch.OfRecord(w.Build); seen.Includes(build) {
			// Pods share a record, so the evidence of one says nothing about the entry of another.
			old.Allow = slices.DeleteFunc(old.Allow, func(entry govern.Alternative) bool {
				return buildmatch.Compare(entry, seen).Verdict != buildmatch.Contradicts
			})
		}
	}
	switch {
	case len(old.Allow) == 0: // the nodes have judged it, or it is revoked already
	case len(d.Allow) == 0:
		day, _ := time.Parse(time.DateOnly, use.Day) // an attested node has written it
		t.Lose = append(t.Lose, api.PolicyWitness{Build: use.Build, Last: day, Allowed: true})
	case narrowsAccess(&old, &d):
		t.Incomplete = append(t.Incomplete, fmt.Sprintf("the nodes lack evidence for %s, which last obtained a key on %s",
			clusterstatus.BuildText(use.Build), use.Day))
	}
}

// groupWorkloads groups the workloads in u by whether they would lose, gain or keep access.
func groupWorkloads(policy string, u *clusterUsage) *Trial {
	t := &Trial{
		Policy:  policy,
		Lose:    []api.PolicyWitness{},
		Gain:    []api.PolicyWitness{},
		Keep:    []api.PolicyWitness{},
		More:    u.More,
		Missing: u.missing,
	}
	for _, w := range u.Evidence {
		// Allowed is the verdict of the current policy, and Would is that of the changed one.
		switch {
		case w.Would && w.Allowed:
			t.Keep = append(t.Keep, w)
		case w.Would:
			t.Gain = append(t.Gain, w)
		case w.Allowed:
			t.Lose = append(t.Lose, w)
		}
	}
	return t
}

// listLosses adds to a plan the workloads that lose access, if it narrows which evidence the policy accepts. A failure is only
// reported, because it must not prevent a revocation.
func (s *Session) listLosses(ctx context.Context, p *Plan) {
	if p.Parsed.Kind != govern.Change || !narrowsAccess(p.InForce, p.Document) {
		return
	}
	p.LosesIncomplete = true
	if !s.reader.canReadKeyTwice() {
		p.Says = append(p.Says, "to list the workloads that lose access, use --dry-run with --key and an approver's key file")
		return
	}
	seen, err := s.reader.Usage(ctx, p.Current, p.Document)
	if err != nil {
		p.doubtLosses("cannot list the workloads that lose access: " + err.Error())
		return
	}

	trial := TrialOf(p.InForce, p.Document, seen)
	doubts := trial.Incomplete
	if len(trial.Missing) > 0 {
		doubts = append(doubts, "a node did not answer")
	}
	p.Loses = trial.Lose
	p.LosesIncomplete = len(doubts) > 0
	for _, w := range p.Loses {
		p.Says = append(p.Says, "LOSES access: "+describeLoss(p.InForce, w))
	}
	for _, doubt := range doubts {
		p.doubtLosses("more workloads may lose access: " + doubt)
	}
	if len(doubts) == 0 && len(p.Loses) == 0 {
		p.Says = append(p.Says, "no workload that has used this policy since the nodes started loses access")
	}
}

// describeLoss is LossText, after the name that a document has for the build.
func describeLoss(d *govern.Document, w api.PolicyWitness) string {
	if name := NameIn(d, w.Build); name != "" {
		return name + ", " + LossText(w)
	}
	return LossText(w)
}

// NameIn returns the name that a document has for a build, or "". An entry for a signer or a firmware names no build.
func NameIn(d *govern.Document, b api.Build) string {
	for _, entry := range d.Allow {
		if entry.Name != "" && buildmatch.IdentifiesBuild(entry) && buildmatch.Compare(entry, buildmatch.OfUsage(b)).Verdict != buildmatch.Contradicts {
			return entry.Name
		}
	}
	return ""
}

// doubtLosses records a reason why p.Loses may be incomplete.
func (p *Plan) doubtLosses(reason string) {
	p.LosesIncomplete = true
	p.Says = append(p.Says, reason)
	p.warn(gate.Warning{Code: gate.WarnLosesIncomplete, Text: reason})
}

// LossText describes a workload that loses access. It adds the failed clause, unless the measurements that it shows
// are the cause. A workload without a TCB status comes from the replicated state, which has only the day.
func LossText(w api.PolicyWitness) string {
	text := clusterstatus.BuildText(w.Build) + ", which last obtained a key "
	if w.Status == "" {
		return text + "on " + w.Last.Format(time.DateOnly)
	}
	text += "at " + w.Last.Format(time.RFC3339)
	causes := refusal.DespiteListedCode(w.Failures)
	for _, f := range w.Failures {
		// An entry for another image is no cause, whatever else it requires.
		showsOtherImage := func(other api.Failure) bool {
			return other.Clause == "RTMR2" && refusal.EntryOf(other) == refusal.EntryOf(f)
		}
		if refusal.Typed(f).Concerns(policy.TopicDetail) && !slices.ContainsFunc(w.Failures, showsOtherImage) {
			causes = append(causes, f)
		}
	}
	if len(causes) == 0 {
		return text
	}
	return fmt.Sprintf("%s (%s: want %s, got %s)", text, causes[0].Clause, causes[0].Want, causes[0].Got)
}

// narrowsAccess reports whether d may refuse evidence that old accepts. A new entry can do that too, because its min_svn also
// applies to the enclaves that are listed by measurement.
func narrowsAccess(old, d *govern.Document) bool {
	addsMinSVN := slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool {
		return a.SGX != nil && a.SGX.MinSVN > 0 && !hasEntry(old.Allow, a)
	})
	return addsMinSVN || access.Of(old).Beyond(access.Of(d)).Has(access.Build, access.Freshness)
}
