package persist

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
)

// Snapshotter is a Table that can take a consistent snapshot of all its stores while commits continue.
type Snapshotter interface {
	Table
	// Snapshot returns the present state. The caller closes it.
	Snapshot(ctx context.Context) (Snapshot, error)
}

// Snapshot is the state of a Table at one point in time. It keeps all pages until it is closed, however long that takes. It
// is not safe for concurrent use.
type Snapshot interface {
	// Stores returns up to limit store names that follow afterName in bytewise order. An empty result marks the end.
	Stores(ctx context.Context, afterName string, limit int) ([]string, error)
	// Heads is like Table.Head for several stores. The results are in the order of the requests.
	Heads(ctx context.Context, requests []StoreVersion) ([]Head, error)
	// Pages is like Table.Pages for several stores.
	Pages(ctx context.Context, requests []StorePage) ([][]byte, error)
	Close()
}

// StoreVersion names a version of a store. Version 0 is the newest.
type StoreVersion struct {
	Store   string
	Version uint64
}

// StorePage names a page of a store.
type StorePage struct {
	Store string
	ID    PageID
}

// TableCopy describes a point-in-time copy of a Table: which stores to copy, and how to open them. See [TableCopy.Copy].
// Register and Key are called from several goroutines.
type TableCopy struct {
	Table Table // must be a Snapshotter
	// Common is the open heads store, or nil if Heads is not used. That store has an entry with the newest version of each
	// store that has migrated from its own rollback register to [Heads]. It is copied too.
	Common *Map
	// Expected returns the stores that the Table must contain, unless their registers are unused. Its argument is a
	// transaction that reads Common in the snapshot, or nil without Common. Expected is called once for each snapshot.
	Expected func(common *Tx) ([]string, error)
	// Owns reports whether a store that the Table lists should be copied.
	Owns func(store string) bool
	// Register returns Options.Register of a store, which is nil for a store without one.
	Register func(store string) (Register, error)
	// Key returns Options.Key of a store. Copy destroys it.
	Key func(ctx context.Context, store string) (secret.Key, error)
	// Keys returns Options.Keys of a store. It is set instead of Key.
	Keys func(store string) KeyVersions
	// AdoptRegister is used as Options.AdoptRegister when a store is opened.
	AdoptRegister bool
}

// storeOptions returns the options of a store, except for its register. The caller destroys the key.
func (c *TableCopy) storeOptions(ctx context.Context, store string) (o Options, err error) {
	o = Options{Table: c.Table, Name: store, AdoptRegister: c.AdoptRegister}
	if c.Keys != nil {
		o.Keys = c.Keys(store)
	} else {
		o.Key, err = c.Key(ctx, store)
	}
	return o, err
}

const (
	maxTableStores      = 1 << 21 // names that a Table may list
	maxSnapshotAttempts = 8       // stores that are created during the copy cause further attempts
	storesPerQuery      = 512     // in one query of a Snapshot
	maxParallelLookups  = 16      // concurrent requests for keys and registers
)

var (
	errAbsent            = fmt.Errorf("%w: it is missing in the database", ErrNotFound)
	errCreatedDuringCopy = errors.New("persist: the store was created while the copy was starting: try again")
)

// tableSnapshot finds the confirmed version of each store at one point in time, without trusting the Table. It accepts a
// version in two cases:
//   - The heads store in the snapshot is confirmed, and its entry names that version.
//   - The store's own register has confirmed that version, and held no later one before the snapshot. A baseline
//     establishes the second part.
type tableSnapshot struct {
	*TableCopy
	baselines map[string]*baseline // for stores that the heads store does not vouch for

	time         time.Time
	snapshot     Snapshot
	states       []*copyState
	needBaseline []string // stores that need a baseline, and then a new snapshot
}

// baseline is the result of opening a store before the snapshot. The snapshot must not show an older state.
type baseline struct {
	backend  *tableBackend
	newest   *version
	migrated bool // Heads has replaced the store's own register
	unused   bool // the store did not exist, and its register was unused
	err      error
}

// copyState is the version of a store that is copied.
type copyState struct {
	CopiedStore
	version uint64
	keys    *storeKeys // nil until the store's key was needed
	head    []byte     // the encrypted head; set only while the store is being copied
	seal    *sealer    // the sealer of that head
}

// findVersions takes snapshots until every store that needs a baseline has one, or until maxSnapshotAttempts is reached. On
// success, the caller closes the last snapshot.
func (t *tableSnapshot) findVersions(ctx context.Context) error {
	table, ok := t.Table.(Snapshotter)
	if !ok {
		return fmt.Errorf("%w: this Table cannot take snapshots: it does not implement Snapshotter", ErrOptions)
	}
	for round := 1; ; round++ {
		if err := t.takeSnapshot(ctx, table); err != nil {
			return err
		}
		if len(t.needBaseline) == 0 || round == maxSnapshotAttempts {
			for _, name := range t.needBaseline {
				t.states = append(t.states, &copyState{CopiedStore: CopiedStore{Name: name, Err: errCreatedDuringCopy}})
			}
			return nil
		}
		t.snapshot.Close()
		taken := make([]*baseline, len(t.needBaseline))
		err := inParallel(ctx, len(taken), func(ctx context.Context, i int) (err error) {
			taken[i], err = t.takeBaseline(ctx, t.needBaseline[i])
			return err
		})
		if err != nil {
			return err
		}
		for i, base := range taken {
			t.baselines[t.needBaseline[i]] = base
		}
	}
}

// takeSnapshot takes a snapshot, and selects the version of each store.
func (t *tableSnapshot) takeSnapshot(ctx context.Context, table Snapshotter) (err error) {
	var common *baseline
	if t.Common != nil {
		common, err = baselineOf(ctx, t.Common)
		if err != nil {
			return err
		}
	}
	t.snapshot, err = table.Snapshot(ctx)
	if err != nil {
		return err
	}
	t.time = time.Now()
	t.states = nil
	t.needBaseline = nil
	if err := t.selectVersions(ctx, common); err != nil {
		t.snapshot.Close()
		return err
	}
	return nil
}

// selectVersions adds each store to t.states or t.needBaseline. common is the baseline of the heads store, or nil.
func (t *tableSnapshot) selectVersions(ctx context.Context, common *baseline) (err error) {
	var tx *Tx
	if common != nil {
		tx, err = t.readCommon(ctx, common)
		if err != nil {
			return fmt.Errorf("persist: the store %q, which tracks the newest versions of the other stores: %w", t.Common.name, err)
		}
	}
	names, err := t.storeNames(ctx, tx)
	if err != nil {
		return err
	}
	for part := range slices.Chunk(names, storesPerQuery) {
		asked := make([]StoreVersion, len(part))
		for i, name := range part {
			asked[i].Store = name // Version stays 0, which requests the newest head
		}
		heads, err := t.readHeads(ctx, asked...)
		if err != nil {
			return err
		}
		for i, name := range part {
			if err := t.selectVersion(ctx, tx, name, heads[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *tableSnapshot) readHeads(ctx context.Context, asked ...StoreVersion) ([]Head, error) {
	heads, err := t.snapshot.Heads(ctx, asked)
	if err != nil {
		return nil, err
	}
	if len(heads) != len(asked) {
		return nil, fmt.Errorf("%w: the database returned %d of %d requested stores", ErrCorrupt, len(heads), len(asked))
	}
	return heads, nil
}

// readCommon verifies the state of Common in the snapshot, and returns a transaction that reads it. It runs first,
// while few versions separate the snapshot from the register.
func (t *tableSnapshot) readCommon(ctx context.Context, base *baseline) (*Tx, error) {
	heads, err := t.readHeads(ctx, StoreVersion{Store: t.Common.name})
	if err != nil {
		return nil, err
	}
	v, err := base.verifyHead(ctx, heads[0])
	if err != nil {
		return nil, err
	}
	t.states = append(t.states, base.stateOf(v))
	pages := snapshotPages{t.snapshot, v.seal}
	return &Tx{
		m:       t.Common,
		ctx:     ctx,
		base:    v,
		tree:    tree.Open(pages, t.Common.cache, v.root),
		entries: v.entries,
		unpin:   func() {},
	}, nil
}

// storeNames returns the sorted names of the stores that the snapshot contains or should contain, except Common.
func (t *tableSnapshot) storeNames(ctx context.Context, common *Tx) ([]string, error) {
	names, err := t.Expected(common)
	if common != nil {
		err = common.withReadError(err)
	}
	if err != nil {
		return nil, err
	}

	after := ""
	listed := 0
	for {
		more, err := t.snapshot.Stores(ctx, after, storesPerQuery)
		if err != nil {
			return nil, err
		}
		if len(more) == 0 {
			slices.Sort(names)
			return slices.Compact(names), nil
		}
		for _, name := range more {
			listed++
			if name <= after || listed > maxTableStores {
				return nil, fmt.Errorf("%w: the table lists its stores out of order, or has more than %d", ErrCorrupt, maxTableStores)
			}
			after = name
			isCommon := t.Common != nil && name == t.Common.name
			if checkName(name) == nil && !isCommon && t.Owns(name) {
				names = append(names, name)
			}
		}
	}
}

// selectVersion decides which version of a store is copied, given its newest head h in the snapshot. It adds the store to
// t.states or t.needBaseline, unless the store was never created. A problem of this store alone is recorded in its state;
// a returned error affects all stores.
func (t *tableSnapshot) selectVersion(ctx context.Context, common *Tx, name string, h Head) error {
	r, err := t.Register(name)
	if err != nil {
		return err
	}
	base := t.baselines[name]
	e, err := entryOf(common, r)
	if err != nil {
		return err
	}

	// A store under Heads is copied in the version that its entry names.
	migrated := base != nil && base.migrated
	if e.state == entryActive || (e.state == entryMigrating && migrated) {
		s, err := t.stateForEntry(ctx, e, base, name, h)
		if err != nil {
			return err
		}
		if s != nil {
			t.states = append(t.states, s)
			return nil
		}
	}

	var s *copyState
	switch {
	case r == nil && h.Version > 0: // without a register there is nothing to check against
		s = claimedState(name, h)
	case needsNewBaseline(base, e, h):
		t.needBaseline = append(t.needBaseline, name)
		return nil
	case base.unused: // base is not nil from here on, or needsNewBaseline would have been true
		return nil
	case base.err != nil:
		s = failedState(name, base.err)
	case h.Version == 0: // the snapshot does not contain the store
		s = failedState(name, errAbsent)
	case base.migrated: // the snapshot has no entry that names an available version
		s = failedState(name, fmt.Errorf("%w: the database shows version %d, which is not the confirmed one", ErrRolledBack, h.Version))
	default:
		v, err := base.verifyHead(ctx, h)
		switch {
		case err == nil:
			s = base.stateOf(v)
		case affectsAllStores(ctx, err):
			return err
		default:
			s = failedState(name, err)
		}
	}
	t.states = append(t.states, s)
	return nil
}

// needsNewBaseline reports whether a store has no baseline, or was created or migrated to Heads after its baseline was
// taken. e and h are the store's entry and newest head in the snapshot.
func needsNewBaseline(base *baseline, e headEntry, h Head) bool {
	if base == nil {
		return true
	}
	underHeads := e.state == entryActive
	if base.unused {
		return h.Version > 0 || underHeads
	}
	return underHeads && base.err == nil && !base.migrated
}

// entryOf returns the entry in the snapshot's heads store for the store whose register is r.
func entryOf(common *Tx, r Register) (headEntry, error) {
	headsReg, ok := r.(*headsRegister)
	if !ok || common == nil {
		return headEntry{}, nil
	}
	return readEntry(common, headsReg.key)
}

// stateForEntry returns the version that the entry e of the heads store names, or nil if the snapshot does not contain it.
func (t *tableSnapshot) stateForEntry(ctx context.Context, e headEntry, base *baseline, name string, h Head) (*copyState, error) {
	s := claimedState(name, h)
	// A large commit is written to the Table before its entry is updated, so the entry may name the previous version.
	if s.Digest != e.digest && h.Version > 1 {
		heads, err := t.readHeads(ctx, StoreVersion{name, h.Version - 1})
		if err != nil {
			return nil, err
		}
		s = claimedState(name, heads[0])
	}
	if s.Digest != e.digest {
		return nil, nil
	}
	if base != nil && base.backend != nil && base.newest.digest == e.digest {
		s.keys = base.backend.keys // the baseline has opened this version already, so its keys can be reused
	}
	return s, nil
}

// State returns the digest that a register stores for this version. It does not authenticate the head, which needs the
// store's key.
func (h Head) State() [32]byte { return digestOf(h.withoutStoreHeader()) }

// claimedState returns the unverified state of a head. The head is authenticated when it is copied.
func claimedState(name string, h Head) *copyState {
	return &copyState{CopiedStore: CopiedStore{Name: name, Copied: Copied{Digest: h.State()}}, version: h.Version}
}

func failedState(name string, err error) *copyState {
	return &copyState{CopiedStore: CopiedStore{Name: name, Err: err}}
}

// affectsAllStores reports whether err is not specific to one store, so that the next store would fail too.
func affectsAllStores(ctx context.Context, err error) bool {
	if ctx.Err() != nil || isKeyFailure(err) {
		return true
	}
	if !errors.Is(err, ErrRegister) {
		return false
	}
	// An unconfirmed or removed register affects only its own store, unless that is the heads store.
	ownRegisterOnly := errors.Is(err, ErrUnconfirmed) || errors.Is(err, ErrRemoved)
	return isHeadsError(err) || !ownRegisterOnly
}

// takeBaseline opens a store in the ordinary way. That confirms a version left by a crashed host, and migrates the store to
// Heads. The migration must precede the copy: a later one would remove the store's own register, while the copied heads
// store would have no entry to replace that register after a restore.
func (t *tableSnapshot) takeBaseline(ctx context.Context, name string) (*baseline, error) {
	r, err := t.Register(name)
	if err != nil {
		return nil, err
	}
	h, err := t.Table.Head(ctx, name, latestVersion)
	if err != nil && !errors.Is(err, ErrCorrupt) {
		return nil, err
	}
	var base *baseline
	switch {
	case err != nil:
		base = &baseline{err: err}
	case h.Version == 0:
		base = baselineOfMissing(ctx, r)
	default:
		o, err := t.storeOptions(ctx, name)
		if err != nil {
			return nil, err
		}
		defer o.Key.Destroy()
		o.Register = r
		o.NoFreshnessUnsafe = r == nil
		o.Cache = NewCache(0)
		base = openForBaseline(ctx, o)
	}
	if base.err != nil && affectsAllStores(ctx, base.err) {
		return nil, fmt.Errorf("persist: %s: %w", name, base.err)
	}
	return base, nil
}

// baselineOfMissing returns the baseline of a store that the Table does not list.
func baselineOfMissing(ctx context.Context, r Register) *baseline {
	if r == nil {
		return &baseline{err: errAbsent}
	}
	n, _, err := readRegister(ctx, r)
	return &baseline{unused: err == nil && n == 0, err: errors.Join(errAbsent, err)}
}

// openForBaseline returns the baseline of a store that the Table lists.
func openForBaseline(ctx context.Context, o Options) *baseline {
	m, err := Open(ctx, o)
	if err != nil {
		return &baseline{err: err}
	}
	defer m.Close()
	base, err := baselineOf(ctx, m)
	if err != nil {
		return &baseline{err: err}
	}
	if _, usesHeads := o.Register.(*headsRegister); usesHeads && !base.migrated {
		// This host's attempt to migrate the store may have lost against another host's. A second refresh shows that.
		base, err = baselineOf(ctx, m)
		if err != nil {
			return &baseline{err: err}
		}
	}
	return base
}

// baselineOf refreshes an open store, and returns its newest confirmed state as a baseline.
func baselineOf(ctx context.Context, m *Map) (*baseline, error) {
	if m.table() == nil {
		return nil, fmt.Errorf("%w: %q is not stored in a Table", ErrOptions, m.name)
	}
	v, unpin, err := m.refreshAndPin(ctx)
	if err != nil {
		return nil, err
	}
	defer unpin()
	headsReg, ok := m.register.(*headsRegister)
	return &baseline{backend: m.table(), newest: v, migrated: ok && headsReg.isMigrated()}, nil
}

// verifyHead returns the version in h if it is the baseline's version, or a later one that the register has confirmed.
func (b *baseline) verifyHead(ctx context.Context, h Head) (*version, error) {
	v, err := b.backend.openHead(ctx, h)
	switch {
	case err != nil:
		return nil, err
	case v.digest == b.newest.digest:
		return b.newest, nil // unlike v, b.newest has its field registered set to the register's number
	case v.version <= b.newest.version:
		return nil, fmt.Errorf("%w: the database returned version %d, but version %d was already confirmed", ErrRolledBack, v.version, b.newest.version)
	}
	if _, err := b.backend.checkConfirmed(ctx, v); err != nil {
		return nil, fmt.Errorf("persist: the database returned version %d, which the register has not confirmed: %w", v.version, err)
	}
	return v, nil
}

// stateOf returns the copyState for version v of a store that is not under Heads.
func (b *baseline) stateOf(v *version) *copyState {
	s := &copyState{
		CopiedStore: CopiedStore{Name: b.backend.name, Copied: Copied{Digest: v.digest}},
		version:     v.version,
		keys:        b.backend.keys,
	}
	if b.backend.register != nil {
		s.Registered = v.registered
	}
	return s
}

// inParallel calls fn for each i from 0 to n-1, in up to maxParallelLookups goroutines. The first error cancels the other
// calls, and is returned.
func inParallel(ctx context.Context, n int, fn func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var all sync.WaitGroup
	for first := range min(n, maxParallelLookups) {
		// Each goroutine takes every maxParallelLookups-th index, starting at first.
		all.Go(func() {
			for i := first; i < n && ctx.Err() == nil; i += maxParallelLookups {
				if err := fn(ctx, i); err != nil {
					fail(err)
				}
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}
