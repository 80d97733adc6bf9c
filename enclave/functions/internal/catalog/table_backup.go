package catalog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
)

// announceBatchSize is the maximum number of entries that one transaction of Announce changes.
const announceBatchSize = 8192

// Announce records which projects the host with the given address still has to migrate from its local files, and replaces
// that host's earlier list. Without this record, a backup made at another host would silently omit those projects.
func (t *Table) Announce(ctx context.Context, address string, pending []wire.ProjectID) error {
	if err := t.replacePending(ctx, address, pending); err != nil {
		return fmt.Errorf("functions: announcing file-based projects to the other hosts: %w", err)
	}
	return nil
}

func (t *Table) replacePending(ctx context.Context, address string, ids []wire.ProjectID) error {
	pending := map[string]bool{}
	for _, id := range ids {
		pending[string(projectKey(prefixPending, id))] = true
	}

	// The keys to change are those of the new list, and those of this host that are no longer in it.
	changes := slices.Collect(maps.Keys(pending))
	err := t.Store.View(ctx, func(tx *persist.Tx) error {
		for key, host := range tx.Prefix([]byte(prefixPending)) {
			if string(host) == address && !pending[string(key)] {
				changes = append(changes, string(key))
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	slices.Sort(changes)
	for batch := range slices.Chunk(changes, announceBatchSize) {
		err := t.Store.Update(ctx, func(tx *persist.Tx) (err error) {
			for _, key := range batch {
				if pending[key] {
					err = errors.Join(err, tx.Put([]byte(key), []byte(address)))
				} else {
					err = errors.Join(err, tx.Delete([]byte(key)))
				}
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Stores implements Catalog. The hosts' store, which holds the catalog itself, comes last.
func (t *Table) Stores(ctx context.Context) ([]string, error) {
	names, err := records.Read(ctx, t.Store, new(inventory).readStores)
	return append(names, HostsStore), err
}

// Backup implements Catalog. It omits images, because hosts can recreate them.
func (t *Table) Backup(ctx context.Context, w *backup.Writer, _ func(wire.ProjectID) (wire.ProjectID, error)) error {
	var inv inventory
	copied, err := w.Table(ctx, &backup.Table{
		TableCopy: persist.TableCopy{
			Table:         t.table,
			Common:        t.Store,
			Expected:      inv.readStores,
			AdoptRegister: true,
			Register: func(store string) (persist.Register, error) {
				return t.Options(wire.ProjectID{}, inv.keyIDOf(store), nil).Register, nil
			},
			Keys: func(store string) persist.KeyVersions { return t.cfg.StoreKeys(inv.keyIDOf(store)) },
			Owns: func(store string) bool {
				_, ok := ProjectOf(store)
				return ok
			},
		},
		RegisterOf: func(store string) string { return storeKeyName(inv.keyIDOf(store)) },
	})
	if err != nil {
		return err
	}

	// Report the projects that are missing because they are still in the files of another host.
	for _, s := range copied {
		delete(inv.pending, s.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(inv.pending)) {
		id, _ := ProjectOf(name)
		if t.mayBeInFiles(id) { // the caller reports the projects in this host's own files
			continue
		}
		w.LeaveOut(name, fmt.Errorf("it is still in the files of the host at %.200s: let that host migrate it into the database, and make another backup",
			inv.pending[name]))
	}
	return nil
}

// inventory is a snapshot of what the hosts' store records about all projects.
type inventory struct {
	branches map[wire.ProjectID][]byte
	pending  map[string]string // store name → the address of the host that still has the store in its files
}

// readStores fills the inventory, and returns the store names of all projects that have an entry. A project gets an
// empty entry before its store is created, and that entry remains if the cluster refuses the new store. So an empty
// entry counts only if persist.Heads has recorded a version of the store.
func (inv *inventory) readStores(tx *persist.Tx) (names []string, err error) {
	idOf := func(key []byte, prefix string) wire.ProjectID {
		id, ok := projectIDInKey(key, prefix)
		if !ok {
			err = fmt.Errorf("%w: a key of the shared host store", wire.ErrFormat)
		}
		return id
	}
	inv.branches = map[wire.ProjectID][]byte{}
	inv.pending = map[string]string{}
	for key, branch := range tx.Prefix([]byte(prefixBranch)) {
		inv.branches[idOf(key, prefixBranch)] = branch
	}
	for key, host := range tx.Prefix([]byte(prefixPending)) {
		inv.pending[StoreName(idOf(key, prefixPending))] = string(host)
	}

	empty, marshalErr := wire.Codec.Marshal(&Entry{})
	for key, entry := range tx.Prefix([]byte(prefixEntry)) {
		store := StoreName(idOf(key, prefixEntry))
		if !bytes.Equal(entry, empty) || inv.hasRecordedVersion(tx, store) {
			names = append(names, store)
		}
	}
	return names, errors.Join(err, marshalErr, tx.Err())
}

func (inv *inventory) hasRecordedVersion(tx *persist.Tx, store string) bool {
	return records.Any(tx, string(projectKey(prefixHead, inv.keyIDOf(store))))
}

// keyIDOf returns the key id of the store with the given name.
func (inv *inventory) keyIDOf(store string) wire.ProjectID {
	if id, ok := ProjectOf(store); ok {
		return BranchOf(id, inv.branches[id])
	}
	return HostsID
}
