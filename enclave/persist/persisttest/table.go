package persisttest

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/persist"
)

// Table is an in-memory table that keeps all old versions. The zero value is empty.
type Table struct {
	mu     sync.Mutex
	stores map[string]*rows
}

type rows struct {
	heads [][]byte // by version from 1
	pages map[persist.PageID][]byte
}

func (t *Table) rows(store string) *rows {
	if r := t.stores[store]; r != nil {
		return r
	}
	return &rows{pages: map[persist.PageID][]byte{}}
}

// Clone returns a copy of what the table has at this moment.
func (t *Table) Clone() *Table {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := &Table{stores: map[string]*rows{}}
	for name, r := range t.stores {
		c.stores[name] = &rows{heads: slices.Clone(r.heads), pages: maps.Clone(r.pages)}
	}
	return c
}

// PutBack replaces one store with its state in another table, as a host does that restores only that store.
func (t *Table) PutBack(store string, from *Table) {
	old := from.Clone().rows(store)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stores[store] = old
}

// Head implements persist.Table.
func (t *Table) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	heads := t.rows(store).heads
	if version == 0 {
		version = uint64(len(heads))
	}
	if version == 0 || version > uint64(len(heads)) {
		return persist.Head{}, ctx.Err()
	}
	return persist.Head{Version: version, Sealed: slices.Clone(heads[version-1])}, ctx.Err()
}

// Pages implements persist.Table.
func (t *Table) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, out := t.rows(store), make([][]byte, len(ids))
	for i, id := range ids {
		out[i] = slices.Clone(r.pages[id])
	}
	return out, ctx.Err()
}

// Commit implements persist.Table.
func (t *Table) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return t.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

// CommitAll implements persist.Joint.
func (t *Table) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	var late []string
	for _, s := range all {
		if have := uint64(len(t.rows(s.Store).heads)); s.Commit.Head.Version != have+1 {
			late = append(late, s.Store)
		}
	}
	if len(late) > 0 {
		return &persist.Refused{Stores: late}
	}
	if t.stores == nil {
		t.stores = map[string]*rows{}
	}
	for _, s := range all {
		r := t.rows(s.Store)
		r.heads = append(r.heads, slices.Clone(s.Commit.Head.Sealed))
		for _, p := range s.Commit.Pages {
			r.pages[p.ID] = slices.Clone(p.Data)
		}
		t.stores[s.Store] = r
	}
	return nil
}

// Remove implements persist.Table.
func (t *Table) Remove(ctx context.Context, store string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.stores, store)
	return ctx.Err()
}
