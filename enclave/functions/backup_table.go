package functions

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
)

// prefixComing begins the entries of the hosts' store that name projects which are in the files of a host. Then comes the project, and the value is
// that host's address. Without them a backup at another host would lack these projects, and not say so.
const prefixComing = "coming/"

// announce says which projects this Host is going to bring from its files, in place of what it said before.
func (h *Host) announce(ctx context.Context, coming []ProjectID) error {
	here := map[string]bool{}
	for _, id := range coming {
		here[prefixComing+string(id[:])] = true
	}
	changes := slices.Collect(maps.Keys(here))
	err := h.common.store.View(ctx, func(tx *persist.Tx) error {
		for key, at := range tx.Prefix([]byte(prefixComing)) {
			if string(at) == h.cfg.Address && !here[string(key)] {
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
		err = h.common.store.Update(ctx, func(tx *persist.Tx) (err error) {
			for _, key := range part {
				if here[key] {
					err = errors.Join(err, tx.Put([]byte(key), []byte(h.cfg.Address)))
				} else {
					err = errors.Join(err, tx.Delete([]byte(key)))
				}
			}
			return err
		})
	}
	if err != nil {
		return fmt.Errorf("functions: telling the other hosts of projects in files: %w", err)
	}
	return nil
}

// comingAtOnce is how many such entries one transaction changes.
const comingAtOnce = 8192

// backupTable adds the projects of all hosts to a backup, with the hosts' store.
func (h *Host) backupTable(ctx context.Context, w *backup.Writer) error {
	named := map[string]bool{} // in the backup, or as left out
	for _, id := range h.InFiles() {
		if err := h.MoveProject(ctx, id); ctx.Err() != nil || errors.Is(err, ErrNoTable) {
			return cmp.Or(ctx.Err(), err)
		} else if err != nil {
			named[storeName(id)] = true
			w.LeaveOut(storeName(id), fmt.Errorf("it is in the files of this host, and has not moved into the database: %w", err))
		}
	}
	c := &census{host: h}
	stores, err := w.Table(ctx, &backup.Table{
		TableCopy: persist.TableCopy{
			Table: h.cfg.Table, Common: h.common.store, Expected: c.read, Register: c.register, Keys: c.keys, AdoptRegister: true,
			Owns: func(store string) bool { // images are not: hosts make them again
				_, ok := projectIn(store)
				return ok
			},
		},
		RegisterOf: func(store string) string { return storeKeyName(c.named(store)) },
	})
	if err != nil {
		return err
	}
	for _, s := range stores {
		delete(c.coming, s.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(c.coming)) {
		if !named[name] {
			w.LeaveOut(name, fmt.Errorf("it is still in the files of the host at %.200s: let that host move it into the database, and make another backup", c.coming[name]))
		}
	}
	return nil
}

// projectIn returns the project that a store belongs to.
func projectIn(store string) (ProjectID, bool) {
	id, err := ParseProjectID(store[strings.IndexByte(store, '-')+1:])
	return id, err == nil && storeName(id) == store
}

// census is what the hosts' store says of projects at the moment of a backup.
type census struct {
	host     *Host
	branches map[ProjectID]ProjectID // what key and register are named by, of projects that began anew
	coming   map[string]string       // the address of the host with its files, by the name of a store
}

// read returns the stores of all projects that have a card. A project gets an empty one before its store is made. That card stays if the cluster
// refuses the store, so it counts only with an entry in the heads.
func (c *census) read(tx *persist.Tx) (stores []string, err error) {
	idIn := func(key []byte, prefix string) (id ProjectID) {
		if copy(id[:], key[len(prefix):]); len(key) != len(prefix)+len(id) {
			err = fmt.Errorf("%w: a key of the hosts' store", ErrFormat)
		}
		return id
	}
	c.branches, c.coming = map[ProjectID]ProjectID{}, map[string]string{}
	for key, branch := range tx.Prefix([]byte(prefixBranch)) {
		id := idIn(key, prefixBranch)
		c.branches[id] = branchOf(id, branch)
	}
	for key, at := range tx.Prefix([]byte(prefixComing)) {
		c.coming[storeName(idIn(key, prefixComing))] = string(at)
	}
	empty, bad := wire.Codec.Marshal(&card{})
	if bad != nil {
		return nil, bad
	}
	for key, is := range tx.Prefix([]byte(prefixCard)) {
		store, made := storeName(idIn(key, prefixCard)), true
		if bytes.Equal(is, empty) {
			named := c.named(store)
			if made, bad = tx.Has([]byte(prefixHead + string(named[:]))); bad != nil {
				return nil, bad
			}
		}
		if made {
			stores = append(stores, store)
		}
	}
	return stores, err
}

// named returns what the key and the register of a store are named by.
func (c *census) named(store string) ProjectID {
	id, ok := projectIn(store)
	if !ok {
		return commonID
	}
	if branch, ok := c.branches[id]; ok {
		return branch
	}
	return id
}

func (c *census) register(store string) (persist.Register, error) {
	if c.host.cfg.Registers == nil {
		return nil, nil
	}
	return c.host.register(c.named(store)), nil
}

func (c *census) keys(store string) persist.KeyVersions { return c.host.storeKeys(c.named(store)) }
