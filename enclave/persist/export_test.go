package persist

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/space"
	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// Whole checks a store, and also looks for leaked pages in its file.
func Whole(ctx context.Context, m *Map) error {
	if err := m.Check(ctx); err != nil {
		return err
	}
	v, done, err := m.refreshAndPin(ctx)
	if err != nil {
		return err
	}
	defer done()
	var seen space.Census
	if _, err := m.treeAt(v).Walk(ctx, func(r *tree.Ref) bool { seen.Add(runOf(r)); return true }); err != nil {
		return err
	}
	free, idle, err := m.files.compareWithBitmap(ctx, v, &seen)
	if err != nil || free+idle > 0 {
		return fmt.Errorf("%d pages are needed and free, %d are in use for nothing (%w)", free, idle, err)
	}
	if seen.Pages != v.alloc.used {
		return fmt.Errorf("%d pages are in use, and its head says %d", seen.Pages, v.alloc.used)
	}
	return nil
}

// Forge commits key=value with a forged head, and closes the store. The head claims to be version registered of the register, and to follow
// the state with the digest prev.
func Forge(ctx context.Context, m *Map, registered uint64, prev [32]byte, key, value string) error {
	defer m.Close()
	tx, err := m.Begin(ctx)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := tx.Put([]byte(key), []byte(value)); err != nil {
		return err
	}
	next := tx.base.nextHead(false)
	next.registered, next.prev = registered, prev
	return m.commitVersion(ctx, tx.base, next, tx.tree)
}

// ClaimKeyVersion labels the store's next head with the given key version, although the head is still encrypted with the current key.
func ClaimKeyVersion(m *Map, version uint64) {
	seal := *m.current.seal
	seal.labelled, seal.keyVersion = true, version
	m.current.seal = &seal
}
