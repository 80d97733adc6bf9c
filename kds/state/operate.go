package state

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

type ticket = api.Ticket

// operate carries out one statement of the operators, if it is the next one for
// this cluster and epoch and enough of them signed it. A rejected one uses no
// sequence number up. What is beside it has to belong to it.
func (d *data) operate(e *Operate, with beside) (any, error) {
	s, err := api.ParseAdmin(e.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	switch {
	case s.ClusterID != d.clusterID:
		return nil, fmt.Errorf("%w: it is of cluster %s", ErrStatement, s.ClusterID)
	case s.Epoch != d.epoch:
		return nil, ErrEpoch
	case s.Sequence != d.sequence+1:
		return nil, fmt.Errorf("%w: it has %d, the next is %d", ErrSequence, s.Sequence, d.sequence+1)
	}
	body, err := s.Open()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if err := with.belongs(body); err != nil {
		return nil, err
	}
	if err := d.operators.Check(e.Statement, e.Approvals); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if err := d.perform(e, body, with); err != nil {
		return nil, err
	}
	d.sequence, d.lastStatement = d.sequence+1, sha256.Sum256(e.Statement)
	return Operated{s.Sequence, s.Kind}, nil
}

func (d *data) perform(e *Operate, body api.AdminBody, with beside) error {
	switch b := body.(type) {
	case *api.NodePolicyChange:
		if b.Parent != d.nodePolicy {
			return fmt.Errorf("%w: it is at version %d, the statement replaces %d", ErrNodePolicy, d.nodePolicy, b.Parent)
		}
		signed, err := api.NextMandate(d.policySigned, &api.SignedAdmin{Statement: e.Statement, Approvals: e.Approvals})
		if err != nil {
			return fmt.Errorf("%w: %w", ErrStatement, err)
		}
		d.nodePolicy, d.policy, d.policySigned = d.nodePolicy+1, b.Constraints, signed
		d.rollout = rollout{}
		return nil
	case *api.OperatorsChange:
		if d.level < LevelPolicies {
			break // builds of before do not know the kind
		}
		signed, err := api.NextMandate(d.policySigned, &api.SignedAdmin{Statement: e.Statement, Approvals: e.Approvals})
		if err != nil {
			return fmt.Errorf("%w: %w", ErrStatement, err)
		}
		recipients, err := d.recipients(b, with.recipients)
		if err != nil {
			return err
		}
		d.operators, d.policySigned = b.Operators, signed
		if d.level >= LevelWithdrawals { // who has left lets nobody in any more
			d.tickets = nil
		}
		d.endMoves()
		d.rollout = rollout{}
		if len(recipients) > 0 {
			d.shares = shares{Due: d.sequence + 1, Recipients: recipients}
		}
		return nil
	case *api.Ticket:
		return d.issue(*b)
	case *api.RemoveSlot:
		return d.remove(b.Slot)
	case *api.Stop:
		d.ended = true
		return nil
	case *api.Team:
		if d.level < LevelPolicies {
			break // builds of before do not know the kind
		}
		return d.governed.setTeam(b)
	case *api.RegistersConfirmation:
		if d.level < LevelRegisters {
			break // likewise
		}
		return d.confirmConstraint(b, with.states)
	case *api.RegistersDrop:
		if d.level < LevelDebugRoom {
			break // likewise
		}
		return d.dropRegisters(b)
	case *api.ReleaseQuotas:
		if d.level < LevelQuotas {
			break // likewise
		}
		d.quotas.Set = *b
		return nil
	case *api.MovesAllowance:
		if d.level < LevelMoves {
			break // likewise
		}
		return d.allowMoves(*b)
	case *api.BindingsDrop:
		if d.level < LevelSecrets {
			break // likewise
		}
		return d.dropBindings(b)
	case *api.TeamRights:
		if d.level < LevelSecrets {
			break // likewise
		}
		return d.setRights(b)
	case *api.ClockLead:
		if d.level < LevelSecrets {
			break // likewise
		}
		d.authority.Lead = b.Hours
		return nil
	}
	return fmt.Errorf("%w: unknown kind", ErrStatement)
}

// issue keeps a ticket until it is used. A newer one for the same boot replaces it.
func (d *data) issue(t ticket) error {
	for _, m := range d.members {
		switch {
		case m.ServerID == t.ServerID:
			return fmt.Errorf("%w: the boot holds slot %s", ErrServerID, m.Slot)
		case slices.Contains(m.Former, [32]byte(t.ServerID)):
			return ErrSuperseded
		case m.PlatformID == t.PlatformID && m.Slot != t.Slot:
			return fmt.Errorf("%w: slot %s", ErrOneSlot, m.Slot)
		}
	}
	if slices.Contains(d.removed, [32]byte(t.ServerID)) {
		return ErrRemoved
	}
	kept := without(d.tickets, func(old ticket) bool { return old.ServerID == t.ServerID })
	kept = append(slices.Clone(kept), t)
	d.tickets = kept[max(0, len(kept)-MaxTickets):]
	return nil
}

// remove gives a slot up for good. Its platform returns with a ticket only:
// else the host of a removed machine would start it anew in an open slot.
func (d *data) remove(slot string) error {
	at, taken := d.slot(slot)
	switch {
	case !taken:
		return ErrSlot
	case len(d.members) == 1:
		return ErrLastSlot
	}
	m := d.members[at]
	d.members = slices.Delete(slices.Clone(d.members), at, at+1)
	d.removed = keepLast(MaxRemoved, d.removed, append(slices.Clone(m.Former), m.ServerID)...)
	d.expelled = keepLast(MaxRemoved, d.expelled, m.PlatformID)
	d.tickets = without(d.tickets, func(t ticket) bool { return t.Slot == slot })
	d.quotas.forget(slot)
	d.authority.forget(slot)
	return nil
}
