package keylife

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// named is the kind of holder for the oldest version of a key that a program has asked for by its number.
const named Kind = api.HolderNamed

// Name is the name of a key that programs in a guest get, at one moment. It is not safe for concurrent use.
//
// Unlike a store, a name can have any root generation: earlier releases gave programs the newest one.
type Name struct {
	keys   *Keys
	name   string
	state  api.HoldReply
	handed *handover // nil unless an image has handed the name over
}

// Name looks up the name of a key. It changes nothing.
func (k *Keys) Name(ctx context.Context, name string) (*Name, error) {
	n := &Name{keys: k, name: name}
	if err := n.write(ctx, nil, nil); err != nil && !errors.Is(err, ErrNoHolds) {
		return nil, err
	}
	return n, nil
}

// write makes a step of the name's hold, and takes over the answer.
func (n *Name) write(ctx context.Context, set, condition *api.Hold) error {
	reply, err := n.keys.step(ctx, Holder{Program, n.name}, set, condition)
	if err != nil && !errors.Is(err, ErrNoHolds) {
		return err
	}
	n.state, n.handed = reply, nil
	if wrapped := reply.Hold.Wrapped; len(wrapped) > 0 {
		n.handed = new(handover)
		return api.UnmarshalCanonical(wrapped, api.MaxWrapped, n.handed)
	}
	return err
}

// Recorded reports whether the cluster records the versions of names. Below feature level 12 a name always has the newest version.
func (n *Name) Recorded() bool { return n.state.Outcome != api.HoldUnsupported }

// HandedOver reports whether the name has the keys of an image. Then it has the versions of that image, and no others.
func (n *Name) HandedOver() bool { return n.handed != nil }

// Version returns the version that the name has. It is zero if the name has none yet.
func (n *Name) Version() api.Version {
	if n.handed != nil {
		return api.Version{Generation: n.handed.Current, Counter: 1}
	}
	return api.Version{Generation: n.state.Hold.Generation, Counter: n.state.Hold.Counter}
}

// Live returns the versions that can be asked for.
func (n *Name) Live() api.LiveVersions {
	if n.handed != nil {
		return api.LiveVersions{Generation: n.handed.Generations, Counter: 1}
	}
	return n.state.Live
}

// Newest returns the newest version that can be asked for.
func (n *Name) Newest() api.Version {
	live := n.Live()
	return api.Version{Generation: live.Generation, Counter: live.Counter}
}

// Confirmed returns nil unless a recovery may have lost the name's version, or its handover.
func (n *Name) Confirmed() error {
	if n.state.Unconfirmed {
		return ErrUnconfirmed
	}
	return nil
}

// Pin returns the version of the name. A name without one gets the newest, because earlier releases gave that; then first is true.
func (n *Name) Pin(ctx context.Context) (v api.Version, first bool, err error) {
	if !n.Recorded() {
		return n.Newest(), false, nil
	}
	if n.state.Hold.Counter == 0 && !n.state.Unconfirmed {
		if err := n.write(ctx, holdOf(n.Newest()), &api.Hold{}); err != nil {
			return v, false, err
		}
		first = n.state.Outcome == api.HoldDone
	}
	if err := n.Confirmed(); err != nil {
		return v, false, err
	}
	return n.Version(), first, nil
}

func holdOf(v api.Version) *api.Hold { return &api.Hold{Generation: v.Generation, Counter: v.Counter} }

// Keep gives the name a version: its holder has moved its data there.
func (n *Name) Keep(ctx context.Context, v api.Version) (err error) {
	next := holdOf(v)
	if n.handed != nil {
		if next, err = n.handedAt(v); err != nil {
			return err
		}
	}
	next.Kept = true
	if n.state.Unconfirmed {
		return n.write(ctx, next, nil)
	}
	return n.swap(ctx, next)
}

// MovedPast reports whether Keep has given the name a later version than v.
func (n *Name) MovedPast(v api.Version) bool {
	now := n.Version()
	return n.state.Hold.Kept && cmp.Or(cmp.Compare(now.Counter, v.Counter), cmp.Compare(now.Generation, v.Generation)) > 0
}

// swap replaces the hold that was read, so that it cannot overwrite a handover that came in between.
func (n *Name) swap(ctx context.Context, next *api.Hold) error {
	if err := n.write(ctx, next, new(n.state.Hold)); err != nil {
		return err
	}
	if n.state.Outcome == api.HoldConflict {
		return errors.New("another program has changed the key's version at the same time: try again")
	}
	return nil
}

// Need records that a program asks for a version by its number. The cluster keeps the oldest such version until Release.
func (n *Name) Need(ctx context.Context, v api.Version) error {
	if !n.keys.Governed() || !n.Recorded() || n.handed != nil {
		return nil
	}
	for have := (api.Hold{}); ; {
		reply, err := n.keys.step(ctx, Holder{named, n.name}, holdOf(v), &have)
		if have = reply.Hold; err != nil || have.Counter > reply.Live.Retired && have.Counter <= v.Counter {
			return err
		}
	}
}

// Release says that no program needs a version with a counter below v any more, though one has asked for it by its number.
func (n *Name) Release(ctx context.Context, v api.Version) error {
	if !n.keys.Governed() || !n.Recorded() {
		return nil
	}
	now, err := n.keys.step(ctx, Holder{named, n.name}, nil, nil)
	if err == nil && now.Hold.Counter > 0 && now.Hold.Counter < v.Counter {
		_, err = n.keys.step(ctx, Holder{named, n.name}, &api.Hold{}, &now.Hold)
	}
	return err
}

// Forget removes all that the cluster knows of the name. Keys that were handed over are lost to the policy.
func (n *Name) Forget(ctx context.Context) error {
	if err := n.write(ctx, &api.Hold{}, nil); err != nil {
		return err
	}
	return n.keys.HoldVersion(ctx, Holder{named, n.name}, api.Version{})
}

// Key returns one version of the name's key. The caller destroys it.
func (n *Name) Key(ctx context.Context, purpose string, v api.Version) (secret.Key, error) {
	if n.handed != nil {
		return n.handedKey(ctx, purpose, v)
	}
	if v.Counter <= n.state.Live.Retired {
		return secret.Key{}, fmt.Errorf("version %d.%d: %w", v.Generation, v.Counter, ErrRetired)
	}
	return n.derived(ctx, purpose, v)
}

// derived returns a key of the name's own binding.
func (n *Name) derived(ctx context.Context, purpose string, v api.Version) (secret.Key, error) {
	key, _, err := n.keys.cluster.Key(ctx, api.KeyRequest{Constraint: n.keys.constraint, Name: n.name, Purpose: purpose, Version: v})
	return key, err
}
