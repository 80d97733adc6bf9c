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

// errMoving refuses any use of a host's copy of a project while that copy is the source or the target of a migration.
var errMoving = errors.New("the project is stopped on this function host, because its owner is migrating it or has migrated it")

// copyOrder is an owner command that concerns one copy of the project. It is a step of a migration to another host.
type copyOrder struct{ order }

var copyOrders = map[string]func(copyOrder, context.Context) (any, error){
	wire.OrderCopy:   copyOrder.describeCopy,
	wire.OrderFreeze: copyOrder.freeze,
	wire.OrderThaw:   copyOrder.thaw,
	wire.OrderExport: copyOrder.exportPage,
	wire.OrderImport: copyOrder.importPage,
}

func (o copyOrder) seals() transfer.Seals {
	return transfer.Seals{Key: o.project.pool.Keys.Newest().Moves, Project: o.project.id}
}

func (o copyOrder) staysWithRuntime() bool { return o.Move.Runtime == o.project.pool.Runtime }

// onCopy returns a transaction function that performs the given step, provided that the store is the copy which the command
// names.
func (o copyOrder) onCopy(step func(*transfer.Copy) error) func(*persist.Tx) error {
	return func(tx *persist.Tx) error {
		c, err := transfer.ReadNamed(tx, o.store.keyID, o.Move)
		if err != nil {
			return err
		}
		return step(c)
	}
}

func (o copyOrder) describeCopy(ctx context.Context) (any, error) { return o.readCopy(ctx) }

func (o copyOrder) readCopy(ctx context.Context) (wire.Copy, error) {
	return records.Read(ctx, o.store.Map, func(tx *persist.Tx) (wire.Copy, error) {
		c, err := transfer.Read(tx, o.store.keyID)
		if err != nil {
			return wire.Copy{}, err
		}
		return c.Describe(o.seals(), o.staysWithRuntime()), nil
	})
}

// afterChange updates the loaded code and the catalog after the copy has changed, and returns a description of the copy.
func (o copyOrder) afterChange(ctx context.Context) (any, error) {
	o.project.setCurrent(nil)
	o.project.updateCatalog(ctx, time.Time{})
	c, err := o.readCopy(ctx)
	if err != nil { // any other refusal code would claim that the command has had no effect
		return nil, wire.Refuse(wire.CodeStorage, "the command was executed, but the store failed afterwards")
	}
	o.store.moving = c.Role == wire.RoleFrozen || c.Role == wire.RoleArriving
	return c, nil
}

// freeze stops the source copy. Like thaw, it changes nothing that callers can see, so it neither creates a new state
// in the history nor checks the quotas.
func (o copyOrder) freeze(ctx context.Context) (any, error) {
	o.store.flushLog(ctx)
	freezeCopy := o.onCopy(func(c *transfer.Copy) error { return c.Freeze(o.Move, o.staysWithRuntime()) })
	if err := o.store.Update(ctx, freezeCopy); err != nil {
		return nil, err
	}
	return o.afterChange(ctx)
}

// thaw lets a frozen copy serve again.
func (o copyOrder) thaw(ctx context.Context) (any, error) {
	if err := o.store.Update(ctx, o.onCopy((*transfer.Copy).Thaw)); err != nil {
		return nil, err
	}
	return o.afterChange(ctx)
}

func (o copyOrder) exportPage(ctx context.Context) (any, error) {
	pl := o.project.pool
	// Functions at another host may have used a key version that this host has not seen yet.
	if err := pl.Keys.CatchUp(ctx); err != nil {
		return nil, err
	}
	var page *transfer.Page
	keys := newUserKeys(o.store)
	err := o.store.View(ctx, o.onCopy(func(c *transfer.Copy) (err error) {
		page, err = c.Export(o.seals(), o.Move.Cursor, pl.Marks.Old())
		return err
	}))
	if err != nil {
		return nil, err
	}
	if err := keys.addKeysToPage(ctx, page); err != nil {
		return nil, err
	}
	return page.Seal(o.seals())
}

func (o copyOrder) importPage(ctx context.Context) (any, error) {
	pl := o.project.pool
	reserved := 2 * int64(len(o.Move.Page)) // an estimate of the memory that the import takes
	if err := pl.Keys.CatchUp(ctx); err != nil {
		return nil, err
	}
	if err := pl.Reserve(ctx, reserved); err != nil {
		return nil, err
	}
	defer o.store.settleMemory(reserved)

	importIntoCopy := o.onCopy(func(c *transfer.Copy) error {
		return c.Import(o.seals(), o.Move.Page, pl.Local.Keys.Live().Newest)
	})
	if _, err := o.store.commitEvenIfMoving(ctx, importIntoCopy); err != nil {
		return nil, err
	}
	return o.afterChange(ctx)
}

// awaitPages makes the store the target of a migration, which then waits for the source's data in batches called pages. It is
// the last step of a deployment that comes with wire.OrderReceive.
func (d *pendingDeployment) awaitPages(tx *persist.Tx) error {
	pl := d.project.pool
	// The source may exceed its quota, because a rotation or a migration can have used part of the reserve. So allow half of the
	// reserve beyond this host's quota.
	if quota := pl.Local.ProjectBytes; d.incomingMove.Bytes > quota+records.Reserve/2 {
		return wire.Refuse(wire.CodeStorageFull, "the project has %d bytes, but this function host allows %d; ask its operator for a larger quota",
			d.incomingMove.Bytes, quota)
	}
	c, err := transfer.Read(tx, d.project.store.keyID)
	if err != nil {
		return err
	}
	return c.Receive(d.incomingMove, d.incomingMove.Runtime == pl.Runtime)
}

// addKeysToPage adds the keys that the project's functions would get to an exported page: the code keys that have no copy
// in the store, and on the first page the project's key with all its versions.
func (k *userKeys) addKeysToPage(ctx context.Context, page *transfer.Page) (err error) {
	for i := range page.Entries {
		entry := &page.Entries[i]
		code, underived := entry.UnderivedCode()
		if !underived {
			continue
		}
		entry.Value, err = revealOrRetired(k.keyOfCode(ctx, code))
		if err != nil {
			return err
		}
	}
	if len(page.After) > 0 { // this is not the first page
		return nil
	}

	k.shift, err = records.Read(ctx, k.store.Map, records.KeyShift)
	if err != nil {
		return err
	}
	page.ProjectKey, err = revealOrRetired(k.projectKey(ctx))
	if err != nil {
		return err
	}
	page.Versions = make([][]byte, k.newestVersion())
	for i := range page.Versions {
		page.Versions[i], err = revealOrRetired(k.projectKeyAt(ctx, uint64(i)+1)) // versions start at 1
		if err != nil {
			return err
		}
	}
	return nil
}
