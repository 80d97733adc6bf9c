package project

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/transfer"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// ProjectKeySize is the size of the key that a project's functions share, in bytes.
const ProjectKeySize = records.KeySize

// order is an order of the project's owner. Its methods need Project.mu and an open store.
type order struct {
	*wire.OrderMessage
	project *Project
	store   *storage
}

// Obey carries out a verified order about this project, and returns its result for JSON.
func (p *Project) Obey(ctx context.Context, m *wire.OrderMessage) (result any, refused *wire.CallError) {
	do := map[string]func(order, context.Context) (any, error){
		wire.OrderDelete: order.delete, wire.OrderAdopt: order.adopt, wire.OrderHistory: order.history, wire.OrderInherit: order.inherit, wire.OrderLogs: order.logs,
		wire.OrderSecrets: order.listSecrets, wire.OrderPutSecrets: order.putSecrets, wire.OrderDeleteSecrets: order.deleteSecrets,
	}[m.Do]
	if step := copyOrders[m.Do]; step != nil && m.Move != nil {
		do = func(o order, ctx context.Context) (any, error) { return step(copyOrder{o}, ctx) }
	}
	if do == nil {
		return nil, wire.Refuse(wire.CodeBadOrder, "this runtime does not support the command %.40q", m.Do)
	}
	err := p.withStore(ctx, func() (err error) {
		defer p.store.settle(0)
		result, err = do(order{m, p, p.store}, ctx)
		return err
	})
	if err != nil {
		return nil, p.ownerRefusal(err)
	}
	return result, nil
}

func (o order) logs(ctx context.Context) (any, error) {
	o.store.flushLog(ctx)
	return records.Read(ctx, o.store.Map, func(tx *persist.Tx) ([]wire.LogEntry, error) { return records.ReadLog(tx, o.After) })
}

func (o order) history(ctx context.Context) (any, error) {
	return records.Read(ctx, o.store.Map, history.Export)
}

func (o order) inherit(ctx context.Context) (any, error) {
	_, err := o.store.update(ctx, func(tx *persist.Tx) error { return history.Inherit(tx, o.Past) })
	if errors.Is(err, history.ErrNoHistory) {
		err = wire.Refuse(wire.CodeBadOrder, "%v", err)
	}
	return struct{}{}, err
}

// adopt gives a project the key that its functions had on another runtime, before there is any data. The same key again changes nothing.
func (o order) adopt(ctx context.Context) (any, error) {
	if len(o.Key) != ProjectKeySize {
		return nil, wire.Refuse(wire.CodeBadOrder, "a project key must have %d bytes", ProjectKeySize)
	}
	_, err := o.store.update(ctx, func(tx *persist.Tx) error {
		have, _, err := tx.Get([]byte(records.KeyAdopted))
		if err != nil || bytes.Equal(have, o.Key) {
			return err
		}
		if len(have) > 0 || records.HasEntries(tx) {
			return wire.Refuse(wire.CodeBadOrder, "functions: the project already has data, and therefore its own key")
		}
		return tx.Put([]byte(records.KeyAdopted), o.Key)
	})
	if current := o.project.current; err == nil && current != nil {
		current.keys.forgetProjectKey()
		current.adopted.Store(true)
	}
	return struct{}{}, err
}

// delete deletes the project with its data. Its store stays, empty, if it has to remember which deployments may follow. Otherwise the machine's
// host could deliver the last one again, and deleted code would run with the project's keys. That needs a register, or a sealed project.
func (o order) delete(ctx context.Context) (any, error) {
	p := o.project
	tx, err := o.store.Begin(ctx) // calls that are writing end first
	if err != nil {
		return nil, err
	}
	d, err := o.deploymentToDelete(tx)
	tx.Rollback()
	settings, _ := wire.ParseSettings(d.Settings)
	if err == nil && settings.Data == wire.DataNone {
		err = unpinKeys(ctx, o.store)
	}
	if err != nil {
		return nil, err
	}
	p.setCurrent(nil)
	p.log.take()
	o.store.moving = false
	var deleted wire.Deleted
	if p.pool.Local.Registers != nil || p.site.Shared() || settings.Data == wire.DataSealed {
		deleted.Kept, err = o.emptyStore(ctx)
	} else {
		err = o.removeFiles(ctx)
	}
	if err == nil {
		p.pool.log.Info("deleted", "project", p.id.String())
	}
	return deleted, err
}

// deploymentToDelete refuses a deletion that is for another copy. Earlier clients name none. A later client names none only if a host has told it
// that the runtime is older, and that host may have passed the order on.
func (o order) deploymentToDelete(tx *persist.Tx) (d wire.Deployment, err error) {
	if o.Move != nil {
		_, err = transfer.ReadNamed(tx, o.store.named, o.Move)
	} else if o.Revision() >= wire.SinceMoves {
		err = wire.Refuse(wire.CodeBadOrder, "the deletion was prepared for an older software release than this host runs; check the address, and repeat the command")
	}
	if err != nil {
		return d, err
	}
	return records.Deployment(tx)
}

// emptyStore leaves the deployment of a sealed project, and of any other only the sequence number.
func (o order) emptyStore(ctx context.Context) (sealed bool, err error) {
	p, withdrawn := o.project, false
	err = o.store.Update(ctx, func(tx *persist.Tx) error {
		d, err := o.deploymentToDelete(tx) // another host may have just deployed
		if err != nil {
			return err
		}
		receipt, err := records.Receipt(tx)
		settings, _ := wire.ParseSettings(d.Settings)
		if err == nil && settings.Data == wire.DataNone {
			withdrawn, err = true, p.newest().Withdraw(ctx, d.Sequence, receipt)
		}
		if sealed = settings.Data == wire.DataSealed; err == nil && !sealed {
			err = records.Put(tx, []byte(records.KeyDeployment), &wire.Deployment{Sequence: d.Sequence})
		}
		return errors.Join(err, records.DeleteAll(tx, records.KeyCode), records.ForgetInheritedKeys(tx, o.store.named), tx.Put([]byte(records.KeyDeleted), nil))
	})
	begun := err == nil || withdrawn
	if err == nil {
		err = records.FinishDeletion(ctx, o.store.Map)
	}
	if err != nil && begun { // a refusal would say that the project is still there
		p.warn("deleting a project failed", err)
		return false, wire.Refuse(wire.CodeStorage, "the deletion started but did not finish; run the command again")
	}
	if err != nil {
		return false, err
	}
	p.warn("removing an evaluated program failed", o.store.images.remove(ctx))
	p.describe(ctx, time.Time{})
	return sealed, nil
}

func (o order) removeFiles(ctx context.Context) error {
	past, err := records.Read(ctx, o.store.Map, history.End)
	if err != nil {
		return err
	}
	o.project.closeUnloaded()
	return o.project.pool.Local.Remove(o.project.id, past)
}
