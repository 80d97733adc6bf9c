package admin

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// mergeUsage merges u, the evidence that one more node has seen, into the total so far, and returns the new total. For the
// first node, the total is nil.
func mergeUsage(total, u *api.Usage) *api.Usage {
	if total == nil {
		return u
	}
	total.More += u.More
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
	sameTCB := a.Status == b.Status && a.SVN == b.SVN
	sameVerdicts := a.Allowed == b.Allowed && a.Would == b.Would
	return reflect.DeepEqual(a.Build, b.Build) && sameTCB && sameVerdicts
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
}

// KeyRulesCaution explains why the losses of a change to the rules for keys or certificates cannot be listed.
const KeyRulesCaution = "a workload that stays allowed may still lose a key or a certificate's name under the new rules, which this preview does not evaluate; " +
	"'claviger audit' shows what is in use"

// narrowsKeyRules reports whether d may refuse a key name, a purpose or a certificate that old allows. A document without key
// rules allows all keys.
func narrowsKeyRules(old, d *govern.Document) bool {
	isDroppedName := func(name string) bool { return !slices.Contains(d.Certificates.Names(), name) }
	endsCertificates := old.Certificates != nil && d.Certificates == nil
	if endsCertificates || slices.ContainsFunc(old.Certificates.Names(), isDroppedName) {
		return true
	}
	isDropped := func(rule govern.KeyRule) bool {
		return !slices.ContainsFunc(d.Keys, func(other govern.KeyRule) bool { return reflect.DeepEqual(rule, other) })
	}
	return len(d.Keys) > 0 && (len(old.Keys) == 0 || slices.ContainsFunc(old.Keys, isDropped))
}

// Try evaluates a document against the workloads that use the policy of its name.
func (r *Reader) Try(ctx context.Context, d *govern.Document) (*Trial, error) {
	p, u, err := r.LookUpUsage(ctx, d.Policy, d)
	if p == nil && Code(err) == CodeNotFound {
		t := TrialOf(d.Policy, &clusterUsage{Usage: &api.Usage{}})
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
	t := TrialOf(d.Policy, u)
	t.NarrowsKeys = narrowsKeyRules(govern.InForce(history), d)
	return t, nil
}

// TrialOf groups the workloads in u by whether they would lose, gain or keep access.
func TrialOf(policy string, u *clusterUsage) *Trial {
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
	// The key is read twice, here and to sign the statement, which a pipe does not allow.
	if info, err := os.Stat(s.reader.Key); err != nil || !info.Mode().IsRegular() {
		p.Says = append(p.Says, "to list the workloads that lose access, use --dry-run with --key and an approver's key file")
		return
	}
	seen, err := s.reader.Usage(ctx, p.Current, p.Document)
	if err != nil {
		p.Says = append(p.Says, "cannot list the workloads that lose access: "+err.Error())
		return
	}

	p.Loses = TrialOf(p.Name, seen).Lose
	p.LosesIncomplete = len(seen.missing) > 0 || seen.More > 0
	for _, w := range p.Loses {
		p.Says = append(p.Says, fmt.Sprintf("LOSES access: %s, which last obtained a key at %s", clusterstatus.BuildText(w.Build), w.Last.Format(time.RFC3339)))
	}
	if p.LosesIncomplete {
		p.Says = append(p.Says, "more workloads may lose access: a node did not answer, or its list was truncated")
	} else if len(p.Loses) == 0 {
		p.Says = append(p.Says, "no workload that has used this policy since the nodes started loses access")
	}
}

// narrowsAccess reports whether d may refuse evidence that old accepts. A new entry can do that too, because its min_svn also
// applies to the enclaves that are listed by measurement.
func narrowsAccess(old, d *govern.Document) bool {
	removesEntry := len(entriesNotIn(old.Allow, d.Allow)) > 0
	addsMinSVN := slices.ContainsFunc(entriesNotIn(d.Allow, old.Allow), func(a govern.Alternative) bool { return a.SGX != nil && a.SGX.MinSVN > 0 })
	needsFresherEvidence := old.Freshness == govern.FreshKey && d.Freshness != govern.FreshKey
	return removesEntry || addsMinSVN || needsFresherEvidence
}
