package workloadkeys

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// The version of a key name is noted in two places, which can be rolled back separately. The cluster has the name's hold, which
// also lists that version in the inventory. The workload has a Record beside its data. A "move" is a deliberate change of the
// hold's version. This file decides which version is right.

// Choose returns these errors when it refuses to select a version.
var (
	ErrConflict  = errors.New("the data and the cluster disagree about the key version")
	ErrAmbiguous = errors.New("a recovery may have lost the record of this key's version")
)

// Workload is what a workload knows about one key name without asking the cluster.
type Workload struct {
	Record Record
	// Authentic means that the host cannot write Record. A record that is not authentic can cause a refusal, but never
	// selects a version.
	Authentic bool
	// RecordsSince is the root generation that was the newest when the workload began to keep a record of every name that
	// it uses. It is 0 if the workload keeps no such complete records.
	RecordsSince uint64
	// First is the counter that the workload proposes for a new name. With 0, the cluster chooses it.
	First uint64
	// NewestGeneration is set for programs in guests, whose names can have any root generation. Without a policy, a new name
	// gets the newest generation. Releases up to 0.10.0 also did that under a policy.
	NewestGeneration bool
	// InStore means that the workload has opened a store under the same policy, which would have noticed a lost rotation.
	InStore bool
	// InCiphertext means that each ciphertext names its version. The hold then only lists versions in the inventory.
	InCiphertext bool
}

// HoldView is what the cluster knows about one key name. See api.HoldReply for the fields.
type HoldView struct {
	Governed    bool        // the name belongs to a policy
	Version     api.Version // zero if the name has no hold
	HandedOver  bool
	Stamp       api.HoldStamp
	Unconfirmed bool
	Epoch       uint64
	Live        api.LiveVersions
	First       uint64
	Unrecorded  bool
	Loss        api.Loss
}

// revision returns the hold's revision. If the hold has none, the result contains only the current epoch.
func (h *HoldView) revision() api.HoldRevision {
	return cmp.Or(h.Stamp.Revision, api.HoldRevision{Epoch: h.Epoch})
}

// Action says what must happen to the hold before the workload may use the chosen version.
type Action int

// The actions.
const (
	UseHold     Action = iota // the hold already has the version
	CreateHold                // the name is new, and needs a hold
	RestoreHold               // a recovery has lost the hold's last change, which must be repeated from the record
)

// Choose selects the version of a key name, for every kind of workload. The first matching case applies. With an error, the Action
// has no meaning. If the error is ErrConflict, the returned version is the one that the data most likely needs, for the report to the
// approvers. The numbers are those of the rules in DESIGN.md.
func Choose(w *Workload, h *HoldView) (api.Version, Action, error) {
	r := &w.Record
	first, ambiguityErr := FirstVersion(w, h)
	hasHold := h.Version.Counter > 0
	hasRecord := r.Version.Counter > 0
	recordAgrees := !hasRecord || r.Version == h.Version

	switch {
	// 1. Restored data has contradicted the hold, and nobody has chosen a version since.
	case h.Stamp.Disputed, r.Conflict > 0 && !r.MissedMove(h):
		return api.Version{Generation: api.FirstGeneration, Counter: r.Conflict}, 0,
			fmt.Errorf("%w: after a restore, some data may need a version other than %d", ErrConflict, h.Version.Counter)

	// 2. Keys that were handed over exist only in the hold, so no record can bring them back.
	case r.HandedOver && !hasHold:
		return api.Version{}, 0, fmt.Errorf("%w: its handover was lost, so start the old build to offer the key again", ErrOtherKey)

	// 3. The cluster was rolled back to a state that is older than the record.
	case w.Authentic && r.canRestoreHold(h):
		return r.Version, RestoreHold, nil

	// 4. The log entries that a recovery has lost may have moved the name to another version.
	case h.Unconfirmed && !safeWhileUnconfirmed(w, h):
		return api.Version{}, 0, ErrUnconfirmed

	// 5 and 6. The hold decides if no record contradicts it, or if it was moved after the record was written.
	case hasHold && recordAgrees, hasHold && w.Authentic && r.MissedMove(h):
		return h.Version, UseHold, nil

	// 7 and 8. The name is new, or gets the version that it had before its hold was lost.
	case !hasHold && !hasRecord:
		return first, CreateHold, ambiguityErr
	case !hasHold && r.Version == first && (ambiguityErr == nil || w.Authentic):
		return first, CreateHold, nil
	}
	return r.Version, 0, r.conflictError(h) // 9
}

// canRestoreHold reports whether a recovery has rolled the hold back to a revision before the record's, so that the
// record's version should be written to the hold again.
func (r *Record) canRestoreHold(h *HoldView) bool {
	fromEarlierEpoch := r.Revision.Index > 0 && r.Revision.Epoch < h.Epoch
	holdIsOutdated := h.Stamp.Revision.Before(r.Revision) && r.Version != h.Version
	// A revoked build could forge a record, so a record never lowers the version.
	lowersVersion := r.Version.Counter < cmp.Or(h.Version.Counter, h.First)
	return fromEarlierEpoch && holdIsOutdated && !lowersVersion
}

// conflictError returns an ErrConflict that names both the record's version and the hold's.
func (r *Record) conflictError(h *HoldView) error {
	held := "none"
	if h.Version.Counter > 0 {
		held = describeVersion(h.Version, api.ID{})
	}
	if r.HasReceived(h.Version) {
		held += ", which is correct only if the data was re-encrypted with it"
	}
	needed := describeVersion(r.Version, r.rootOf(r.Version))
	return fmt.Errorf("%w: the data needs %s, and the cluster has %s", ErrConflict, needed, held)
}

// MissedMove reports whether a workload or the approvers have moved the hold to its version after the record was written.
func (r *Record) MissedMove(h *HoldView) bool {
	if h.Stamp.Revision != (api.HoldRevision{}) || r.Revision.Index > 0 {
		return h.Stamp.Moved && r.Revision.Before(h.Stamp.Revision)
	}
	// Below feature level 17, holds have no revision. A different version must then come from a move if the epoch is still
	// the same, because the cluster is never rolled back within an epoch, or if the hold's counter is higher.
	return h.Version != r.Version && (r.Revision.Epoch == h.Epoch || h.Version.Counter > r.Version.Counter)
}

// safeWhileUnconfirmed reports whether the workload can rule out that a lost move concerns its data.
func safeWhileUnconfirmed(w *Workload, h *HoldView) bool {
	r := &w.Record
	recordAgrees := w.Authentic && r.Version == h.Version && r.HasReceived(r.Version)
	if recordAgrees && !r.mayHaveMoved() {
		return true
	}
	noticesLostRotation := w.InStore || w.InCiphertext
	neverRotated := h.Live.Counter == 1 // then there was no other version to move to
	usesFirstCounter := cmp.Or(h.Version.Counter, w.First) == 1
	return noticesLostRotation && neverRotated && usesFirstCounter
}

// FirstVersion returns the version for a name that has no hold. If a recovery may have lost the hold, it returns the version
// from before the loss. If the name could have had several versions, it returns the oldest, and an error of type Candidates.
func FirstVersion(w *Workload, h *HoldView) (api.Version, error) {
	recordsPredateLoss := w.RecordsSince != 0 && w.RecordsSince <= h.Loss.From
	mayBeLost := h.Loss.To > 0 && !recordsPredateLoss // Loss.To is 0 if no recovery can have lost the hold
	// Builds that record no holds got the newest generation, so a name that may have their data must get it too.
	followsRotations := h.Governed && !h.Unrecorded
	switch {
	case !mayBeLost && w.NewestGeneration && followsRotations:
		// Under a policy, a request for the first generation gets the root that belongs to the counter.
		return api.Version{Generation: api.FirstGeneration, Counter: h.Live.Counter}, nil
	case !mayBeLost && w.NewestGeneration:
		return api.Version{Generation: h.Live.Generation, Counter: h.Live.Counter}, nil
	case !mayBeLost:
		clusterProposal := cmp.Or(h.Loss.First, h.First) // Loss.First is for a name that is known to be new, as this one is
		return FirstOfApp(h.Live, cmp.Or(w.First, clusterProposal)), nil
	}

	proposed := cmp.Or(w.First, h.First)
	oldest := FirstOfApp(h.Live, min(proposed, h.First))
	newest := FirstOfApp(h.Live, h.Live.Counter)
	if w.NewestGeneration {
		// This also applies under a policy, because a workload of an earlier release may have created the lost hold.
		newest.Generation = h.Loss.To
		if !h.Governed {
			oldest.Generation = h.Loss.From
		}
	}
	if oldest == newest || w.InCiphertext {
		return oldest, nil
	}
	return oldest, Candidates{Oldest: oldest, Newest: newest}
}

// FirstOfApp returns the initial version for an app's key name. Its counter is the proposed one (see api.HoldReply.First), or the
// oldest live counter if that is higher.
func FirstOfApp(live api.LiveVersions, proposed uint64) api.Version {
	oldestLive := live.Retired + 1
	return api.Version{Generation: api.FirstGeneration, Counter: max(proposed, oldestLive)}
}

// StoreState is the counter that a key name had when one store of a workload was last written.
type StoreState struct {
	Counter uint64
	// AtMove means that the store was not written since the name moved to Counter. It then either was re-encrypted for the move, or
	// has nothing to do with the key.
	AtMove bool
	// Guessed means that the cluster has no history for the store, and Counter is the version of the store's own key.
	Guessed bool
}

// ChooseAfterRestore selects the counter of a name after people have accepted a restored copy of some stores. If the stores
// and the record do not all need the same counter, ok is false, and counter is the one to report to the approvers. There must be at
// least one StoreState.
func ChooseAfterRestore(r *Record, h *HoldView, states []StoreState) (counter uint64, ok bool) {
	// An up-to-date record says nothing about the restored copy. Any other record may have been restored with it.
	recordRestored := r.Version.Counter > 0 && (r.Version != h.Version || r.Revision != h.revision())

	// The stores' history is unreliable after a recovery has lost a move. Such a history must not overrule the record or, if there is
	// no record, the hold.
	holdHasRevision := h.Stamp.Revision.Index > 0
	anyGuessed := slices.ContainsFunc(states, func(s StoreState) bool { return s.Guessed })
	hasLostMove := holdHasRevision && !h.Stamp.Moved
	historyUnreliable := hasLostMove || anyGuessed

	needed := map[uint64]bool{}
	if recordRestored || (historyUnreliable && (r.Version.Counter > 0 || holdHasRevision)) {
		needed[cmp.Or(r.Version.Counter, h.Version.Counter)] = true
	}

	// A restored record also decides for the stores that were not written since the move, but only if some store has
	// the record's counter. Without that confirmation, the record could be a replay by the host.
	recordConfirmed := recordRestored &&
		slices.ContainsFunc(states, func(s StoreState) bool { return s.Counter == r.Version.Counter })
	for _, s := range states {
		if !s.AtMove || !recordConfirmed {
			needed[s.Counter] = true
		}
	}
	ok = len(needed) == 1

	// A guess that contradicts the restored record is reason enough to refuse. But the record is more likely right, because
	// a store's own key lags behind a rotation. So if only guesses contradict the record, its counter is reported.
	// The same holds if a recovery may have lost a move, because the next entry of the history then also covers the states before
	// that move. A later move resets the hold's stamp but does not correct the history, so compare the epochs too.
	historyMayHaveGap := hasLostMove || r.Revision.Epoch < h.Stamp.Revision.Epoch
	contradictsRecord := func(s StoreState) bool { return !s.Guessed && !historyMayHaveGap && s.Counter != r.Version.Counter }
	if recordRestored && !slices.ContainsFunc(states, contradictsRecord) {
		return r.Version.Counter, ok
	}
	if !ok {
		delete(needed, h.Version.Counter) // report a counter that contradicts the hold; at least one remains
	}
	return slices.Min(slices.Collect(maps.Keys(needed))), ok
}
