package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
)

// copyStep is about how many bytes one commit moves.
const copyStep = 4 << 20

// MoveTo moves a store from files into a Table, where it goes on under the same name, key and register. Reading goes on meanwhile, and
// writers wait. Afterwards the Map is ErrFailed: close it, and open the store in the Table. The files are an old copy then. A store with
// Options.Keys gets the newest version, and needs no key here.
//
// The register decides in one step where the store is. After an error open the one in the files: if that is ErrRolledBack, the store has
// moved. What a failed attempt has left in the Table is ErrExists; Remove it there, if the store in the files opens.
func (m *Map) MoveTo(ctx context.Context, key secret.Key, to Table) error {
	return m.moveTo(ctx, key, to, func(*inTable, *version) { _ = m.fail(fmt.Errorf("%w: it has moved", ErrFailed)) })
}

// ContinueIn is MoveTo for a store with Options.Keys, after which the Map goes on in the Table. From then on it is Shared.
func (m *Map) ContinueIn(ctx context.Context, to Table) error {
	return m.moveTo(ctx, secret.Key{}, to, func(p *inTable, v *version) {
		m.group.leave(m, true)
		m.mu.Lock()
		defer m.mu.Unlock()
		m.keys, m.now = p.keys, v
		m.shared.Store(p)
	})
}

// moveTo calls moved when the register has taken the copy, before the next writer begins.
func (m *Map) moveTo(ctx context.Context, key secret.Key, to Table, moved func(*inTable, *version)) error {
	errPlace := fmt.Errorf("%w: a store moves out of files, and needs a Register", ErrOptions)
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
	p := &inTable{table: to, name: m.name, keys: keysOf(seal, m.keys.versions), cache: m.cache, register: m.register}
	// All versions of the copy say that the store has a register, or a program without one could be shown any of them.
	first := head{version: 1, registered: tx.base.registered, seal: seal}
	v, err := p.write(ctx, &first, nil, nil)
	if errors.Is(err, ErrConflict) {
		return ErrExists
	}
	if err != nil {
		return err
	}
	if v, err = p.copy(ctx, v, tx); err != nil {
		return fmt.Errorf("persist: moving: %w", err)
	}
	if err := confirm(ctx, m.register, v.registered, v.digest); err != nil {
		return m.fail(fmt.Errorf("%w: moving it was not confirmed: %w", ErrFailed, err))
	}
	moved(p, v)
	return nil
}

// copy writes all that tx reads behind v. Only the last version follows that of tx: nobody takes an earlier one for a store.
func (p *inTable) copy(ctx context.Context, v *version, tx *Tx) (*version, error) {
	t, size := tree.Open(rowsOf{p, v}, p.cache, v.root), 0
	step := func(next head) (err error) {
		w := &rowWriter{seal: next.seal}
		if next.root, err = t.Flush(w); err != nil {
			return err
		}
		unused := make([]PageID, len(t.Freed()))
		for i, r := range t.Freed() {
			unused[i] = r.ID
		}
		if v, err = p.write(ctx, &next, w.rows, unused); err != nil {
			return err
		}
		t, size = tree.Open(rowsOf{p, v}, p.cache, v.root), 0
		return nil
	}
	for key, value := range tx.Scan(nil, nil) {
		if err := t.Put(ctx, key, value); err != nil {
			return nil, err
		}
		if size += len(key) + len(value); size < copyStep {
			continue
		}
		part := v.next(false)
		part.registered = v.registered
		if err := step(part); err != nil {
			return nil, err
		}
	}
	if tx.err != nil {
		return nil, tx.err
	}
	last := tx.base.next(true)
	last.version, last.receipt, last.seal = v.version+1, receiptOf(p.register), v.seal
	err := step(last)
	return v, err
}
