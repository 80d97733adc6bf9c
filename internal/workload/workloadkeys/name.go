package workloadkeys

import (
	"cmp"
	"context"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Name is a local copy of what the cluster records about one key name. It is used for keys that application code receives: in
// an app, a function, a program in a guest, or the transit service. A Name is not safe for concurrent use.
//
// A key version consists of a generation, which selects one of the cluster's root secrets, and a counter, which grows with each
// rotation. A hold is an entry in the cluster that lists a version as needed. A name has up to two holds:
//
//   - The hold of kind Program pins the name to one version, which stays until the data is re-encrypted with another one. "The
//     name's hold" and "the name's version" refer to this hold.
//   - The hold of kind Named protects the oldest version that code has requested by its number; see Need.
//
// A build without a policy can hand its keys over to a policy (see HandOver). The cluster stores them encrypted, and counter 1 of
// the name then refers to these handed-over keys instead of the policy's own keys.
//
// A name of a program in a guest can have any root generation. Without a policy it gets the newest generation, and in earlier
// releases it did so under a policy too. All other names use the first generation.
type Name struct {
	keys      *Keys
	name      string
	lastReply api.HoldReply // the cluster's latest reply about the name's hold
	handed    *handedKeys   // the keys for counter 1, if a build has handed them over
	wanted    *api.HeldKey  // see NameWithKey
	carried   *carriedKey   // nil until the wanted key has arrived
}

// Name looks up a key name in the cluster. It changes nothing there.
func (k *Keys) Name(ctx context.Context, name string) (*Name, error) {
	return k.NameWithKey(ctx, name, nil)
}

// requestHold sends a request about the name's hold, and updates n from the reply. A write carries the revision from the last
// reply, so that the cluster applies it only if the hold has not changed since.
func (n *Name) requestHold(ctx context.Context, req api.HoldRequest) error {
	req.Holder = api.Holder{Kind: api.HolderProgram, Name: n.name}
	if req.Set != nil {
		req.Revision = new(n.lastReply.Stamp.Revision)
	}
	reply, err := n.sendHold(ctx, req)
	if err != nil {
		return err
	}
	n.lastReply = reply
	n.handed = nil

	handed := reply.Handed
	if handed == nil && len(reply.Hold.Wrapped) > 0 {
		// Below feature level 15, the handed-over keys come in Hold.Wrapped instead of Handed.
		handed = &api.HandedKeys{Hold: reply.Hold}
	}
	if handed != nil {
		n.handed, err = parseHandedKeys(handed)
	}
	return err
}

// swapHold replaces the name's hold, unless the hold has changed since it was read. It therefore cannot overwrite a concurrent
// handover. The hashes are empty unless the new hold offers keys for a handover.
func (n *Name) swapHold(ctx context.Context, next *api.Hold, hashes string) error {
	req := api.HoldRequest{Set: next, If: new(n.lastReply.Hold), Hashes: hashes}
	if n.lastReply.Unconfirmed && hashes == "" {
		// After a recovery that lost entries, only an unconditional write confirms the hold.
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

// HandedOver reports whether the name currently uses keys that a build has handed over.
func (n *Name) HandedOver() bool { return len(n.lastReply.Hold.Wrapped) > 0 }

// Version returns the name's version. It is zero if the name has no version yet.
func (n *Name) Version() api.Version {
	if n.HandedOver() {
		return api.Version{Generation: n.handed.Current, Counter: 1}
	}
	return api.Version{Generation: n.lastReply.Hold.Generation, Counter: n.lastReply.Hold.Counter}
}

// Live returns the live versions of the constraint's own keys. It ignores keys that were handed over.
func (n *Name) Live() api.LiveVersions { return n.lastReply.Live }

// Newest returns the newest version that a caller can request. That is a handed-over key only if the policy was never rotated.
func (n *Name) Newest() api.Version {
	if n.handed != nil && n.lastReply.Live.Counter == 1 {
		return api.Version{Generation: n.handed.Generations, Counter: 1}
	}
	return api.Version{Generation: n.lastReply.Live.Generation, Counter: n.lastReply.Live.Counter}
}

// Enabled returns the versions that a caller can request, newest first, up to the given limit. If there are more, complete is false.
func (n *Name) Enabled(limit int) (list []api.Version, complete bool) {
	live := n.lastReply.Live
	newestUnavailable := max(live.Retired, live.Disabled)
	handedKeysEnabled := n.handed != nil && n.handedKeysCounter() > newestUnavailable

	for generation := live.Generation; generation > 0; generation-- {
		// List the constraint's own keys. After a handover, counter 1 is not one of them.
		for counter := live.Counter; counter > newestUnavailable && len(list) <= limit; counter-- {
			if counter > 1 || n.handed == nil {
				list = append(list, api.Version{Generation: generation, Counter: counter})
			}
		}
		if handedKeysEnabled && generation <= n.handed.Generations {
			list = append(list, api.Version{Generation: generation, Counter: 1})
		}
	}
	// The loops collect more than limit versions if there are that many, which shows that the list is incomplete.
	return list[:min(len(list), limit)], len(list) <= limit
}

// handedKeysCounter returns the policy's counter that the handed-over keys are tied to: when the approvers disable or retire
// that counter, the handed-over keys become unavailable too. While the name uses these keys, it is the counter that wraps
// them. After the name has moved to a later version, it is the oldest live counter, unless the wrapping counter is lower.
func (n *Name) handedKeysCounter() uint64 {
	if n.HandedOver() {
		return n.lastReply.Hold.Counter
	}
	oldestLive := n.lastReply.Live.Retired + 1
	return min(n.handed.wrappedAt.Counter, oldestLive)
}

// Confirmed returns ErrUnconfirmed if a recovery may have lost the name's version or its handover, and nil otherwise.
func (n *Name) Confirmed() error {
	if n.lastReply.Unconfirmed {
		return ErrUnconfirmed
	}
	return nil
}

// Pin returns the name's version. If the name has none yet, Pin gives it the proposed first version. The result assigned says
// whether this call was the one that did so.
func (n *Name) Pin(ctx context.Context, first api.Version) (v api.Version, assigned bool, err error) {
	if n.lastReply.Hold.Counter == 0 {
		if err := n.requestHold(ctx, api.HoldRequest{Set: holdOf(first), If: &api.Hold{}}); err != nil {
			return api.Version{}, false, err
		}
		assigned = n.lastReply.Outcome == api.HoldDone
	}
	return n.Version(), assigned, nil
}

func holdOf(v api.Version) *api.Hold { return &api.Hold{Generation: v.Generation, Counter: v.Counter} }

// holdForVersion returns the hold that would set the name's version to v. If v refers to handed-over keys, the hold contains them.
func (n *Name) holdForVersion(v api.Version) (*api.Hold, error) {
	// Below feature level 15, handed-over keys are stored only in the hold, so the cluster would lose them with the new hold.
	storedOnlyInHold := n.handed != nil && n.lastReply.Handed == nil
	if storedOnlyInHold && v.Counter > 1 {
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

// Keep sets the name's version to v, and marks it as deliberately chosen. Call it once the data is encrypted with v.
func (n *Name) Keep(ctx context.Context, v api.Version) error {
	next, err := n.holdForVersion(v)
	if err != nil {
		return err
	}
	next.Kept = true
	return n.swapHold(ctx, next, "")
}

// Moved records that all data has been re-encrypted with v. It calls Keep, and then removes the hold of kind Named if that
// protects an earlier version (see Need).
func (n *Name) Moved(ctx context.Context, v api.Version) error {
	if err := n.Keep(ctx, v); err != nil {
		return err
	}
	if !n.keys.Governed() {
		return nil
	}

	holder := Holder{Named, n.name}
	current, err := n.keys.readOrSwapHold(ctx, holder, nil, nil) // only reads
	if err != nil {
		return err
	}
	if current.Hold.Counter == 0 || current.Hold.Counter >= v.Counter {
		return nil
	}
	_, err = n.keys.readOrSwapHold(ctx, holder, &api.Hold{}, &current) // the empty hold removes it
	return err
}

// FollowApprovers checks whether the approvers have moved the name to another version. If so, it calls recordMove with the
// previous counter, and then clears the cluster's notice of the move (api.HoldReply.MovedFrom).
func (n *Name) FollowApprovers(ctx context.Context, recordMove func(from uint64) error) error {
	if n.lastReply.MovedFrom == 0 || n.lastReply.Unconfirmed {
		return nil
	}
	if err := recordMove(n.lastReply.MovedFrom); err != nil {
		return err
	}
	// Writing the unchanged hold clears the notice. Without Repeats, the write would count as a new move if another caller
	// has just cleared the notice.
	return n.requestHold(ctx, api.HoldRequest{Set: new(n.lastReply.Hold), If: new(n.lastReply.Hold), Repeats: true})
}

// SetBack sets the name's counter to the one that restored data needs. From feature level 15 on, the cluster accepts even a
// retired counter, but Key then refuses to return its key.
func (n *Name) SetBack(ctx context.Context, counter uint64) error {
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	if n.Version() == v {
		return nil
	}
	return n.swapHold(ctx, holdOf(v), "")
}

// MovedPast reports whether Keep has given the name a later version than v.
func (n *Name) MovedPast(v api.Version) bool {
	current := n.Version()
	order := cmp.Or(cmp.Compare(current.Counter, v.Counter), cmp.Compare(current.Generation, v.Generation))
	return n.lastReply.Hold.Kept && order > 0
}

// Need lists a version that a program requests by its number in the inventory. The hold of kind Named keeps the oldest such
// version, until Moved removes it.
func (n *Name) Need(ctx context.Context, v api.Version) error {
	if !n.keys.Governed() {
		return nil
	}
	if n.HandedOver() && v.Counter == 1 {
		return nil // the name's own hold already protects the handed-over keys
	}
	if n.handed != nil && v.Counter == 1 {
		v.Counter = n.handedKeysCounter()
	}

	if n.carries(api.SelectNumbered) && n.carried.request.Version == v {
		return nil // the cluster has found that hold before it released the key
	}

	// The first attempt assumes that there is no hold. If there is one, the reply contains it for the next attempt.
	var previous api.HoldReply
	for {
		reply, err := n.sendHold(ctx, swapRequest(Holder{Named, n.name}, holdOf(v), &previous))
		if err != nil {
			return err
		}
		protected := reply.Hold.Counter > reply.Live.Retired && reply.Hold.Counter <= v.Counter
		if protected {
			return nil
		}
		previous = reply
	}
}

// Forget removes both holds of the name. The cluster turns handed-over keys back into an offer, which the approvers can reject.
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

// fetchKey is like Key, but also returns the id of the key's root if the cluster reports it. Unless requiredRoot is zero, it
// asks the cluster to refuse a key from any other root.
func (n *Name) fetchKey(ctx context.Context, purpose string, v api.Version, requiredRoot api.ID) (secret.Key, api.ID, error) {
	if n.handed != nil && v.Counter == 1 {
		key, err := n.fetchHandedKey(ctx, purpose, v)
		return key, api.ID{}, err
	}
	if v.Counter <= n.lastReply.Live.Retired {
		return secret.Key{}, api.ID{}, ErrRetired
	}
	// A name that has no version yet gets no key while an offer for it waits for the approvers.
	if n.lastReply.Hold.Counter == 0 && n.lastReply.Offered != nil {
		return secret.Key{}, api.ID{}, n.Waiting()
	}
	if n.HandedOver() {
		// The name's hold protects only the version that wraps the handed-over keys, so v needs a hold of its own.
		if err := n.Need(ctx, v); err != nil {
			return secret.Key{}, api.ID{}, err
		}
	}
	return n.requestKey(ctx, api.KeyRequest{Name: n.name, Purpose: purpose, Version: v, Root: requiredRoot})
}
