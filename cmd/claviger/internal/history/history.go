// Package history joins the signers' journals with the statements that a cluster has. The gate asks a History what was removed,
// and which statements were lost. A repair signs the latter again.
//
// A plan does not replay the journals. It folds all known statements, lost or not, in the order of their epochs into the state
// that the approvers intended, and compares that state with the cluster's. A repair therefore stores no progress. After an
// interruption, a second loss or another approver's repair, the next plan contains exactly what is still missing.
package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// record is everything that the journals and the cluster know about one statement.
type record struct {
	*govern.Statement
	id         api.ID
	entry      journal.Entry     // the entry of the earliest epoch that records it as applied, or else the last entry read
	signatures map[string][]byte // verified, by the signer's key
	parent     *record           // the statement that it follows; nil for the creation, and if that statement is unknown
	otherRoot  uint64            // a different root generation that a journal read earlier has recorded, or 0
	recorded   time.Time         // of the first entry read that has a time; only for messages

	inCluster bool             // the cluster's history contains it
	certain   bool             // it is known to have been applied, with the signatures of a quorum; otherwise it is uncertain
	before    *govern.Document // the document in force when it was signed

	selected   bool // it is in History.records
	trimmed    bool // a journal has it as applied, in a part of the history that the cluster has dropped
	overtaken  bool // another statement is known as the successor of its parent
	witnessed  bool // the cluster or the signer's own journal has it as applied, and not only somebody else's
	inJournal  bool
	accepted   bool            // the cluster has accepted a signature, even if it has refused another
	byHand     bool            // a command other than 'policy apply' has signed it
	rejectedBy map[string]bool // the keys whose owners have rejected it
}

// History holds the verified statements of one policy, from the journals and from the cluster.
type History struct {
	Policy *api.Policy // as the cluster has it, or as it would be right after its creation
	Exists bool        // the cluster has the policy
	Damage []error     // one error for each entry that was left out

	cluster *api.Cluster
	inForce *govern.Document
	entries []journal.Entry
	byID    map[api.ID]*record
	records []*record // the statements that are in the cluster or were lost, oldest first
}

// New verifies the journal entries about the policy with the given id. p is the policy in the cluster, or nil if the
// cluster does not have it.
func New(c *api.Cluster, id api.ID, p *api.Policy, entries []journal.Entry) (*History, error) {
	h := &History{Policy: p, Exists: p != nil, cluster: c, entries: entries, byID: map[api.ID]*record{}}
	inJournals := len(entries)
	if h.Exists {
		// Treat the cluster's own history like further journal entries.
		entries = slices.Concat(entries, journal.Entry{Epoch: c.Epoch}.History(c, p))
	}
	for i, e := range entries {
		if e.Policy == id && e.Statement != "" {
			if err := h.addEntry(e, i < inJournals); err != nil {
				h.Damage = append(h.Damage, err)
			}
		}
	}

	if !h.Exists {
		first := h.byID[id]
		if first == nil || first.Kind != govern.Create {
			return nil, fmt.Errorf(
				"the cluster lacks policy %.16s, and no journal has its first statement intact.\nAdd the journal of its creator with --journal", id)
		}
		h.Policy = &api.Policy{ID: id, Name: first.Subject(), Last: id, Counter: 1}
		h.inForce = first.Document
	}

	completeFrom := h.markApplied()
	h.selectRecords(completeFrom)
	h.doubtFormerQuorums()
	return h, nil
}

// addEntry verifies an entry, and merges it into the record of its statement.
func (h *History) addEntry(e journal.Entry, inJournal bool) error {
	v, err := verifyEntry(e)
	if err != nil {
		return err
	}
	// A creation names no policy, because its own hash becomes the policy's id.
	if v.Cluster != h.cluster.ClusterID || cmp.Or(v.Policy, v.id) != e.Policy {
		return errNoStatement(e)
	}

	r := h.byID[v.id]
	if r == nil {
		r = &record{Statement: v.Statement, id: v.id, signatures: map[string][]byte{}, rejectedBy: map[string]bool{}}
		h.byID[v.id] = r
	}
	if r.recorded.IsZero() {
		r.recorded = e.Time
	}
	r.inJournal = r.inJournal || inJournal
	r.witnessed = r.witnessed || (e.Done && !e.Copied && !e.Foreign)
	r.accepted = r.accepted || e.Index > 0
	r.byHand = r.byHand || !e.FromFile
	appliedEarlier := e.Done && e.Epoch < r.entry.Epoch
	if e.Done && r.entry.Copied && !e.Copied { // the journal that a copy came from may have been edited
		r.entry = e
	} else if !r.entry.Done || appliedEarlier {
		r.replaceEntry(e)
	}
	for i, key := range v.signers {
		r.signatures[string(key.Wire)] = e.Signatures[i]
	}
	return nil
}

// replaceEntry makes e the record's entry. If the previous entry recorded the statement as applied with a different root, that
// root is kept in r.otherRoot.
func (r *record) replaceEntry(e journal.Entry) {
	wasDone := r.entry.Done
	previousRoot := r.rootGeneration()
	r.entry = e
	if wasDone && previousRoot != r.rootGeneration() {
		r.otherRoot = cmp.Or(r.otherRoot, previousRoot)
	}
}

// markApplied links each record to its parent, and marks those that the cluster has applied. The cluster forgets old
// statements, so the marks are complete only from a certain position in the history on. markApplied returns that position.
func (h *History) markApplied() (completeFrom uint64) {
	for _, r := range h.byID {
		r.parent = h.byID[r.After]
		// A job that withdraws its proposal may only be running late, so that is no decision against a removal.
		if rejected := h.byID[r.Proposal]; rejected != nil && r.byHand {
			for key := range r.signatures {
				rejected.rejectedBy[key] = true
			}
		}
	}
	for _, step := range h.Policy.Steps {
		last := h.byID[govern.Hash([]byte(step.Statement))]
		h.inForce = cmp.Or(last.Document, h.inForce)
		number := step.Number
		for r := last; r != nil; r = r.parent {
			r.inCluster = true
			r.entry.Number = number
			completeFrom = number
			number--
		}
	}
	return completeFrom
}

// position returns the statement's position in the policy's history, starting at 1. It prefers the signed order of statements
// to the unauthenticated number in a journal.
func (r *record) position() uint64 {
	if r.Kind == govern.Create {
		return 1
	}
	if r.inCluster || r.parent == nil {
		return max(r.entry.Number, 1)
	}
	return r.parent.position() + 1
}

// sortedRecords returns all records in the order of their epochs and positions.
func (h *History) sortedRecords() []*record {
	return slices.SortedFunc(maps.Values(h.byID), func(a, b *record) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.position(), b.position()), slices.Compare(a.id[:], b.id[:]))
	})
}

// selectRecords fills h.records with the statements that are in force, or may have been before a loss. It drops a statement
// that is not marked as applied if its position is below completeFrom, because the cluster may merely have forgotten it.
//
// A document confers authority only if its record is certain, so one approver cannot forge a quorum by naming more approvers.
// A statement whose predecessor is unknown is never certain, because nothing shows who was allowed to sign it.
func (h *History) selectRecords(completeFrom uint64) {
	all := h.sortedRecords()
	latest := h.inForce
	for _, r := range all {
		r.before = r.documentBefore(latest)
		switch {
		case r.inCluster || r.Kind == govern.Create:
			r.certain = true // the cluster itself checks the signer of a creation
		case r.Epoch >= h.cluster.Epoch || r.position() < completeFrom:
			r.trimmed = r.entry.Done && r.position() < completeFrom
			continue // it was signed after the last recovery, or precedes what the cluster remembers
		case r.entry.Refused && !r.entry.Done && !r.accepted:
			continue
		default:
			if keep := h.assessLostRecord(r, all); !keep {
				continue
			}
		}
		r.selected = true
		h.records = append(h.records, r)
		if r.certain {
			latest = cmp.Or(r.Document, latest)
		}
	}
}

// documentBefore returns the document that was in force when r was signed, according to r's parent. If the parent is unknown,
// it returns fallback.
func (r *record) documentBefore(fallback *govern.Document) *govern.Document {
	if r.parent == nil || r.parent.before == nil {
		return fallback
	}
	if r.parent.certain && r.parent.Document != nil {
		return r.parent.Document
	}
	return r.parent.before
}

// assessLostRecord reports whether a statement that the cluster does not have may have been in force, and if so sets r.certain.
func (h *History) assessLostRecord(r *record, all []*record) (keep bool) {
	if len(r.approvalsBy(&r.before.Approvers)) == 0 {
		if r.entry.Done {
			h.Damage = append(h.Damage, fmt.Errorf("%s is not signed by an approver of %s", r.entry.Origin, h.Policy.Name))
		}
		return false
	}
	r.overtaken = slices.ContainsFunc(all, func(other *record) bool { return h.overtakes(other, r) })
	// Any approver can complete an ended proposal, and claim that it was applied. That must not dispose of a removal.
	settles := func(other *record) bool {
		return h.overtakes(other, r) && (other.witnessed || !r.removesMoreThan(other))
	}
	if !r.entry.Done && slices.ContainsFunc(all, settles) {
		return false
	}
	parentIsCertain := r.parent != nil && r.parent.certain
	r.certain = h.wasApplied(r, r.before) && !r.overtaken && parentIsCertain && !h.bypassesLostApprovers(r)
	return true
}

// removesMoreThan reports whether r takes away something that a competing statement leaves.
func (r *record) removesMoreThan(other *record) bool {
	before := access.State{Document: r.before}
	left := before.After(other.Statement).Rights()
	return slices.ContainsFunc(access.TakenAway(before.Rights(), before.After(r.Statement).Rights()), func(removal access.Removal) bool {
		return removal.IsIncompleteIn(left)
	})
}

// bypassesLostApprovers reports whether the change r has its quorum only because a loss had brought back removed approvers. They can
// make up such a change after a second loss. One that only repeats a lost document is harmless. h.records must end before r.
func (h *History) bypassesLostApprovers(r *record) bool {
	if r.Kind != govern.Change {
		return false
	}
	last := map[uint64]*record{} // the last lost change of each earlier epoch
	for _, lost := range h.records {
		if lost.Kind == govern.Change && lost.isLost() && lost.certain && lost.Epoch < r.Epoch {
			if access.SameDocument(lost.Document, r.Document) {
				return false
			}
			last[lost.Epoch] = lost
		}
	}
	return slices.ContainsFunc(slices.Collect(maps.Values(last)), func(lost *record) bool {
		return !h.hasQuorum(r, lost.Document) && !r.followsApproversOf(lost)
	})
}

// followsApproversOf reports whether r builds on a lost change, on a repetition of its approvers, or on a later change in the cluster.
func (r *record) followsApproversOf(lost *record) bool {
	hasItsApprovers := func(d *govern.Document) bool {
		return d.Approvers.Threshold == lost.Document.Approvers.Threshold &&
			access.Of(d).Only(access.Approver).Equal(access.Of(lost.Document).Only(access.Approver))
	}
	for earlier := r.parent; earlier != nil; earlier = earlier.parent {
		isLater := earlier.Kind == govern.Change && earlier.Epoch > lost.Epoch
		if earlier == lost || (isLater && (earlier.inCluster || hasItsApprovers(earlier.Document))) {
			return true
		}
	}
	return false
}

// overtakes reports whether other was applied instead of r, as the successor of the same statement.
func (h *History) overtakes(other, r *record) bool {
	if other == r || other.After != r.After {
		return false
	}
	if other.inCluster && other.Epoch <= r.Epoch {
		return true
	}
	return other.Epoch == r.Epoch && h.wasApplied(other, r.before)
}

// wasApplied reports whether a journal claims that r became part of the policy's history, and a quorum of the document's
// approvers supports that claim.
func (h *History) wasApplied(r *record, document *govern.Document) bool {
	return r.entry.Done && r.Kind.JoinsHistory() && h.hasQuorum(r, document)
}

// hasQuorum reports whether enough of the document's approvers have signed r. It does not count approvers who have rejected
// the statement, because their earlier signatures are public.
func (h *History) hasQuorum(r *record, document *govern.Document) bool {
	approvals := r.approvalsBy(&document.Approvers)
	for _, o := range h.byID {
		if o.Proposal == r.id {
			// o is a rejection of r.
			maps.DeleteFunc(approvals, func(key string, _ []byte) bool { return o.signatures[key] != nil })
		}
	}
	return uint64(len(approvals)) >= document.Approvers.Threshold
}

// doubtFormerQuorums handles lost statements whose signers no longer form a quorum, because a change in a later epoch
// has replaced them. Former approvers can backdate statements, so such statements are marked as uncertain, and the user
// is asked about them. Either all lost statements from before the last change are marked or none, so that an outdated
// part of the history is never repeated on its own.
func (h *History) doubtFormerQuorums() {
	var lastChangeEpoch uint64
	for _, r := range h.records {
		if r.inCluster && r.Kind == govern.Change {
			lastChangeEpoch = r.Epoch
		}
	}
	earlier := slices.DeleteFunc(slices.Clone(h.records), func(r *record) bool {
		return r.inCluster || r.Kind == govern.Create || r.Epoch >= lastChangeEpoch
	})
	if !slices.ContainsFunc(earlier, func(r *record) bool { return r.certain && !h.hasQuorum(r, h.inForce) }) {
		return
	}
	for _, r := range earlier {
		r.certain = false
		if r.Kind == govern.SettleHandover {
			// Repeating the handover must not allow the builds of a doubtful document.
			r.before = h.inForce
		}
	}
}

// approvalsBy returns the record's signatures that were made by the given approvers.
func (r *record) approvalsBy(by *govern.Approvers) map[string][]byte {
	signatures := maps.Clone(r.signatures)
	maps.DeleteFunc(signatures, func(key string, _ []byte) bool {
		_, isApprover := by.Find([]byte(key))
		return !isApprover
	})
	return signatures
}

// isLost reports whether r is a statement that the cluster does not have. r may be nil.
func (r *record) isLost() bool { return r != nil && !r.inCluster }

// rootGeneration returns the root generation of a creation or rotation, or 0 if it is unknown.
func (r *record) rootGeneration() uint64 {
	// The first epoch has only one root. A creation usually names no epoch, so its journal entry supplies that.
	inFirstEpoch := cmp.Or(r.Epoch, r.entry.Epoch) == 1
	if r.Generation == 0 && inFirstEpoch {
		return api.FirstGeneration
	}
	return cmp.Or(r.Generation, r.entry.Generation)
}

// correctsRoot reports whether a rotation assigned a different root to a key version that already existed.
func (r *record) correctsRoot() bool {
	for earlier := r.parent; earlier != nil; earlier = earlier.parent {
		if earlier.Kind == govern.RotateKeys && earlier.Counter >= r.Counter {
			return true
		}
	}
	return r.Counter == 1 // version 1 exists from the creation on
}

// Answers returns the decisions that the owners of these journals have recorded.
func Answers(entries []journal.Entry) Options {
	o := Options{Repeat: map[api.ID]bool{}, Skip: map[api.ID]bool{}, Applied: map[api.ID]bool{}, GivenUp: map[api.ID]bool{}}
	for _, e := range entries {
		if !e.Applied.IsZero() {
			o.Applied[e.Applied] = true
			delete(o.Skip, e.Applied)
			delete(o.GivenUp, e.Applied)
		}
		o.GivenUp[e.GivenUp] = !e.GivenUp.IsZero()
		o.Skip[e.Skip] = !e.Skip.IsZero() // the later answer counts
	}
	return o
}

// IsUncertainChange reports whether id names a change of the document that may or may not have been applied.
func (h *History) IsUncertainChange(id api.ID) bool {
	r := h.byID[id]
	return r != nil && r.Kind == govern.Change && r.selected && !r.certain
}

// HasMoved reports whether the last move of a holder is from this epoch, and has the same effect as st.
func (h *History) HasMoved(st *govern.Statement) bool {
	for _, r := range slices.Backward(h.records) {
		if r.inCluster && r.Kind == govern.MoveHolders && r.Holders == st.Holders {
			return r.Epoch == h.cluster.Epoch && r.Repeats == 0 && r.Counter == st.Counter && r.Generation == st.Generation
		}
	}
	return false
}

// HasLostChanges reports whether the journals have a change of the document or a retirement that the cluster may have lost.
func (h *History) HasLostChanges() bool {
	return slices.ContainsFunc(h.records, func(r *record) bool {
		return r.isLost() && (r.Kind == govern.Change || r.Kind == govern.RetireKeys)
	})
}

// wasConfirmedAfter reports whether the approvers have confirmed the policy since a statement was lost.
func (h *History) wasConfirmedAfter(lost *record, o Options) bool {
	return slices.ContainsFunc(h.cluster.Losses, func(l api.LossyRecovery) bool { return l.Epoch > lost.Epoch && l.Epoch <= o.ConfirmedEpoch })
}

// WasRecovered reports whether the cluster has had a recovery. Otherwise nothing can have been lost.
func (h *History) WasRecovered() bool { return h.cluster.Epoch > 1 }

// Names returns the names of the policies in entries, by id. It leaves out creations that were refused or skipped.
func Names(entries []journal.Entry) map[api.ID]string {
	names := map[api.ID]string{}
	done := map[api.ID]bool{}
	skipped := Answers(entries).Skip
	for _, e := range entries {
		if done[e.Policy] || skipped[e.Policy] {
			continue
		}
		st, err := govern.Parse([]byte(e.Statement))
		if err != nil {
			continue
		}
		names[e.Policy] = st.Subject()
		done[e.Policy] = e.Done
		if e.Refused {
			delete(names, e.Policy)
		}
	}
	return names
}
