// Package plan compares journals with a cluster, and computes the statements that repair a policy.
//
// It does not replay the journal. It folds all known statements, lost or not, in the order of their epochs into the state that the
// approvers intended, and compares that with the cluster. So a repair keeps no progress: after an interruption, a second loss or
// somebody else's repair, the next plan has exactly what is still missing.
package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// record is everything that journals and cluster know of one statement.
type record struct {
	*govern.Statement
	id         api.ID
	entry      journal.Entry     // the earliest that saw it carried out, or else the last
	signatures map[string][]byte // verified, by the signer's key
	parent     *record           // nil for the creation, and after a gap
	otherRoot  uint64            // of a journal that was read before entry, and contradicts it

	inCluster bool
	certain   bool             // it was carried out, with the signatures of a quorum
	before    *govern.Document // in force when it was signed
}

// History is the verified statements of one policy.
type History struct {
	Policy *api.Policy // as the cluster has it, or as its creation would make it
	Exists bool
	Damage []error // entries that were left out

	cluster *api.Cluster
	inForce *govern.Document
	entries []journal.Entry
	byID    map[api.ID]*record
	records []*record // in the cluster or lost, oldest first
}

// NewHistory verifies the entries of a policy. The argument p is nil if the cluster lacks the policy.
func NewHistory(c *api.Cluster, id api.ID, p *api.Policy, entries []journal.Entry) (*History, error) {
	h := &History{Policy: p, Exists: p != nil, cluster: c, entries: entries, byID: map[api.ID]*record{}}
	if h.Exists {
		entries = slices.Concat(entries, journal.Entry{Epoch: c.Epoch}.History(c, p))
	}
	for _, e := range entries {
		if e.Policy == id && e.Statement != "" {
			if err := h.addEntry(e); err != nil {
				h.Damage = append(h.Damage, err)
			}
		}
	}
	if first := h.byID[id]; !h.Exists {
		if first == nil || first.Kind != govern.Create {
			return nil, fmt.Errorf("the cluster lacks policy %.16s, and no journal has its first statement intact.\nAdd the journal of its creator with --journal", id)
		}
		h.Policy, h.inForce = &api.Policy{ID: id, Name: first.Subject(), Last: id, Counter: 1}, first.Document
	}
	h.selectRecords(h.markCluster())
	h.doubtFormerQuorums()
	return h, nil
}

func (h *History) addEntry(e journal.Entry) error {
	signers, err := e.Signers()
	if err != nil {
		return err
	}
	id := govern.Hash([]byte(e.Statement))
	st, err := govern.Parse([]byte(e.Statement))
	if err != nil || len(signers) == 0 || st.Cluster != h.cluster.ClusterID || cmp.Or(st.Policy, id) != e.Policy {
		return fmt.Errorf("%s has no signed statement of this policy that this release can read", e.Origin)
	}
	r := cmp.Or(h.byID[id], &record{Statement: st, id: id, signatures: map[string][]byte{}})
	if h.byID[id] = r; !r.entry.Done || (e.Done && e.Epoch < r.entry.Epoch) {
		earlier := *r
		if r.entry = e; earlier.entry.Done && earlier.root() != r.root() {
			r.otherRoot = cmp.Or(r.otherRoot, earlier.root())
		}
	}
	for i, key := range signers {
		r.signatures[string(key.Wire)] = e.Signatures[i]
	}
	return nil
}

// markCluster marks the statements that the cluster has carried out. The cluster forgets old ones, so it returns the number from
// which on the marks are complete.
func (h *History) markCluster() (from uint64) {
	for _, r := range h.byID {
		r.parent = h.byID[r.After]
	}
	for _, step := range h.Policy.Steps {
		last := h.byID[govern.Hash([]byte(step.Statement))]
		h.inForce = cmp.Or(last.Document, h.inForce)
		for r, n := last, step.Number; r != nil; r, n = r.parent, n-1 {
			r.inCluster, r.entry.Number, from = true, n, n
		}
	}
	return from
}

// number prefers the signed order of statements to the number in a journal.
func (r *record) number() uint64 {
	if r.Kind == govern.Create {
		return 1
	}
	if r.inCluster || r.parent == nil {
		return max(r.entry.Number, 1)
	}
	return r.parent.number() + 1
}

// selectRecords keeps the statements that are or may have been in force. Only a certain document gives authority, so one approver
// cannot forge a quorum by naming more approvers. A statement after a gap is never certain, because nothing shows who could sign it.
func (h *History) selectRecords(from uint64) {
	all := slices.SortedFunc(maps.Values(h.byID), func(a, b *record) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.number(), b.number()), slices.Compare(a.id[:], b.id[:]))
	})
	latest := h.inForce
	for _, r := range all {
		if r.before = latest; r.parent != nil && r.parent.before != nil {
			if r.before = r.parent.before; r.parent.certain {
				r.before = cmp.Or(r.parent.Document, r.before)
			}
		}
		switch {
		case r.inCluster || r.Kind == govern.Create: // the cluster checks the signer of a creation
			r.certain = true
		case r.Epoch >= h.cluster.Epoch || r.number() < from || (r.entry.Refused && !r.entry.Done):
			continue
		default:
			approvals := uint64(len(r.approvals(&r.before.Approvers)))
			overtaken := slices.ContainsFunc(all, func(o *record) bool {
				return o != r && o.After == r.After && ((o.inCluster && o.Epoch <= r.Epoch) || (o.Epoch == r.Epoch && h.wasCarriedOut(o, r.before)))
			})
			if approvals == 0 && r.entry.Done {
				h.Damage = append(h.Damage, fmt.Errorf("%s is not signed by an approver of %s", r.entry.Origin, h.Policy.Name))
			}
			if approvals == 0 || (overtaken && !r.entry.Done) {
				continue
			}
			r.certain = h.wasCarriedOut(r, r.before) && !overtaken && r.parent != nil && r.parent.certain
		}
		if h.records = append(h.records, r); r.certain {
			latest = cmp.Or(r.Document, latest)
		}
	}
}

// wasCarriedOut reports whether signatures support a journal's claim that r became part of the policy's history.
func (h *History) wasCarriedOut(r *record, under *govern.Document) bool {
	return r.entry.Done && r.Kind != govern.Reject && r.Kind != govern.ConfirmRegisters && h.hasQuorum(r, under)
}

// hasQuorum does not count approvers who have rejected the statement, because their earlier signatures are public.
func (h *History) hasQuorum(r *record, under *govern.Document) bool {
	approvals := r.approvals(&under.Approvers)
	for _, o := range h.byID {
		if o.Proposal == r.id {
			maps.DeleteFunc(approvals, func(key string, _ []byte) bool { return o.signatures[key] != nil })
		}
	}
	return uint64(len(approvals)) >= under.Approvers.Threshold
}

// doubtFormerQuorums turns lost statements into questions if the cluster has replaced their quorum in a later epoch, because
// former approvers can backdate statements. It doubts all or none, so that no outdated part of a history is repeated.
func (h *History) doubtFormerQuorums() {
	var changed uint64
	for _, r := range h.records {
		if r.inCluster && r.Kind == govern.Change {
			changed = r.Epoch
		}
	}
	earlier := slices.DeleteFunc(slices.Clone(h.records), func(r *record) bool { return r.inCluster || r.Kind == govern.Create || r.Epoch >= changed })
	if !slices.ContainsFunc(earlier, func(r *record) bool { return r.certain && !h.hasQuorum(r, h.inForce) }) {
		return
	}
	for _, r := range earlier {
		if r.certain = false; r.Kind == govern.SettleHandover { // its repetition must not allow the builds of a doubtful document
			r.before = h.inForce
		}
	}
}

func (r *record) approvals(by *govern.Approvers) map[string][]byte {
	signatures := maps.Clone(r.signatures)
	maps.DeleteFunc(signatures, func(key string, _ []byte) bool { _, approves := by.Find([]byte(key)); return !approves })
	return signatures
}

func (r *record) isLost() bool { return r != nil && !r.inCluster }

// root returns the root generation of a creation or rotation, or 0 if it is unknown. The first epoch has only one root.
func (r *record) root() uint64 {
	if r.Generation == 0 && (r.Epoch == 1 || (r.Epoch == 0 && r.entry.Epoch == 1)) {
		return api.FirstGeneration
	}
	return cmp.Or(r.Generation, r.entry.Generation)
}

// correctsRoot reports whether a rotation gave another root to a counter that existed already.
func (r *record) correctsRoot() bool {
	for earlier := r.parent; earlier != nil; earlier = earlier.parent {
		if earlier.Kind == govern.RotateKeys && earlier.Counter >= r.Counter {
			return true
		}
	}
	return r.Counter == 1
}

// Skipped returns the statements that the owners of these journals will not repeat.
func Skipped(entries []journal.Entry) map[api.ID]bool {
	skipped := map[api.ID]bool{}
	for _, e := range entries {
		skipped[e.Skip] = !e.Skip.IsZero()
	}
	return skipped
}

// Names returns the names of the policies in entries, by id. It leaves out creations that were refused or skipped.
func Names(entries []journal.Entry) map[api.ID]string {
	names, done, skipped := map[api.ID]string{}, map[api.ID]bool{}, Skipped(entries)
	for _, e := range entries {
		if done[e.Policy] || skipped[e.Policy] {
			continue
		}
		if st, err := govern.Parse([]byte(e.Statement)); err == nil {
			if names[e.Policy], done[e.Policy] = st.Subject(), e.Done; e.Refused {
				delete(names, e.Policy)
			}
		}
	}
	return names
}
