package workloadkeys

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// These errors are refusals by a cluster that records holds. A hold is the cluster's record that a holder, such as a store or a
// program, still needs a key version. Approvers see it in the inventory.
var (
	ErrRetired     = errors.New("the approvers of the policy have retired this key version")
	ErrNoVersion   = errors.New("the cluster has no such key version")
	ErrNoRoom      = errors.New("the cluster has reached its limit of recorded holders for these keys")
	ErrWaiting     = errors.New("its handover is waiting for the signatures of the policy's approvers")
	ErrUnconfirmed = errors.New("a cluster recovery has lost entries, so this key may have used a different version. Ask the policy's approvers " +
		"to run 'claviger repair --key KEY'")
)

// ErrDisabled matches the cluster's refusal of a disabled version. The text of that refusal contains the command that
// enables the version again.
var ErrDisabled error = &api.Problem{Code: api.CodeDisabled}

func (k *Keys) waitingError(name string) error {
	return fmt.Errorf("key %s: %w: claviger key handover %s --key KEY", name, ErrWaiting, strings.TrimPrefix(k.constraint, "POLICY:"))
}

// Governed reports whether the keys belong to a policy. Only such keys are rotated and retired.
func (k *Keys) Governed() bool { return strings.HasPrefix(k.constraint, "POLICY:") }

// readOrSwapHold only reads the holder's hold if newHold is nil. Otherwise it replaces the hold with newHold, provided that the hold
// has not changed since the previous reply. A conflict is not an error: the reply then contains the holder's current hold.
func (k *Keys) readOrSwapHold(ctx context.Context, h Holder, newHold *api.Hold, previous *api.HoldReply) (api.HoldReply, error) {
	return k.requestHold(ctx, swapRequest(h, newHold, previous))
}

// swapRequest returns the request of readOrSwapHold.
func swapRequest(h Holder, newHold *api.Hold, previous *api.HoldReply) api.HoldRequest {
	req := api.HoldRequest{Holder: api.Holder{Kind: string(h.Kind), Name: h.Name}, Set: newHold}
	if newHold != nil {
		req.Revision = &previous.Stamp.Revision
	}
	// A program's request has no condition in req.If, for two reasons. The cluster would refuse the condition while the hold is
	// unconfirmed. And with the condition, it would let the program hold a retired version.
	if newHold != nil && h.Kind != Program {
		req.If = &previous.Hold
	}
	return req
}

// requestHold sends a request about a hold of this constraint, and turns a refusal into an error. A conflict is not an error.
func (k *Keys) requestHold(ctx context.Context, req api.HoldRequest) (api.HoldReply, error) {
	req.Constraint = k.constraint
	reply, err := k.cluster.Hold(ctx, req)
	if err != nil {
		return reply, err
	}
	return reply, k.outcomeError(req.Holder, &reply)
}

// outcomeError returns the error for a write that the cluster has refused, or nil.
func (k *Keys) outcomeError(h api.Holder, reply *api.HoldReply) (err error) {
	switch reply.Outcome {
	case api.HoldDone, api.HoldConflict:
		return nil
	case api.HoldOffered:
		return k.waitingError(h.Name)
	case api.HoldRetired:
		err = ErrRetired
	case api.HoldNoVersion:
		err = ErrNoVersion
	case api.HoldFull:
		err = ErrNoRoom
	case api.HoldUnconfirmed:
		err = ErrUnconfirmed
	default:
		err = fmt.Errorf("unexpected response from the cluster: %.40q", reply.Outcome)
	}
	return fmt.Errorf("%s %s: %w", h.Kind, h.Name, err)
}

// List returns the holders of a kind whose names begin with a prefix, sorted by name.
func (k *Keys) List(ctx context.Context, kind Kind, prefix string) (all []api.PolicyHolder, _ error) {
	after := ""
	for {
		reply, err := k.requestHold(ctx, api.HoldRequest{
			Holder: api.Holder{Kind: string(kind), Name: prefix},
			List:   true,
			After:  after,
		})
		if err != nil {
			return nil, err
		}
		if len(reply.Listed) == 0 {
			return all, nil
		}
		all = append(all, reply.Listed...)
		after = all[len(all)-1].Name
	}
}

// Held implements Source. Without a policy, every holder needs version 1.
func (k *Keys) Held(ctx context.Context, h Holder) (uint64, error) {
	if !k.Governed() {
		return 1, nil
	}
	reply, err := k.readOrSwapHold(ctx, h, nil, nil)
	return reply.Hold.Counter, err
}

// Hold implements Source.
func (k *Keys) Hold(ctx context.Context, h Holder, version uint64) error {
	if version == 0 {
		return k.HoldVersion(ctx, h, api.Version{}) // removes the hold
	}
	return k.HoldVersion(ctx, h, api.Version{Generation: api.FirstGeneration, Counter: version})
}

// MoveHold implements Source.
func (k *Keys) MoveHold(ctx context.Context, h Holder, from, to uint64) error {
	return k.writeHold(ctx, h, api.Version{Generation: api.FirstGeneration, Counter: to}, from)
}

// HoldVersion is like Hold, for a key of any root generation, such as a disk's key.
func (k *Keys) HoldVersion(ctx context.Context, h Holder, v api.Version) error {
	const fromAnyVersion = 0
	return k.writeHold(ctx, h, v, fromAnyVersion)
}

// writeHold sets the hold to v, unless its present counter is below from.
func (k *Keys) writeHold(ctx context.Context, h Holder, v api.Version, from uint64) error {
	if !k.Governed() {
		return nil
	}
	// The first attempt assumes that there is no hold. If there is one, the reply contains it for the next attempt.
	var previous api.HoldReply
	for range maxHoldWrites {
		reply, err := k.readOrSwapHold(ctx, h, holdOf(v), &previous)
		if err != nil {
			return err
		}
		if v.Counter > 0 && v.Counter <= reply.Live.Retired {
			return fmt.Errorf("%s %s: %w", h.Kind, h.Name, ErrRetired)
		}
		if reply.Outcome == api.HoldDone {
			return nil
		}
		if held := reply.Hold.Counter; held != 0 && held < from {
			return fmt.Errorf("%s %s: %w", h.Kind, h.Name, ErrLowered)
		}
		previous = reply
	}
	return errContended
}

// Pin implements Source. It can return a retired version, which At then refuses.
func (k *Keys) Pin(ctx context.Context, name string, first uint64) (uint64, error) {
	return k.withName(ctx, name, func(n *Name) (uint64, error) {
		w := &Workload{First: first, InStore: true}
		v, err := w.Select(ctx, n)
		return v.Counter, err
	})
}

// ForWriting is like SelectForWriting, for callers that get their keys from At.
func (k *Keys) ForWriting(ctx context.Context, name string) (uint64, error) {
	return k.withName(ctx, name, func(n *Name) (uint64, error) {
		return SelectForWriting(ctx, n, n.Live().Counter)
	})
}

// Moved is like Name.Moved, for callers that get their keys from At.
func (k *Keys) Moved(ctx context.Context, name string, version uint64) error {
	_, err := k.withName(ctx, name, func(n *Name) (uint64, error) {
		return version, n.Moved(ctx, api.Version{Generation: api.FirstGeneration, Counter: version})
	})
	return err
}

// Need is like Name.Need, for callers that have a Source. Only a cluster retires keys, so other sources record nothing.
func Need(ctx context.Context, source Source, name string, version uint64) error {
	k, ofCluster := source.(*Keys)
	if !ofCluster {
		return nil
	}
	n, err := k.Name(ctx, name)
	if err != nil {
		return err
	}
	return n.Need(ctx, api.Version{Generation: api.FirstGeneration, Counter: version})
}

// withName looks up a name, and passes it to the callback. It is for callers that get their keys from At. Without a policy, it
// returns version 1 and skips the callback.
func (k *Keys) withName(ctx context.Context, name string, do func(*Name) (uint64, error)) (uint64, error) {
	if !k.Governed() {
		return 1, nil
	}
	n, err := k.Name(ctx, name)
	switch {
	case err != nil:
		return 0, err
	case n.handed != nil:
		return 0, fmt.Errorf("key %s belongs to a workload of 'claviger run': use another name", name)
	}
	return do(n)
}
