package persist

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/register"
)

// Tx is one transaction. It is not safe for concurrent use. A transaction from View or Update ends when the callback
// returns. Any other transaction ends with Commit or Rollback.
type Tx struct {
	m           *Map
	ctx         context.Context // for reads
	base        *version        // the confirmed version on which the transaction began
	tree        *tree.Tree
	write       bool
	draft       bool // it does not hold the write lock; see Map.Draft
	managed     bool // Update commits it, so the callback must not
	done        bool
	unpin       func() // releases the pin on base
	unlockTable func() // releases the table lock; nil if it is not held
	began       time.Time
	since       Instant // a transaction that may write must see all commits before this instant; see Confirm
	err         error   // the first read error, which aborts the transaction

	entries        uint64         // number of entries in the store, including the transaction's changes
	accountedBytes uint64         // accounted size of the store, including the transaction's changes
	extraQuota     uint64         // see Exceed
	size           int            // encoded bytes of changes
	changes        map[string]int // encoded bytes of each change, by key
	jointCommits   []StoreCommit  // commits of other stores that must be atomic with this one; see Heads

	joined   map[any]Partner
	partners []Partner // the values of joined, in order of joining

	grouped *groupedTxState // nil unless the transaction is from BeginGrouped
}

// View runs fn on the newest confirmed state, and returns fn's error. A state is confirmed once it is durable and the
// rollback register, if there is one, has recorded it. The state does not change while fn runs. Any number of Views can run
// concurrently with each other and with a writer.
//
// View reads the register before it calls fn, so fn sees every commit that any process had acknowledged when View was called.
// Concurrent Views share that read; see also [Since]. If the cluster does not answer, the error matches ErrRegister. If another
// copy of the store's files has committed, the Map stops with ErrConflict.
func (m *Map) View(ctx context.Context, fn func(*Tx) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	v, unpin, err := m.refreshAndPin(ctx)
	if err != nil {
		return err
	}
	tx := &Tx{m: m, ctx: ctx, base: v, tree: m.treeAt(v), entries: v.entries, unpin: unpin}
	defer tx.Rollback()
	return tx.withReadError(fn(tx))
}

// withReadError combines a callback's error with the transaction's read error. Without a read error it returns err
// unchanged.
func (tx *Tx) withReadError(err error) error {
	switch {
	case err == nil:
		return tx.err
	case tx.err == nil || errors.Is(err, tx.err):
		return err
	}
	return errors.Join(err, tx.err)
}

// Update runs fn as the only writer and commits its changes. If Update returns nil, all of them are durable and
// confirmed. If fn returns an error or panics, none are committed. After ErrFailed the outcome is unknown until the
// store is reopened. Calling Update inside Update deadlocks.
//
// For a store in a Table, fn runs again on the newer state if another host commits first, so it must have no side effects.
//
// For a store in files, the commit shows whether fn has read the newest state. If there is no commit, Update reads the register
// before it returns. So fn must call [Tx.Confirm] before it has an effect outside the transaction.
func (m *Map) Update(ctx context.Context, fn func(*Tx) error) error {
	for try := 1; ; try++ {
		err := m.updateOnce(ctx, fn)
		if m.table() == nil || !errors.Is(err, errLostRace) || try >= maxTries {
			return err
		}
		if err := pause.Backoff(ctx, try); err != nil {
			return err
		}
	}
}

func (m *Map) updateOnce(ctx context.Context, fn func(*Tx) error) error {
	tx, err := m.Begin(register.Deferred(ctx))
	if err != nil {
		return err
	}
	return tx.runAndCommit(ctx, fn)
}

// runAndCommit passes a writing transaction to fn, and commits it unless fn fails.
func (tx *Tx) runAndCommit(ctx context.Context, fn func(*Tx) error) error {
	defer tx.Rollback()
	tx.managed = true
	tx.ctx = ctx
	if err := tx.withReadError(fn(tx)); err != nil {
		return tx.abortWith(ctx, err)
	}
	tx.managed = false // allow the Commit below
	if tx.grouped != nil && len(tx.changes) > 0 && ctx.Err() == nil {
		// The group is written even if ctx ends, and the caller may have to act on the outcome. So wait for it.
		ctx = context.WithoutCancel(ctx)
	}
	return tx.Commit(ctx)
}

// abortWith rolls the transaction back, and returns reason. That error may reveal what the transaction has read, so
// abortWith first confirms that.
func (tx *Tx) abortWith(ctx context.Context, reason error) error {
	tx.Rollback() // before the wait, so that other writers are not blocked
	if err := tx.Confirm(ctx); err != nil {
		return err
	}
	return reason
}

// Commit makes the changes of a transaction from Begin durable, as Update does,
// and ends it. Cancelling ctx stops it only before anything is written.
//
// For a store in a Table, ErrConflict means that another host committed first. Nothing was committed, and the
// transaction can be retried.
func (tx *Tx) Commit(ctx context.Context) error {
	if tx.done || tx.managed || !tx.write {
		return ErrTxDone
	}
	defer tx.Rollback()
	if tx.draft {
		return errDraft
	}
	if err := errors.Join(ctx.Err(), tx.err); err != nil {
		return err
	}
	if err := tx.preparePartners(); err != nil {
		return err
	}
	if tx.grouped != nil {
		return tx.commitGrouped(ctx)
	}

	if len(tx.changes) == 0 {
		tx.Yield() // other writers need not wait for the register read, and can share it
		err := tx.Confirm(ctx)
		tx.notifyPartners(err)
		return err
	}
	err := tx.commitChanges(ctx)
	if errors.Is(err, errLostRace) {
		// Another host has committed first, and could do so at every retry. But a busy host regularly waits for the table lock
		// (see yieldToOtherHosts), so keeping that lock makes it pause for our retry.
		tx.retainTableLock(maxLockRetention)
	}
	tx.notifyPartners(err)
	return err
}

// commitChanges commits the transaction's tree as the next version.
func (tx *Tx) commitChanges(ctx context.Context) (err error) {
	if t := tx.m.table(); t != nil {
		if err := t.checkNotSuperseded(ctx, tx); err != nil {
			return err
		}
	}
	hasRegister := tx.m.register != nil
	next := tx.base.nextHead(hasRegister)
	next.entries = tx.entries
	next.bytes = tx.accountedBytes
	next.seal, err = tx.m.keys.sealerForCommit(ctx, next.seal)
	if err != nil {
		return err
	}
	tx.unpinBase() // or this transaction would count as a reader of the pages that its commit frees
	tx.m.commits.Add(1)
	return tx.m.commitVersion(ctx, tx.base, next, tx.tree, tx.jointCommits...)
}

// unpinBase releases the pin on the base version just before a commit, so that the commit can reclaim the pages that it replaces.
// Afterwards the transaction must read only pages that no other commit can free.
func (tx *Tx) unpinBase() {
	tx.unpin()
	tx.unpin = func() {}
}

// Rollback ends the transaction, and discards its changes unless they were committed. Calling it again has no effect.
func (tx *Tx) Rollback() {
	if tx.done {
		return
	}
	tx.notifyPartners(errTxRolledBack)
	tx.done = true
	tx.tree = nil
	tx.changes = nil
	tx.unpin()
	if tx.write && !tx.draft {
		tx.m.releaseWriteLocks(tx.unlockTable)
	}
}

// Err returns the read error that cut short a loop over Scan, Prefix, Keys or KeysAfter, or nil. View, Update and
// Commit return it as well.
func (tx *Tx) Err() error { return tx.err }

// recordError remembers the first read error, and returns err.
func (tx *Tx) recordError(err error) error {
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
		return nil, false, tx.recordError(err)
	}
	data, err := v.Bytes(tx.ctx)
	if err != nil {
		return nil, false, tx.recordError(err)
	}
	return append(make([]byte, 0, len(data)), data...), true, nil // a copy that is never nil, even if it is empty
}

// Has reports whether key has a value.
func (tx *Tx) Has(key []byte) (bool, error) {
	if tx.done {
		return false, ErrTxDone
	}
	_, ok, err := tx.tree.Get(tx.ctx, key)
	return ok, tx.recordError(err)
}

// Version returns the version number of the state that the transaction reads. It grows with each commit by any host,
// and restarts after a migration to a Table. A grouped transaction includes the unconfirmed commits that it builds on.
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

// Put sets the value of key to a copy of value. The key must have 1 to MaxKey bytes, and the value at most MaxValue
// bytes. A nil value is stored as an empty one. If a limit is exceeded, Put returns ErrTooLarge and changes nothing.
func (tx *Tx) Put(key, value []byte) error {
	if err := tx.checkWritable(); err != nil {
		return err
	}
	limits := tx.m.limits
	if len(key) == 0 || len(key) > limits.Key {
		return fmt.Errorf("%w: a key must have 1 to %d bytes, not %d", ErrTooLarge, limits.Key, len(key))
	}
	if len(value) > limits.Value {
		return fmt.Errorf("%w: a value may have at most %d bytes, not %d", ErrTooLarge, limits.Value, len(value))
	}
	size, err := tx.checkChangeSize(key, len(value))
	if err != nil {
		return err
	}
	old, found, err := tx.tree.Get(tx.ctx, key)
	if err != nil {
		return tx.recordError(err)
	}
	entries := tx.entries
	accountedBytes := tx.accountedBytes + accountedSize(len(key), len(value))
	if found {
		accountedBytes -= accountedSize(len(key), old.Len())
	} else {
		entries++
	}
	// A change that does not grow the store is allowed even if the store is over its limit.
	overLimit := accountedBytes > uint64(limits.Store)+tx.extraQuota
	grows := accountedBytes > tx.accountedBytes
	if overLimit && grows {
		return fmt.Errorf("%w: the store may hold at most %d bytes", ErrTooLarge, limits.Store)
	}

	// The copy is never nil, because a nil change would mean a deletion.
	value = append(make([]byte, 0, len(value)), value...)
	if err := tx.tree.Put(tx.ctx, bytes.Clone(key), value); err != nil {
		return tx.recordError(err)
	}
	tx.recordChange(key, value, size)
	tx.entries = entries
	tx.accountedBytes = accountedBytes
	return nil
}

// Delete removes key. A missing key is not an error.
func (tx *Tx) Delete(key []byte) error {
	if err := tx.checkWritable(); err != nil {
		return err
	}
	old, found, err := tx.tree.Get(tx.ctx, key)
	if err != nil || !found {
		return tx.recordError(err)
	}
	size, err := tx.checkChangeSize(key, 0)
	if err != nil {
		return err
	}
	freed := accountedSize(len(key), old.Len())
	if _, err := tx.tree.Delete(tx.ctx, key); err != nil {
		return tx.recordError(err)
	}
	tx.recordChange(key, nil, size)
	tx.entries--
	tx.accountedBytes -= freed
	return nil
}

func (tx *Tx) checkWritable() error {
	switch {
	case tx.done:
		return ErrTxDone
	case !tx.write:
		return ErrReadOnly
	}
	return tx.err
}

// changeOverhead is what each change counts towards Limits.Txn in addition to its key and value.
const changeOverhead = 7

// checkChangeSize returns the size of a change, or ErrTooLarge if the transaction would exceed its limits.
func (tx *Tx) checkChangeSize(key []byte, valueSize int) (size int, err error) {
	size = changeOverhead + len(key) + valueSize
	replacedSize := tx.changes[string(key)] // an earlier change of the same key no longer counts
	if tx.size+size-replacedSize > tx.m.limits.Txn {
		return 0, fmt.Errorf("%w: a transaction may change at most %d bytes", ErrTooLarge, tx.m.limits.Txn)
	}
	if unwrittenBytes := tx.tree.Held(); unwrittenBytes > maxHeld {
		return 0, fmt.Errorf("%w: a transaction may touch at most %d bytes of pages; split it into several", ErrTooLarge, maxHeld)
	}
	return size, nil
}

func (tx *Tx) recordChange(key []byte, value change, size int) {
	if tx.grouped != nil {
		tx.grouped.changes[string(key)] = value
	}
	tx.size += size - tx.changes[string(key)] // this change replaces any earlier one of the same key
	tx.changes[string(key)] = size
}

// accountedSize returns how many bytes an entry counts towards Limits.Store.
func accountedSize(keySize, valueSize int) uint64 {
	return uint64(keySize) + uint64(valueSize) + entryCost
}

// Scan yields copies of the entries with from ≤ key < to in ascending order. A nil upper bound means no limit. The loop
// sees the transaction as it was when the loop began, and may modify it. A finished transaction yields nothing. A read
// error ends the loop and fails the transaction; see Err.
func (tx *Tx) Scan(from, to []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		tx.ascendFrom(from, func(key []byte, v tree.Value) bool {
			if to != nil && bytes.Compare(key, to) >= 0 {
				return false
			}
			data, err := v.Bytes(tx.ctx)
			if tx.recordError(err) != nil {
				return false
			}
			return yield(bytes.Clone(key), append(make([]byte, 0, len(data)), data...))
		})
	}
}

func (tx *Tx) ascendFrom(from []byte, yield func([]byte, tree.Value) bool) {
	if tx.done || tx.err != nil {
		return
	}
	t := tx.tree
	if tx.write {
		t = t.Snapshot() // the loop's body may change tx.tree
	}
	err := t.Ascend(tx.ctx, from, func(key []byte, v tree.Value) bool {
		return yield(key, v) && !tx.done // once the transaction has ended, its pages may be reused
	})
	_ = tx.recordError(err)
}

// Prefix yields copies of the entries whose keys begin with prefix, as Scan does.
func (tx *Tx) Prefix(prefix []byte) iter.Seq2[[]byte, []byte] {
	return tx.Scan(prefix, prefixEnd(prefix))
}

// Keys yields the keys that begin with prefix in ascending order, as Prefix does,
// without the values.
func (tx *Tx) Keys(prefix []byte) iter.Seq[[]byte] { return tx.KeysAfter(prefix, nil) }

// KeysAfter is like Keys, but yields only the keys that are greater than afterKey, which need not be in the store.
func (tx *Tx) KeysAfter(prefix, afterKey []byte) iter.Seq[[]byte] {
	return func(yield func(key []byte) bool) {
		from := prefix
		if bytes.Compare(afterKey, prefix) > 0 {
			from = afterKey
		}
		tx.ascendFrom(from, func(key []byte, _ tree.Value) bool {
			if len(afterKey) > 0 && bytes.Equal(key, afterKey) {
				return true // skip afterKey itself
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
		last := len(end) - 1
		if end[last] == 0xff {
			end = end[:last]
			continue
		}
		end[last]++
		return end
	}
	return nil
}
