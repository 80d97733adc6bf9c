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

// Snapshotter is a Table that can show all its stores as they are at one moment, while commits go on.
type Snapshotter interface {
	Table
	// Snapshot returns the present state. The caller closes it.
	Snapshot(ctx context.Context) (Snapshot, error)
}

// Snapshot is a Table at one moment. It keeps all pages until it is closed, however long that takes. One goroutine uses it at a time.
type Snapshot interface {
	// Stores returns up to most names that are greater than after, in ascending order of their bytes. None are the end.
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
	// Expected returns the stores that the Table must have, unless their registers were never used. It reads Common as it is at the moment; the
	// transaction is nil without Common. It is called again if another moment is needed.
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

// options returns the options of a store, but for its register. The caller destroys the key.
func (c *TableCopy) options(ctx context.Context, store string) (o Options, err error) {
	o = Options{Table: c.Table, Name: store, AdoptRegister: c.AdoptRegister}
	if c.Keys != nil {
		o.Keys = c.Keys(store)
	} else {
		o.Key, err = c.Key(ctx, store)
	}
	return o, err
}

const (
	mostInTable = 1 << 21 // names that a Table may show
	mostMoments = 8       // that are tried, while stores are made
	storesAtOne = 512     // in one question to a Snapshot
	asksAtOnce  = 16      // questions for keys and registers
)

var (
	errAbsent = fmt.Errorf("%w: it is missing in the database", ErrNotFound)
	errYoung  = errors.New("persist: it was made while the copy began: try again")
)

// tableMoment finds the confirmed version that each store has at one moment. The Table is not believed: a version counts if the confirmed heads
// of that moment name it, or if the store's own register has confirmed it and held no later one before the moment.
type tableMoment struct {
	*TableCopy
	before map[string]*witness // of stores that the heads do not answer for

	time     time.Time
	snapshot Snapshot
	states   []*state
	unseen   []string // stores that need a witness, and so a later moment
}

// witness is what opening a store has shown before the moment.
type witness struct {
	in     *inTable
	newest *version
	moved  bool // the heads have taken the place of its register
	unused bool // there was no store, and its register knew none
	err    error
}

// state is the version of a store that is copied.
type state struct {
	CopiedStore
	version uint64
	keys    *storeKeys // nil until the store's key was needed
	head    []byte     // while it is copied
	seal    *sealer    // of that head
}

// find takes snapshots until one needs no further witness. The caller closes the last one, unless there is an error.
func (t *tableMoment) find(ctx context.Context) error {
	table, ok := t.Table.(Snapshotter)
	if !ok {
		return fmt.Errorf("%w: this Table cannot show its stores at one moment: it is no Snapshotter", ErrOptions)
	}
	for round := 1; ; round++ {
		if err := t.take(ctx, table); err != nil {
			return err
		}
		if len(t.unseen) == 0 || round == mostMoments {
			for _, name := range t.unseen {
				t.states = append(t.states, &state{CopiedStore: CopiedStore{Name: name, Err: errYoung}})
			}
			return nil
		}
		t.snapshot.Close()
		seen := make([]*witness, len(t.unseen))
		err := inParallel(ctx, len(seen), func(ctx context.Context, i int) (err error) {
			seen[i], err = t.open(ctx, t.unseen[i])
			return err
		})
		if err != nil {
			return err
		}
		for i, w := range seen {
			t.before[t.unseen[i]] = w
		}
	}
}

// take takes a snapshot, and judges its stores.
func (t *tableMoment) take(ctx context.Context, table Snapshotter) (err error) {
	var common *witness
	if t.Common != nil {
		if common, err = witnessOf(ctx, t.Common); err != nil {
			return err
		}
	}
	if t.snapshot, err = table.Snapshot(ctx); err != nil {
		return err
	}
	t.time, t.states, t.unseen = time.Now(), nil, nil
	if err = t.judgeAll(ctx, common); err != nil {
		t.snapshot.Close()
	}
	return err
}

func (t *tableMoment) judgeAll(ctx context.Context, common *witness) (err error) {
	var tx *Tx
	if common != nil {
		if tx, err = t.readCommon(ctx, common); err != nil {
			return fmt.Errorf("persist: the store %q, which knows the newest versions: %w", t.Common.name, err)
		}
	}
	names, err := t.names(ctx, tx)
	if err != nil {
		return err
	}
	for part := range slices.Chunk(names, storesAtOne) {
		asked := make([]StoreVersion, len(part))
		for i, name := range part {
			asked[i].Store = name
		}
		heads, err := t.heads(ctx, asked...)
		for i := 0; err == nil && i < len(part); i++ {
			err = t.judge(ctx, tx, part[i], heads[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *tableMoment) heads(ctx context.Context, asked ...StoreVersion) ([]Head, error) {
	heads, err := t.snapshot.Heads(ctx, asked)
	if err == nil && len(heads) != len(asked) {
		err = fmt.Errorf("%w: the table answers about %d stores of %d", ErrCorrupt, len(heads), len(asked))
	}
	return heads, err
}

// readCommon proves the state of Common, and returns a transaction that reads it. It comes first, while the history behind the register is short.
func (t *tableMoment) readCommon(ctx context.Context, w *witness) (*Tx, error) {
	heads, err := t.heads(ctx, StoreVersion{Store: t.Common.name})
	if err != nil {
		return nil, err
	}
	v, err := w.confirms(ctx, heads[0])
	if err != nil {
		return nil, err
	}
	t.states = append(t.states, w.stateOf(v))
	pages := snapshotPages{t.snapshot, v.seal}
	return &Tx{m: t.Common, ctx: ctx, base: v, tree: tree.Open(pages, t.Common.cache, v.root), entries: v.entries, end: func() {}}, nil
}

// names returns the stores that the snapshot shows and those that it should show, but for Common, in ascending order.
func (t *tableMoment) names(ctx context.Context, common *Tx) ([]string, error) {
	names, err := t.Expected(common)
	if common != nil {
		err = common.outcome(err)
	}
	if err != nil {
		return nil, err
	}
	for after, shown := "", 0; ; {
		more, err := t.snapshot.Stores(ctx, after, storesAtOne)
		if err != nil {
			return nil, err
		}
		if len(more) == 0 {
			slices.Sort(names)
			return slices.Compact(names), nil
		}
		for _, name := range more {
			if shown++; name <= after || shown > mostInTable {
				return nil, fmt.Errorf("%w: the table lists its stores out of order, or has more than %d", ErrCorrupt, mostInTable)
			}
			after = name
			if checkName(name) == nil && (t.Common == nil || name != t.Common.name) && t.Owns(name) {
				names = append(names, name)
			}
		}
	}
}

// judge decides which version of a store is copied. The snapshot shows h as the newest. An error is none of this store alone.
func (t *tableMoment) judge(ctx context.Context, common *Tx, name string, h Head) error {
	r, err := t.Register(name)
	if err != nil {
		return err
	}
	w := t.before[name]
	e, err := entryOf(common, r)
	if err != nil {
		return err
	}
	var s *state
	if e.state == here || e.state == arriving && w != nil && w.moved {
		s, err = t.named(ctx, e, w, name, h)
	}
	switch {
	case err != nil:
		return err
	case s != nil:
	case r == nil && h.Version > 0: // nobody knows more than the table
		s = stateIn(name, h)
	case w == nil, w.unused && h.Version > 0, e.state == here && (w.unused || w.err == nil && !w.moved): // it was made, or has moved, since the witness
		t.unseen = append(t.unseen, name)
		return nil
	case w.unused:
		return nil
	case w.err != nil:
		s = failed(name, w.err)
	case h.Version == 0:
		s = failed(name, errAbsent)
	case w.moved:
		s = failed(name, fmt.Errorf("%w: the database shows version %d, which is not the confirmed one", ErrRolledBack, h.Version))
	default:
		v, err := w.confirms(ctx, h)
		switch {
		case err == nil:
			s = w.stateOf(v)
		case ofAll(ctx, err):
			return err
		default:
			s = failed(name, err)
		}
	}
	t.states = append(t.states, s)
	return nil
}

// entryOf returns what the heads of the moment say of the store with a register.
func entryOf(common *Tx, r Register) (headEntry, error) {
	g, ok := r.(*gathered)
	if !ok || common == nil {
		return headEntry{}, nil
	}
	return readEntry(common, g.key)
}

// named returns the version that an entry of the heads names. It is nil if the snapshot lacks that version.
func (t *tableMoment) named(ctx context.Context, e headEntry, w *witness, name string, h Head) (*state, error) {
	s := stateIn(name, h)
	if s.Digest != e.digest && h.Version > 1 { // a large commit is in the table before it is in the heads
		heads, err := t.heads(ctx, StoreVersion{name, h.Version - 1})
		if err != nil {
			return nil, err
		}
		s = stateIn(name, heads[0])
	}
	if s.Digest != e.digest {
		return nil, nil
	}
	if w != nil && w.in != nil && w.newest.digest == e.digest {
		s.keys = w.in.keys
	}
	return s, nil
}

// State returns the digest by which a register knows the version. Without the store's key it proves nothing.
func (h Head) State() [32]byte { return digestOf(h.Sealed[min(headerSize, len(h.Sealed)):]) }

// stateIn returns the state that a head claims to be. Copying proves that it is a head of this store.
func stateIn(name string, h Head) *state {
	return &state{CopiedStore: CopiedStore{Name: name, Copied: Copied{Digest: h.State()}}, version: h.Version}
}

func failed(name string, err error) *state {
	return &state{CopiedStore: CopiedStore{Name: name, Err: err}}
}

// ofAll reports whether an error says nothing about a single store: the next one would fail as well.
func ofAll(ctx context.Context, err error) bool {
	return ctx.Err() != nil || isKeyFailure(err) || errors.Is(err, ErrRegister) && (isOfHeads(err) || !errors.Is(err, ErrUnconfirmed) && !errors.Is(err, ErrRemoved))
}

// open opens a store as any host does. That confirms a version which a dead host has left, and moves the store's register to the heads. Otherwise
// the register could be removed after the copy, and restored heads would know nothing of the store.
func (t *tableMoment) open(ctx context.Context, name string) (*witness, error) {
	r, err := t.Register(name)
	if err != nil {
		return nil, err
	}
	h, err := t.Table.Head(ctx, name, 0)
	if err != nil && !errors.Is(err, ErrCorrupt) {
		return nil, err
	}
	w := &witness{err: err}
	switch {
	case err != nil:
	case h.Version == 0:
		w = absence(ctx, r)
	default:
		o, err := t.options(ctx, name)
		if err != nil {
			return nil, err
		}
		defer o.Key.Destroy()
		o.Register, o.NoFreshnessUnsafe, o.Cache = r, r == nil, NewCache(0)
		w = opened(ctx, o)
	}
	if w.err != nil && ofAll(ctx, w.err) {
		return nil, fmt.Errorf("persist: %s: %w", name, w.err)
	}
	return w, nil
}

// absence is the witness of a store that the Table does not show.
func absence(ctx context.Context, r Register) *witness {
	if r == nil {
		return &witness{err: errAbsent}
	}
	n, _, err := read(ctx, r)
	return &witness{unused: err == nil && n == 0, err: errors.Join(errAbsent, err)}
}

// opened is the witness of a store that the Table shows.
func opened(ctx context.Context, o Options) *witness {
	m, err := Open(ctx, o)
	if err != nil {
		return &witness{err: err}
	}
	defer m.Close()
	w, err := witnessOf(ctx, m)
	if _, moves := o.Register.(*gathered); err == nil && moves && !w.moved { // another host may have been first to move it
		w, err = witnessOf(ctx, m)
	}
	if err != nil {
		return &witness{err: err}
	}
	return w
}

// witnessOf asks for the newest confirmed state of an open store.
func witnessOf(ctx context.Context, m *Map) (*witness, error) {
	if m.table() == nil {
		return nil, fmt.Errorf("%w: %q is in no Table", ErrOptions, m.name)
	}
	v, done, err := m.reader(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	g, ok := m.register.(*gathered)
	return &witness{in: m.table(), newest: v, moved: ok && g.moved()}, nil
}

// confirms returns the version in a head, if it is the one that the witness has seen, or a later one that the register has confirmed.
func (w *witness) confirms(ctx context.Context, h Head) (*version, error) {
	v, err := w.in.parse(ctx, h)
	switch {
	case err != nil:
		return nil, err
	case v.digest == w.newest.digest:
		return w.newest, nil // with the number that the register has for it
	case v.version <= w.newest.version:
		return nil, fmt.Errorf("%w: the database shows version %d, and version %d was confirmed before", ErrRolledBack, v.version, w.newest.version)
	}
	if _, err := w.in.settled(ctx, v); err != nil {
		return nil, fmt.Errorf("persist: nobody has confirmed version %d, which the database shows: %w", v.version, err)
	}
	return v, nil
}

// stateOf returns the state of a store that has a register of its own, or none.
func (w *witness) stateOf(v *version) *state {
	s := &state{CopiedStore: CopiedStore{Name: w.in.name, Copied: Copied{Digest: v.digest}}, version: v.version, keys: w.in.keys}
	if w.in.register != nil {
		s.Registered = v.registered
	}
	return s
}

// inParallel calls do for the numbers below n, some at a time, and returns the first error.
func inParallel(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var all sync.WaitGroup
	for first := range min(n, asksAtOnce) {
		all.Go(func() {
			for i := first; i < n && ctx.Err() == nil; i += asksAtOnce {
				if err := do(ctx, i); err != nil {
					fail(err)
				}
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}
