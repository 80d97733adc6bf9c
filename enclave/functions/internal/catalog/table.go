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
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/stores"
)

// Hosts that share a Table keep one additional store in it, called the hosts' store. It contains the catalog, and the
// list of hosts (see package site). The comments on its key prefixes say what follows the prefix and, after the arrow,
// what the value is.
//
// A key id names a store's encryption key and its rollback register. It is the project's id, unless the store is a branch:
// a store that was started afresh at this site although another site has the project (see BranchOf).
const (
	HostsStore = "hosts"

	prefixEntry   = "c/"      // + project id → its Entry
	prefixOwner   = "o/"      // + owner's public key + project id; an index without values
	prefixBranch  = "b/"      // + id of a project that was started afresh at this site → its branch
	prefixHead    = "r/"      // + key id of a store → its newest version; see persist.Heads
	prefixPending = "coming/" // + id of a project that is still in a host's local files → that host's address
	keyTotals     = "n"       // → Totals

	// StoreTimeout is the timeout of one transaction on the hosts' store.
	StoreTimeout = 10 * time.Second
	// LookupTimeout is how long a call waits for the database and the cluster before its function runs.
	LookupTimeout = 15 * time.Second
)

// HostsID is the key id of the hosts' store.
var HostsID = wire.ProjectID(sha256.Sum256(framing.Fields("claviger/functions/hosts/v1")))

// Table is the catalog of hosts that share a database.
type Table struct {
	Store *persist.Map   // the hosts' store
	Heads *persist.Heads // records the newest version of each project's store; nil if each project keeps its own rollback register
	// Away, if set, returns an error while the database or the cluster is known to be unreachable.
	Away func() error

	cfg    *Config
	table  persist.Table
	rates  writeRates
	images Images
}

// OpenTable opens the catalog in a database. If create is set, it creates the hosts' store if that does not exist.
func OpenTable(ctx context.Context, cfg *Config, table persist.Table, create bool) (*Table, error) {
	o := cfg.StoreOptions(HostsStore, HostsID)
	o.Table = table
	store, err := openHostsStore(ctx, cfg, o, create)
	if err != nil {
		return nil, fmt.Errorf("functions: opening the shared host store: %w", err)
	}

	t := &Table{Store: store, cfg: cfg, table: table, images: Images{cfg, table, store}}
	if _, joint := table.(persist.Joint); joint && o.Register != nil { // only a Joint table can commit to several stores at once
		alwaysMigrate := func() bool { return true } // stores may switch from their own registers to Heads at any time
		t.Heads, err = persist.NewHeads(store, prefixHead, alwaysMigrate)
		if err != nil {
			return nil, errors.Join(err, store.Close())
		}
	}
	return t, nil
}

func openHostsStore(ctx context.Context, cfg *Config, o persist.Options, create bool) (*persist.Map, error) {
	open := persist.Open
	if create {
		open = persist.OpenOrCreate
	}
	store, err := open(ctx, o)
	// These two errors accompany ErrWrongKey, and already name a cause. The advice about another runtime would mislead.
	causeIsKnown := errors.Is(err, persist.ErrRetired) || errors.Is(err, persist.ErrLostRotation)
	if errors.Is(err, persist.ErrWrongKey) && !causeIsKnown {
		return nil, fmt.Errorf("%w: the database belongs to hosts with another runtime; configure the same runtime, or use another database%s",
			err, cfg.OrLostRotation())
	}
	if err != nil {
		return nil, err
	}
	if err := CheckRegister(store, o.Register); err != nil {
		return nil, err
	}
	return store, nil
}

// CheckRegister closes the store and returns an error if the store has a rollback register, but was opened without it
// (r is nil). If such a store stayed open, its next commit would create a version that no register confirms.
func CheckRegister(store *persist.Map, r persist.Register) error {
	stats, err := store.Stats()
	if err != nil {
		return errors.Join(err, store.Close())
	}
	if r == nil && stats.Registered > 0 {
		return errors.Join(stores.ErrRegisterGone, store.Close())
	}
	return nil
}

// projectKey returns a key of the hosts' store: the prefix, followed by the project's id.
func projectKey(prefix string, id wire.ProjectID) []byte { return append([]byte(prefix), id[:]...) }

// projectIDInKey is the inverse of projectKey.
func projectIDInKey(key []byte, prefix string) (id wire.ProjectID, ok bool) {
	copy(id[:], key[len(prefix):])
	return id, len(key) == len(prefix)+len(id)
}

// readEntry returns a project's entry, or nil if it is missing or damaged. The result exists says whether anything is stored
// for the project, so it is true for a damaged entry.
func readEntry(tx *persist.Tx, id wire.ProjectID) (e *Entry, exists bool) {
	entry, exists, err := records.Get[Entry](tx, projectKey(prefixEntry, id))
	if err != nil || !exists {
		return nil, exists
	}
	return &entry, true
}

// Read implements Catalog.
func (t *Table) Read(id wire.ProjectID) *Entry {
	ctx, cancel := context.WithTimeout(context.Background(), StoreTimeout)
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
	ctx, cancel := context.WithTimeout(context.Background(), StoreTimeout)
	defer cancel()
	return t.Store.Update(ctx, func(tx *persist.Tx) error {
		return errors.Join(updateWorkIndex(tx, id, e), putEntry(tx, id, e))
	})
}

// putEntry replaces an entry, and updates the totals and the index of owners to match.
func putEntry(tx *persist.Tx, id wire.ProjectID, e *Entry) error {
	before, existed := readEntry(tx, id)
	before = cmp.Or(before, &Entry{})
	totals, err := readTotals(tx)
	if err != nil {
		return err
	}
	if !existed {
		totals.Projects++
	}
	totals.Bytes = max(0, totals.Bytes+e.Bytes-before.Bytes)
	if !existed || e.Bytes != before.Bytes {
		err = records.Put(tx, []byte(keyTotals), totals)
	}

	if len(before.Owner) > 0 && !before.Owner.Equal(e.Owner) { // the entry loses its owner when the project is deleted
		err = errors.Join(err, tx.Delete(projectKey(prefixOwner+string(before.Owner), id)))
	}
	ownerKey := projectKey(prefixOwner+string(e.Owner), id)
	if len(e.Owner) > 0 && !records.Any(tx, string(ownerKey)) {
		err = errors.Join(err, tx.Put(ownerKey, nil))
	}
	return errors.Join(err, records.Put(tx, projectKey(prefixEntry, id), e))
}

// Owned implements Catalog.
func (t *Table) Owned(ctx context.Context, owner ed25519.PublicKey, visit func(wire.ProjectID, *Entry)) (unread int, err error) {
	prefix := prefixOwner + string(owner)
	err = t.Store.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys([]byte(prefix)) {
			id, _ := projectIDInKey(key, prefix)
			e, _ := readEntry(tx, id)
			if tx.Err() != nil {
				break
			}
			if e == nil {
				unread++
			} else if owner.Equal(e.Owner) {
				visit(id, e)
			}
		}
		return nil
	})
	return unread, err
}

// Find implements Catalog.
func (t *Table) Find(ctx context.Context, prefixes []string, limit int) (ids []wire.ProjectID) {
	if len(prefixes) == 0 {
		return nil
	}
	_ = t.Store.View(ctx, func(tx *persist.Tx) error {
		for _, prefix := range prefixes {
			ids = append(ids, findByPrefix(tx, prefix, limit)...)
		}
		return nil
	})
	return ids
}

// findByPrefix returns up to limit projects whose hexadecimal id starts with hexPrefix.
func findByPrefix(tx *persist.Tx, hexPrefix string, limit int) (ids []wire.ProjectID) {
	// The keys are binary, so the scan can use only whole bytes. An odd last digit is compared in the loop.
	evenLength := len(hexPrefix) - len(hexPrefix)%2
	wholeBytes, _ := hex.DecodeString(hexPrefix[:evenLength])
	for key := range tx.Keys(append([]byte(prefixEntry), wholeBytes...)) {
		if id, ok := projectIDInKey(key, prefixEntry); ok && strings.HasPrefix(id.String(), hexPrefix) {
			ids = append(ids, id)
		}
		if len(ids) == limit {
			break
		}
	}
	return ids
}

// Known implements Catalog. It includes projects in this host's local files, because they migrate when they are opened.
func (t *Table) Known(ctx context.Context, id wire.ProjectID) (bool, error) {
	if inFiles, err := persist.Exists(t.cfg.Files, StoreName(id)); err != nil || inFiles {
		return inFiles, err
	}
	exists, err := t.storeExists(ctx, id)
	if err != nil {
		return false, fmt.Errorf("%w: %w", wire.ErrUnreached, err)
	}
	return exists, nil
}

// ClaimedState implements Catalog.
func (t *Table) ClaimedState(ctx context.Context, id wire.ProjectID) ([32]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	const newestVersion = 0
	head, err := t.table.Head(ctx, StoreName(id), newestVersion)
	return head.State(), err
}

// storeExists reports whether the database contains a project's store.
func (t *Table) storeExists(ctx context.Context, id wire.ProjectID) (bool, error) {
	const newestVersion = 0
	head, err := t.table.Head(ctx, StoreName(id), newestVersion) // head.Version is 0 if there is no store
	if err != nil {
		return false, err
	}
	if head.Version > 0 {
		return true, nil
	}
	replicatedTable, isReplicated := t.table.(persist.Replicated)
	if !isReplicated {
		return false, nil
	}

	// The store seems to be missing, but the database could be a former primary that a failover has replaced, and that is missing
	// the newest projects. Reading through Lasting detects that. It costs a write, so it is done only for projects that the
	// catalog lists.
	if t.Away != nil && t.Away() != nil {
		return false, wire.ErrUnreached
	}
	ctx, cancel := context.WithTimeout(ctx, LookupTimeout)
	defer cancel()
	listed, err := records.Read(ctx, t.Store, func(tx *persist.Tx) (bool, error) { return tx.Has(projectKey(prefixEntry, id)) })
	if err != nil || !listed {
		return false, err
	}
	head, err = replicatedTable.Lasting(ctx, StoreName(id), newestVersion)
	return head.Version > 0, err
}

// ReadBranch returns the branch of a project, or nil.
func (t *Table) ReadBranch(ctx context.Context, id wire.ProjectID) ([]byte, error) {
	return records.Read(ctx, t.Store, func(tx *persist.Tx) (branch []byte, err error) {
		branch, _, err = tx.Get(projectKey(prefixBranch, id))
		return branch, err
	})
}

// Locate implements Catalog. The caller must first call Receive, which migrates the project out of the local files.
func (t *Table) Locate(ctx context.Context, id wire.ProjectID, mode Mode) (wire.ProjectID, error) {
	exists, err := t.storeExists(ctx, id)
	if err != nil {
		return id, err
	}
	if !exists && mode == MustExist {
		return id, persist.ErrNotFound
	}
	branch, err := t.ReadBranch(ctx, id)
	if err != nil {
		return id, err
	}
	if exists {
		return BranchOf(id, branch), nil
	}

	branch, err = t.branchForNewStore(ctx, id, mode, branch)
	if err != nil {
		return id, err
	}
	if err := t.countNewProject(ctx, id); err != nil {
		return id, err
	}
	return BranchOf(id, branch), nil
}

// branchForNewStore returns the branch in which a project's store is to be created, or nil for none. The catalog may already
// have a recorded branch, whose store is gone or has not been created.
func (t *Table) branchForNewStore(ctx context.Context, id wire.ProjectID, mode Mode, recorded []byte) ([]byte, error) {
	switch {
	case mode == CreateStore && recorded != nil:
		return nil, ErrElsewhere
	case mode == CreateStore:
		return nil, nil
	case recorded == nil || t.mayHaveHadStore(ctx, BranchOf(id, recorded)):
		return t.replaceBranch(ctx, id, recorded)
	default:
		return recorded, nil // keep an unused branch, because another host may be creating its store right now
	}
}

// replaceBranch replaces the project's previous branch with a new one, and returns the new branch. If another host has
// already replaced the previous branch, replaceBranch returns that host's branch.
func (t *Table) replaceBranch(ctx context.Context, id wire.ProjectID, previous []byte) (branch []byte, err error) {
	err = t.Store.Update(ctx, func(tx *persist.Tx) (err error) {
		branch, _, err = tx.Get(projectKey(prefixBranch, id))
		if err != nil || !bytes.Equal(branch, previous) {
			return err
		}
		branch = newBranch()
		return tx.Put(projectKey(prefixBranch, id), branch)
	})
	return branch, err
}

// mayHaveHadStore reports whether a store with this key id may have been created, according to its rollback register.
func (t *Table) mayHaveHadStore(ctx context.Context, keyID wire.ProjectID) bool {
	r := t.cfg.ClusterRegister(keyID)
	if r == nil {
		return false
	}
	version, _, err := r.Read(register.AsReader(ctx))
	return err != nil || version > 0
}

// Options implements Catalog.
func (t *Table) Options(id, keyID wire.ProjectID, _ persist.Files) persist.Options {
	o := t.cfg.StoreOptions(StoreName(id), keyID)
	o.Table = t.table
	if o.Register != nil && t.Heads != nil {
		o.Register = t.registerInHostsStore(keyID, o.Register)
	}
	return o
}

// registerInHostsStore returns a rollback register that keeps a store's newest version in the hosts' store. It takes over from
// clusterRegister, which is the store's own register in the cluster.
func (t *Table) registerInHostsStore(keyID wire.ProjectID, clusterRegister persist.Register) persist.Register {
	// Signers cannot write to the hosts' store, so they accept a rollback in a separate register in the cluster.
	acceptanceRegisterFor := func(newest [32]byte) persist.Register {
		return t.cfg.ClusterRegister(acceptanceRegisterID(keyID, newest))
	}
	return t.Heads.Register(string(keyID[:]), clusterRegister, acceptanceRegisterFor)
}

// acceptanceRegisterID returns the id of the register that is used after a rollback of a project's store. In it, signers can accept an
// older state in place of the lost version that newest identifies. Each such version has its own register.
func acceptanceRegisterID(keyID wire.ProjectID, newest [32]byte) wire.ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/accepted/v1", keyID[:], newest[:]))
}

// Images implements Catalog.
func (t *Table) Images() *Images { return &t.images }
