package keylife

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// Refusals of a cluster that has holds.
var (
	ErrRetired     = errors.New("the approvers of the policy have retired this version of the keys")
	ErrNoVersion   = errors.New("the cluster has no such version of the keys")
	ErrNoRoom      = errors.New("the cluster has no room to record another holder of these keys")
	ErrUnconfirmed = errors.New("a recovery of the cluster has lost entries, so this name may have had another version. " +
		"If no name got a new version shortly before the recovery, confirm that with 'claviger policy registers' or, without a policy, 'claviger cluster registers'")
)

// Governed reports whether the keys belong to a policy. Only such keys are rotated and retired.
func (k *Keys) Governed() bool { return strings.HasPrefix(k.constraint, "POLICY:") }

// step reads or writes a hold. A conflict is no error: the reply has what the holder has now.
func (k *Keys) step(ctx context.Context, h Holder, set, condition *api.Hold) (api.HoldReply, error) {
	reply, err := k.cluster.Hold(ctx, api.HoldRequest{Constraint: k.constraint, Holder: api.Holder{Kind: string(h.Kind), Name: h.Name}, Set: set, If: condition})
	if err != nil {
		return reply, err
	}
	switch reply.Outcome {
	case api.HoldDone, api.HoldConflict:
		return reply, nil
	case api.HoldUnsupported:
		return reply, ErrNoHolds
	case api.HoldRetired:
		err = ErrRetired
	case api.HoldNoVersion:
		err = ErrNoVersion
	case api.HoldFull:
		err = ErrNoRoom
	case api.HoldUnconfirmed:
		err = ErrUnconfirmed
	default:
		err = fmt.Errorf("the cluster answers %.40q", reply.Outcome)
	}
	return reply, fmt.Errorf("%s %s: %w", h.Kind, h.Name, err)
}

// Held implements Source. Under an inline constraint every holder needs version 1.
func (k *Keys) Held(ctx context.Context, h Holder) (uint64, error) {
	if !k.Governed() {
		return 1, nil
	}
	reply, err := k.step(ctx, h, nil, nil)
	return reply.Hold.Counter, err
}

// Hold implements Source.
func (k *Keys) Hold(ctx context.Context, h Holder, version uint64) error {
	if version == 0 {
		return k.HoldVersion(ctx, h, api.Version{})
	}
	return k.HoldVersion(ctx, h, api.Version{Generation: api.FirstGeneration, Counter: version})
}

// HoldVersion is Hold for a key of any root generation, such as a disk's.
func (k *Keys) HoldVersion(ctx context.Context, h Holder, v api.Version) error {
	if !k.Governed() {
		return nil
	}
	_, err := k.step(ctx, h, holdOf(v), nil)
	return err
}

// Pin implements Source. It returns a retired version, too: At refuses that.
func (k *Keys) Pin(ctx context.Context, name string, first uint64) (uint64, error) {
	if !k.Governed() {
		return 1, nil
	}
	reply, err := k.step(ctx, Holder{Program, name}, &api.Hold{Generation: api.FirstGeneration, Counter: first}, &api.Hold{})
	switch {
	case err != nil:
		return 0, err
	case reply.Unconfirmed && reply.Live.Counter > 1: // with one version, the doubt is a lost rotation, and the caller's store notices that
		return 0, fmt.Errorf("key %s: %w", name, ErrUnconfirmed)
	case reply.Hold.Generation != api.FirstGeneration || len(reply.Hold.Wrapped) > 0:
		return 0, fmt.Errorf("key %s belongs to a program of 'claviger run': use another name", name)
	}
	return reply.Hold.Counter, nil
}
