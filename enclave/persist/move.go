package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
)

// copyBatchBytes is the approximate size of one batch when a store is migrated, copied or restored.
const copyBatchBytes = 4 << 20

// MoveTo migrates a store from files to a Table, where it keeps its name, key and rollback register. Reads continue during
// the migration, and writers wait. Afterwards the Map returns ErrFailed: close it, and open the store in the Table. The
// files are then an outdated copy. A store with Options.Keys uses the newest key version, and ignores the argument key.
//
// One register swap decides where the store is. After an error, open the store in the files. If that returns
// ErrRolledBack, the migration succeeded. If it opens, Remove the partial copy from the Table, or the next attempt
// returns ErrExists.
func (m *Map) MoveTo(ctx context.Context, key secret.Key, to Table) error {
	return m.moveTo(ctx, key, to, func(*tableBackend, *version) {
		_ = m.markFailed(fmt.Errorf("%w: it was migrated to a database", ErrFailed))
	})
}

// ContinueIn is like MoveTo, but the Map stays open and uses the Table from then on; see Shared. It requires Options.Keys.
func (m *Map) ContinueIn(ctx context.Context, to Table) error {
	return m.moveTo(ctx, secret.Key{}, to, func(p *tableBackend, v *version) {
		const clean = true
		m.group.removeMap(m, clean)
		m.mu.Lock()
		defer m.mu.Unlock()
		m.keys = p.keys
		m.current = v
		m.shared.Store(p)
	})
}

// moveTo implements MoveTo and ContinueIn. It calls onMigrated after the register has confirmed the copy, and before
// the next writer begins.
func (m *Map) moveTo(ctx context.Context, key secret.Key, to Table, onMigrated func(*tableBackend, *version)) error {
	errNotMigratable := fmt.Errorf("%w: only a writable store in files with a Register can be migrated", ErrOptions)
	if m.files == nil || m.register == nil || m.readOnly {
		return errNotMigratable
	}
	tx, err := m.Begin(ctx)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if !tx.base.inFile() {
		return errNotMigratable
	}

	// The copy gets a new store id and new page keys, but keeps the record of its key versions.
	opts := Options{Name: m.name, Key: key, Keys: m.keys.versions}
	seal, err := opts.freshSealer(ctx)
	if err != nil {
		return err
	}
	seal.keyVersion = cmp.Or(seal.keyVersion, tx.base.seal.keyVersion)
	seal.firstKeyVersion = tx.base.seal.firstKeyVersion
	seal.labelled = seal.firstKeyVersion != seal.keyVersion
	p := &tableBackend{table: to, name: m.name, keys: newStoreKeys(seal, m.keys.versions), cache: m.cache, register: m.register}

	// Every version of the copy records that the store has a register. Otherwise the host could present a partial copy to
	// a program that uses none.
	first := head{version: 1, registered: tx.base.registered, seal: seal}
	v, err := p.writeVersion(ctx, &first, nil, nil)
	if errors.Is(err, ErrConflict) {
		return ErrExists
	}
	if err != nil {
		return err
	}
	v, err = p.copyEntries(ctx, v, tx)
	if err != nil {
		return fmt.Errorf("persist: migrating: %w", err)
	}
	m.files.confirming.Store(v)
	if err := advanceRegister(ctx, m.register, v.registered, v.digest); err != nil {
		return m.markFailed(fmt.Errorf("%w: the register did not confirm the migration: %w", ErrFailed, err))
	}
	onMigrated(p, v)
	return nil
}

// copyEntries copies the contents of tx into versions after v. Only the last one is a successor of tx's version, so a
// partial copy is never accepted as the store.
func (p *tableBackend) copyEntries(ctx context.Context, v *version, tx *Tx) (*version, error) {
	t := tree.Open(tablePages{p, v}, p.cache, v.root)
	size := 0
	for key, value := range tx.Scan(nil, nil) {
		if err := t.Put(ctx, key, value); err != nil {
			return nil, err
		}
		size += len(key) + len(value)
		if size < copyBatchBytes {
			continue
		}

		// A partial version does not get the next register number, but keeps that of v.
		partial := v.nextHead(false)
		partial.registered = v.registered
		var err error
		v, err = p.writeTree(ctx, partial, t)
		if err != nil {
			return nil, err
		}
		t = tree.Open(tablePages{p, v}, p.cache, v.root)
		size = 0
	}
	if tx.err != nil {
		return nil, tx.err
	}

	const hasRegister = true
	last := tx.base.nextHead(hasRegister)
	last.version = v.version + 1
	receipt, err := receiptForSuccessor(ctx, p.register, tx.base)
	if err != nil {
		return nil, err
	}
	last.receipt = receipt
	last.seal = v.seal
	return p.writeTree(ctx, last, t)
}

// writeTree writes the changes in t to the Table, under newHead. It does not advance the store's register.
func (p *tableBackend) writeTree(ctx context.Context, newHead head, t *tree.Tree) (*version, error) {
	w := &rowWriter{seal: newHead.seal}
	root, err := t.Flush(w)
	if err != nil {
		return nil, err
	}
	newHead.root = root
	return p.writeVersion(ctx, &newHead, w.rows, freedPageIDs(t))
}
