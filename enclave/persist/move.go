package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
)

// copyStep is roughly how many bytes one commit of a migration copies.
const copyStep = 4 << 20

// MoveTo migrates a store from files to a Table, where it keeps its name, key and register. Reads continue during the
// migration, and writers wait. Afterwards the Map returns ErrFailed: close it, and open the store in the Table. The
// files are then an outdated copy. A store with Options.Keys uses the newest key version, and ignores key.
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
		m.group.removeMap(m, true)
		m.mu.Lock()
		defer m.mu.Unlock()
		m.keys, m.current = p.keys, v
		m.shared.Store(p)
	})
}

// moveTo calls moved after the register has confirmed the copy, and before the next writer begins.
func (m *Map) moveTo(ctx context.Context, key secret.Key, to Table, moved func(*tableBackend, *version)) error {
	errPlace := fmt.Errorf("%w: only a writable store in files with a Register can be migrated", ErrOptions)
	if m.files == nil || m.register == nil || m.readOnly {
		return errPlace
	}
	tx, err := m.Begin(ctx)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if !tx.base.inFile() {
		return errPlace
	}
	seal, err := (&Options{Name: m.name, Key: key, Keys: m.keys.versions}).freshSealer(ctx)
	if err != nil {
		return err
	}
	seal.version = cmp.Or(seal.version, tx.base.seal.version)
	seal.first = tx.base.seal.first
	seal.labelled = seal.first != seal.version
	p := &tableBackend{table: to, name: m.name, keys: keysOf(seal, m.keys.versions), cache: m.cache, register: m.register}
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
	if v, err = p.copyEntries(ctx, v, tx); err != nil {
		return fmt.Errorf("persist: migrating: %w", err)
	}
	if err := advanceRegister(ctx, m.register, v.registered, v.digest); err != nil {
		return m.markFailed(fmt.Errorf("%w: the register did not confirm the migration: %w", ErrFailed, err))
	}
	moved(p, v)
	return nil
}

// copyEntries copies the contents of tx into versions after v. Only the last one is a successor of tx's version, so a partial
// copy is never accepted as the store.
func (p *tableBackend) copyEntries(ctx context.Context, v *version, tx *Tx) (*version, error) {
	t, size := tree.Open(tablePages{p, v}, p.cache, v.root), 0
	step := func(next head) (err error) {
		w := &rowWriter{seal: next.seal}
		if next.root, err = t.Flush(w); err != nil {
			return err
		}
		unused := make([]PageID, len(t.Freed()))
		for i, r := range t.Freed() {
			unused[i] = r.ID
		}
		if v, err = p.writeVersion(ctx, &next, w.rows, unused); err != nil {
			return err
		}
		t, size = tree.Open(tablePages{p, v}, p.cache, v.root), 0
		return nil
	}
	for key, value := range tx.Scan(nil, nil) {
		if err := t.Put(ctx, key, value); err != nil {
			return nil, err
		}
		if size += len(key) + len(value); size < copyStep {
			continue
		}
		part := v.nextHead(false)
		part.registered = v.registered
		if err := step(part); err != nil {
			return nil, err
		}
	}
	if tx.err != nil {
		return nil, tx.err
	}
	last := tx.base.nextHead(true)
	last.version, last.receipt, last.seal = v.version+1, receiptOf(p.register), v.seal
	err := step(last)
	return v, err
}
