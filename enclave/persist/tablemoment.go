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

// Snapshot is a Table at one moment. It keeps all pages until it is closed, however long that takes. One goroutine uses it at a time.
type Snapshot interface {
	// Stores returns the next names greater than after, in bytewise order, and no more than most. An empty result marks the end.
	Stores(ctx context.Context, after string, most int) ([]string, error)
	// Heads is Table.Head for several stores, in the order in which they are asked for.
	Heads(ctx context.Context, asked []StoreVersion) ([]Head, error)
	// Pages is Table.Pages for several stores.
	Pages(ctx context.Context, asked []StorePage) ([][]byte, error)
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

// TableCopy says which stores of a Table are copied at one moment, and how they are opened: see [TableCopy.Copy]. Register and Key are called from
// several goroutines.
type TableCopy struct {
	Table Table // must be a Snapshotter
	// Common is the open store that has the Heads of the others; nil without one. It is copied, too.
	Common *Map
	// Expected returns the stores that the Table must contain, unless their registers are unused. The transaction reads
	// Common in the snapshot, and is nil without Common. Expected is called once for each snapshot.
	Expected func(common *Tx) ([]string, error)
	// Owns reports whether a store that the Table shows is to be copied.
	Owns func(store string) bool
	// Register returns Options.Register of a store, which is nil for a store without one.
	Register func(store string) (Register, error)
	// Key returns Options.Key of a store. Copy destroys it.
	Key func(ctx context.Context, store string) (secret.Key, error)
	// Keys returns Options.Keys of a store. It is set instead of Key.
	Keys func(store string) KeyVersions
	// AdoptRegister is as in Options.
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
// version if the confirmed heads store in the snapshot names it, or if the store's own register confirmed it and held
// no later one before the snapshot.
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
	head    []byte     // while it is copied
	seal    *sealer    // of that head
}

// findVersions takes snapshots until no store lacks a baseline. On success, the caller closes the last snapshot.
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
		seen := make([]*baseline, len(t.needBaseline))
		err := inParallel(ctx, len(seen), func(ctx context.Context, i int) (err error) {
			seen[i], err = t.takeBaseline(ctx, t.needBaseline[i])
			return err
		})
		if err != nil {
			return err
		}
		for i, w := range seen {
			t.baselines[t.needBaseline[i]] = w
		}
	}
}

// takeSnapshot takes a snapshot, and selects the version of each store.
func (t *tableSnapshot) takeSnapshot(ctx context.Context, table Snapshotter) (err error) {
	var common *baseline
	if t.Common != nil {
		if common, err = baselineOf(ctx, t.Common); err != nil {
			return err
		}
	}
	if t.snapshot, err = table.Snapshot(ctx); err != nil {
		return err
	}
	t.time, t.states, t.needBaseline = time.Now(), nil, nil
	if err = t.selectVersions(ctx, common); err != nil {
		t.snapshot.Close()
	}
	return err
}

func (t *tableSnapshot) selectVersions(ctx context.Context, common *baseline) (err error) {
	var tx *Tx
	if common != nil {
		if tx, err = t.readCommon(ctx, common); err != nil {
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
			asked[i].Store = name
		}
		heads, err := t.readHeads(ctx, asked...)
		for i := 0; err == nil && i < len(part); i++ {
			err = t.selectVersion(ctx, tx, part[i], heads[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *tableSnapshot) readHeads(ctx context.Context, asked ...StoreVersion) ([]Head, error) {
	heads, err := t.snapshot.Heads(ctx, asked)
	if err == nil && len(heads) != len(asked) {
		err = fmt.Errorf("%w: the database returned %d of %d requested stores", ErrCorrupt, len(heads), len(asked))
	}
	return heads, err
}

// readCommon verifies the state of Common in the snapshot, and returns a transaction that reads it. It runs first,
// while few versions separate the snapshot from the register.
func (t *tableSnapshot) readCommon(ctx context.Context, w *baseline) (*Tx, error) {
	heads, err := t.readHeads(ctx, StoreVersion{Store: t.Common.name})
	if err != nil {
		return nil, err
	}
	v, err := w.verifyHead(ctx, heads[0])
	if err != nil {
		return nil, err
	}
	t.states = append(t.states, w.stateOf(v))
	pages := snapshotPages{t.snapshot, v.seal}
	return &Tx{m: t.Common, ctx: ctx, base: v, tree: tree.Open(pages, t.Common.cache, v.root), entries: v.entries, unpin: func() {}}, nil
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
	for after, shown := "", 0; ; {
		more, err := t.snapshot.Stores(ctx, after, storesPerQuery)
		if err != nil {
			return nil, err
		}
		if len(more) == 0 {
			slices.Sort(names)
			return slices.Compact(names), nil
		}
		for _, name := range more {
			if shown++; name <= after || shown > maxTableStores {
				return nil, fmt.Errorf("%w: the table lists its stores out of order, or has more than %d", ErrCorrupt, maxTableStores)
			}
			after = name
			if checkName(name) == nil && (t.Common == nil || name != t.Common.name) && t.Owns(name) {
				names = append(names, name)
			}
		}
	}
}

// selectVersion decides which version of a store is copied, given its newest head h in the snapshot. A returned error affects
// all stores.
func (t *tableSnapshot) selectVersion(ctx context.Context, common *Tx, name string, h Head) error {
	r, err := t.Register(name)
	if err != nil {
		return err
	}
	w := t.baselines[name]
	e, err := entryOf(common, r)
	if err != nil {
		return err
	}
	var s *copyState
	if e.state == entryActive || (e.state == entryMigrating && w != nil && w.migrated) {
		s, err = t.stateForEntry(ctx, e, w, name, h)
	}
	switch {
	case err != nil:
		return err
	case s != nil:
	case r == nil && h.Version > 0: // without a register there is nothing to check against
		s = claimedState(name, h)
	case w == nil, w.unused && h.Version > 0, e.state == entryActive && (w.unused || (w.err == nil && !w.migrated)): // no baseline, or created or migrated since
		t.needBaseline = append(t.needBaseline, name)
		return nil
	case w.unused:
		return nil
	case w.err != nil:
		s = failedState(name, w.err)
	case h.Version == 0:
		s = failedState(name, errAbsent)
	case w.migrated:
		s = failedState(name, fmt.Errorf("%w: the database shows version %d, which is not the confirmed one", ErrRolledBack, h.Version))
	default:
		v, err := w.verifyHead(ctx, h)
		switch {
		case err == nil:
			s = w.stateOf(v)
		case affectsAllStores(ctx, err):
			return err
		default:
			s = failedState(name, err)
		}
	}
	t.states = append(t.states, s)
	return nil
}

// entryOf returns the entry in the snapshot's heads store for the store whose register is r.
func entryOf(common *Tx, r Register) (headEntry, error) {
	g, ok := r.(*headsRegister)
	if !ok || common == nil {
		return headEntry{}, nil
	}
	return readEntry(common, g.key)
}

// stateForEntry returns the version that an entry of the heads names. It is nil if the snapshot lacks that version.
func (t *tableSnapshot) stateForEntry(ctx context.Context, e headEntry, w *baseline, name string, h Head) (*copyState, error) {
	s := claimedState(name, h)
	if s.Digest != e.digest && h.Version > 1 { // a large commit is in the table before it is in the heads
		heads, err := t.readHeads(ctx, StoreVersion{name, h.Version - 1})
		if err != nil {
			return nil, err
		}
		s = claimedState(name, heads[0])
	}
	if s.Digest != e.digest {
		return nil, nil
	}
	if w != nil && w.backend != nil && w.newest.digest == e.digest {
		s.keys = w.backend.keys
	}
	return s, nil
}

// State returns the digest that a register stores for this version. It does not authenticate the head, which needs the
// store's key.
func (h Head) State() [32]byte { return digestOf(h.Sealed[min(headerSize, len(h.Sealed)):]) }

// claimedState returns the unverified state of a head. The head is authenticated when it is copied.
func claimedState(name string, h Head) *copyState {
	return &copyState{CopiedStore: CopiedStore{Name: name, Copied: Copied{Digest: h.State()}}, version: h.Version}
}

func failedState(name string, err error) *copyState {
	return &copyState{CopiedStore: CopiedStore{Name: name, Err: err}}
}

// affectsAllStores reports whether err is not specific to one store, so that the next store would fail too.
func affectsAllStores(ctx context.Context, err error) bool {
	return ctx.Err() != nil || isKeyFailure(err) || (errors.Is(err, ErrRegister) && (isHeadsError(err) || (!errors.Is(err, ErrUnconfirmed) && !errors.Is(err, ErrRemoved))))
}

// takeBaseline opens a store in the ordinary way. That confirms a version left by a crashed host, and migrates the store to
// Heads. If it migrated only after the copy, its register would be gone and a restored heads store would have no entry
// for it.
func (t *tableSnapshot) takeBaseline(ctx context.Context, name string) (*baseline, error) {
	r, err := t.Register(name)
	if err != nil {
		return nil, err
	}
	h, err := t.Table.Head(ctx, name, 0)
	if err != nil && !errors.Is(err, ErrCorrupt) {
		return nil, err
	}
	w := &baseline{err: err}
	switch {
	case err != nil:
	case h.Version == 0:
		w = baselineOfMissing(ctx, r)
	default:
		o, err := t.storeOptions(ctx, name)
		if err != nil {
			return nil, err
		}
		defer o.Key.Destroy()
		o.Register, o.NoFreshnessUnsafe, o.Cache = r, r == nil, NewCache(0)
		w = openForBaseline(ctx, o)
	}
	if w.err != nil && affectsAllStores(ctx, w.err) {
		return nil, fmt.Errorf("persist: %s: %w", name, w.err)
	}
	return w, nil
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
	w, err := baselineOf(ctx, m)
	if _, moves := o.Register.(*headsRegister); err == nil && moves && !w.migrated { // another host may have migrated it first
		w, err = baselineOf(ctx, m)
	}
	if err != nil {
		return &baseline{err: err}
	}
	return w
}

// baselineOf asks for the newest confirmed state of an open store.
func baselineOf(ctx context.Context, m *Map) (*baseline, error) {
	if m.table() == nil {
		return nil, fmt.Errorf("%w: %q is not stored in a Table", ErrOptions, m.name)
	}
	v, done, err := m.refreshAndPin(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	g, ok := m.register.(*headsRegister)
	return &baseline{backend: m.table(), newest: v, migrated: ok && g.isMigrated()}, nil
}

// verifyHead returns the version in h if it is the baseline's version, or a later one that the register has confirmed.
func (w *baseline) verifyHead(ctx context.Context, h Head) (*version, error) {
	v, err := w.backend.openHead(ctx, h)
	switch {
	case err != nil:
		return nil, err
	case v.digest == w.newest.digest:
		return w.newest, nil // with the number that the register has for it
	case v.version <= w.newest.version:
		return nil, fmt.Errorf("%w: the database returned version %d, but version %d was already confirmed", ErrRolledBack, v.version, w.newest.version)
	}
	if _, err := w.backend.checkConfirmed(ctx, v); err != nil {
		return nil, fmt.Errorf("persist: the database returned version %d, which the register has not confirmed: %w", v.version, err)
	}
	return v, nil
}

// stateOf returns the state of a store that has a register of its own, or none.
func (w *baseline) stateOf(v *version) *copyState {
	s := &copyState{CopiedStore: CopiedStore{Name: w.backend.name, Copied: Copied{Digest: v.digest}}, version: v.version, keys: w.backend.keys}
	if w.backend.register != nil {
		s.Registered = v.registered
	}
	return s
}

// inParallel calls do for the numbers below n, some at a time, and returns the first error.
func inParallel(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var all sync.WaitGroup
	for first := range min(n, maxParallelLookups) {
		all.Go(func() {
			for i := first; i < n && ctx.Err() == nil; i += maxParallelLookups {
				if err := do(ctx, i); err != nil {
					fail(err)
				}
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}
