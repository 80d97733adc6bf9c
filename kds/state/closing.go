package state

import (
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

const (
	maxUintSize    = 9                      // bytes of an encoded uint64
	maxClosingSize = 16 + 30*MaxGenerations // bytes of an encoded closing
)

// ErrClosed refuses a statement that must wait until a policy has been reopened.
var ErrClosed = errors.New("state: the policy is closed, because a recovery has lost entries")

func closedError(p *Policy) error {
	return fmt.Errorf("%w. Its approvers must first reopen it with 'claviger repair %s --key KEY'", ErrClosed, p.Name)
}

// closing is what the state has about losses from LevelClosing on.
type closing struct {
	_         struct{} `cbor:",toarray"`
	Enabled   bool     // see api.CloseAfterLoss
	Sequences []sequenceAtLoss
}

// sequenceAtLoss tells which statements of the operators a recovery has lost: those of earlier epochs with at least the number Next.
type sequenceAtLoss struct {
	_           struct{} `cbor:",toarray"`
	Epoch, Next uint64
	Source      uint64 // the epoch that the recovery has continued
}

// isClosed reports whether a policy must release nothing, because its document may lack a revocation. A policy that was confirmed
// while the setting was off stays open.
func (d *data) isClosed(p *Policy) bool {
	return d.closing.Enabled && p.reopened < d.secrets.lossEpoch && !d.secretsConfirmed(p)
}

// IsClosed reports whether a policy waits for its approvers to reopen it. p may be older than the state, and then counts as
// closed if it has been reopened since.
func (m *Machine) IsClosed(p *Policy) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.isClosed(p)
}

// confirmedEpoch returns the last epoch in which a policy's secrets, holds, certificates and tokens were confirmed, or 0.
func (d *data) confirmedEpoch(p *Policy) uint64 {
	if d.level >= LevelRepairs {
		return p.repair.Confirmed
	}
	return d.registersConfirmedEpoch(p.ID)
}

// registersConfirmedEpoch returns the last epoch in which a policy's approvers confirmed all its registers, or 0.
func (d *data) registersConfirmedEpoch(policy [32]byte) (epoch uint64) {
	for _, realm := range []derive.Realm{derive.Hardware, derive.Simulated} { // a cluster has registers in one of them only
		if binding, err := derive.Registers(realm, derive.Policy(policy)); err == nil {
			row, _ := d.registers.findBinding(binding, policyBinding)
			epoch = max(epoch, d.registers.lastConfirmedEpoch(&row))
		}
	}
	return epoch
}

// Confirmation returns the last epoch in which a policy was confirmed, and whether its secrets, certificates and tokens are
// confirmed now. As in IsClosed, p may be older than the state.
func (m *Machine) Confirmation(p *Policy) (epoch uint64, confirmed bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.confirmedEpoch(p), m.data.secretsConfirmed(p)
}

// ConfirmedEpoch returns the last epoch in which people confirmed all registers of a binding, or 0.
func (m *Machine) ConfirmedEpoch(binding [32]byte, governed bool) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	row, _ := m.data.registers.findBinding(binding, governed)
	return m.data.registers.lastConfirmedEpoch(&row)
}

// Losses returns the recoveries that have lost entries, oldest first.
func (m *Machine) Losses() (list []api.LossyRecovery) {
	d := m.frozenData()
	byEpoch := map[uint64]sequenceAtLoss{}
	for _, s := range d.closing.Sequences {
		byEpoch[s.Epoch] = s
	}
	for _, l := range d.holds.losses {
		list = append(list, api.LossyRecovery{Epoch: l.Epoch, NextSequence: byEpoch[l.Epoch].Next, SourceEpoch: byEpoch[l.Epoch].Source})
	}
	return list
}

// countedRepairs is the result of OpenRepairs for one value of Machine.signedChanges.
type countedRepairs struct{ signedChanges, unconfirmed, closed, awaitingWriters uint64 }

// OpenRepairs counts the policies that await their confirmation after a loss, those among them that are closed, and the
// confirmed ones whose secrets await a writer. Anybody can ask for the cluster's status, so it counts again only after people have
// signed something.
func (m *Machine) OpenRepairs() (unconfirmed, closed, awaitingWriters uint64) {
	m.mu.RLock()
	d := m.data
	counted := &countedRepairs{signedChanges: m.signedChanges}
	m.mu.RUnlock()
	if d.secrets.lossEpoch == 0 {
		return 0, 0, 0
	}
	if last := m.repairs.Load(); last != nil && last.signedChanges == counted.signedChanges {
		return last.unconfirmed, last.closed, last.awaitingWriters
	}
	_ = d.policies.forEach(func(p *Policy) error {
		if !d.secretsConfirmed(p) {
			counted.unconfirmed++
		}
		if d.isClosed(p) {
			counted.closed++
		}
		if len(p.repair.Writers) > 0 {
			counted.awaitingWriters++
		}
		return nil
	})
	m.repairs.Store(counted)
	return counted.unconfirmed, counted.closed, counted.awaitingWriters
}

func (d *data) writeClosing(w io.Writer) (int64, error) {
	if d.level < LevelClosing {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(d.closing)
	if d.level >= LevelRepairs {
		out.write(d.excuses)
		out.write(d.dnsLock)
	}
	return out.flush()
}

// restoreClosing needs the policies to be restored first.
func (d *data) restoreClosing(src *snapshotReader) error {
	if d.level < LevelClosing {
		return nil
	}
	if err := src.readValue(maxClosingSize, &d.closing); err != nil {
		return err
	}
	d.closing.Sequences = orNil(d.closing.Sequences)
	var previous uint64
	for _, s := range d.closing.Sequences {
		if s.Epoch <= previous || s.Epoch > d.epoch || s.Source >= s.Epoch || s.Next == 0 || s.Next > d.adminSequence+1 {
			return errors.New("the list of losses is inconsistent")
		}
		previous = s.Epoch
	}
	if d.level >= LevelRepairs {
		if err := d.restoreExcuses(src); err != nil {
			return err
		}
		if err := src.readValue(maxDNSLockSize, &d.dnsLock); err != nil {
			return err
		}
		d.dnsLock.Teams = orNil(d.dnsLock.Teams)
	}
	return d.policies.forEach(func(p *Policy) error {
		if max(p.reopened, p.repair.Confirmed) > d.epoch {
			return fmt.Errorf("policy %s: it was reopened or confirmed in an epoch that has not begun", p.Name)
		}
		return nil
	})
}
