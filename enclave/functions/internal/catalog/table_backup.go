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

// comingAtOnce is how many entries one transaction of Announce changes.
const comingAtOnce = 8192

// Announce says which projects a host is going to bring from its files, in place of its earlier list. Without that, a backup at another host
// would lack these projects and not say so.
func (t *Table) Announce(ctx context.Context, address string, coming []wire.ProjectID) error {
	here := map[string]bool{}
	for _, id := range coming {
		here[string(keyOf(prefixComing, id))] = true
	}
	changes := slices.Collect(maps.Keys(here))
	err := t.Store.View(ctx, func(tx *persist.Tx) error {
		for key, at := range tx.Prefix([]byte(prefixComing)) {
			if string(at) == address && !here[string(key)] {
				changes = append(changes, string(key))
			}
		}
		return nil
	})
	slices.Sort(changes)
	for part := range slices.Chunk(changes, comingAtOnce) {
		if err != nil {
			break
		}
		err = t.Store.Update(ctx, func(tx *persist.Tx) (err error) {
			for _, key := range part {
				if here[key] {
					err = errors.Join(err, tx.Put([]byte(key), []byte(address)))
				} else {
					err = errors.Join(err, tx.Delete([]byte(key)))
				}
			}
			return err
		})
	}
	if err != nil {
		return fmt.Errorf("functions: announcing file-based projects to the other hosts: %w", err)
	}
	return nil
}

// Stores implements Catalog. The hosts' store is the last.
func (t *Table) Stores(ctx context.Context) ([]string, error) {
	names, err := records.Read(ctx, t.Store, new(census).read)
	return append(names, HostsStore), err
}

// Backup implements Catalog. Images are left out, because hosts make them again.
func (t *Table) Backup(ctx context.Context, w *backup.Writer, _ func(wire.ProjectID) (wire.ProjectID, error)) error {
	var c census
	copied, err := w.Table(ctx, &backup.Table{
		TableCopy: persist.TableCopy{
			Table: t.table, Common: t.Store, Expected: c.read, AdoptRegister: true,
			Register: func(store string) (persist.Register, error) {
				return t.Options(wire.ProjectID{}, c.named(store), nil).Register, nil
			},
			Keys: func(store string) persist.KeyVersions { return t.cfg.StoreKeys(c.named(store)) },
			Owns: func(store string) bool {
				_, ok := ProjectOf(store)
				return ok
			},
		},
		RegisterOf: func(store string) string { return storeKeyName(c.named(store)) },
	})
	if err != nil {
		return err
	}
	for _, s := range copied {
		delete(c.coming, s.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(c.coming)) {
		if id, _ := ProjectOf(name); !t.inFiles(id) { // the host has named its own
			w.LeaveOut(name, fmt.Errorf("it is still in the files of the host at %.200s: let that host migrate it into the database, and make another backup", c.coming[name]))
		}
	}
	return nil
}

// census is what the hosts' store says of all projects at one moment.
type census struct {
	branches map[wire.ProjectID][]byte
	coming   map[string]string // names of stores → the address of the host that has their files
}

// read returns the stores of all projects that have an entry. A project gets an empty entry before its store is made. That entry stays if the
// cluster refuses the store, so it counts only if the heads have the store.
func (c *census) read(tx *persist.Tx) (names []string, err error) {
	idOf := func(key []byte, prefix string) wire.ProjectID {
		id, ok := idIn(key, prefix)
		if !ok {
			err = fmt.Errorf("%w: a key of the shared host store", wire.ErrFormat)
		}
		return id
	}
	c.branches, c.coming = map[wire.ProjectID][]byte{}, map[string]string{}
	for key, branch := range tx.Prefix([]byte(prefixBranch)) {
		c.branches[idOf(key, prefixBranch)] = branch
	}
	for key, at := range tx.Prefix([]byte(prefixComing)) {
		c.coming[StoreName(idOf(key, prefixComing))] = string(at)
	}
	empty, merr := wire.Codec.Marshal(&Entry{})
	for key, entry := range tx.Prefix([]byte(prefixEntry)) {
		store := StoreName(idOf(key, prefixEntry))
		if !bytes.Equal(entry, empty) || records.Any(tx, string(keyOf(prefixHead, c.named(store)))) {
			names = append(names, store)
		}
	}
	return names, errors.Join(err, merr, tx.Err())
}

// named returns the id that names the key and the register of a store.
func (c *census) named(store string) wire.ProjectID {
	if id, ok := ProjectOf(store); ok {
		return BranchOf(id, c.branches[id])
	}
	return HostsID
}
