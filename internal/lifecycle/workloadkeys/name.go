package workloadkeys

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Name is a copy of the cluster's record of a key name. It is for keys that users' code receives in an app, a function, a guest's
// program or the transit service. A name has one version, and keeps it until its data is encrypted with another version. A Name is
// not safe for concurrent use.
//
// The key names of guests' programs can have any root generation, because they get the newest one without a policy, and
// did so under a policy in earlier releases. All other names use the first generation.
type Name struct {
	keys      *Keys
	name      string
	lastReply api.HoldReply
	handed    *handedKeys // the keys for counter 1, if a build has handed them over
}

// Name looks up the name of a key. It changes nothing.
func (k *Keys) Name(ctx context.Context, name string) (*Name, error) {
	n := &Name{keys: k, name: name}
	if err := n.requestHold(ctx, api.HoldRequest{}); err != nil && !errors.Is(err, ErrNoHolds) {
		return nil, err
	}
	return n, nil
}

// requestHold sends a request about the name's hold, and updates the Name from the reply. A write names the revision of the last reply.
func (n *Name) requestHold(ctx context.Context, req api.HoldRequest) error {
	req.Holder = api.Holder{Kind: api.HolderProgram, Name: n.name}
	if req.Set != nil {
		req.Revision = new(n.lastReply.Stamp.Revision)
	}
	reply, err := n.keys.requestHold(ctx, req)
	if err != nil && !errors.Is(err, ErrNoHolds) {
		return err
	}
	// Below feature level 15, the handed-over keys come in Hold.Wrapped instead of Handed.
	if n.lastReply, n.handed = reply, nil; reply.Handed == nil && len(reply.Hold.Wrapped) > 0 {
		reply.Handed = &api.HandedKeys{Hold: reply.Hold}
	}
	if reply.Handed != nil {
		n.handed, err = parseHanded(reply.Handed)
	}
	return err
}

// swapHold replaces the hold only if it has not changed since it was read. So it cannot overwrite a handover that came in between.
func (n *Name) swapHold(ctx context.Context, next *api.Hold, hashes string) error {
	req := api.HoldRequest{Set: next, If: new(n.lastReply.Hold), Hashes: hashes}
	if n.lastReply.Unconfirmed && hashes == "" { // only a write without If confirms the hold
		req.If = nil
	}
	if err := n.requestHold(ctx, req); err != nil {
		return err
	}
	if n.lastReply.Outcome == api.HoldConflict {
		return errContended
	}
	return nil
}

// Recorded reports whether the cluster records the versions of names. That is the case from feature level 12 on.
func (n *Name) Recorded() bool { return n.lastReply.Outcome != api.HoldUnsupported }

// HandedOver reports whether the name's version is a key that a build has handed over.
func (n *Name) HandedOver() bool { return len(n.lastReply.Hold.Wrapped) > 0 }

// Version returns the name's version. It is zero if the name has no version yet.
func (n *Name) Version() api.Version {
	if n.HandedOver() {
		return api.Version{Generation: n.handed.Current, Counter: 1}
	}
	return api.Version{Generation: n.lastReply.Hold.Generation, Counter: n.lastReply.Hold.Counter}
}

// Live returns the versions of the constraint's own keys, without keys that were handed over.
func (n *Name) Live() api.LiveVersions { return n.lastReply.Live }

// Newest returns the newest version that a caller can request. After a rotation it is never a key that was handed over.
func (n *Name) Newest() api.Version {
	if n.handed != nil && n.lastReply.Live.Counter == 1 {
		return api.Version{Generation: n.handed.Generations, Counter: 1}
	}
	return api.Version{Generation: n.lastReply.Live.Generation, Counter: n.lastReply.Live.Counter}
}

// Enabled returns up to limit versions that a caller can request, the newest first. The result complete is false if there are more.
func (n *Name) Enabled(limit int) (list []api.Version, complete bool) {
	live := n.lastReply.Live
	for generation := live.Generation; generation > 0; generation-- {
		for counter := live.Counter; counter > max(live.Retired, live.Disabled) && len(list) <= limit; counter-- {
			if counter > 1 || n.handed == nil {
				list = append(list, api.Version{Generation: generation, Counter: counter})
			}
		}
		if n.handed != nil && generation <= n.handed.Generations && n.handedCounter() > max(live.Retired, live.Disabled) {
			list = append(list, api.Version{Generation: generation, Counter: 1})
		}
	}
	return list[:min(len(list), limit)], len(list) <= limit
}

// handedCounter returns a counter of the policy. When approvers retire that counter, they also retire the handed-over keys. After the
// name has moved to a later version, the result is the oldest live counter.
func (n *Name) handedCounter() uint64 {
	if n.HandedOver() {
		return n.lastReply.Hold.Counter
	}
	return min(n.handed.wrappedAt.Counter, n.lastReply.Live.Retired+1)
}

// Confirmed returns nil unless a recovery may have lost the name's version, or its handover.
func (n *Name) Confirmed() error {
	if n.lastReply.Unconfirmed {
		return ErrUnconfirmed
	}
	return nil
}

// Pin returns the version of the name. If the name has no version yet, Pin assigns the version first, and sets given to true.
func (n *Name) Pin(ctx context.Context, first api.Version) (v api.Version, given bool, err error) {
	if !n.Recorded() {
		return first, false, nil
	}
	if n.lastReply.Hold.Counter == 0 {
		if err := n.requestHold(ctx, api.HoldRequest{Set: holdOf(first), If: &api.Hold{}}); err != nil {
			return v, false, err
		}
		given = n.lastReply.Outcome == api.HoldDone
	}
	return n.Version(), given, nil
}

func holdOf(v api.Version) *api.Hold { return &api.Hold{Generation: v.Generation, Counter: v.Counter} }

// holdAt returns the hold that gives the name a version.
func (n *Name) holdAt(v api.Version) (*api.Hold, error) {
	if n.handed != nil && v.Counter > 1 && n.lastReply.Handed == nil { // below feature level 15, the cluster would lose the handed-over keys
		return nil, fmt.Errorf("%w: this key was handed over from an image, so its version can change only after all cluster nodes are updated", ErrNoVersion)
	}
	if n.handed == nil || v.Counter > 1 {
		return holdOf(v), nil
	}
	if err := n.handed.checkVersion(v); err != nil {
		return nil, err
	}
	next := n.handed.Keys
	next.Current = v.Generation
	return wrappedHold(&next, n.handed.wrappedAt)
}

// Keep sets the name's version. Call it when the holder's data is encrypted with that version.
func (n *Name) Keep(ctx context.Context, v api.Version) error {
	next, err := n.holdAt(v)
	if err != nil || !n.Recorded() {
		return cmp.Or(err, ErrNoHolds)
	}
	next.Kept = true
	return n.swapHold(ctx, next, "")
}

// Moved is like Keep. It also removes the hold on earlier versions that programs have requested by number (see Need).
func (n *Name) Moved(ctx context.Context, v api.Version) error {
	if err := n.Keep(ctx, v); err != nil || !n.keys.Governed() {
		return err
	}
	now, err := n.keys.readOrSwapHold(ctx, Holder{Named, n.name}, nil, nil)
	if err == nil && now.Hold.Counter > 0 && now.Hold.Counter < v.Counter {
		_, err = n.keys.readOrSwapHold(ctx, Holder{Named, n.name}, &api.Hold{}, &now)
	}
	return err
}

// FollowApprovers checks whether approvers have moved the name to another version. If so, it calls note with the earlier counter,
// and then clears the cluster's notice of the move.
func (n *Name) FollowApprovers(ctx context.Context, note func(from uint64) error) error {
	if n.lastReply.MovedFrom == 0 || n.lastReply.Unconfirmed {
		return nil
	}
	if err := note(n.lastReply.MovedFrom); err != nil {
		return err
	}
	// Without Repeats, this write would count as a move if another caller has just cleared the notice.
	return n.requestHold(ctx, api.HoldRequest{Set: new(n.lastReply.Hold), If: new(n.lastReply.Hold), Repeats: true})
}

// SetBack sets the name's counter to the counter that restored data needs. From feature level 15 on, that counter may already be
// retired. Key then refuses it.
func (n *Name) SetBack(ctx context.Context, counter uint64) error {
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	if n.Version() == v {
		return nil
	}
	return n.swapHold(ctx, holdOf(v), "")
}

// MovedPast reports whether Keep has given the name a later version than v.
func (n *Name) MovedPast(v api.Version) bool {
	now := n.Version()
	return n.lastReply.Hold.Kept && cmp.Or(cmp.Compare(now.Counter, v.Counter), cmp.Compare(now.Generation, v.Generation)) > 0
}

// Need records that a program asks for a version by its number. The cluster keeps the oldest such version until Moved.
func (n *Name) Need(ctx context.Context, v api.Version) error {
	if !n.keys.Governed() || !n.Recorded() || (n.HandedOver() && v.Counter == 1) {
		return nil
	}
	if n.handed != nil && v.Counter == 1 {
		v.Counter = n.handedCounter()
	}
	for have := (api.HoldReply{}); ; {
		reply, err := n.keys.readOrSwapHold(ctx, Holder{Named, n.name}, holdOf(v), &have)
		if have = reply; err != nil || (have.Hold.Counter > have.Live.Retired && have.Hold.Counter <= v.Counter) {
			return err
		}
	}
}

// Forget removes the cluster's records of the name. Keys that were handed over become an offer again, which the approvers can reject.
func (n *Name) Forget(ctx context.Context) error {
	if err := n.swapHold(ctx, &api.Hold{}, ""); err != nil {
		return err
	}
	return n.keys.HoldVersion(ctx, Holder{Named, n.name}, api.Version{})
}

// Key returns one version of the name's key. The caller destroys it.
func (n *Name) Key(ctx context.Context, purpose string, v api.Version) (secret.Key, error) {
	key, _, err := n.fetchKey(ctx, purpose, v, api.ID{})
	return key, err
}

// fetchKey is like Key. It demands a root unless that is zero, and returns the root of the key if the cluster names it.
func (n *Name) fetchKey(ctx context.Context, purpose string, v api.Version, demanded api.ID) (key secret.Key, root api.ID, err error) {
	switch {
	case n.handed != nil && v.Counter == 1:
		key, err = n.handedKey(ctx, purpose, v)
		return key, root, err
	case v.Counter <= n.lastReply.Live.Retired:
		err = ErrRetired
	case n.lastReply.Hold.Counter == 0 && n.lastReply.Offered != nil:
		err = n.Waiting()
	// The name's hold protects only the version that wraps the handed-over keys. So v needs a hold of its own.
	case n.HandedOver():
		err = n.Need(ctx, v)
	}
	if err != nil {
		return key, root, err
	}
	return n.keys.fetchKey(ctx, api.KeyRequest{Name: n.name, Purpose: purpose, Version: v, Root: demanded})
}
