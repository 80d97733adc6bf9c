package persisttest

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
)

// Snapshot implements persist.Snapshotter.
func (t *Table) Snapshot(ctx context.Context) (persist.Snapshot, error) {
	c := t.Clone()
	return &snapshot{c, slices.Sorted(maps.Keys(c.stores))}, ctx.Err()
}

type snapshot struct {
	table *Table
	names []string
}

func (s *snapshot) Stores(ctx context.Context, after string, most int) ([]string, error) {
	from, found := slices.BinarySearch(s.names, after)
	if found {
		from++
	}
	return slices.Clone(s.names[from:min(from+most, len(s.names))]), ctx.Err()
}

func (s *snapshot) Heads(ctx context.Context, asked []persist.StoreVersion) ([]persist.Head, error) {
	heads := make([]persist.Head, len(asked))
	for i, a := range asked {
		heads[i], _ = s.table.Head(ctx, a.Store, a.Version)
	}
	return heads, ctx.Err()
}

func (s *snapshot) Pages(ctx context.Context, asked []persist.StorePage) ([][]byte, error) {
	pages := make([][]byte, len(asked))
	for i, a := range asked {
		pages[i] = slices.Clone(s.table.rows(a.Store).pages[a.ID])
	}
	return pages, ctx.Err()
}

func (s *snapshot) Close() {}

// Fill imports the stores from persist.RestoreRows atomically, like Fill in package postgres.
func (t *Table) Fill(ctx context.Context, inTheWay func(store string) bool, read func(put func([]persist.StoreCommit) error) error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name := range t.stores {
		if inTheWay(name) {
			return fmt.Errorf("%w: %q", persist.ErrExists, name)
		}
	}
	filled := &Table{stores: map[string]*rows{}}
	err := read(func(part []persist.StoreCommit) error {
		for _, s := range part {
			r := filled.rows(s.Store)
			for _, p := range s.Commit.Pages {
				r.pages[p.ID] = slices.Clone(p.Data)
			}
			if h := s.Commit.Head; h.Version > 0 {
				r.heads = append(make([][]byte, h.Version-1), slices.Clone(h.Sealed))
			}
			filled.stores[s.Store] = r
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	maps.DeleteFunc(filled.stores, func(_ string, r *rows) bool { return len(r.heads) == 0 })
	maps.Copy(filled.stores, t.stores)
	t.stores = filled.stores
	return nil
}
