package workloadkeys

import (
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// OtherVersionError refuses a workload whose settings name another version than its key record has.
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

// OtherRootError refuses a workload without a record, if the name's hold has its counter under another root. The data may have either key.
type OtherRootError struct{ Held api.Version }

func (e *OtherRootError) Error() string {
	return fmt.Sprintf("the name is pinned to version %s, which is a different key than version %d", VersionText(e.Held), e.Held.Counter)
}

// SelectNumbered is like Select, for a workload whose settings name the counter. The workload gets that counter under the counter's own
// root, or a refusal. The name's hold neither decides nor changes. A new record takes the version, and an existing one never changes it,
// because settings are not restored with the data.
func (w *Workload) SelectNumbered(ctx context.Context, n *Name, counter uint64) (api.Version, error) {
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}

	// 1. The data must have this key. If it has another one, that version must not be retired before people have seen the refusal.
	recorded, unique := w.Record.dataVersion()
	if !unique {
		return api.Version{}, &OtherVersionError{}
	}
	if recorded.Counter > 0 {
		same, err := n.sameKey(ctx, v, recorded)
		if err != nil {
			return api.Version{}, err
		}
		if !same {
			_ = n.Need(ctx, recorded) // if this fails, the next attempt repeats it
			return api.Version{}, &OtherVersionError{Recorded: recorded}
		}
		v = recorded // the record has the check value under this spelling
	}

	// 2. Data without a record may have the pinned key, which people could take for this number. A record rules that out.
	if held := n.Version(); recorded.Counter == 0 && held.Counter == counter {
		same, err := n.sameKey(ctx, v, held)
		if err != nil {
			return api.Version{}, err
		}
		if !same {
			return api.Version{}, &OtherRootError{Held: held}
		}
	}

	// 3. The approvers learn of the version, or of a lost rotation, before they confirm the holds.
	if counter > n.Live().Counter {
		if recorded.Counter == 0 {
			return api.Version{}, ErrNoVersion
		}
		root := w.Record.rootOf(v)
		return api.Version{}, reportRefusal(ctx, n, fmt.Errorf("%w: the data needs %s", ErrNoVersion, describe(v, root)), api.WantedMissing, v, root)
	}
	if err := n.Need(ctx, v); err != nil {
		return api.Version{}, err
	}

	// 4. A lost handover changes what a number means.
	if n.keys.Governed() && n.lastReply.Unconfirmed {
		return api.Version{}, ErrUnconfirmed
	}
	w.Record.Version = v
	return v, nil
}

// dataVersion returns the version of the record's data, or zero for a new record. A record of a workload that has only requested
// versions in the long form has no Version. If it lists several, unique is false.
func (r *Record) dataVersion() (v api.Version, unique bool) {
	if r.Version.Counter > 0 || len(r.Keys) == 0 {
		return r.Version, true
	}
	v = r.Keys[0].Version
	return v, !slices.ContainsFunc(r.Keys, func(k KeyCheck) bool { return k.Version != v })
}

// sameKey reports whether two versions of the name give the same bytes. Under a policy, all generations up to the root of a counter do.
func (n *Name) sameKey(ctx context.Context, a, b api.Version) (bool, error) {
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
