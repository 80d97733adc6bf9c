package persist

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// Group commit lets several transactions share one commit. Each transaction sees the changes of the earlier ones, even
// while those are still being committed. DESIGN.md has the rules.

const (
	// groupBytes is the size of changes, or of the pages that they touch, from which a group takes no more transactions.
	groupBytes = 4 << 20
	// trustTime is how long after a confirmation a transaction may begin without a refresh. Correctness does not depend on
	// it. A refresh detects an outage before anything is sent, so that callers get a definite failure instead of an
	// unknown outcome.
	trustTime = time.Second
	// lingerTime bounds the wait of a group for more transactions. See commitQueue.lingerForWriters.
	lingerTime = 10 * time.Millisecond
)

// change is the new value of a key. Nil deletes the key.
type change []byte

// commitGroup is a list of transactions that share one commit.
type commitGroup struct {
	baseVersion   uint64 // the version before the group
	changes       map[string]change
	count         int    // of transactions
	awaited       bool   // something other than its own transactions is waiting for the group
	size          int    // see groupBytes
	entries, live uint64 // of the store after the group

	// The state after the group, built on the confirmed version treeBase. Only the holder of the write lock uses these fields.
	tree     *tree.Tree
	treeBase *version

	done  chan struct{} // closed when the next two are set
	began Instant       // of the commit
	err   error
}

// commitQueue holds the unconfirmed groups: one that is being written, and one that still accepts transactions.
type commitQueue struct {
	mu        sync.Mutex
	groups    []*commitGroup // the oldest first; up to two
	next      *commitGroup   // the group that will be added next, or nil
	writing   bool           // the first group is being written
	confirmed time.Time      // when the Map last knew that it has the newest state; zero after a failure

	changed chan struct{} // closed to wake lingerForWriters; nil unless it is waiting

	// Only commitGroups uses these.
	writers int // how many transactions were in the groups when the last commit ended
	last    lastCommit
	yielded time.Time // when other hosts last had a chance to commit
}

// pendingGroups returns the groups that are not confirmed.
func (q *commitQueue) pendingGroups() []*commitGroup {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.groups)
}

// nextGroup returns the group that will be added next. The caller holds q.mu.
func (q *commitQueue) nextGroup() *commitGroup {
	if q.next == nil {
		q.next = &commitGroup{changes: map[string]change{}, done: make(chan struct{})}
	}
	return q.next
}

// builtOn reports whether this Map has committed the group right after a version. It waits for the outcome.
func (q *commitQueue) builtOn(ctx context.Context, g *commitGroup, version uint64) bool {
	q.mu.Lock()
	added := g != q.next && g.baseVersion == version
	q.mu.Unlock()
	return added && q.awaitGroup(ctx, g) == nil && g.err == nil
}

// awaitAll waits until all groups have finished. The caller holds the write lock, so no group is added meanwhile.
func (q *commitQueue) awaitAll(ctx context.Context) error {
	if groups := q.pendingGroups(); len(groups) > 0 {
		return q.awaitGroup(ctx, groups[len(groups)-1])
	}
	return nil
}

// awaitGroup waits for g on behalf of a caller that is not one of its transactions. It stops the group from lingering.
func (q *commitQueue) awaitGroup(ctx context.Context, g *commitGroup) error {
	q.mu.Lock()
	g.awaited = true
	q.wakeLingerer()
	q.mu.Unlock()
	return g.waitDone(ctx)
}

// lingerForWriters delays a commit for the writers of the previous one, which may be about to write again. They would otherwise
// just miss this commit and need another. The delay is at most the duration of the previous commit, counted from its
// end. The caller holds q.mu.
func (q *commitQueue) lingerForWriters(g *commitGroup) {
	until := q.last.ended.Add(min(q.last.took, lingerTime))
	for g.count < q.writers && g.size < groupBytes && !g.awaited && time.Now().Before(until) {
		changed := make(chan struct{})
		q.changed = changed
		q.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(time.Until(until)):
		}
		q.mu.Lock()
	}
}

// wakeLingerer makes lingerForWriters check its group again. The caller holds q.mu.
func (q *commitQueue) wakeLingerer() {
	if q.changed != nil {
		close(q.changed)
		q.changed = nil
	}
}

func (q *commitQueue) noteConfirmed(at time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.confirmed = at
}

func (q *commitQueue) confirmedRecently() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.confirmed.IsZero() && time.Since(q.confirmed) < trustTime
}

// waitDone waits until the group has finished. It fails only if ctx ends.
func (g *commitGroup) waitDone(ctx context.Context) error {
	select {
	case <-g.done:
		return nil
	default:
	}
	select {
	case <-g.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// groupedTxState is the additional state of a grouped transaction.
type groupedTxState struct {
	after   *commitGroup // the last group whose changes the transaction sees, or nil
	next    *commitGroup // the first group that is added after the transaction began
	version uint64       // the version that the transaction's starting state will have once it is committed
	since   Instant      // the transaction must see all commits before this instant
	fresh   bool         // it does see them, provided that the group in the field after commits
	changes map[string]change
}

// BeginGrouped is like Begin, but uses group commit, which suits many small transactions. The transaction sees the
// changes of earlier grouped transactions without waiting for their commit. Its own Commit releases the write lock
// immediately, and returns when its group is confirmed.
//
// The transaction can therefore read a state that is never committed. Do not reveal anything that it read until Commit
// or [Tx.Confirm] has returned nil. After ErrAborted, or ErrConflict in a Table, nothing was committed, and the
// transaction can be retried. If the context ends while Commit waits for the group, the error is ErrOutcome.
func (m *Map) BeginGrouped(ctx context.Context) (*Tx, error) {
	if err := m.acquireWriteLock(ctx); err != nil {
		return nil, err
	}
	tx, err := m.beginGrouped(ctx)
	if err != nil {
		m.writeLock <- struct{}{}
	}
	return tx, err
}

// beginGrouped implements BeginGrouped. The caller holds the write lock.
func (m *Map) beginGrouped(ctx context.Context) (*Tx, error) {
	m.retained.release()
	g := &groupedTxState{since: sinceOf(ctx), changes: map[string]change{}}
	m.queue.mu.Lock()
	g.next = m.queue.nextGroup()
	m.queue.mu.Unlock()
	for {
		groups := m.queue.pendingGroups()
		if t := m.table(); t != nil && len(groups) == 0 && (t.isContended() || !m.queue.confirmedRecently()) {
			if _, err := m.refreshes.Call(ctx, true); err != nil {
				return nil, err
			}
		}
		g.fresh = m.table() == nil || m.refreshedAfter(g.since)
		tx, err := m.startKnown(ctx)
		if err != nil {
			return nil, err
		}
		tx.grouped, g.version = g, tx.base.version+uint64(len(groups))
		if len(groups) == 0 {
			return tx, nil
		}
		g.after = groups[len(groups)-1]
		if tx.base.version == groups[0].baseVersion && g.after.size < groupBytes {
			if err := tx.buildOn(groups); err != nil {
				tx.unpin()
				return nil, err
			}
			return tx, nil
		}
		// The first group has ended meanwhile, or another host was first, or the last group is full.
		tx.unpin()
		g.after = nil
		if err := m.queue.awaitGroup(ctx, groups[0]); err != nil {
			return nil, err
		}
	}
}

// buildOn lets a transaction see the changes of groups that follow its base.
func (tx *Tx) buildOn(groups []*commitGroup) error {
	last := groups[len(groups)-1]
	if last.treeBase != tx.base {
		for _, g := range groups {
			if err := applyChanges(tx.ctx, tx.tree, g.changes); err != nil {
				return err
			}
		}
		last.tree, last.treeBase = tx.tree, tx.base
	}
	tx.tree, tx.entries, tx.live = last.tree.Fork(), last.entries, last.live
	return nil
}

// applyChanges applies the changes in key order, so that appended keys fill their nodes completely.
func applyChanges(ctx context.Context, t *tree.Tree, changes map[string]change) (err error) {
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		if value := changes[key]; value != nil {
			err = t.Put(ctx, []byte(key), value)
		} else {
			_, err = t.Delete(ctx, []byte(key))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// UpdateGrouped is Update with a transaction as BeginGrouped makes it. It returns the error of fn only if fn has read a confirmed state.
// Otherwise fn runs again. So fn must have no effects outside of the transaction, unless [Tx.Confirm] has returned nil.
// Once the changes are in a group, UpdateGrouped waits for the outcome, also if ctx ends.
func (m *Map) UpdateGrouped(ctx context.Context, fn func(*Tx) error) error {
	asked := Since(ctx, sinceOf(ctx))
	for try := 1; ; try++ {
		if t := m.table(); t != nil && t.isContended() { // hosts that write at the same time must take turns
			return m.Update(ctx, fn)
		}
		tx, err := m.BeginGrouped(asked)
		if err != nil {
			return err
		}
		err = tx.runAndCommit(ctx, fn)
		if (!errors.Is(err, ErrAborted) && !errors.Is(err, errLostRace)) || try == maxTries {
			return err
		}
	}
}

// Confirm waits until the starting state of a grouped transaction is confirmed, and checks that it was the newest.
// BeginGrouped describes the errors. Call it before the transaction has an external effect, or after Rollback before
// you reveal the reason. Other transactions always read a confirmed state, so for them it does nothing.
func (tx *Tx) Confirm(ctx context.Context) error {
	g := tx.grouped
	if g == nil {
		return nil
	}
	if g.after != nil {
		if err := tx.m.queue.awaitGroup(ctx, g.after); err != nil {
			return err
		}
		if g.after.err != nil {
			return ErrAborted
		}
		g.fresh = g.fresh || g.after.began.n > g.since.n
	}
	if g.fresh {
		return nil
	}
	if err := tx.m.refreshIfNeeded(Since(ctx, g.since), false); err != nil {
		return err
	}
	now, err := tx.m.currentVersion()
	if err == nil && now.version != g.version && !tx.m.queue.builtOn(ctx, g.next, g.version) { // a later commit on the same state proves it, too
		err = errLostRace
	}
	g.fresh = err == nil
	return err
}

// leaveGroup makes a grouped transaction an ordinary one, with a commit of its own.
func (tx *Tx) leaveGroup() error {
	g := tx.grouped
	if g == nil {
		return nil
	}
	if err := tx.Confirm(tx.ctx); err != nil {
		return err
	}
	if g.after != nil {
		base, done, err := tx.m.pinCurrent()
		if err != nil {
			return err
		}
		before := tx.unpin // an iterator may still be reading the old base
		tx.unpin = func() { before(); done() }
		if base.version != g.version {
			return errLostRace
		}
		tx.base, tx.tree = base, tx.m.treeAt(base)
		if err := applyChanges(tx.ctx, tx.tree, g.changes); err != nil {
			return err
		}
	}
	tx.grouped = nil
	return nil
}

// commitGrouped adds the transaction to the open group, ends it, and waits for the group.
func (tx *Tx) commitGrouped(ctx context.Context) error {
	if len(tx.changes) == 0 {
		tx.Rollback()
		return tx.Confirm(ctx)
	}
	group := tx.m.enqueueTx(tx)
	tx.Rollback()
	if group == nil {
		return ErrAborted
	}
	if err := group.waitDone(ctx); err != nil {
		return fmt.Errorf("%w: %w", ErrOutcome, err)
	}
	return group.err
}

// enqueueTx returns the group that has taken the changes of tx. It returns nil if tx has read changes whose commit has failed.
func (m *Map) enqueueTx(tx *Tx) *commitGroup {
	q, g := &m.queue, tx.grouped
	q.mu.Lock()
	defer q.mu.Unlock()
	if g.after != nil && g.after.err != nil {
		return nil
	}
	if len(q.groups) == 0 {
		go m.commitGroups()
	}
	if len(q.groups) == 0 || (len(q.groups) == 1 && q.writing) {
		q.nextGroup().baseVersion = g.version
		q.groups, q.next = append(q.groups, q.next), nil
	}
	open := q.groups[len(q.groups)-1]
	maps.Copy(open.changes, g.changes)
	open.count++
	open.size += max(tx.size, tx.tree.Held())
	open.entries, open.live, open.tree, open.treeBase = tx.entries, tx.live, tx.tree, tx.base
	q.wakeLingerer()
	return open
}

// commitGroups commits groups in order until none is left. If a group fails, the one that builds on it is aborted.
func (m *Map) commitGroups() {
	q := &m.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.groups) > 0 {
		group, ready := q.groups[0], time.Now()
		q.lingerForWriters(group)
		q.writing, group.began = true, Now()
		q.mu.Unlock()
		m.yieldIfBusy(ready)
		began := time.Now()
		err := m.commitGroup(group)
		q.last = commitSince(began)
		q.mu.Lock()

		q.writers = 0
		for _, g := range q.groups {
			q.writers += g.count
		}
		ended := q.groups[:1]
		q.writing, q.confirmed = false, time.Now()
		if err != nil {
			ended, q.confirmed = q.groups, time.Time{}
		}
		q.groups = q.groups[len(ended):]
		for _, g := range ended {
			g.err, err = err, ErrAborted
			close(g.done)
		}
	}
}

// yieldIfBusy periodically lets other hosts commit, since they would always lose against back-to-back groups. The gap
// between two groups is measured up to the time ready. Lingering is too short and irregular to count as a gap.
func (m *Map) yieldIfBusy(ready time.Time) {
	q, t := &m.queue, m.table()
	if t != nil && q.last.leavesNoGap(ready) {
		if time.Since(q.yielded) < yieldTime {
			return
		}
		t.yieldToOtherHosts(q.last)
	}
	q.yielded = time.Now()
}

func (m *Map) commitGroup(g *commitGroup) error {
	ctx, cancel := context.WithTimeout(context.Background(), tableTimeout) // one caller's cancellation must not abort a shared commit
	defer cancel()
	tx, err := m.startKnown(ctx)
	if err != nil {
		return ErrAborted // nothing is written, whatever has stopped the Map
	}
	defer func() { tx.unpin() }()
	if tx.base.version != g.baseVersion { // only in a Table
		m.table().lostRaceAt.Store(time.Now().UnixNano())
		return errLostRace
	}
	if err := applyChanges(ctx, tx.tree, g.changes); err != nil {
		return err
	}
	tx.entries, tx.live = g.entries, g.live
	if err := tx.commitChanges(ctx); err != nil {
		return err
	}
	m.recordRefresh(g.began) // the register accepted this version, so no other host had a later one
	return nil
}
