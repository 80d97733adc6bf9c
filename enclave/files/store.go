package files

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// store is one open file system: a Map, and the buffered changes that have not been committed to it yet.
//
// Operations change only memory. A commit writes all buffered changes to the Map in one transaction. So a crash leaves all
// files as they were at a single earlier point in time.
//
// A joint transaction is a transaction of a Map that also changes files; see jointTx. It belongs either to the file
// system's own Map or to a second one, the ledger. It has a store of its own, which overlays the file system's store.
type store struct {
	m      *persist.Map
	ctx    context.Context
	prefix string
	now    func() time.Time
	delay  time.Duration
	limits batchLimits
	ledger Ledger
	outer  *store // in a joint transaction's store, the file system's store; otherwise nil

	// commitLock serializes commits; see lockCommits. A joint transaction's store shares it if the transaction belongs to
	// the ledger, and otherwise has none.
	commitLock chan struct{}
	token      token          // identifies the last commit, as last read from the superblock; guarded by commitLock
	triedToken token          // token of the last attempted commit, which may have taken effect despite an error; guarded by commitLock
	sweepMu    sync.Mutex     // held during a sweep, which removes data that no file uses; acquired before mu
	sweeper    sync.WaitGroup // background sweeps
	changes    atomic.Uint64  // see FS.Changes
	// ownTokens holds token and triedToken for readers, which do not have commitLock.
	ownTokens atomic.Pointer[[2]token]

	// mu guards the fields below. Readers also hold it while they read the Map. A joint transaction's store shares it with
	// the outer store.
	mu      *sync.RWMutex
	stopErr error    // why the store has stopped, such as fs.ErrClosed, ErrTaken or persist.ErrTxDone; nil while it runs
	active  *layer   // changes since the last commit began
	frozen  *layer   // changes that a commit is writing to the Map, or nil
	joint   *jointTx // the running joint transaction, or nil
	// generation counts the applied operations. In a joint transaction's store, it is the outer store's generation at the
	// last refreshOpenFiles.
	generation uint64
	nodes      map[uint64]*node // open files and directories, by inode number
	nextInode  uint64           // inode number of the next new file
	timer      *time.Timer      // the scheduled commit, or nil
}

// lockCommits acquires the commit lock, by taking the only element out of the channel.
func (s *store) lockCommits() { <-s.commitLock }

func (s *store) unlockCommits() { s.commitLock <- struct{}{} }

// inUse holds the open file systems of the process.
var inUse struct {
	sync.Mutex
	open map[*store]struct{}
}

// markInUse adds the store to inUse. It returns ErrInUse if the store's keys overlap those of another open store.
func (s *store) markInUse() error {
	inUse.Lock()
	defer inUse.Unlock()
	for other := range inUse.open {
		if other.m == s.m && (strings.HasPrefix(other.prefix, s.prefix) || strings.HasPrefix(s.prefix, other.prefix)) {
			return ErrInUse
		}
	}
	if inUse.open == nil {
		inUse.open = map[*store]struct{}{}
	}
	inUse.open[s] = struct{}{}
	return nil
}

func (s *store) unmarkInUse() {
	inUse.Lock()
	defer inUse.Unlock()
	delete(inUse.open, s)
}

// load reads the superblock, and recovers an interrupted joint transaction. If there is no file system yet, it creates an
// empty one.
func (s *store) load() error {
	var found, hasStaged bool
	readSuperblock := func(tx *persist.Tx) error {
		raw, ok, err := tx.Get([]byte(s.versionKey()))
		if err != nil {
			return err
		}
		found = ok
		if found {
			stored, err := parseSuperblock(raw)
			s.nextInode = stored.nextInode
			s.token = stored.token
			hasStaged = stored.hasStaged
			return err
		}
		for range tx.Keys([]byte(s.prefix)) {
			return ErrForeign // there are keys, but no superblock
		}
		return nil
	}

	err := s.m.View(s.ctx, readSuperblock)
	if hasStaged { // a joint transaction was interrupted after it had staged its changes
		return s.recoverJoint()
	}
	if err != nil || found {
		return err
	}

	err = s.m.Update(s.ctx, func(tx *persist.Tx) error {
		// Another process may have created the file system in the meantime.
		if err := readSuperblock(tx); err != nil || found {
			return err
		}
		s.nextInode = rootInode + 1
		s.token = newToken()
		root := attr{dir: true, perm: 0o755, mtime: s.now()}
		return errors.Join(
			tx.Put([]byte(s.key(keyInode, rootInode, "")), root.encode()),
			tx.Put([]byte(s.versionKey()), superblock{nextInode: s.nextInode, token: s.token}.encode()))
	})
	if err != nil || !hasStaged {
		return err
	}
	return s.recoverJoint() // another process created the file system first, and has staged a joint transaction in it
}

// versionKey returns the key of the superblock.
func (s *store) versionKey() string { return s.prefix + string(byte(keyVersion)) }

// read runs fn on a consistent view. It first waits for a joint transaction that has committed but is not yet published.
func (s *store) read(fn func(*view) error) error {
	for {
		if err := s.tryRead(fn); err != errWaitForJoint {
			return err
		}
		if err := s.awaitJoint(); err != nil {
			return err
		}
	}
}

func (s *store) tryRead(fn func(*view) error) error {
	unblock := s.blockCommits()
	defer unblock()
	var lock sync.Locker = s.mu.RLocker()
	if s.outer != nil {
		lock = s.mu // refreshOpenFiles writes to the transaction's nodes
	}
	lock.Lock()
	defer lock.Unlock()
	if err := s.checkRunning(); err != nil {
		return err
	}
	v := view{store: s}
	return s.m.View(register.Deferred(s.ctx), func(tx *persist.Tx) error {
		if err := v.bindTx(tx); err != nil {
			return err
		}
		return fn(&v)
	})
}

// checkRunning returns the reason why the store or its outer store has stopped, or nil. The caller holds mu.
func (s *store) checkRunning() error {
	if s.stopErr == nil && s.outer != nil {
		return s.outer.stopErr
	}
	return s.stopErr
}

// update runs fn and applies its changes atomically. If fn fails, nothing is applied.
//
// fn may run more than once. If the buffer is full, update commits and tries again. If fn conflicts with a joint
// transaction, update waits for that transaction and tries again.
func (s *store) update(fn func(*op) error) error {
	for {
		o, err := s.tryUpdate(fn)
		switch {
		case err == errBufferFull && s.outer != nil:
			err = s.outer.makeRoom(o)
		case err == errBufferFull:
			err = s.commit()
		case err == errWaitForJoint:
			err = s.awaitJoint()
		case err == nil && o.needsSweep:
			// The removal has taken effect even if freeing its data fails. The next removal or the next Open continues
			// the sweep.
			_ = s.sweep()
			return nil
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}

// tryUpdate makes one attempt of update.
func (s *store) tryUpdate(fn func(*op) error) (*op, error) {
	unblock := s.blockCommits()
	defer unblock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkRunning(); err != nil {
		return nil, err
	}
	o, err := s.prepareOp(fn)
	if err != nil {
		return nil, err
	}
	if !s.fitsInBuffer(o) {
		if s.joint != nil && s.active.size == 0 && s.frozen == nil {
			return o, errWaitForJoint // only the joint transaction's changes fill the buffer, so a commit would not help
		}
		return o, errBufferFull
	}
	o.apply()
	if !o.background && len(o.changes) > 0 {
		s.changes.Add(1)
	}
	s.scheduleCommit(nil)
	return o, nil
}

// prepareOp runs fn and checks its changes for conflicts with the joint transaction. It does not apply them.
func (s *store) prepareOp(fn func(*op) error) (*op, error) {
	o := &op{view: view{store: s}}
	err := s.m.View(register.Deferred(s.ctx), func(tx *persist.Tx) error {
		if err := o.bindTx(tx); err != nil {
			return err
		}
		return fn(o)
	})
	if err != nil {
		return o, err
	}
	return o, s.joint.checkConflict(o)
}

// fitsInBuffer reports whether the buffer can hold the changes of o. An empty buffer accepts any operation. Removals have a
// higher limit than writes, because they are the only way to free space in a full Map.
func (s *store) fitsInBuffer(o *op) bool {
	used := s.rootStore().bufferedBytes()
	limit := s.limits.buffer
	if o.freesSpace {
		limit = s.limits.maxBuffer
	}
	return used+o.size <= limit || used == 0
}

// bufferedBytes returns the total cost of all changes in memory, including those of the joint transaction.
func (s *store) bufferedBytes() int {
	used := s.active.size
	if s.frozen != nil {
		used += s.frozen.size
	}
	if s.joint != nil {
		used += s.joint.inner.active.size
	}
	return used
}

// rootStore returns the file system's own store: s.outer in a joint transaction, and otherwise s.
func (s *store) rootStore() *store {
	if s.outer != nil {
		return s.outer
	}
	return s
}

// commit makes all buffered changes durable. After an error they stay buffered, and the next commit includes them. In a
// joint transaction's store, commit writes nothing, because those changes are committed with the transaction.
func (s *store) commit() error {
	if s.outer != nil {
		s.mu.RLock()
		defer s.mu.RUnlock()
		return s.checkRunning()
	}
	const withoutOp = false
	if err := s.waitToCommit(withoutOp); err != nil {
		return err
	}
	defer s.unlockCommits()
	return s.commitOnce(nil)
}

// waitToCommit acquires the commit lock. withOp is true if the caller will add an operation to the commit, so that there
// is something to write even if nothing is buffered.
func (s *store) waitToCommit(withOp bool) error {
	s.mu.RLock()
	mapBusy := s.joint != nil && s.joint.sameMap && (withOp || s.hasUnsynced())
	s.mu.RUnlock()
	if mapBusy {
		// The Map runs no other transaction until the joint one has ended. The caller may be inside that transaction, so
		// wait with a timeout instead of deadlocking.
		if err := s.awaitJoint(); err != nil {
			return err
		}
	}
	s.lockCommits()
	return nil
}

// hasUnsynced reports whether any changes are not yet durable. That includes frozen changes, because a joint transaction
// of the same Map writes those without holding the commit lock. The caller holds mu.
func (s *store) hasUnsynced() bool { return s.active.tree.Len() > 0 || s.frozen != nil }

// updateSync runs fn and makes its changes durable, together with all earlier changes. After an error, fn's changes have
// not taken effect.
func (s *store) updateSync(fn func(*op) error) error {
	if s.outer != nil {
		return s.update(fn)
	}
	var applied *op
	syncOp := func(o *op) error {
		applied = o
		return fn(o)
	}

	const withOp = true
	if err := s.waitToCommit(withOp); err != nil {
		return err
	}
	err := s.commitWithOp(syncOp)
	for err == errWaitForJoint {
		s.unlockCommits() // the joint transaction may need the lock in order to end
		err = s.awaitJoint()
		s.lockCommits()
		if err != nil {
			break
		}
		err = s.commitWithOp(syncOp)
	}
	s.unlockCommits()
	if err != nil {
		return err
	}

	if applied.needsSweep {
		_ = s.sweep() // as in update, a later sweep continues after an error
	}
	return nil
}

// commitWithOp commits the buffered changes together with syncOp. If they do not fit into one transaction, it first commits
// the buffered changes alone. The caller holds the commit lock.
func (s *store) commitWithOp(syncOp func(*op) error) error {
	err := s.commitOnce(syncOp)
	for err == errBufferFull { // a loop, because other operations may fill the buffer again
		err = s.commitOnce(nil)
		if err == nil {
			err = s.commitOnce(syncOp)
		}
	}
	return err
}

// commitOnce writes the buffered changes to the Map in one transaction. If syncOp is not nil, that operation is added to the
// commit, and takes effect only if the commit succeeds. The caller holds the commit lock.
func (s *store) commitOnce(syncOp func(*op) error) error {
	if syncOp == nil {
		s.mu.RLock()
		err := s.stopErr
		unsynced := s.hasUnsynced()
		s.mu.RUnlock()
		if err != nil || !unsynced {
			return err // with nothing to write, do not wait for other writers of the Map
		}
	}

	c := &commitPartner{s: s, hasSyncOp: syncOp != nil}
	nextToken := newToken()
	err := s.m.Update(s.ctx, func(tx *persist.Tx) error {
		// Join the transaction, so that the Map calls c.Done when it ends.
		_, c.err = tx.Join(c, func(*persist.Tx) (_ persist.Partner, err error) {
			c.frozen, err = s.freeze(syncOp)
			return c, err
		})
		if c.err != nil || c.frozen == nil {
			return c.err
		}
		c.err = s.writeFrozen(tx, c.frozen, nextToken)
		return c.err
	})
	if c.unresolved {
		err = s.resolveOutcome(nextToken, err)
		s.thaw(c.frozen, err)
	}
	return err
}

// commitPartner is the persist.Partner of a transaction that commitOnce runs. The Map calls Done before its next
// transaction begins, so the frozen changes are thawed before another writer of the Map can run.
type commitPartner struct {
	s          *store
	frozen     *frozenChanges // nil if there is nothing to write
	err        error          // the error that aborted the transaction, if it came from the file system
	hasSyncOp  bool           // the commit includes an operation that must be undone if the commit fails
	unresolved bool           // the outcome is unknown, and commitOnce must resolve it before it thaws the changes
}

func (c *commitPartner) Prepare() error { return nil }

func (c *commitPartner) Done(outcome error) {
	if c.err != nil {
		outcome = c.err
	}
	switch {
	case c.frozen == nil:
		// Nothing was frozen.
	case c.err == nil && c.hasSyncOp && outcomeUnknown(outcome):
		c.unresolved = true
	default:
		c.s.thaw(c.frozen, outcome)
	}
}

// outcomeUnknown reports whether a transaction that ended with this error may nevertheless have committed.
func outcomeUnknown(outcome error) bool {
	return errors.Is(outcome, persist.ErrFailed) || errors.Is(outcome, persist.ErrOutcome)
}

// writeFrozen writes the frozen changes to tx, together with a superblock that holds nextToken.
func (s *store) writeFrozen(tx *persist.Tx, f *frozenChanges, nextToken token) error {
	if err := s.checkToken(tx); err != nil {
		return err
	}
	s.triedToken = nextToken
	s.ownTokens.Store(&[2]token{s.token, nextToken})
	super := superblock{nextInode: f.nextInode, token: nextToken, hasStaged: f.hasStaged}
	return errors.Join(f.changes.writeTo(tx), tx.Put([]byte(s.versionKey()), super.encode()))
}

// resolveOutcome reads the superblock to find out whether a commit with an unknown outcome took effect. It returns nil if
// so, and commitErr otherwise. It is needed only if the commit includes an operation, which must be undone after a failure.
//
// If the superblock cannot be read, the state in memory may no longer match the Map, so resolveOutcome stops the store.
func (s *store) resolveOutcome(commitToken token, commitErr error) error {
	var stored superblock
	err := s.m.Update(s.ctx, func(tx *persist.Tx) error {
		raw, _, err := tx.Get([]byte(s.versionKey()))
		if err != nil {
			return err
		}
		stored, err = parseSuperblock(raw)
		return err
	})
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.stopErr = fmt.Errorf("files: the outcome of a commit is unknown, so the file system must be reopened: %w", err)
		return commitErr
	}
	if stored.token == commitToken {
		return nil
	}
	return commitErr
}

// frozenChanges holds what one commit writes to the Map, and what is needed to recover if the commit fails.
type frozenChanges struct {
	changes        *layer
	retained       *layer       // the part of changes that stays buffered if the commit fails
	undo           []attrChange // the earlier state of the open files that the commit's operation changes
	nextInode      uint64
	hasStaged      bool // the commit stages changes whose outcome the ledger decides
	countsAsChange bool // a successful commit increments store.changes
}

// freeze sets the buffered changes aside for a commit, and starts a new active layer. If syncOp is not nil, it adds that
// operation's changes, which thaw undoes if the commit fails. It returns nil if there is nothing to commit.
func (s *store) freeze(syncOp func(*op) error) (*frozenChanges, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopErr != nil {
		return nil, s.stopErr
	}
	f := &frozenChanges{changes: s.active, retained: s.active}
	if syncOp != nil {
		o, err := s.prepareOp(syncOp)
		if err != nil {
			return nil, err
		}
		if s.active.size > 0 && s.active.size+o.size > s.limits.maxBuffer {
			return nil, errBufferFull
		}
		for _, c := range o.attrs {
			f.undo = append(f.undo, attrChange{node: c.node, attr: c.node.attr, unlinked: c.node.unlinked})
		}
		f.hasStaged = o.stagesChanges
		// Apply the operation to a copy, so that f.retained does not contain it.
		f.changes = &layer{tree: s.active.tree.Clone(), size: s.active.size}
		s.active = f.changes
		o.apply()
		f.countsAsChange = !o.stagesChanges // staged changes are counted only when the ledger has committed
	}
	s.cancelScheduledCommit()
	if f.changes.tree.Len() == 0 {
		return nil, nil
	}
	s.active = newLayer()
	s.frozen = f.changes
	f.nextInode = s.nextInode
	return f, nil
}

// thaw ends a commit whose result is err. After a failure, the retained changes go back into the active layer, below any
// changes that were made in the meantime.
func (s *store) thaw(f *frozenChanges, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.thawLocked(f, err)
}

// thawLocked is like thaw, but the caller holds mu.
func (s *store) thawLocked(f *frozenChanges, err error) {
	s.frozen = nil
	if err == nil {
		if f.countsAsChange {
			s.changes.Add(1)
		}
		return
	}
	s.active.mergeOlder(f.retained)
	for _, u := range f.undo {
		s.undoAttrChange(u)
	}
	if errors.Is(err, ErrTaken) && s.stopErr == nil {
		s.stopErr = err
	}
	s.scheduleCommit(err)
}

// undoAttrChange restores the size of an open file, and its truncating and unlinked flags. It leaves the other attributes
// alone, because other operations may have changed them since.
func (s *store) undoAttrChange(u attrChange) {
	n := u.node
	n.attr.size = u.attr.size
	n.attr.truncating = u.attr.truncating
	n.unlinked = u.unlinked
	if n.unlinked {
		return
	}
	// If another operation buffered the file's inode record during the commit, that record has the size that is being undone.
	// Replace it with the restored attributes.
	key := s.key(keyInode, n.inode, "")
	if c, ok := s.active.get(key); ok && c.value != nil {
		s.active.set(change{key: key, value: n.attr.encode()})
	}
}

// scheduleCommit starts the timer for a background commit, unless one is already scheduled. lastErr is the error of the
// commit that has just failed, or nil. The caller holds mu.
func (s *store) scheduleCommit(lastErr error) {
	if s.timer != nil || s.stopErr != nil || s.outer != nil {
		return
	}
	if s.active.tree.Len() == 0 || mapStopped(lastErr) {
		return
	}
	s.timer = time.AfterFunc(s.delay, s.commitInBackground)
}

// commitInBackground runs the scheduled commit, and schedules another one if it fails.
func (s *store) commitInBackground() {
	s.lockCommits()
	defer s.unlockCommits()
	err := s.commitOnce(nil)
	if err == nil {
		return
	}

	// If the Map could not begin the transaction, freeze has not run. s.timer is then still the timer that has just fired,
	// which would keep scheduleCommit from starting a new one.
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancelScheduledCommit()
	s.scheduleCommit(err)
}

// cancelScheduledCommit stops the timer that scheduleCommit started. The caller holds mu.
func (s *store) cancelScheduledCommit() {
	if s.timer != nil {
		s.timer.Stop()
		s.timer = nil
	}
}

// checkToken returns ErrTaken if another process has committed since this process last did. It also accepts s.triedToken,
// because a commit that reported an error may have taken effect. That commit's changes are then simply written again.
// If the stored token is accepted, checkToken saves it in s.token.
func (s *store) checkToken(tx *persist.Tx) error {
	raw, _, err := tx.Get([]byte(s.versionKey()))
	if err != nil {
		return err
	}
	stored, err := parseSuperblock(raw)
	if err != nil || (stored.token != s.token && stored.token != s.triedToken) {
		return ErrTaken
	}
	s.token = stored.token
	return nil
}

// mapStopped reports whether err means that the Map accepts no more write transactions.
func mapStopped(err error) bool {
	return errors.Is(err, persist.ErrClosed) || errors.Is(err, persist.ErrFailed) ||
		errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrReadOnly)
}

// writeTo writes the layer's changes to tx. Deletions go first, because they may free the space that the other changes
// need.
func (l *layer) writeTo(tx *persist.Tx) (err error) {
	l.tree.Ascend(func(c change) bool {
		if c.value == nil {
			err = tx.Delete([]byte(c.key))
		}
		return err == nil
	})
	if err != nil {
		return err
	}
	l.tree.Ascend(func(c change) bool {
		if c.value != nil {
			err = tx.Put([]byte(c.key), c.value)
		}
		return err == nil
	})
	return err
}

// close commits the buffered changes, and stops the store even if that fails.
func (s *store) close() error {
	if s.outer != nil {
		return nil // a joint transaction's store stops when the transaction ends
	}
	s.lockCommits()
	err := s.commitOnce(nil)
	s.mu.Lock()
	alreadyClosed := s.stopErr == fs.ErrClosed
	if s.stopErr == nil {
		s.stopErr = fs.ErrClosed
	}
	s.cancelScheduledCommit()
	s.mu.Unlock()
	s.unlockCommits()
	if !alreadyClosed {
		s.sweeper.Wait()
		s.unmarkInUse()
	}
	return err
}
