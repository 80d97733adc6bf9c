package state

import (
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// ErrRollout says that the node policy that waits cannot come into force.
var ErrRollout = errors.New("state: the update of the nodes is not complete")

// BeginRollout is Operate for a node policy that lets a new build in, with the policy that shuts the old build out later.
//
// Clients believe only policies that operators have signed, so the later policy is a whole statement, too. It has the sequence number of
// the first one, and the first one's version as its parent. No Operate accepts such a statement, so nobody can submit it early.
type BeginRollout struct {
	_       struct{} `cbor:",toarray"`
	Operate Operate
	Then    Operate
}

// FinishRollout puts the policy that waits in force. The state has no evidence, so the leader checks that all members satisfy the policy.
//
// It uses a sequence number, as every change of the policy does. Otherwise the second policy of the next rollout, if it was signed before,
// would now have the right number and parent for an Operate.
type FinishRollout struct {
	_          struct{} `cbor:",toarray"`
	Epoch      uint64
	NodePolicy uint64     // version in force at the decision
	Checked    [][32]byte // server ids of all members, by slot
}

// RolloutFinished is the result of FinishRollout.
type RolloutFinished struct{ NodePolicy uint64 }

func (*BeginRollout) kind() uint64   { return kindBeginRollout }
func (*FinishRollout) kind() uint64  { return kindFinishRollout }
func (*BeginRollout) needs() uint64  { return LevelMoves }
func (*FinishRollout) needs() uint64 { return LevelMoves }

func (e *BeginRollout) check() error { return errors.Join(e.Operate.check(), e.Then.check()) }

func (e *FinishRollout) check() error {
	if len(e.Checked) == 0 || len(e.Checked) > maxSlots {
		return fmt.Errorf("%w: %d members were checked, want 1 to %d", ErrEntry, len(e.Checked), maxSlots)
	}
	return nil
}

// rollout is a node policy that waits until all members satisfy it. Any other change of policy or operators ends it.
type rollout struct {
	mandate     []byte // takes the place of data.policySigned
	constraints []string
}

// beginRollout carries out the first statement and keeps the second, or does neither.
func (d *data) beginRollout(e *BeginRollout) (any, error) {
	next := *d
	result, err := next.operate(&e.Operate, beside{})
	if err != nil {
		return nil, err
	}
	mandate, err := api.NextMandate(next.policySigned, &api.SignedAdmin{Statement: e.Then.Statement, Approvals: e.Then.Approvals})
	if err == nil {
		next.rollout, err = next.rolloutOf(mandate)
	}
	if err == nil && next.nodePolicy == d.nodePolicy {
		err = errors.New("the first statement is no node policy")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: the policy that follows it: %w", ErrStatement, err)
	}
	*d = next
	return result, nil
}

// rolloutOf verifies a mandate whose policy is to follow the one in force. That policy can only remove constraints.
func (d *data) rolloutOf(mandate []byte) (rollout, error) {
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return rollout{}, err
	}
	now, err := api.ParseNodePolicy(m, d.clusterID, d.policySigned)
	if err != nil {
		return rollout{}, err
	}
	then, err := api.ParseMandate(m, d.clusterID, mandate)
	if err != nil {
		return rollout{}, err
	}
	p := then.Policy
	switch {
	case p.Epoch != now.Epoch || p.Sequence != now.Sequence || p.Version != now.Version+1 || !then.Operators.Equal(&d.operators):
		return rollout{}, errors.New("it was not signed to follow this policy")
	case len(p.Constraints) >= len(d.policy) || slices.ContainsFunc(p.Constraints, func(c string) bool { return !slices.Contains(d.policy, c) }):
		return rollout{}, errors.New("it must remove a constraint, and add none")
	}
	return rollout{mandate, p.Constraints}, nil
}

func (d *data) finishRollout(e *FinishRollout) (any, error) {
	switch {
	case e.Epoch != d.epoch:
		return nil, ErrEpoch
	case e.NodePolicy != d.nodePolicy:
		return nil, ErrNodePolicy
	case d.rollout.mandate == nil:
		return nil, fmt.Errorf("%w: no policy waits", ErrRollout)
	case !slices.EqualFunc(d.members, e.Checked, func(m Member, id [32]byte) bool { return m.ServerID == id }):
		return nil, fmt.Errorf("%w: the members have changed since the decision", ErrRollout)
	}
	d.nodePolicy, d.policy, d.policySigned = d.nodePolicy+1, d.rollout.constraints, d.rollout.mandate
	d.rollout = rollout{}
	d.sequence++
	return RolloutFinished{d.nodePolicy}, nil
}
