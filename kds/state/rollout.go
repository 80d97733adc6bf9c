package state

import (
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// ErrRollout means that the waiting node policy cannot come into force.
var ErrRollout = errors.New("state: the update of the nodes is not complete")

// BeginRollout begins an update of the nodes. It carries two node policies. The first (Operate) allows the new build, and
// takes effect at once. The second (Then) revokes the old build, and waits for FinishRollout.
//
// Clients trust only policies that operators have signed, so the second policy is a complete signed statement too. It has
// the same sequence number as the first statement, and the first policy's version as its parent. An Operate entry never
// accepts that combination, so nobody can submit the second policy early.
type BeginRollout struct {
	_       struct{} `cbor:",toarray"`
	Operate Operate
	Then    Operate
}

// FinishRollout puts the waiting node policy in force. The leader checks that all members satisfy the policy, because the state
// does not contain their evidence.
//
// FinishRollout uses up a sequence number, like every change of the policy. That matters if operators have already signed the
// next rollout. Without the increment, an Operate entry could now submit that rollout's second policy early.
type FinishRollout struct {
	_          struct{} `cbor:",toarray"`
	Epoch      uint64
	NodePolicy uint64     // the version in force when the leader checked the members
	Checked    [][32]byte // server ids of all members, by slot
}

// RolloutFinished is the result of FinishRollout.
type RolloutFinished struct{ NodePolicy uint64 }

func (*BeginRollout) kindNumber() uint64     { return kindBeginRollout }
func (*FinishRollout) kindNumber() uint64    { return kindFinishRollout }
func (*BeginRollout) requiredLevel() uint64  { return LevelMoves }
func (*FinishRollout) requiredLevel() uint64 { return LevelMoves }

func (e *BeginRollout) checkWellFormed() error {
	return errors.Join(e.Operate.checkWellFormed(), e.Then.checkWellFormed())
}

func (e *FinishRollout) checkWellFormed() error {
	if len(e.Checked) == 0 || len(e.Checked) > maxSlots {
		return fmt.Errorf("%w: %d members were checked, want 1 to %d", ErrEntry, len(e.Checked), maxSlots)
	}
	return nil
}

// rollout is a node policy that waits until all members satisfy it. Any other change of the node policy or of the operators
// cancels the rollout.
type rollout struct {
	mandate     []byte // the signed statements that prove this policy; they replace data.mandate when the rollout finishes
	constraints []string
}

// beginRollout carries out the first statement and stores the second. After an error, nothing has changed.
func (d *data) beginRollout(e *BeginRollout) (any, error) {
	next := *d
	result, err := next.applyAdminStatement(&e.Operate, attachments{})
	if err != nil {
		return nil, err
	}
	if err := next.storeRollout(&e.Then, d.nodePolicyVersion); err != nil {
		return nil, fmt.Errorf("%w: the follow-up policy: %w", ErrStatement, err)
	}
	*d = next
	return result, nil
}

// storeRollout verifies and stores the second statement of a BeginRollout. The argument versionBefore is the version of the
// node policy before the first statement.
func (d *data) storeRollout(then *Operate, versionBefore uint64) error {
	mandate, err := api.NextMandate(d.mandate, &api.SignedAdmin{Statement: then.Statement, Approvals: then.Approvals})
	if err != nil {
		return err
	}
	d.rollout, err = d.verifyRollout(mandate)
	if err != nil {
		return err
	}
	if d.nodePolicyVersion == versionBefore { // the first statement has left the node policy unchanged
		return errors.New("the first statement is not a node policy")
	}
	return nil
}

// verifyRollout verifies the operators' signatures for the node policy that will follow the current policy. The new policy can
// only remove constraints.
func (d *data) verifyRollout(mandate []byte) (rollout, error) {
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return rollout{}, err
	}
	current, err := api.ParseNodePolicy(m, d.clusterID, d.mandate)
	if err != nil {
		return rollout{}, err
	}
	then, err := api.ParseMandate(m, d.clusterID, mandate)
	if err != nil {
		return rollout{}, err
	}

	p := then.Policy
	followsCurrent := p.Epoch == current.Epoch && p.Sequence == current.Sequence && p.Version == current.Version+1
	if !followsCurrent || !then.Operators.Equal(&d.operators) {
		return rollout{}, errors.New("it was not signed to follow this policy")
	}
	addsConstraint := slices.ContainsFunc(p.Constraints, func(c string) bool { return !slices.Contains(d.nodeConstraints, c) })
	if addsConstraint || len(p.Constraints) >= len(d.nodeConstraints) {
		return rollout{}, errors.New("it must remove a constraint, and add none")
	}
	return rollout{mandate: mandate, constraints: p.Constraints}, nil
}

func (d *data) finishRollout(e *FinishRollout) (any, error) {
	switch {
	case e.Epoch != d.epoch:
		return nil, ErrEpoch
	case e.NodePolicy != d.nodePolicyVersion:
		return nil, ErrNodePolicy
	case d.rollout.mandate == nil:
		return nil, fmt.Errorf("%w: no node policy is pending", ErrRollout)
	case !slices.EqualFunc(d.members, e.Checked, func(m Member, id [32]byte) bool { return m.ServerID == id }):
		return nil, fmt.Errorf("%w: the members have changed since the decision", ErrRollout)
	}
	d.nodePolicyVersion++
	d.nodeConstraints = d.rollout.constraints
	d.mandate = d.rollout.mandate
	d.rollout = rollout{}
	d.adminSequence++
	return RolloutFinished{d.nodePolicyVersion}, nil
}
