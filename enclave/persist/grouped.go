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

// Grouped transactions share commits. Each runs on the changes of those before it, while a commit of these changes is under way.
// DESIGN.md has the rules.

const (
	// groupBytes is the size of changes, or of the pages that they touch, from which a group takes no more transactions.
	groupBytes = 4 << 20
	// trustTime is how long after a confirmation a transaction begins without a look at the Table. Correctness does not depend on it.
	// A look finds an outage before anything is sent, so callers get a refusal and not an unknown outcome.
	trustTime = time.Second
	// lingerTime bounds the wait of a group for more transactions. See commitQueue.linger.
	lingerTime = 10 * time.Millisecond
)

// change is the new value of a key. Nil deletes the key.
type change []byte

// commitGroup is a list of transactions that share one commit.
type commitGroup struct {
	follows       uint64 // the version before the group
	changes       map[string]change
	count         int    // of transactions
	awaited       bool   // something else than its transactions waits for the group
	size          int    // see groupBytes
	entries, live uint64 // of the store after the group

	// The state after the group, on top of a confirmed version. Only the holder of the turn uses it.
	tree     *tree.Tree
	treeBase *version

	done  chan struct{} // closed when the next two are set
	began Instant       // of the commit
	err   error
}

// commitQueue has the groups that are not confirmed: one that is being written, and one that still takes transactions.
type commitQueue struct {
	mu        sync.Mutex
	groups    []*commitGroup // the oldest first; up to two
	next      *commitGroup   // the group that will be added next, or nil
	writing   bool           // the first group is being written
	confirmed time.Time      // when the Map last knew that it has the newest state; zero after a failure

	changed chan struct{} // ends a wait of linger; nil if there is none

	// Only commitGroups uses these.
	writers int // how many transactions were in the groups when the last commit ended
	last    lastCommit
	yielded time.Time // when other hosts last had a chance to commit
}

// pending returns the groups that are not confirmed.
func (q *commitQueue) pending() []*commitGroup {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.groups)
}

// upcoming returns the group that will be added next. The caller holds q.mu.
func (q *commitQueue) upcoming() *commitGroup {
	if q.next == nil {
		q.next = &commitGroup{changes: map[string]change{}, done: make(chan struct{})}
	}
	return q.next
}

// builtOn reports whether this Map has committed the group right after a version. It waits for the outcome.
func (q *commitQueue) builtOn(ctx context.Context, g *commitGroup, version uint64) bool {
	q.mu.Lock()
	added := g != q.next && g.follows == version
	q.mu.Unlock()
	return added && q.await(ctx, g) == nil && g.err == nil
}

// drain waits until all groups have ended. The caller has the turn, so no new ones come.
func (q *commitQueue) drain(ctx context.Context) error {
	if groups := q.pending(); len(groups) > 0 {
		return q.await(ctx, groups[len(groups)-1])
	}
	return nil
}

// await is commitGroup.wait for anything but the group's own transactions. The group does not linger then.
func (q *commitQueue) await(ctx context.Context, g *commitGroup) error {
	q.mu.Lock()
	g.awaited = true
	q.wake()
	q.mu.Unlock()
	return g.wait(ctx)
}

// linger waits for the writers of the last commit, who may be about to write again. Without it they would miss this commit by a moment, and
// need one more. The wait ends when the time of a commit has passed since the last one. The caller holds q.mu.
func (q *commitQueue) linger(g *commitGroup) {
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

// wake lets linger look at its group again. The caller holds q.mu.
func (q *commitQueue) wake() {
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

func (q *commitQueue) confirmedLately() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.confirmed.IsZero() && time.Since(q.confirmed) < trustTime
}

// wait waits until the group has ended. An error is that of ctx.
func (g *commitGroup) wait(ctx context.Context) error {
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

// grouping is what a grouped transaction has beside the rest of a Tx.
type grouping struct {
	after   *commitGroup // the last group whose changes the transaction sees, or nil
	next    *commitGroup // the first group that is added after the transaction began
	version uint64       // that the state will have which the transaction has begun on
	since   Instant      // the transaction must see all commits from before
	fresh   bool         // it does, if the group after succeeds
	changes map[string]change
}

// BeginGrouped is Begin for many small transactions. The transaction begins on the changes of the grouped transactions before it, and does not
// wait for their commit. Its own Commit passes the turn on at once, and returns when the commit of its group is confirmed.
//
// So the transaction can read a state that never comes to be. Show nothing of it to anybody until Commit or [Tx.Confirm] has returned nil.
// After ErrAborted, or ErrConflict in a Table, nothing has happened: do the transaction again. If its context ends while
// Commit waits for the group, the error is ErrOutcome.
func (m *Map) BeginGrouped(ctx context.Context) (*Tx, error) {
	if err := m.takeTurn(ctx); err != nil {
		return nil, err
	}
	tx, err := m.beginGrouped(ctx)
	if err != nil {
		m.write <- struct{}{}
	}
	return tx, err
}

// beginGrouped needs the turn.
func (m *Map) beginGrouped(ctx context.Context) (*Tx, error) {
	m.kept.release()
	g := &grouping{since: sinceOf(ctx), changes: map[string]change{}}
	m.queue.mu.Lock()
	g.next = m.queue.upcoming()
	m.queue.mu.Unlock()
	for {
		groups := m.queue.pending()
		if t := m.table(); t != nil && len(groups) == 0 && (t.rivals() || !m.queue.confirmedLately()) {
			if _, err := m.looks.Call(ctx, true); err != nil {
				return nil, err
			}
		}
		g.fresh = m.table() == nil || m.lookedAfter(g.since)
		tx, err := m.startKnown(ctx)
		if err != nil {
			return nil, err
		}
		tx.grouped, g.version = g, tx.base.version+uint64(len(groups))
		if len(groups) == 0 {
			return tx, nil
		}
		g.after = groups[len(groups)-1]
		if tx.base.version == groups[0].follows && g.after.size < groupBytes {
			if err := tx.buildOn(groups); err != nil {
				tx.end()
				return nil, err
			}
			return tx, nil
		}
		// The first group has ended meanwhile, or another host was first, or the last group is full.
		tx.end()
		g.after = nil
		if err := m.queue.await(ctx, groups[0]); err != nil {
			return nil, err
		}
	}
}

// buildOn lets a transaction see the changes of groups that follow its base.
func (tx *Tx) buildOn(groups []*commitGroup) error {
	last := groups[len(groups)-1]
	if last.treeBase != tx.base {
		for _, g := range groups {
			if err := apply(tx.ctx, tx.tree, g.changes); err != nil {
				return err
			}
		}
		last.tree, last.treeBase = tx.tree, tx.base
	}
	tx.tree, tx.entries, tx.live = last.tree.Fork(), last.entries, last.live
	return nil
}

// apply makes changes in the order of their keys, which leaves full nodes where keys are appended.
func apply(ctx context.Context, t *tree.Tree, changes map[string]change) (err error) {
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
		if t := m.table(); t != nil && t.rivals() { // hosts that write at the same time must take turns
			return m.Update(ctx, fn)
		}
		tx, err := m.BeginGrouped(asked)
		if err != nil {
			return err
		}
		err = tx.run(ctx, fn)
		if !errors.Is(err, ErrAborted) && !errors.Is(err, errOvertaken) || try == maxTries {
			return err
		}
	}
}

// Confirm waits until the state is confirmed that a grouped transaction has begun on, and makes sure that it was the newest. Errors are those of
// BeginGrouped. Call it before the transaction has an effect outside, or after Rollback before you tell why. Other transactions read a confirmed
// state anyway.
func (tx *Tx) Confirm(ctx context.Context) error {
	g := tx.grouped
	if g == nil {
		return nil
	}
	if g.after != nil {
		if err := tx.m.queue.await(ctx, g.after); err != nil {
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
	if err := tx.m.refresh(Since(ctx, g.since), false); err != nil {
		return err
	}
	now, err := tx.m.newest()
	if err == nil && now.version != g.version && !tx.m.queue.builtOn(ctx, g.next, g.version) { // a later commit on the same state proves it, too
		err = errOvertaken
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
		base, done, err := tx.m.known()
		if err != nil {
			return err
		}
		before := tx.end // a loop may still read the old base
		tx.end = func() { before(); done() }
		if base.version != g.version {
			return errOvertaken
		}
		tx.base, tx.tree = base, tx.m.at(base)
		if err := apply(tx.ctx, tx.tree, g.changes); err != nil {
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
	group := tx.m.enqueue(tx)
	tx.Rollback()
	if group == nil {
		return ErrAborted
	}
	if err := group.wait(ctx); err != nil {
		return fmt.Errorf("%w: %w", ErrOutcome, err)
	}
	return group.err
}

// enqueue returns the group that has taken the changes of tx. It returns nil if tx has read changes whose commit has failed.
func (m *Map) enqueue(tx *Tx) *commitGroup {
	q, g := &m.queue, tx.grouped
	q.mu.Lock()
	defer q.mu.Unlock()
	if g.after != nil && g.after.err != nil {
		return nil
	}
	if len(q.groups) == 0 {
		go m.commitGroups()
	}
	if len(q.groups) == 0 || len(q.groups) == 1 && q.writing {
		q.upcoming().follows = g.version
		q.groups, q.next = append(q.groups, q.next), nil
	}
	open := q.groups[len(q.groups)-1]
	maps.Copy(open.changes, g.changes)
	open.count++
	open.size += max(tx.size, tx.tree.Held())
	open.entries, open.live, open.tree, open.treeBase = tx.entries, tx.live, tx.tree, tx.base
	q.wake()
	return open
}

// commitGroups commits one group after the other, until none is left. A group that fails takes the next one along.
func (m *Map) commitGroups() {
	q := &m.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.groups) > 0 {
		group, ready := q.groups[0], time.Now()
		q.linger(group)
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

// yieldIfBusy lets other hosts commit from time to time. They would always lose against groups that follow each other without a gap.
// The gap ends when the group is ready. Its lingering is too short and too irregular to count.
func (m *Map) yieldIfBusy(ready time.Time) {
	q, t := &m.queue, m.table()
	if t != nil && q.last.leavesNoGap(ready) {
		if time.Since(q.yielded) < yieldTime {
			return
		}
		t.yield(q.last)
	}
	q.yielded = time.Now()
}

func (m *Map) commitGroup(g *commitGroup) error {
	ctx, cancel := context.WithTimeout(context.Background(), tableTime) // no single caller may end what others wait for
	defer cancel()
	tx, err := m.startKnown(ctx)
	if err != nil {
		return ErrAborted // nothing is written, whatever has stopped the Map
	}
	defer func() { tx.end() }()
	if tx.base.version != g.follows { // only in a Table
		m.table().lost.Store(time.Now().UnixNano())
		return errOvertaken
	}
	if err := apply(ctx, tx.tree, g.changes); err != nil {
		return err
	}
	tx.entries, tx.live = g.entries, g.live
	if err := tx.commit(ctx); err != nil {
		return err
	}
	m.noteLook(g.began) // the register has taken this version, so no other host had a later one
	return nil
}
