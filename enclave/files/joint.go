package files

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// Transaction is a *persist.Tx, or a type that embeds one, such as the Tx that a mailbox handler receives.
type Transaction interface {
	Join(key any, begin func(*persist.Tx) (persist.Partner, error)) (persist.Partner, error)
}

// Ledger names a second Map whose transactions can change the file system. Transactions of the Map that stores the files
// can change it without a Ledger.
type Ledger struct {
	// Map returns the second Map, which must be open. Open calls it only if a crash interrupted one of that Map's
	// transactions on the files. If that Map is stored in a database, Open may then write to it, so do not call Open
	// inside one of its transactions.
	Map func(context.Context) (*persist.Map, error)
	// Key is the key under which the second Map records its last transaction on the files. Each file system needs its own
	// key, and nothing else may write it.
	Key []byte
}

// In returns a view of the file system that is part of a transaction. The changes made through the returned FS take
// effect if and only if the transaction commits, also across a crash. Until then, only the transaction sees them. Sync
// does nothing on the returned FS. That FS, and the files opened through it, stop working when the transaction ends.
//
// The transaction must belong to the Map that stores the file system, or to Options.Ledger. It can change about 14 MiB
// of files. A caller that changes the same file or directory through another FS blocks until the transaction ends, and
// gets ErrBusy after a minute. So a function that runs in the transaction must use only the returned FS.
func (f *FS) In(tx Transaction) (*FS, error) {
	s := f.s.rootStore()
	p, err := tx.Join(s, s.joinTx)
	if err != nil {
		return nil, fmt.Errorf("files: joining a transaction: %w", err)
	}
	return &FS{s: p.(*jointTx).inner, dir: f.dir}, nil
}

// jointTx is a joint transaction: a transaction of a Map that also changes a file system. It implements persist.Partner.
//
// Its changes are buffered in a private layer. Other users of the file system see nothing of that layer until Done, which
// publishes the changes and updates their open files in one step.
//
// If the transaction belongs to the file system's own Map, the changes are written as part of it. If it belongs to another
// Map, the ledger, there are two commits. The first stages the changes in the file system's Map, under keyStaged. The
// second is the transaction itself, which stores the token of the first commit in the ledger. So the ledger decides the
// outcome; see recoverJoint. The file system's next commit moves the staged changes to their final keys.
type jointTx struct {
	outer   *store // the file system itself
	inner   *store // the transaction's private view of it
	tx      *persist.Tx
	sameMap bool          // the transaction belongs to the file system's own Map
	done    chan struct{} // closed when the transaction has ended

	frozen          *frozenChanges // with sameMap, the changes that the transaction writes; set under store.mu
	token           token          // with sameMap, the token of that commit
	stagedRecords   int            // number of records under keyStaged
	holdsCommitLock bool           // Prepare took the commit lock, to block other commits until the ledger has decided
	sweepDeferred   bool           // an orphan must be swept after the transaction; guarded by store.mu
}

// jointWaitTimeout is how long an operation waits for a joint transaction to end.
const jointWaitTimeout = time.Minute

// joinTx makes the file system a partner of tx. Only one joint transaction runs at a time, so it waits for the current one.
func (s *store) joinTx(tx *persist.Tx) (persist.Partner, error) {
	sameMap := tx.Map() == s.m
	if !sameMap {
		if s.ledger.Map == nil {
			return nil, fmt.Errorf("%w: the transaction belongs to another map, which is not set in Ledger", ErrOptions)
		}
		m, err := s.ledger.Map(s.ctx)
		if err != nil {
			return nil, err
		}
		if m != tx.Map() {
			return nil, fmt.Errorf("%w: the transaction belongs neither to the file system's map nor to the map in Ledger", ErrOptions)
		}
		// The transaction may only read files, and its commit says nothing about their Map.
		if err := s.confirm(persist.Now()); err != nil {
			return nil, err
		}
	}
	for {
		j, err := s.beginJoint(tx, sameMap)
		if err != errWaitForJoint {
			return j, err
		}
		if err := s.awaitJoint(); err != nil {
			return nil, err
		}
	}
}

// beginJoint registers a new joint transaction. It returns errWaitForJoint if one is already running.
func (s *store) beginJoint(tx *persist.Tx, sameMap bool) (persist.Partner, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stopErr != nil:
		return nil, s.stopErr
	case s.joint != nil:
		return nil, errWaitForJoint
	case sameMap && s.frozen != nil:
		return nil, fmt.Errorf("%w: the outcome of a commit is not known yet", ErrBusy)
	}
	inner := &store{
		m:      s.m,
		ctx:    s.ctx,
		prefix: s.prefix,
		now:    s.now,
		limits: s.limits,
		mu:     s.mu,
		outer:  s,
		active: newLayer(),
		nodes:  map[uint64]*node{},
	}
	if !sameMap {
		inner.commitLock = s.commitLock
	}
	s.joint = &jointTx{outer: s, inner: inner, tx: tx, sameMap: sameMap, done: make(chan struct{})}
	return s.joint, nil
}

// blockCommits acquires the commit lock if s is the store of a ledger's transaction, and returns the function that releases
// it. A commit in progress may still undo its operation, so the transaction must not build on that operation's changes. For
// any other store, blockCommits does nothing.
func (s *store) blockCommits() (unblock func()) {
	if s.outer == nil || s.commitLock == nil {
		return func() {}
	}
	s.lockCommits()
	return s.unlockCommits
}

// awaitJoint waits for the current joint transaction to end, if there is one. It returns ErrBusy after jointWaitTimeout.
func (s *store) awaitJoint() error {
	s.mu.RLock()
	j := s.joint
	s.mu.RUnlock()
	if j == nil {
		return nil
	}
	timeout := time.NewTimer(jointWaitTimeout)
	defer timeout.Stop()
	select {
	case <-j.done:
		return nil
	case <-timeout.C:
		return ErrBusy
	}
}

// checkConflict returns errWaitForJoint if o would change a key that the transaction has changed. A background operation
// does not wait: it gets errSweepDeferred instead, and checkConflict schedules a sweep for the end of the transaction.
//
// There is no conflict if o and the transaction both only update a directory's modification time, so they may add and remove
// different entries of one directory. j may be nil.
func (j *jointTx) checkConflict(o *op) error {
	if j == nil || o.forJoint {
		return nil
	}
	for _, c := range o.changes {
		own, changed := j.inner.active.get(c.key)
		if !changed || (own.mtimeOnly && c.mtimeOnly) {
			continue
		}
		if o.background {
			j.sweepDeferred = true
			return errSweepDeferred
		}
		return errWaitForJoint
	}
	return nil
}

// hasOpenFile reports whether the transaction has the file open. An operation that removes such a file must leave its data
// in place. j may be nil.
func (j *jointTx) hasOpenFile(inode uint64) bool {
	if j == nil {
		return false
	}
	n := j.inner.nodes[inode]
	return n != nil && !n.dir
}

// refreshOpenFiles updates the files that a joint transaction has open with the attribute changes that other users have
// made since the last refresh. It skips files that the transaction has changed itself, because other users cannot change
// those.
func (v *view) refreshOpenFiles() error {
	if v.outer == nil || v.generation == v.outer.generation {
		return nil
	}
	for inode, n := range v.nodes {
		key := v.key(keyInode, inode, "")
		if _, own := v.active.get(key); own || n.unlinked {
			continue
		}
		raw, err := v.get(key)
		if err != nil {
			return err
		}
		n.unlinked = raw == nil
		if n.unlinked {
			continue
		}
		n.attr, err = parseAttr(raw)
		if err != nil {
			return err
		}
	}
	v.generation = v.outer.generation
	return nil
}

// makeRoom frees buffer space for o, an operation of the joint transaction, by committing the changes of other users. It
// fails if o still would not fit, or if the transaction belongs to the file system's own Map, which cannot run a second
// transaction for that commit.
func (s *store) makeRoom(o *op) error {
	s.mu.RLock()
	j := s.joint
	cannotMakeRoom := j == nil || j.sameMap || j.inner.active.size+o.size > s.limits.buffer
	s.mu.RUnlock()
	if cannotMakeRoom {
		return fmt.Errorf("%w: one transaction can change at most %d bytes of files", persist.ErrTooLarge, s.limits.buffer)
	}
	return s.commit()
}

// Prepare implements persist.Partner. In the file system's own Map, it writes the changes as part of the transaction. For a
// transaction of the ledger, it stages the changes, and keeps the commit lock until Done.
func (j *jointTx) Prepare() error {
	s := j.outer
	s.mu.Lock()
	j.inner.stopErr = persist.ErrTxDone
	unchanged := j.inner.active.tree.Len() == 0
	s.mu.Unlock()
	if unchanged {
		return nil
	}

	if j.sameMap {
		if err := j.freezeWithOuter(); err != nil {
			return err
		}
		return s.writeFrozen(j.tx, j.frozen, j.token)
	}

	s.lockCommits()
	j.holdsCommitLock = true
	if err := s.commitWithOp(j.stageChanges); err != nil {
		j.stagedRecords = 0
		return err
	}
	return j.tx.Put(s.ledger.Key, s.triedToken[:]) // the token of the commit that has just staged the changes
}

// freezeWithOuter sets j.frozen to everything that the transaction writes: the buffered changes of other users, with the
// transaction's own changes on top. Other users still see only their own changes.
func (j *jointTx) freezeWithOuter() error {
	s := j.outer
	own := j.inner.active
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopErr != nil {
		return s.stopErr
	}
	if s.active.size > 0 && s.active.size+own.size > s.limits.maxBuffer {
		return fmt.Errorf("%w: the files that one transaction changes", persist.ErrTooLarge)
	}
	all := &layer{tree: s.active.tree.Clone(), size: s.active.size}
	own.tree.Ascend(func(c change) bool {
		all.set(c)
		return true
	})
	j.frozen = &frozenChanges{changes: all, retained: s.active, nextInode: s.nextInode, countsAsChange: true}
	j.token = newToken()
	if s.active.tree.Len() > 0 {
		s.frozen = s.active
	}
	s.active = newLayer()
	s.cancelScheduledCommit()
	return nil
}

// checkNotPublished returns errWaitForJoint if tx already sees the committed joint transaction, although Done has not yet
// published it. Until Done has run, which happens next, the buffered changes and the open files do not match the Map. j may
// be nil.
func (j *jointTx) checkNotPublished(tx *persist.Tx) error {
	if j == nil || j.frozen == nil {
		return nil
	}
	raw, _, err := tx.Get([]byte(j.outer.versionKey()))
	if err != nil {
		return err
	}
	stored, err := parseSuperblock(raw)
	if err != nil {
		return err
	}
	if stored.token == j.token {
		return errWaitForJoint
	}
	return nil
}

// stageChanges makes o write the transaction's changes as records under keyStaged, where they do not affect the files yet.
func (j *jointTx) stageChanges(o *op) error {
	o.forJoint = true
	o.stagesChanges = true
	j.stagedRecords = 0
	for record := range j.inner.active.encodeRecords(len(o.prefix)) {
		o.put(o.stagedKey(j.stagedRecords), record)
		j.stagedRecords++
	}
	return nil
}

// addChangesTo adds the transaction's changes to o, including their effect on the attributes of open files.
func (j *jointTx) addChangesTo(o *op) error {
	o.forJoint = true
	j.inner.active.tree.Ascend(func(c change) bool {
		o.changes = append(o.changes, c)
		o.size += c.cost()
		return true
	})
	return o.updateOpenFiles()
}

// updateOpenFiles adds an attribute change to o for each open file whose inode record o changes.
func (o *op) updateOpenFiles() error {
	inodePrefix := o.prefix + string(byte(keyInode))
	for _, c := range o.changes {
		const inodeNumberSize = 8
		if len(c.key) != len(inodePrefix)+inodeNumberSize || c.key[:len(inodePrefix)] != inodePrefix {
			continue
		}
		n := o.nodes[binary.BigEndian.Uint64([]byte(c.key[len(inodePrefix):]))]
		if n == nil {
			continue
		}
		next := attrChange{node: n, attr: n.attr, unlinked: c.value == nil}
		if c.value != nil {
			var err error
			next.attr, err = parseAttr(c.value)
			if err != nil {
				return err
			}
		}
		o.attrs = append(o.attrs, next)
	}
	return nil
}

// Done implements persist.Partner. It publishes the changes if the transaction has committed, and discards them otherwise.
// If the outcome is unknown, it stops the file system.
func (j *jointTx) Done(outcome error) {
	s := j.outer
	s.mu.Lock()
	defer s.mu.Unlock()
	j.inner.stopErr = persist.ErrTxDone

	wrote := j.frozen != nil || j.stagedRecords > 0
	if j.frozen != nil {
		j.finishFrozen(outcome)
	}
	if s.stopErr == nil && outcomeUnknown(outcome) && wrote {
		s.stopErr = fmt.Errorf("files: the outcome of a transaction is unknown, so the file system must be reopened: %w", outcome)
	}
	if j.stagedRecords > 0 {
		j.finishStaged(outcome)
	}

	s.joint = nil
	close(j.done)
	if j.holdsCommitLock {
		s.unlockCommits()
	}

	// A joint transaction does not free the data of the files that it removes. That data is orphaned until the next sweep.
	mayHaveOrphans := j.sweepDeferred || (outcome == nil && wrote)
	if s.stopErr == nil && mayHaveOrphans {
		s.sweeper.Go(func() { _ = s.sweep() })
	}
}

// finishFrozen ends a transaction of the file system's own Map. The caller holds store.mu.
func (j *jointTx) finishFrozen(outcome error) {
	s := j.outer
	s.thawLocked(j.frozen, outcome)
	if outcome != nil {
		return
	}
	o := &op{view: view{store: s}}
	if err := j.addChangesTo(o); err != nil {
		s.stopErr = err
	}
	o.changes = nil // the Map already has the changes, so only the open files need updating
	o.apply()
}

// finishStaged ends a transaction of the ledger. It buffers the removal of the staged records and, if the transaction has
// committed, the changes themselves. The caller holds store.mu.
func (j *jointTx) finishStaged(outcome error) {
	s := j.outer
	o := &op{view: view{store: s}}
	if outcome == nil && s.stopErr == nil {
		if err := j.addChangesTo(o); err != nil {
			s.stopErr = err
		}
		s.changes.Add(1)
	}
	for i := range j.stagedRecords {
		o.delete(o.stagedKey(i))
	}
	o.apply()
	s.scheduleCommit(nil)
}

// recoverJoint resolves the staged changes that a crash has left behind. It replays them if the ledger holds the token of
// the commit that staged them, and discards them otherwise.
func (s *store) recoverJoint() error {
	if s.ledger.Map == nil {
		return fmt.Errorf("%w: Ledger is required: a crash interrupted another map's transaction on these files, and only that map records whether it committed", ErrOptions)
	}
	committed, err := s.askLedger()
	if err != nil {
		return err
	}
	o := &op{view: view{store: s}}
	err = s.m.View(s.ctx, func(tx *persist.Tx) error {
		for key, record := range tx.Prefix([]byte(s.prefix + string(byte(keyStaged)))) {
			if committed {
				if err := o.replayRecord(record); err != nil {
					return err
				}
			}
			o.delete(string(key))
		}
		return nil
	})
	if err != nil {
		return err
	}
	o.apply()
	s.scheduleCommit(nil)
	return nil
}

// askLedger reports whether the transaction whose changes are staged has committed. The answer is final.
func (s *store) askLedger() (committed bool, err error) {
	ledger, err := s.ledger.Map(s.ctx)
	if err != nil {
		return false, err
	}
	readLedger := func(tx *persist.Tx) error {
		last, _, err := tx.Get(s.ledger.Key)
		committed = string(last) == string(s.token[:])
		return err
	}
	// If the ledger is stored in local files, it stops after an unknown outcome, so reading it gives the final answer. Such a
	// ledger must not be written here, because the caller may be inside one of its transactions.
	if err := ledger.View(s.ctx, readLedger); err != nil || committed || !ledger.Shared() {
		return committed, err
	}
	// The ledger is in a database, and the interrupted commit may still be in flight. Write a fencing token: either that
	// commit then fails, or this transaction sees it.
	err = ledger.Update(s.ctx, func(tx *persist.Tx) error {
		if err := readLedger(tx); err != nil || committed {
			return err
		}
		fence := newToken()
		return tx.Put(s.ledger.Key, fence[:])
	})
	return committed, err
}

// stagedKey returns the key of the staged record with index i.
func (s *store) stagedKey(i int) string {
	return s.prefix + string(binary.BigEndian.AppendUint32([]byte{keyStaged}, uint32(i)))
}
