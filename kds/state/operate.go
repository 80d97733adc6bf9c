package state

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

type ticket = api.Ticket

var errUnknownAdminKind = fmt.Errorf("%w: unknown kind", ErrStatement)

// applyAdminStatement carries out one statement of the operators. The statement must have the next sequence number of this
// cluster and epoch, and enough operators must have signed it. The attachments must belong to the statement. A rejected
// statement uses no sequence number.
func (d *data) applyAdminStatement(e *Operate, attached attachments) (any, error) {
	s, err := api.ParseAdmin(e.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	switch {
	case s.ClusterID != d.clusterID:
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrStatement, s.ClusterID)
	case s.Epoch != d.epoch:
		return nil, ErrEpoch
	case s.Sequence != d.adminSequence+1:
		return nil, fmt.Errorf("%w: it has %d, the next is %d", ErrSequence, s.Sequence, d.adminSequence+1)
	}
	body, err := s.Open()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if err := attached.checkBelongTo(body); err != nil {
		return nil, err
	}
	if err := d.operators.Check(e.Statement, e.Approvals); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if err := d.applyAdminBody(e, body, attached); err != nil {
		return nil, err
	}
	d.adminSequence++
	d.lastStatementHash = sha256.Sum256(e.Statement)
	return Operated{s.Sequence, s.Kind}, nil
}

// applyAdminBody makes the change that a verified statement asks for.
func (d *data) applyAdminBody(e *Operate, body api.AdminBody, attached attachments) error {
	if d.level < RequiredLevel(body) { // builds below that level do not know the kind, and all builds must give the same result
		return errUnknownAdminKind
	}
	switch b := body.(type) {
	case *api.NodePolicyChange:
		return d.changeNodePolicy(e, b)
	case *api.OperatorsChange:
		return d.changeOperators(e, b, attached.recipients)
	case *api.Ticket:
		return d.issueTicket(*b)
	case *api.RemoveSlot:
		return d.removeSlot(b.Slot)
	case *api.Stop:
		d.epochEnded = true
		return nil
	case *api.Team:
		return d.policies.setTeam(b)
	case *api.RegistersConfirmation:
		return d.confirmConstraint(b, attached.states)
	case *api.RegistersDrop:
		return d.dropRegisters(b)
	case *api.ReleaseQuotas:
		d.quotas.Set = *b
		return nil
	case *api.MovesAllowance:
		return d.setJoinKey(*b)
	case *api.BindingsDrop:
		return d.dropBindings(b)
	case *api.TeamRights:
		return d.changeRights(b)
	case *api.ClockLead:
		d.authority.Lead = b.Hours
		return nil
	case *api.AWSSwitch:
		return d.switchAWS(b.Allow)
	case *api.LeaveOnStop:
		d.leaveOnStop = b.Enabled
		return nil
	case *api.CloseAfterLoss:
		if !b.Enabled && d.level >= LevelPlannedStops {
			return fmt.Errorf("%w: every loss closes the policies, and that cannot be turned off any more", ErrStatement)
		}
		d.closing.Enabled = b.Enabled
		return nil
	case *api.Excuse:
		return d.excuseKeys(b)
	case *api.MachineLists:
		d.setMachineLists(b)
		return nil
	case *api.Exceptions:
		d.setExceptions(b)
		return nil
	}
	return errUnknownAdminKind
}

// changeNodePolicy replaces the node policy, and cancels a pending rollout.
func (d *data) changeNodePolicy(e *Operate, change *api.NodePolicyChange) error {
	if change.Parent != d.nodePolicyVersion {
		return fmt.Errorf("%w: it is at version %d, the statement replaces %d", ErrNodePolicy, d.nodePolicyVersion, change.Parent)
	}
	if d.level >= LevelAWS && !d.allowsAWS && NamesAWS(change.Constraints) {
		return ErrAWS
	}
	// The mandate is the chain of signed statements that proves the current node policy and operators to clients.
	mandate, err := api.NextMandate(d.mandate, &api.SignedAdmin{Statement: e.Statement, Approvals: e.Approvals})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrStatement, err)
	}

	d.nodePolicyVersion++
	d.nodeConstraints = change.Constraints
	d.mandate = mandate
	d.rollout = rollout{}
	return nil
}

// changeOperators replaces the operators. It cancels the tickets, the join key and the rollout that the former operators
// have signed. If the change names recipients, the new operators are due to get shares of a new recovery key.
func (d *data) changeOperators(e *Operate, change *api.OperatorsChange, attachedRecipients []string) error {
	mandate, err := api.NextMandate(d.mandate, &api.SignedAdmin{Statement: e.Statement, Approvals: e.Approvals})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrStatement, err)
	}
	recipients, err := d.shareRecipients(change, attachedRecipients)
	if err != nil {
		return err
	}

	d.operators = change.Operators
	d.mandate = mandate
	if d.level >= LevelWithdrawals { // tickets from former operators must not admit any node
		d.tickets = nil
	}
	d.withdrawJoinKey()
	d.rollout = rollout{}
	if len(recipients) > 0 {
		d.shares = shares{Due: d.adminSequence + 1, Recipients: recipients} // Due is the sequence number of this statement
	}
	return nil
}

// issueTicket stores a ticket until it is used. A ticket allows one boot (one start of a node) to take a slot. A newer ticket
// for the same boot replaces it.
func (d *data) issueTicket(t ticket) error {
	for _, m := range d.members {
		switch {
		case m.ServerID == t.ServerID:
			return fmt.Errorf("%w: the boot holds slot %s", ErrServerID, m.Slot)
		case slices.Contains(m.Former, [32]byte(t.ServerID)):
			return ErrSuperseded
		case m.PlatformID == t.PlatformID:
			if err := d.checkPlatformAvailable(t.Slot, t.PlatformID); err != nil {
				return err
			}
		}
	}
	if slices.Contains(d.removedBoots, [32]byte(t.ServerID)) {
		return ErrRemoved
	}
	kept := withoutMatches(d.tickets, func(old ticket) bool { return old.ServerID == t.ServerID })
	kept = append(slices.Clone(kept), t)
	d.tickets = kept[max(0, len(kept)-MaxTickets):] // keep the newest MaxTickets
	return nil
}

// removeSlot removes a slot permanently. Its platform can return only with a ticket. Without that rule, the host of a removed
// machine could start a node again in an open slot.
func (d *data) removeSlot(slot string) error {
	at, taken := d.findSlot(slot)
	switch {
	case !taken:
		return ErrSlot
	case len(d.members) == 1:
		return ErrLastSlot
	}
	m := d.members[at]
	d.members = slices.Delete(slices.Clone(d.members), at, at+1)
	bootsOfSlot := append(slices.Clone(m.Former), m.ServerID)
	d.removedBoots = keepLast(MaxRemoved, d.removedBoots, bootsOfSlot...)
	d.removedPlatforms = keepLast(MaxRemoved, d.removedPlatforms, m.PlatformID)
	d.tickets = withoutMatches(d.tickets, func(t ticket) bool { return t.Slot == slot })
	d.quotas.forgetSlot(slot)
	d.authority.forgetClock(slot)
	return nil
}
