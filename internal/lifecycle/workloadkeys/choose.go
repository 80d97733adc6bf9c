package workloadkeys

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Refusals of Choose.
var (
	ErrConflict  = errors.New("the data and the cluster disagree about the key version")
	ErrAmbiguous = errors.New("a recovery may have lost the record of this key's version")
)

// Workload is what one user of a key name knows by itself.
type Workload struct {
	Record Record
	// Authentic means that the host cannot write Record. A record that the host can write only ever causes a refusal.
	Authentic bool
	// RecordsSince is the newest root generation at the time since which the workload has recorded all its names, or 0.
	RecordsSince uint64
	// First is the counter that the workload proposes for a new name. With 0, the cluster chooses it.
	First uint64
	// NewestGeneration is for the programs of guests, whose names can have any root generation. A new name gets the newest one if it
	// has no policy. Releases up to 0.10.0 also did that under a policy.
	NewestGeneration bool
	// InStore means that the workload has opened a store under the same policy, which would have noticed a lost rotation.
	InStore bool
	// InCiphertext means that each ciphertext names its version. The hold then only protects versions from retirement.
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
	Loss        api.Loss
}

func (h *HoldView) revision() api.HoldRevision {
	return cmp.Or(h.Stamp.Revision, api.HoldRevision{Epoch: h.Epoch})
}

// Action says what must happen to the hold before the workload may use the chosen version.
type Action int

// The actions.
const (
	UseHold     Action = iota // the hold has the version
	CreateHold                // the name is new
	RestoreHold               // a recovery has lost the hold's last change, and the record repeats it
)

// Choose selects the version of a key name, for every kind of workload. The first matching case applies. With ErrConflict, the
// version is the one that the data most likely needs, for the report to the approvers.
func Choose(w *Workload, h *HoldView) (api.Version, Action, error) {
	r := &w.Record
	first, ambiguous := FirstVersion(w, h)
	held, recorded := h.Version.Counter > 0, r.Version.Counter > 0
	switch {
	// 1. Restored data has contradicted the hold, and nobody has decided since.
	case h.Stamp.Disputed, r.Conflict > 0 && !r.MissedMove(h):
		return api.Version{Generation: api.FirstGeneration, Counter: r.Conflict}, 0,
			fmt.Errorf("%w: after a restore, some data may need a version other than %d", ErrConflict, h.Version.Counter)

	// 2. Keys that were handed over exist only in the hold, so no record can bring them back.
	case r.HandedOver && !held:
		return api.Version{}, 0, fmt.Errorf("%w: its handover was lost, so start the old build to offer the key again", ErrOtherKey)

	// 3. The cluster was rolled back behind the record. A revoked build could forge a record, so a record never lowers the version.
	case w.Authentic && r.Revision.Index > 0 && r.Revision.Epoch < h.Epoch && h.Stamp.Revision.Before(r.Revision) &&
		r.Version != h.Version && r.Version.Counter >= cmp.Or(h.Version.Counter, h.First):
		return r.Version, RestoreHold, nil

	// 4. The lost entries may have had a move.
	case h.Unconfirmed && !safeWhileUnconfirmed(w, h):
		return api.Version{}, 0, ErrUnconfirmed

	// 5. The hold decides if no record contradicts it, or if somebody has moved it since the record was written.
	case held && (!recorded || r.Version == h.Version || (w.Authentic && r.MissedMove(h))):
		return h.Version, UseHold, nil

	// 6. The name is new, or gets the version from before the loss of its hold.
	case !held && !recorded:
		return first, CreateHold, ambiguous
	case !held && r.Version == first && (ambiguous == nil || w.Authentic):
		return first, CreateHold, nil
	}
	has := "none"
	if held {
		has = describe(h.Version, api.ID{})
	}
	if r.HasReceived(h.Version) {
		has += ", which is correct only if the data was re-encrypted with it"
	}
	return r.Version, 0, fmt.Errorf("%w: the data needs %s, and the cluster has %s", ErrConflict, describe(r.Version, r.rootOf(r.Version)), has)
}

// MissedMove reports whether somebody has chosen the hold's version after the record was written.
func (r *Record) MissedMove(h *HoldView) bool {
	if h.Stamp.Revision != (api.HoldRevision{}) || r.Revision.Index > 0 {
		return h.Stamp.Moved && r.Revision.Before(h.Stamp.Revision)
	}
	// Below feature level 17 holds have no revision. The cluster is never rolled back within an epoch.
	return h.Version != r.Version && (r.Revision.Epoch == h.Epoch || h.Version.Counter > r.Version.Counter)
}

// safeWhileUnconfirmed reports whether the workload can rule out that a lost move concerns its data.
func safeWhileUnconfirmed(w *Workload, h *HoldView) bool {
	if r := &w.Record; w.Authentic && r.Version == h.Version && r.HasReceived(r.Version) && !r.mayHaveMoved() {
		return true
	}
	return (w.InStore || w.InCiphertext) && h.Live.Counter == 1 && cmp.Or(h.Version.Counter, w.First) == 1
}

// FirstVersion returns the version for a name that has no hold. If a recovery may have lost the hold, it returns the version from
// before the loss, together with the error Candidates if the name could have had another one.
func FirstVersion(w *Workload, h *HoldView) (api.Version, error) {
	lost := h.Loss.To > 0 && (w.RecordsSince == 0 || w.RecordsSince > h.Loss.From)
	switch {
	case !lost && w.NewestGeneration && h.Governed: // the first generation stands for the root of the counter
		return api.Version{Generation: api.FirstGeneration, Counter: h.Live.Counter}, nil
	case !lost && w.NewestGeneration:
		return api.Version{Generation: h.Live.Generation, Counter: h.Live.Counter}, nil
	case !lost:
		return FirstOfApp(h.Live, cmp.Or(w.First, h.Loss.First, h.First)), nil
	}
	oldest, newest := FirstOfApp(h.Live, min(cmp.Or(w.First, h.First), h.First)), FirstOfApp(h.Live, h.Live.Counter)
	if w.NewestGeneration {
		newest.Generation = h.Loss.To // under a policy too, because a workload of an earlier release may have made the lost hold
		if !h.Governed {
			oldest.Generation = h.Loss.From
		}
	}
	if oldest == newest || w.InCiphertext {
		return oldest, nil
	}
	return oldest, Candidates{Oldest: oldest, Newest: newest}
}

// FirstOfApp returns the initial version for an app's key name. The argument first comes from api.HoldReply.First.
func FirstOfApp(live api.LiveVersions, first uint64) api.Version {
	return api.Version{Generation: api.FirstGeneration, Counter: max(first, live.Retired+1)}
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

// ChooseAfterRestore selects the counter of a name after people have accepted a copy of some stores. If the stores and the record do
// not all need the same counter, ok is false, and the result is the counter to report to the approvers. There must be a state.
func ChooseAfterRestore(r *Record, h *HoldView, states []StoreState) (counter uint64, ok bool) {
	needed := map[uint64]bool{}
	// A record that is up to date says nothing about the copy. One that was restored with the copy speaks for the idle stores, if a
	// store confirms it. Alone it could be a replay by the host.
	restored := r.Version.Counter > 0 && (r.Version != h.Version || r.Revision != h.revision())
	// The history is unreliable after a recovery has lost a move. It may then not overrule the record, or else the hold.
	unreliable := (h.Stamp.Revision.Index > 0 && !h.Stamp.Moved) || slices.ContainsFunc(states, func(s StoreState) bool { return s.Guessed })
	if restored || (unreliable && (r.Version.Counter > 0 || h.Stamp.Revision.Index > 0)) {
		needed[cmp.Or(r.Version.Counter, h.Version.Counter)] = true
	}
	confirmed := restored && slices.ContainsFunc(states, func(s StoreState) bool { return s.Counter == r.Version.Counter })
	for _, s := range states {
		if !s.AtMove || !confirmed {
			needed[s.Counter] = true
		}
	}
	// A guess is reason enough to refuse, but the restored record is more likely right: a store's own key lags behind a rotation.
	if restored && !slices.ContainsFunc(states, func(s StoreState) bool { return !s.Guessed && s.Counter != r.Version.Counter }) {
		return r.Version.Counter, len(needed) == 1
	}
	if ok = len(needed) == 1; !ok {
		delete(needed, h.Version.Counter)
	}
	return slices.Min(slices.Collect(maps.Keys(needed))), ok
}
