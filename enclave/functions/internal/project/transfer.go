package project

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/transfer"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// errMoving refuses all use of a copy that is frozen, or that waits for pages.
var errMoving = errors.New("the project is stopped on this function host, because its owner is migrating it or has migrated it")

// copyOrder is an order about one copy of the project: a step of a move to another host.
type copyOrder struct{ order }

var copyOrders = map[string]func(copyOrder, context.Context) (any, error){
	wire.OrderCopy: copyOrder.describe, wire.OrderFreeze: copyOrder.freeze, wire.OrderThaw: copyOrder.thaw,
	wire.OrderExport: copyOrder.exportPage, wire.OrderImport: copyOrder.importPage,
}

func (o copyOrder) seals() transfer.Seals {
	return transfer.Seals{Key: o.project.pool.Keys.Newest().Moves, Project: o.project.id}
}

func (o copyOrder) staysWithRuntime() bool { return o.Move.Runtime == o.project.pool.Runtime }

// onCopy makes a transaction of a step, if the store is the copy that the order names.
func (o copyOrder) onCopy(step func(*transfer.Copy) error) func(*persist.Tx) error {
	return func(tx *persist.Tx) error {
		c, err := transfer.ReadNamed(tx, o.store.named, o.Move)
		if err != nil {
			return err
		}
		return step(c)
	}
}

func (o copyOrder) describe(ctx context.Context) (any, error) { return o.readCopy(ctx) }

func (o copyOrder) readCopy(ctx context.Context) (wire.Copy, error) {
	return records.Read(ctx, o.store.Map, func(tx *persist.Tx) (wire.Copy, error) {
		c, err := transfer.Read(tx, o.store.named)
		if err != nil {
			return wire.Copy{}, err
		}
		return c.Describe(o.seals(), o.staysWithRuntime()), nil
	})
}

// afterChange lets this host and the catalog follow the copy's new role, and describes the copy.
func (o copyOrder) afterChange(ctx context.Context, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	o.project.setCurrent(nil)
	o.project.describe(ctx, time.Time{})
	c, err := o.readCopy(ctx)
	if err != nil { // another code would say that nothing has happened
		return nil, wire.Refuse(wire.CodeStorage, "the command was executed, but the store failed afterwards")
	}
	o.store.moving = c.Role == wire.RoleFrozen || c.Role == wire.RoleArriving
	return c, nil
}

// freeze and thaw change nothing that callers see. So they make no new state, and ask for no room.
func (o copyOrder) freeze(ctx context.Context) (any, error) {
	o.store.flushLog(ctx)
	return o.afterChange(ctx, o.store.Update(ctx, o.onCopy(func(c *transfer.Copy) error { return c.Freeze(o.Move, o.staysWithRuntime()) })))
}

func (o copyOrder) thaw(ctx context.Context) (any, error) {
	return o.afterChange(ctx, o.store.Update(ctx, o.onCopy((*transfer.Copy).Thaw)))
}

func (o copyOrder) exportPage(ctx context.Context) (any, error) {
	pl := o.project.pool
	if err := pl.Keys.CatchUp(ctx); err != nil { // functions at another host may have used a version that this one has not seen
		return nil, err
	}
	var page *transfer.Page
	keys := newUserKeys(o.store)
	err := o.store.View(ctx, o.onCopy(func(c *transfer.Copy) (err error) {
		page, err = c.Export(o.seals(), o.Move.Cursor, pl.Marks.Old())
		return err
	}))
	if err == nil {
		err = keys.addTo(ctx, page)
	}
	if err != nil {
		return nil, err
	}
	return page.Seal(o.seals())
}

func (o copyOrder) importPage(ctx context.Context) (any, error) {
	pl, reserved := o.project.pool, 2*int64(len(o.Move.Page))
	if err := pl.Keys.CatchUp(ctx); err != nil {
		return nil, err
	}
	if err := pl.Reserve(ctx, reserved); err != nil {
		return nil, err
	}
	defer o.store.settle(reserved)
	_, err := o.store.commit(ctx, o.onCopy(func(c *transfer.Copy) error { return c.Import(o.seals(), o.Move.Page, pl.Local.Keys.Live().Newest) }))
	return o.afterChange(ctx, err)
}

// awaitPages is the last step of a deployment that comes with wire.OrderReceive.
func (d *deployment) awaitPages(tx *persist.Tx) error {
	pl := d.project.pool
	if most := pl.Local.ProjectBytes; d.arrives.Bytes > most+records.Reserve/2 { // a rotation or a move may have used a part of the reserve
		return wire.Refuse(wire.CodeStorageFull, "the project has %d bytes, but this function host allows %d; ask its operator for a larger quota", d.arrives.Bytes, most)
	}
	c, err := transfer.Read(tx, d.project.store.named)
	if err != nil {
		return err
	}
	return c.Receive(d.arrives, d.arrives.Runtime == pl.Runtime)
}

// addTo gives a page the keys that the project's functions would get.
func (k *userKeys) addTo(ctx context.Context, page *transfer.Page) (err error) {
	for i := 0; err == nil && i < len(page.Entries); i++ {
		if code, underived := page.Entries[i].UnderivedCode(); underived {
			page.Entries[i].Value, err = revealOrRetired(k.keyOfCode(ctx, code))
		}
	}
	if err != nil || len(page.After) > 0 {
		return err
	}
	if k.shift, err = records.Read(ctx, k.store.Map, records.KeyShift); err == nil {
		page.ProjectKey, err = revealOrRetired(k.projectKey(ctx))
	}
	page.Versions = make([][]byte, k.newestVersion())
	for i := 0; err == nil && i < len(page.Versions); i++ {
		page.Versions[i], err = revealOrRetired(k.projectKeyAt(ctx, uint64(i)+1))
	}
	return err
}
