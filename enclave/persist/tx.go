package persist

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// Tx is one transaction. It is used by one goroutine and ends with the function
// it was given to, or with Commit or Rollback.
type Tx struct {
	m       *Map
	ctx     context.Context // of reading
	base    *version
	tree    *tree.Tree
	write   bool
	draft   bool // it has no turn; see Map.Draft
	managed bool // Update commits it
	done    bool
	end     func()
	turn    func() // gives on the turn in the Table; nil without one
	began   time.Time
	err     error // of reading, which ends the transaction

	entries, live uint64
	beyond        uint64         // see Exceed
	size          int            // encoded bytes of changes
	changes       map[string]int // and of each
	along         []StoreCommit  // what the Table has to take in the same step; see Heads

	joined   map[any]Partner
	partners []Partner // the same in their order

	grouped *grouping // nil unless the transaction is from BeginGrouped
}

// View runs fn on the newest confirmed state, which does not change meanwhile.
// Any number of Views run at once, beside a writer. It returns fn's error.
func (m *Map) View(ctx context.Context, fn func(*Tx) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	v, done, err := m.reader(ctx)
	if err != nil {
		return err
	}
	tx := &Tx{m: m, ctx: ctx, base: v, tree: m.at(v), entries: v.entries, end: done}
	defer tx.Rollback()
	return tx.outcome(fn(tx))
}

// outcome is what a function returned, as it is, or why it could not read.
func (tx *Tx) outcome(err error) error {
	switch {
	case err == nil:
		return tx.err
	case tx.err == nil || errors.Is(err, tx.err):
		return err
	}
	return errors.Join(err, tx.err)
}

// Update runs fn as the only writer and commits its changes: all of them are
// durable and confirmed when Update returns nil, none happened when fn returns an
// error or panics. After ErrFailed the outcome is unknown until the store is
// opened again. Update inside Update waits for itself for ever.
//
// Where several hosts work on a store in a Table, fn runs again, on the newer state, when another host was first: it must have no
// other effects.
func (m *Map) Update(ctx context.Context, fn func(*Tx) error) error {
	for try := 1; ; try++ {
		err := m.update(ctx, fn)
		if m.table() == nil || !errors.Is(err, errOvertaken) || try >= maxTries {
			return err
		}
		if err := m.table().pause(ctx, try); err != nil {
			return err
		}
	}
}

func (m *Map) update(ctx context.Context, fn func(*Tx) error) error {
	tx, err := m.Begin(ctx)
	if err != nil {
		return err
	}
	return tx.run(ctx, fn)
}

// run gives a writing transaction to fn, and commits it unless fn fails.
func (tx *Tx) run(ctx context.Context, fn func(*Tx) error) error {
	defer tx.Rollback()
	tx.managed, tx.ctx = true, ctx
	if err := tx.outcome(fn(tx)); err != nil {
		tx.Rollback()
		return cmp.Or(tx.Confirm(ctx), err) // the error may tell what fn has read
	}
	tx.managed = false
	if tx.grouped != nil && len(tx.changes) > 0 && ctx.Err() == nil {
		ctx = context.WithoutCancel(ctx) // the group is written anyway, and the caller may have to act on that
	}
	return tx.Commit(ctx)
}

// Begin starts a writing transaction for callers that cannot use Update. It waits
// for the writer before it or for ctx. The caller must end it with Commit or
// Rollback: until then no other writer starts and Close waits.
func (m *Map) Begin(ctx context.Context) (*Tx, error) {
	if err := m.takeTurn(ctx); err != nil {
		return nil, err
	}
	return m.begin(ctx)
}

// takeTurn takes m.write.
func (m *Map) takeTurn(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if m.readOnly {
		return ErrReadOnly
	}
	select {
	case <-m.write:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// begin starts the transaction of the writer. The caller has taken m.write.
func (m *Map) begin(ctx context.Context) (*Tx, error) {
	return m.beginInTurn(ctx, false, func() (*Tx, error) { return m.start(ctx, true) })
}

// beginInTurn calls start after all groups have ended, and with a turn in the Table as Map.turn gives it. After an error it gives back m.write.
func (m *Map) beginInTurn(ctx context.Context, always bool, start func() (*Tx, error)) (*Tx, error) {
	var turn func()
	err := m.queue.drain(ctx)
	if err == nil {
		turn, err = m.turn(ctx, always)
	}
	if err != nil {
		m.write <- struct{}{}
		return nil, err
	}
	tx, err := start()
	if err != nil {
		m.pass(turn)
		return nil, err
	}
	tx.turn = turn
	return tx, nil
}

// start starts a transaction on the newest state.
func (m *Map) start(ctx context.Context, writes bool) (*Tx, error) {
	if err := m.refresh(ctx, writes); err != nil {
		return nil, err
	}
	return m.startKnown(ctx)
}

// startKnown starts a transaction on the newest state that this process knows.
func (m *Map) startKnown(ctx context.Context) (*Tx, error) {
	v, done, err := m.known()
	if err != nil {
		return nil, err
	}
	return &Tx{
		m: m, ctx: context.WithoutCancel(ctx), base: v, tree: m.at(v), write: true, end: done, began: time.Now(),
		entries: v.entries, live: v.bytes, changes: map[string]int{},
	}, nil
}

// pass lets the next writer begin.
func (m *Map) pass(turn func()) {
	if turn != nil {
		turn()
	}
	m.write <- struct{}{}
}

// Commit makes the changes of a transaction from Begin durable, as Update does,
// and ends it. Cancelling ctx stops it only before anything is written.
//
// Where several hosts work on a store in a Table, an error that is ErrConflict says that another one was first: nothing has
// happened, and the transaction can be done again.
func (tx *Tx) Commit(ctx context.Context) error {
	if tx.done || tx.managed || !tx.write {
		return ErrTxDone
	}
	defer tx.Rollback()
	if tx.draft {
		return errDraft
	}
	err := errors.Join(ctx.Err(), tx.err)
	if err == nil {
		err = tx.prepare()
	}
	if err != nil {
		return err
	}
	if tx.grouped != nil {
		return tx.commitGrouped(ctx)
	}
	if len(tx.changes) > 0 {
		err = tx.commit(ctx)
	}
	if errors.Is(err, errOvertaken) { // the winner writes without turns; see inTable.yield
		tx.keepTurn(keepTime)
	}
	tx.tell(err)
	return err
}

func (tx *Tx) commit(ctx context.Context) (err error) {
	if t := tx.m.table(); t != nil {
		if err := t.late(ctx, tx); err != nil {
			return err
		}
	}
	next := tx.base.next(tx.m.register != nil)
	next.entries, next.bytes = tx.entries, tx.live
	if next.seal, err = tx.m.keys.forCommit(ctx, next.seal); err != nil {
		return err
	}
	tx.leave()
	tx.m.commits.Add(1)
	return tx.m.commit(ctx, tx.base, next, tx.tree, tx.along...)
}

// leave says that the transaction reads no more of its state than what nobody frees.
func (tx *Tx) leave() {
	tx.end()
	tx.end = func() {}
}

// Rollback ends a transaction; what it changed is dropped unless it was
// committed. Calling it again is harmless.
func (tx *Tx) Rollback() {
	if tx.done {
		return
	}
	tx.tell(errRolledBack)
	tx.done, tx.tree, tx.changes = true, nil, nil
	tx.end()
	if tx.write && !tx.draft {
		tx.m.pass(tx.turn)
	}
}

// Err returns the error of reading that ended a loop over Scan, Prefix, Keys or KeysAfter too early, or nil. View, Update and
// Commit return it as well.
func (tx *Tx) Err() error { return tx.err }

// note keeps the first error of reading.
func (tx *Tx) note(err error) error {
	if err != nil && tx.err == nil {
		tx.err = err
	}
	return err
}

// Get returns a copy of the value of key and whether there is one.
func (tx *Tx) Get(key []byte) (value []byte, ok bool, err error) {
	if tx.done {
		return nil, false, ErrTxDone
	}
	v, ok, err := tx.tree.Get(tx.ctx, key)
	if err != nil || !ok {
		return nil, false, tx.note(err)
	}
	data, err := v.Bytes(tx.ctx)
	if err != nil {
		return nil, false, tx.note(err)
	}
	return append(make([]byte, 0, len(data)), data...), true, nil
}

// Has reports whether key has a value.
func (tx *Tx) Has(key []byte) (bool, error) {
	if tx.done {
		return false, ErrTxDone
	}
	_, ok, err := tx.tree.Get(tx.ctx, key)
	return ok, tx.note(err)
}

// Version is that of the state which the transaction reads: it grows with each commit, whoever makes it. A move into a Table
// begins the count anew. A grouped transaction counts the commits that it builds on, although they are not confirmed.
func (tx *Tx) Version() uint64 {
	if tx.grouped != nil {
		return tx.grouped.version
	}
	return tx.base.version
}

// Len returns the number of keys.
func (tx *Tx) Len() (int, error) {
	if tx.done {
		return 0, ErrTxDone
	}
	return int(tx.entries), nil
}

// Put sets the value of key, 1 to MaxKey bytes, to a copy of value, up to
// MaxValue bytes, nil being empty. A size over a limit is ErrTooLarge and changes
// nothing.
func (tx *Tx) Put(key, value []byte) error {
	if err := tx.writable(); err != nil {
		return err
	}
	l := tx.m.limits
	if len(key) == 0 || len(key) > l.Key {
		return fmt.Errorf("%w: a key has 1 to %d bytes, not %d", ErrTooLarge, l.Key, len(key))
	}
	if len(value) > l.Value {
		return fmt.Errorf("%w: a value has up to %d bytes, not %d", ErrTooLarge, l.Value, len(value))
	}
	size, err := tx.grow(key, len(value))
	if err != nil {
		return err
	}
	old, found, err := tx.tree.Get(tx.ctx, key)
	if err != nil {
		return tx.note(err)
	}
	entries, live := tx.entries, tx.live+cost(len(key), len(value))
	if found {
		live -= cost(len(key), old.Len())
	} else {
		entries++
	}
	if live > uint64(l.Store)+tx.beyond && live > tx.live {
		return fmt.Errorf("%w: the store holds up to %d bytes", ErrTooLarge, l.Store)
	}
	value = append(make([]byte, 0, len(value)), value...)
	if err := tx.tree.Put(tx.ctx, bytes.Clone(key), value); err != nil {
		return tx.note(err)
	}
	tx.changed(key, value, size)
	tx.entries, tx.live = entries, live
	return nil
}

// Delete removes key; a key that is not there is fine.
func (tx *Tx) Delete(key []byte) error {
	if err := tx.writable(); err != nil {
		return err
	}
	old, found, err := tx.tree.Get(tx.ctx, key)
	if err != nil || !found {
		return tx.note(err)
	}
	size, err := tx.grow(key, 0)
	if err != nil {
		return err
	}
	freed := cost(len(key), old.Len())
	if _, err := tx.tree.Delete(tx.ctx, key); err != nil {
		return tx.note(err)
	}
	tx.changed(key, nil, size)
	tx.entries, tx.live = tx.entries-1, tx.live-freed
	return nil
}

func (tx *Tx) writable() error {
	switch {
	case tx.done:
		return ErrTxDone
	case !tx.write:
		return ErrReadOnly
	}
	return tx.err
}

// changeHead is what a change counts for Limits.Txn beside its key and value.
const changeHead = 7

// grow returns the size of a change, if there is room for it.
func (tx *Tx) grow(key []byte, value int) (size int, err error) {
	size = changeHead + len(key) + value
	if tx.size+size-tx.changes[string(key)] > tx.m.limits.Txn {
		return 0, fmt.Errorf("%w: a transaction has up to %d bytes", ErrTooLarge, tx.m.limits.Txn)
	}
	if tx.tree.Held() > maxHeld {
		return 0, fmt.Errorf("%w: a transaction touches up to %d bytes of pages; do it in several", ErrTooLarge, maxHeld)
	}
	return size, nil
}

func (tx *Tx) changed(key []byte, value change, size int) {
	if tx.grouped != nil {
		tx.grouped.changes[string(key)] = value
	}
	tx.size += size - tx.changes[string(key)]
	tx.changes[string(key)] = size
}

func cost(key, value int) uint64 { return uint64(key) + uint64(value) + entryCost }

// Scan yields copies of the entries with from ≤ key < to in ascending order; a
// nil to has no end. The loop sees the transaction as it was when the loop began
// and may change it. A transaction that has ended yields nothing. What cannot be read ends the loop and, with the same error,
// the transaction; see Err.
func (tx *Tx) Scan(from, to []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		tx.ascend(from, func(key []byte, v tree.Value) bool {
			if to != nil && bytes.Compare(key, to) >= 0 {
				return false
			}
			data, err := v.Bytes(tx.ctx)
			if tx.note(err) != nil {
				return false
			}
			return yield(bytes.Clone(key), append(make([]byte, 0, len(data)), data...))
		})
	}
}

func (tx *Tx) ascend(from []byte, yield func([]byte, tree.Value) bool) {
	if tx.done || tx.err != nil {
		return
	}
	t := tx.tree
	if tx.write {
		t = t.Snapshot() // the loop's body may change tx.tree
	}
	_ = tx.note(t.Ascend(tx.ctx, from, func(key []byte, v tree.Value) bool {
		return yield(key, v) && !tx.done // then others may take the pages that the loop has to read
	}))
}

// Prefix yields copies of the entries whose keys begin with prefix, as Scan does.
func (tx *Tx) Prefix(prefix []byte) iter.Seq2[[]byte, []byte] {
	return tx.Scan(prefix, prefixEnd(prefix))
}

// Keys yields the keys that begin with prefix in ascending order, as Prefix does,
// without the values.
func (tx *Tx) Keys(prefix []byte) iter.Seq[[]byte] { return tx.KeysAfter(prefix, nil) }

// KeysAfter yields those of Keys that are greater than after, which need not be a
// key of the store.
func (tx *Tx) KeysAfter(prefix, after []byte) iter.Seq[[]byte] {
	return func(yield func(key []byte) bool) {
		from := prefix
		if bytes.Compare(after, prefix) > 0 {
			from = after
		}
		tx.ascend(from, func(key []byte, _ tree.Value) bool {
			if len(after) > 0 && bytes.Equal(key, after) {
				return true
			}
			return bytes.HasPrefix(key, prefix) && yield(bytes.Clone(key))
		})
	}
}

// prefixEnd returns the least key greater than all keys with the prefix, or nil
// when there is none.
func prefixEnd(prefix []byte) []byte {
	end := slices.Clone(prefix)
	for len(end) > 0 {
		if last := len(end) - 1; end[last] == 0xff {
			end = end[:last]
			continue
		}
		end[len(end)-1]++
		return end
	}
	return nil
}
