package catalog

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// Hosts that share a Table have one more store there, the hosts' store. It has the catalog, and the list of hosts (see package site).
const (
	HostsStore = "hosts"

	prefixEntry  = "c/"      // then a project → its Entry
	prefixOwner  = "o/"      // then an owner's key and a project
	prefixBranch = "b/"      // then a project that began anew here → its branch
	prefixHead   = "r/"      // then the id that names a store's register → its newest version; see persist.Heads
	prefixComing = "coming/" // then a project that is in the files of a host → that host's address
	keyTotals    = "n"

	// StoreTime bounds one transaction of the hosts' store.
	StoreTime = 10 * time.Second
	// LookTime is how long a call waits for the database and the cluster before its function runs.
	LookTime = 15 * time.Second
)

// HostsID names the key and the register of the hosts' store, in place of a project's id.
var HostsID = wire.ProjectID(sha256.Sum256(framing.Fields("claviger/functions/hosts/v1")))

// Table is the catalog of hosts that share a database.
type Table struct {
	Store *persist.Map   // the hosts' store
	Heads *persist.Heads // nil if each project keeps a register of its own
	// Away, if set, says that the database or the cluster is known to be out of reach.
	Away func() error

	cfg    *Config
	table  persist.Table
	rates  writeRates
	images Images
}

// OpenTable opens the hosts' store. With create it makes one, if there is none.
func OpenTable(ctx context.Context, cfg *Config, table persist.Table, create bool) (*Table, error) {
	o, open := cfg.StoreOptions(HostsStore, HostsID), persist.Open
	if o.Table = table; create {
		open = persist.OpenOrCreate
	}
	store, err := open(ctx, o)
	if errors.Is(err, persist.ErrWrongKey) && !errors.Is(err, persist.ErrRetired) && !errors.Is(err, persist.ErrLostRotation) {
		err = fmt.Errorf("%w: the database belongs to hosts with another runtime; configure the same runtime, or use another database%s", err, cfg.OrLostRotation())
	}
	if err == nil {
		err = CheckRegister(store, o.Register)
	}
	if err != nil {
		return nil, fmt.Errorf("functions: opening the shared host store: %w", err)
	}
	t := &Table{Store: store, cfg: cfg, table: table, images: Images{cfg, table, store}}
	if _, joint := table.(persist.Joint); joint && o.Register != nil {
		if t.Heads, err = persist.NewHeads(store, prefixHead, func() bool { return true }); err != nil {
			return nil, errors.Join(err, store.Close())
		}
	}
	return t, nil
}

// CheckRegister closes a store that has a register and was opened without it. Its next version would be one that no register confirms.
func CheckRegister(store *persist.Map, r persist.Register) error {
	if stats, err := store.Stats(); err != nil || (r == nil && stats.Registered > 0) {
		return errors.Join(cmp.Or(err, stores.ErrRegisterGone), store.Close())
	}
	return nil
}

func keyOf(prefix string, id wire.ProjectID) []byte { return append([]byte(prefix), id[:]...) }

// idIn is the inverse of keyOf.
func idIn(key []byte, prefix string) (id wire.ProjectID, ok bool) {
	copy(id[:], key[len(prefix):])
	return id, len(key) == len(prefix)+len(id)
}

// readEntry returns nil for an entry that is missing or damaged.
func readEntry(tx *persist.Tx, id wire.ProjectID) (e *Entry, there bool) {
	found, there, err := records.Get[Entry](tx, keyOf(prefixEntry, id))
	if err != nil || !there {
		return nil, there
	}
	return &found, true
}

// Read implements Catalog.
func (t *Table) Read(id wire.ProjectID) *Entry {
	ctx, cancel := context.WithTimeout(context.Background(), StoreTime)
	defer cancel()
	return t.ReadAll(ctx, []wire.ProjectID{id})[0]
}

// ReadAll implements Catalog.
func (t *Table) ReadAll(ctx context.Context, ids []wire.ProjectID) []*Entry {
	entries := make([]*Entry, len(ids))
	_ = t.Store.View(ctx, func(tx *persist.Tx) error {
		for i := 0; i < len(ids) && tx.Err() == nil; i++ {
			entries[i], _ = readEntry(tx, ids[i])
		}
		return nil
	})
	return entries
}

// Write implements Catalog.
func (t *Table) Write(id wire.ProjectID, e *Entry) error {
	ctx, cancel := context.WithTimeout(context.Background(), StoreTime)
	defer cancel()
	return t.Store.Update(ctx, func(tx *persist.Tx) error { return errors.Join(putWork(tx, id, e), putEntry(tx, id, e)) })
}

// putEntry replaces an entry, and keeps the totals and the owners' lists in step.
func putEntry(tx *persist.Tx, id wire.ProjectID, e *Entry) error {
	before, there := readEntry(tx, id)
	before = cmp.Or(before, &Entry{})
	totals, err := readTotals(tx)
	if err != nil {
		return err
	}
	if !there {
		totals.Projects++
	}
	if totals.Bytes = max(0, totals.Bytes+e.Bytes-before.Bytes); !there || e.Bytes != before.Bytes {
		err = records.Put(tx, []byte(keyTotals), totals)
	}
	if len(before.Owner) > 0 && !before.Owner.Equal(e.Owner) { // a deleted project has no owner
		err = errors.Join(err, tx.Delete(keyOf(prefixOwner+string(before.Owner), id)))
	}
	if key := keyOf(prefixOwner+string(e.Owner), id); len(e.Owner) > 0 && !records.Any(tx, string(key)) {
		err = errors.Join(err, tx.Put(key, nil))
	}
	return errors.Join(err, records.Put(tx, keyOf(prefixEntry, id), e))
}

// Owned implements Catalog.
func (t *Table) Owned(ctx context.Context, owner ed25519.PublicKey, found func(wire.ProjectID, *Entry)) (unread int, err error) {
	prefix := prefixOwner + string(owner)
	err = t.Store.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys([]byte(prefix)) {
			id, _ := idIn(key, prefix)
			if e, _ := readEntry(tx, id); tx.Err() != nil {
				break
			} else if e == nil {
				unread++
			} else if owner.Equal(e.Owner) {
				found(id, e)
			}
		}
		return nil
	})
	return unread, err
}

// Find implements Catalog.
func (t *Table) Find(ctx context.Context, prefixes []string, most int) (ids []wire.ProjectID) {
	if len(prefixes) == 0 {
		return nil
	}
	_ = t.Store.View(ctx, func(tx *persist.Tx) error {
		for _, prefix := range prefixes {
			whole, _ := hex.DecodeString(prefix[:len(prefix)&^1])
			end := len(ids) + most
			for key := range tx.Keys(append([]byte(prefixEntry), whole...)) {
				if id, ok := idIn(key, prefixEntry); ok && strings.HasPrefix(id.String(), prefix) {
					ids = append(ids, id)
				}
				if len(ids) == end {
					break
				}
			}
		}
		return nil
	})
	return ids
}

// Known implements Catalog. A project in this host's files counts, because it moves when it is opened.
func (t *Table) Known(ctx context.Context, id wire.ProjectID) (bool, error) {
	if here, err := persist.Exists(t.cfg.Files, StoreName(id)); err != nil || here {
		return here, err
	}
	there, err := t.exists(ctx, id)
	if err != nil {
		return false, fmt.Errorf("%w: %w", wire.ErrUnreached, err)
	}
	return there, nil
}

func (t *Table) exists(ctx context.Context, id wire.ProjectID) (bool, error) {
	head, err := t.table.Head(ctx, StoreName(id), 0)
	table, replicated := t.table.(persist.Replicated)
	if err != nil || head.Version > 0 || !replicated {
		return head.Version > 0, err
	}
	// A primary that a failover has replaced lacks the newest projects. The question that shows this is a write, so only listed projects get that far.
	if t.Away != nil && t.Away() != nil {
		return false, wire.ErrUnreached
	}
	ctx, cancel := context.WithTimeout(ctx, LookTime)
	defer cancel()
	listed, err := records.Read(ctx, t.Store, func(tx *persist.Tx) (bool, error) { return tx.Has(keyOf(prefixEntry, id)) })
	if err != nil || !listed {
		return false, err
	}
	head, err = table.Lasting(ctx, StoreName(id), 0)
	return head.Version > 0, err
}

// Branch returns the branch of a project, or nil.
func (t *Table) Branch(ctx context.Context, id wire.ProjectID) ([]byte, error) {
	return records.Read(ctx, t.Store, func(tx *persist.Tx) (branch []byte, err error) {
		branch, _, err = tx.Get(keyOf(prefixBranch, id))
		return branch, err
	})
}

// Locate implements Catalog. Call Receive first.
func (t *Table) Locate(ctx context.Context, id wire.ProjectID, mode Mode) (wire.ProjectID, error) {
	there, err := t.exists(ctx, id)
	if err == nil && !there && mode == Existing {
		err = persist.ErrNotFound
	}
	if err != nil {
		return id, err
	}
	branch, err := t.Branch(ctx, id)
	switch {
	case err != nil, there:
		return BranchOf(id, branch), err
	case mode == Create && branch != nil: // of a store that is gone, or never came to be
		return id, ErrElsewhere
	case mode == Branch && (branch == nil || t.used(ctx, BranchOf(id, branch))): // another host may be making the store of an unused branch
		if branch, err = t.replaceBranch(ctx, id, branch); err != nil {
			return id, err
		}
	}
	return BranchOf(id, branch), t.takeRoom(ctx, id)
}

// replaceBranch begins a new branch, unless another host has just done that.
func (t *Table) replaceBranch(ctx context.Context, id wire.ProjectID, gone []byte) (branch []byte, err error) {
	err = t.Store.Update(ctx, func(tx *persist.Tx) (err error) {
		if branch, _, err = tx.Get(keyOf(prefixBranch, id)); err != nil || !bytes.Equal(branch, gone) {
			return err
		}
		branch = newBranch()
		return tx.Put(keyOf(prefixBranch, id), branch)
	})
	return branch, err
}

// used reports whether a store with this name may have been made.
func (t *Table) used(ctx context.Context, named wire.ProjectID) bool {
	r := t.cfg.Register(named)
	if r == nil {
		return false
	}
	n, _, err := r.Read(ctx)
	return err != nil || n > 0
}

// Options implements Catalog.
func (t *Table) Options(id, named wire.ProjectID, _ persist.Files) persist.Options {
	o := t.cfg.StoreOptions(StoreName(id), named)
	if o.Table = t.table; o.Register != nil && t.Heads != nil {
		o.Register = t.Heads.Register(string(named[:]), o.Register, func(newest [32]byte) persist.Register {
			return t.cfg.Register(acceptedID(named, newest))
		})
	}
	return o
}

// acceptedID names the register in which people accept an older state of a project in place of its newest version.
func acceptedID(named wire.ProjectID, newest [32]byte) wire.ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/accepted/v1", named[:], newest[:]))
}

// Images implements Catalog.
func (t *Table) Images() *Images { return &t.images }
