package workloadkeys

import (
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// OtherVersionError means that a workload's settings name a different version than its key record.
type OtherVersionError struct {
	// Recorded is the version of the data. It is zero if the record lists several keys, and does not say which one the data has.
	Recorded api.Version
}

func (e *OtherVersionError) Error() string {
	if e.Recorded.Counter == 0 {
		return "its key record lists several versions, and does not say which one the data has"
	}
	return "its key record says that the data has version " + VersionText(e.Recorded)
}

// OtherRootError means that a workload has no key record, and that the name's hold (the version that the cluster has pinned the name
// to) has the requested counter, but with a different root. The data may be encrypted with either key.
type OtherRootError struct{ Held api.Version }

func (e *OtherRootError) Error() string {
	return fmt.Sprintf("the name is pinned to version %s, which is a different key than version %d", VersionText(e.Held), e.Held.Counter)
}

// SelectNumbered is like Select, for a workload whose settings name the counter. The workload gets that counter with the root
// that belongs to it, or an error. The name's hold does not select the version, and is not changed. A new record is set to the
// selected version. An existing record keeps its version, because settings are not restored together with the data.
func (w *Workload) SelectNumbered(ctx context.Context, n *Name, counter uint64) (api.Version, error) {
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}

	// 1. If there is a record, it must describe the requested key. If it describes another one, protect that version, so that
	// people see the refusal before they give it up.
	recorded, unique := w.Record.dataVersion()
	if !unique {
		return api.Version{}, &OtherVersionError{}
	}
	if recorded.Counter > 0 {
		same, err := n.isSameKey(ctx, v, recorded)
		if err != nil {
			return api.Version{}, err
		}
		if !same {
			_ = n.Need(ctx, recorded) // if this fails, the next attempt repeats it
			return api.Version{}, &OtherVersionError{Recorded: recorded}
		}
		v = recorded // both versions give the same key, and the record has its check value under the recorded one
	}

	// 2. Without a record, the data may be encrypted with the key that the name's hold pins. Refuse if that key has the same
	// counter but different bytes, because people could mistake one for the other.
	if held := n.Version(); recorded.Counter == 0 && held.Counter == counter {
		same, err := n.isSameKey(ctx, v, held)
		if err != nil {
			return api.Version{}, err
		}
		if !same {
			return api.Version{}, &OtherRootError{Held: held}
		}
	}

	// 3. Report a lost rotation, or else protect the version. The approvers must learn of either before they confirm the holds.
	if counter > n.Live().Counter {
		if recorded.Counter == 0 {
			return api.Version{}, ErrNoVersion
		}
		return api.Version{}, w.Record.reportMissing(ctx, n, v)
	}
	if err := n.Need(ctx, v); err != nil {
		return api.Version{}, err
	}

	// 4. Refuse while the holds are unconfirmed. The recovery may have lost a handover, which changes the key that a counter
	// refers to.
	if n.keys.Governed() && n.lastReply.Unconfirmed {
		return api.Version{}, ErrUnconfirmed
	}
	w.Record.Version = v
	return v, nil
}

// dataVersion returns the version that the data is encrypted with, or zero for a new record. If a workload has only requested
// versions in the long form (GENERATION.COUNTER), its record has no Version, so the result comes from the keys that it has
// received. If these have several versions, unique is false.
func (r *Record) dataVersion() (v api.Version, unique bool) {
	if r.Version.Counter > 0 || len(r.Keys) == 0 {
		return r.Version, true
	}
	v = r.Keys[0].Version
	return v, !slices.ContainsFunc(r.Keys, func(k KeyCheck) bool { return k.Version != v })
}

// isSameKey reports whether two versions of the name give the same bytes. Under a policy, each counter belongs to a root, and
// all generations up to that root's give the same key for the counter.
func (n *Name) isSameKey(ctx context.Context, a, b api.Version) (bool, error) {
	if a == b {
		return true, nil
	}
	handedOver := n.handed != nil && a.Counter == 1
	if a.Counter != b.Counter || handedOver || !n.keys.Governed() {
		return false, nil
	}
	p, err := n.keys.cluster.Policy(ctx, n.keys.constraint)
	if err != nil {
		return false, fmt.Errorf("looking up the root of version %d: %w", a.Counter, err)
	}
	return max(a.Generation, b.Generation) <= p.RootOf(a.Counter), nil
}
