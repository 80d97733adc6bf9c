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
//
// A group is confirmed once its commit is durable and the rollback register has recorded it. A refresh picks up the
// commits that other hosts have made to a store in a Table; see refresh.go.

const (
	// maxGroupBytes is the size at which a group accepts no more transactions. Each transaction counts with the size of its
	// changes or of the pages that it touches, whichever is larger.
	maxGroupBytes = 4 << 20
	// skipRefreshTime is how long after a confirmation a transaction may begin without a refresh. Correctness does not
	// depend on it. A refresh detects an outage before anything is sent, so that callers get a definite failure instead
	// of an unknown outcome.
	skipRefreshTime = time.Second
	// lingerTime bounds the wait of a group for more transactions. See commitQueue.lingerForWriters.
	lingerTime = 10 * time.Millisecond
)

// change is the new value of a key. Nil deletes the key.
type change []byte

// commitGroup is a list of transactions that share one commit.
type commitGroup struct {
	baseVersion    uint64 // the version before the group
	changes        map[string]change
	count          int    // number of transactions
	awaited        bool   // a caller that is not one of its transactions is waiting for the group
	size           int    // see maxGroupBytes
	entries        uint64 // number of entries in the store after the group
	accountedBytes uint64 // accounted size of the store after the group

	// The state after the group, built on the confirmed version treeBase. Only the holder of the write lock uses these
	// fields.
	tree     *tree.Tree
	treeBase *version

	done  chan struct{} // closed when the group has finished; began and err are final then
	began Instant       // when the commit began
	err   error
}

// commitQueue holds the unconfirmed groups: one that is being written, and one that still accepts transactions.
type commitQueue struct {
	mu          sync.Mutex
	groups      []*commitGroup // the oldest first; up to two
	next        *commitGroup   // the group that will be added next, or nil
	writing     bool           // the first group is being written
	confirmedAt time.Time      // when the Map last knew that it had the newest state; zero after a failure

	changed chan struct{} // closed to wake lingerForWriters; nil unless it is waiting

	// Only commitGroups uses these.
	expectedWriters int // number of transactions in the groups when the last commit ended; see lingerForWriters
	last            lastCommit
	yieldedAt       time.Time // when other hosts last had a chance to commit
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

// committedAfter reports whether this Map committed g as the direct successor of the given version. If g was queued as
// that successor, it waits for the outcome.
func (q *commitQueue) committedAfter(ctx context.Context, g *commitGroup, version uint64) bool {
	q.mu.Lock()
	added := g != q.next && g.baseVersion == version // g has left q.next for the queue, and follows that version
	q.mu.Unlock()
	if !added {
		return false
	}
	if err := q.awaitGroup(ctx, g); err != nil {
		return false
	}
	return g.err == nil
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

// lingerForWriters delays a commit for the writers of the previous one, which may be about to write again. They would
// otherwise just miss this commit and need another. The delay is at most the duration of the previous commit, counted
// from its end. The caller holds q.mu.
func (q *commitQueue) lingerForWriters(g *commitGroup) {
	until := q.last.ended.Add(min(q.last.took, lingerTime))
	expectsMore := func() bool { return g.count < q.expectedWriters && g.size < maxGroupBytes }
	for expectsMore() && !g.awaited && time.Now().Before(until) {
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
	q.confirmedAt = at
}

func (q *commitQueue) confirmedRecently() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.confirmedAt.IsZero() && time.Since(q.confirmedAt) < skipRefreshTime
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
	dependsOn *commitGroup // the last group whose changes the transaction sees, or nil
	next      *commitGroup // the first group that is added after the transaction began
	version   uint64       // the version that the transaction's starting state will have once it is committed
	fresh     bool         // the starting state is known to include all commits before Tx.since, provided that dependsOn commits
	changes   map[string]change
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
		m.writeLock <- struct{}{} // release the write lock
	}
	return tx, err
}

// beginGrouped implements BeginGrouped. The caller holds the write lock.
func (m *Map) beginGrouped(ctx context.Context) (*Tx, error) {
	m.retained.release()
	since := sinceOf(ctx)
	state := &groupedTxState{changes: map[string]change{}}
	m.queue.mu.Lock()
	state.next = m.queue.nextGroup()
	m.queue.mu.Unlock()
	for {
		groups := m.queue.pendingGroups()
		if len(groups) == 0 && m.groupNeedsRefresh() {
			if _, err := m.refreshes(ctx, forWriter); err != nil {
				return nil, err
			}
		}
		state.fresh = m.refreshedAfter(since)
		tx, err := m.newWriteTx(ctx)
		if err != nil {
			return nil, err
		}
		tx.grouped = state
		tx.since = since
		state.version = tx.base.version + uint64(len(groups)) // each pending group becomes one version
		if len(groups) == 0 {
			return tx, nil
		}

		state.dependsOn = groups[len(groups)-1]
		if tx.base.version == groups[0].baseVersion && state.dependsOn.size < maxGroupBytes {
			if err := tx.buildOn(groups); err != nil {
				tx.unpin()
				return nil, err
			}
			return tx, nil
		}

		// The first group has finished meanwhile, another host has committed first, or the last group is full. Wait for the
		// first group, and start over.
		tx.unpin()
		state.dependsOn = nil
		if err := m.queue.awaitGroup(ctx, groups[0]); err != nil {
			return nil, err
		}
	}
}

// groupNeedsRefresh reports whether a grouped transaction that builds on no pending group must begin with a refresh.
func (m *Map) groupNeedsRefresh() bool {
	t := m.table()
	return t != nil && (t.isContended() || !m.queue.confirmedRecently())
}

// buildOn makes the changes of the pending groups visible to the transaction. The groups must follow its base version.
func (tx *Tx) buildOn(groups []*commitGroup) error {
	last := groups[len(groups)-1]
	if last.treeBase != tx.base { // the cached last.tree is built on another version: build it again
		for _, g := range groups {
			if err := applyChanges(tx.ctx, tx.tree, g.changes); err != nil {
				return err
			}
		}
		last.tree = tx.tree
		last.treeBase = tx.base
	}
	tx.tree = last.tree.Fork()
	tx.entries = last.entries
	tx.accountedBytes = last.accountedBytes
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

// UpdateGrouped is like Update, but uses group commit; see BeginGrouped. It returns fn's error only if the state that fn
// read was confirmed. Otherwise it runs fn again, so fn must have no effects outside the transaction until [Tx.Confirm]
// has returned nil. Once the changes are in a group, UpdateGrouped waits for the outcome even if ctx ends.
func (m *Map) UpdateGrouped(ctx context.Context, fn func(*Tx) error) error {
	sinceCtx := Since(ctx, sinceOf(ctx))
	for try := 1; ; try++ {
		if t := m.table(); t != nil && t.isContended() { // hosts that write at the same time must take turns
			return m.Update(ctx, fn)
		}
		tx, err := m.BeginGrouped(sinceCtx)
		if err != nil {
			return err
		}
		err = tx.runAndCommit(ctx, fn)
		retryable := errors.Is(err, ErrAborted) || errors.Is(err, errLostRace)
		if !retryable || try == maxTries {
			return err
		}
	}
}

// Confirm waits until the starting state of the transaction is confirmed, and checks that this state was the newest. Map.Confirm
// and BeginGrouped describe the errors. Call it before a transaction of Update, UpdateGrouped or BeginGrouped has an external
// effect, or after Rollback before you reveal the reason. Other transactions have made this check when they began.
func (tx *Tx) Confirm(ctx context.Context) error {
	if err := tx.confirmGroupedBase(ctx); err != nil {
		return err
	}
	if !tx.write || !tx.base.inFile() {
		return nil
	}
	return tx.m.confirmFiles(ctx, tx.since)
}

// confirmGroupedBase waits for the commits that a grouped transaction has read. In a Table, it also checks that no other host had
// committed after them.
func (tx *Tx) confirmGroupedBase(ctx context.Context) error {
	state := tx.grouped
	if state == nil {
		return nil
	}
	if state.dependsOn != nil {
		if err := tx.m.queue.awaitGroup(ctx, state.dependsOn); err != nil {
			return err
		}
		if state.dependsOn.err != nil {
			return ErrAborted
		}
		// If the group's commit began after tx.since, its success proves that the starting state was the newest.
		if state.dependsOn.began.n > tx.since.n {
			state.fresh = true
		}
	}
	if state.fresh || tx.base.inFile() {
		return nil
	}
	if err := tx.m.refreshIfNeeded(Since(ctx, tx.since), forReader); err != nil {
		return err
	}
	current, err := tx.m.currentVersion()
	if err != nil {
		return err
	}
	// The starting state was the newest if it still is, or if this Map has committed the next group directly on top of it.
	stillNewest := current.version == state.version
	if !stillNewest && !tx.m.queue.committedAfter(ctx, state.next, state.version) {
		return errLostRace
	}
	state.fresh = true
	return nil
}

// leaveGroup makes a grouped transaction an ordinary one, with a commit of its own.
func (tx *Tx) leaveGroup() error {
	state := tx.grouped
	if state == nil {
		return nil
	}
	if err := tx.confirmGroupedBase(tx.ctx); err != nil {
		return err
	}
	if state.dependsOn != nil {
		// The pending groups that the transaction built on are now committed. Redo its changes on the resulting version.
		base, unpinNewBase, err := tx.m.pinCurrent()
		if err != nil {
			return err
		}
		unpinOldBase := tx.unpin // an iterator may still be reading the old base
		tx.unpin = func() {
			unpinOldBase()
			unpinNewBase()
		}
		if base.version != state.version {
			return errLostRace
		}
		tx.base = base
		tx.tree = tx.m.treeAt(base)
		if err := applyChanges(tx.ctx, tx.tree, state.changes); err != nil {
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

// enqueueTx adds the changes of tx to the open group, and returns that group. It returns nil if tx has read changes whose
// commit has failed.
func (m *Map) enqueueTx(tx *Tx) *commitGroup {
	q := &m.queue
	state := tx.grouped
	q.mu.Lock()
	defer q.mu.Unlock()
	if state.dependsOn != nil && state.dependsOn.err != nil {
		return nil
	}
	if len(q.groups) == 0 {
		go m.commitGroups()
	}
	// Add a group if none is open. A group that is being written accepts no more transactions.
	onlyGroupIsBeingWritten := len(q.groups) == 1 && q.writing
	if len(q.groups) == 0 || onlyGroupIsBeingWritten {
		q.nextGroup().baseVersion = state.version
		q.groups = append(q.groups, q.next)
		q.next = nil
	}

	open := q.groups[len(q.groups)-1]
	maps.Copy(open.changes, state.changes)
	open.count++
	open.size += max(tx.size, tx.tree.Held()) // see maxGroupBytes
	open.entries = tx.entries
	open.accountedBytes = tx.accountedBytes
	open.tree = tx.tree
	open.treeBase = tx.base
	q.wakeLingerer()
	return open
}

// commitGroups commits groups in order until none is left. If a group fails, the one that builds on it is aborted.
func (m *Map) commitGroups() {
	q := &m.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.groups) > 0 {
		group := q.groups[0]
		readyAt := time.Now()
		q.lingerForWriters(group)
		q.writing = true
		group.began = Now()
		q.mu.Unlock()

		m.yieldIfBusy(readyAt)
		began := time.Now()
		err := m.commitGroup(group)
		q.last = finishedCommit(began)

		q.mu.Lock()
		q.finishFirstGroup(err)
	}
}

// finishFirstGroup removes the group whose commit has returned err, and wakes its transactions. After a failure it also
// aborts the group that builds on it. The caller holds q.mu.
func (q *commitQueue) finishFirstGroup(err error) {
	q.expectedWriters = 0
	for _, g := range q.groups {
		q.expectedWriters += g.count
	}
	q.writing = false

	first := q.groups[0]
	q.groups = q.groups[1:]
	first.err = err
	if err == nil {
		q.confirmedAt = time.Now()
		close(first.done)
		return
	}

	q.confirmedAt = time.Time{}
	close(first.done)
	for _, g := range q.groups {
		g.err = ErrAborted
		close(g.done)
	}
	q.groups = nil
}

// yieldIfBusy periodically lets other hosts commit, because they would always lose against back-to-back groups. readyAt is
// the time at which the next group was ready, before it lingered. Lingering is too short and irregular to count as a gap in
// which other hosts can commit.
func (m *Map) yieldIfBusy(readyAt time.Time) {
	q := &m.queue
	t := m.table()
	if t != nil && q.last.leavesNoGap(readyAt) {
		if time.Since(q.yieldedAt) < yieldTime {
			return
		}
		t.yieldToOtherHosts(q.last)
	}
	q.yieldedAt = time.Now()
}

// commitGroup writes the changes of g as one version.
func (m *Map) commitGroup(g *commitGroup) error {
	// The commit is shared, so no caller's cancellation may abort it.
	ctx, cancel := context.WithTimeout(context.Background(), tableTimeout)
	defer cancel()
	tx, err := m.newWriteTx(ctx)
	if err != nil {
		return ErrAborted // the Map has stopped, and nothing of this group was written
	}
	// commitChanges replaces tx.unpin, so it must be looked up when the function returns.
	defer func() { tx.unpin() }()
	if tx.base.version != g.baseVersion { // another host has committed, which is possible only in a Table
		m.table().lostRaceAt.Store(time.Now().UnixNano())
		return errLostRace
	}
	if err := applyChanges(ctx, tx.tree, g.changes); err != nil {
		return err
	}
	tx.entries = g.entries
	tx.accountedBytes = g.accountedBytes
	if err := tx.commitChanges(ctx); err != nil {
		return err
	}
	m.recordRefresh(g.began) // the register accepted this version, so no other host had a later one
	return nil
}
