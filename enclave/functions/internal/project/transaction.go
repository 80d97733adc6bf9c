package project

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/pause"
)

// A call's transaction begins with its first kv operation, and usually takes the project's write lock. It sees the
// changes of earlier calls, whose commits may still be in progress. What it has read is confirmed once those commits
// have succeeded, and the state is known to have been the newest.
//
// A call that takes long releases the lock, and continues on a draft, which is a transaction without the lock. To commit
// a draft, the call takes the lock again and replays its steps, which are the kv operations that it has performed. If a
// step then has a different result, the function is rerun from the start.
const (
	// writeLockHoldTime is how long a call holds the write lock before it continues on a draft.
	writeLockHoldTime = 50 * time.Millisecond
	// writeLockTimeout is how long a call waits for the write lock when it is not known whether the call will write.
	writeLockTimeout = 250 * time.Millisecond
	// maxReplays is how often the same steps are replayed before the function is rerun instead.
	maxReplays = 100
	// maxWaitBeforeFetch is the total time that a call may have spent waiting when it makes its first fetch. If the
	// call's own time limit is longer, the call may have waited for up to that limit.
	maxWaitBeforeFetch = 25 * time.Second
)

var (
	errNoData        = errors.New("functions: the project has no storage")
	errOvertaken     = errors.New("functions: other calls changed the project's data first")
	errWaitedTooLong = errors.New("functions: the call timed out waiting for other calls to the project, and has sent no request")
	// errAdopted reports that the project adopted the key from another runtime after the call had obtained the previous
	// key.
	errAdopted = errors.New("functions: the project's key has changed")
)

// transaction is the access to the store by one run of a function. A method that does not lock mu itself must be called
// with mu held.
type transaction struct {
	*execution
	lastRun bool         // the function will not be rerun, so this run holds the write lock until its end
	fetched atomic.Bool  // the run may have contacted other servers
	sent    atomic.Int64 // the requests to other servers, minus those that failed before they had a connection

	mu       sync.Mutex // guards the fields below, which the timer and concurrent fetches also use
	tx       *persist.Tx
	timer    *time.Timer // calls yieldWriteLock
	finished bool
	reserved int64 // bytes of the memory budget
	steps    stepLog
	changed  bool          // a step has changed the store
	key      secret.Key    // the project's key, if the function has asked for it
	state    history.State // the state on which tx began, or after a commit the new state
	err      error         // the first error of the store or the keys; the script sees only a generic error
}

// recordError keeps err in t.err if it is the run's first error, and returns err.
func (t *transaction) recordError(err error) error {
	t.err = cmp.Or(t.err, err)
	return err
}

// ensureBegun begins the transaction, unless that has already happened.
func (t *transaction) ensureBegun(ctx context.Context) error {
	if t.tx != nil {
		return nil
	}
	if t.current.settings.Data == wire.DataNone {
		t.triedKV.Store(true)
		return t.recordError(errNoData)
	}

	defer t.beginWait(ctx)()
	if err := t.openTx(ctx, t.lockTimeout()); err != nil {
		return t.recordError(err)
	}
	// After a fetch the function cannot be rerun, so it must not read a state that may never be committed.
	if t.fetched.Load() {
		if err := t.retryWithReplay(ctx, func() error { return t.tx.Confirm(ctx) }); err != nil {
			return t.recordError(err)
		}
	}
	if !t.tx.Drafted() && !t.lastRun {
		t.timer = time.AfterFunc(writeLockHoldTime, t.yieldWriteLock)
	}
	return nil
}

// noTimeout is the lock timeout of a transaction that must get the write lock, however long that takes.
const noTimeout = -1

// lockTimeout returns how long the run waits for the write lock, depending on how likely it is to need the lock.
func (t *transaction) lockTimeout() time.Duration {
	pattern := t.current.patterns.lookUp(t.function) // how earlier calls of this function have used the store
	switch {
	case t.lastRun, pattern.writes, t.fetched.Load() && t.fetchNeedsWriteLock():
		return noTimeout
	case pattern.readOnly:
		return 0 // begin a draft at once
	}
	return writeLockTimeout
}

// openTx sets t.tx to a new transaction, and checks that the code is still deployed. It waits up to lockTimeout for the
// write lock, and opens a draft if it does not get the lock.
func (t *transaction) openTx(ctx context.Context, lockTimeout time.Duration) error {
	now := t.project.pool.clock()
	// It is enough to see the commits from before the call arrived, unless another server may have told the function
	// about later ones.
	if !t.fetched.Load() {
		ctx = persist.Since(ctx, t.arrived)
	}
	tx, err := beginAfterSweep(ctx, t.current.store, now, lockTimeout)
	if err != nil {
		return err
	}
	t.tx = tx

	if err := t.checkDeployment(tx); err != nil {
		// Release the write lock at once, so that the new code does not have to wait until this call ends.
		tx.Rollback()
		if errors.Is(err, errRedeployed) {
			// The commit of the new deployment may still fail, in which case that failure is returned instead.
			return cmp.Or(tx.Confirm(ctx), err)
		}
		return err
	}
	t.state, err = history.Current(tx)
	if err != nil {
		tx.Rollback()
	}
	return err
}

// beginAfterSweep is like beginWithin, but first deletes the entries that have expired by now, so that they stay deleted
// even if the clock is turned back. The transaction still sees entries that expire while it runs.
func beginAfterSweep(ctx context.Context, store *storage, now time.Time, lockTimeout time.Duration) (*persist.Tx, error) {
	tx, err := beginWithin(ctx, store, lockTimeout)
	if err != nil || !records.Expired(tx, now) {
		return tx, err
	}
	tx.Rollback()
	_ = tx.Confirm(ctx) // wait for pending commits, because the sweep sees only confirmed entries
	if err := store.sweepExpired(ctx, now); err != nil {
		return nil, err
	}
	return beginWithin(ctx, store, lockTimeout)
}

// beginWithin returns a transaction with the write lock if it gets the lock within lockTimeout, and a draft otherwise.
func beginWithin(ctx context.Context, store *storage, lockTimeout time.Duration) (*persist.Tx, error) {
	if lockTimeout == noTimeout {
		return store.BeginGrouped(ctx)
	}
	if lockTimeout > 0 {
		waiting, cancel := context.WithTimeout(ctx, lockTimeout)
		defer cancel()
		// Fall back to a draft only if the attempt has failed and the wait has ended.
		if tx, err := store.BeginGrouped(waiting); err == nil || waiting.Err() == nil {
			return tx, err
		}
	}
	return store.Draft(ctx, 0)
}

// checkDeployment returns errRedeployed if the running code is no longer deployed. An optimistic call, which is one that has
// skipped Project.syncWithStore, must also check that the project's key and secrets are unchanged. If the call has fetched,
// t.Reach has already made that additional check.
func (t *transaction) checkDeployment(tx *persist.Tx) error {
	if !t.optimistic || t.fetched.Load() {
		return t.current.checkStillDeployed(tx)
	}
	same, err := t.current.matchesStore(tx)
	if err != nil {
		return err
	}
	if !same {
		return errRedeployed
	}
	return nil
}

// yieldWriteLock turns the transaction into a draft, so that other calls can write while the function computes.
func (t *transaction) yieldWriteLock() {
	if !t.mu.TryLock() { // the function is in a store operation rather than computing, so try again later
		time.AfterFunc(writeLockHoldTime, t.yieldWriteLock)
		return
	}
	defer t.mu.Unlock()
	if !t.finished && !t.fetched.Load() {
		t.tx.Yield()
	}
}

// reserveMemory reserves memory for an entry of n bytes until the run has ended.
func (t *transaction) reserveMemory(ctx context.Context, n int) error {
	size := int64(len(t.current.keyPrefix)+n) + entryBytes
	if err := t.project.pool.Reserve(ctx, size); err != nil {
		return err
	}
	t.reserved += size
	return nil
}

// doStep performs a kv operation for the function, and records it for a replay.
func (t *transaction) doStep(ctx context.Context, s *step) (r stepResult, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.ensureBegun(ctx); err != nil {
		return r, err
	}
	// Every put counts against the memory budget until the run has ended, even if it overwrites a value.
	if s.kind == stepPut {
		if err := t.reserveMemory(ctx, s.storedSize()); err != nil {
			return r, t.recordError(err)
		}
	}
	r, err = s.apply(t.tx)
	if err != nil {
		return stepResult{}, t.recordError(err)
	}

	s.resultHash = r.hash
	t.changed = t.changed || r.changed
	if t.steps.needsRecording(s) {
		stepBytes := len(s.key) + len(s.after) + s.storedSize()
		memoryReserved := t.reserveMemory(ctx, stepBytes) == nil
		t.steps.add(s, memoryReserved)
	}
	return r, nil
}

// replaySteps begins a new transaction with the write lock, and repeats all recorded steps in it. It returns
// errOvertaken if the function might behave differently on the new state, and so has to be rerun.
func (t *transaction) replaySteps(ctx context.Context) error {
	t.tx.Rollback()
	if t.steps.incomplete {
		return errOvertaken
	}
	if err := t.openTx(ctx, noTimeout); err != nil {
		return err
	}
	for _, s := range t.steps.list {
		r, err := s.apply(t.tx)
		if errors.Is(err, persist.ErrTooLarge) { // the store is full now, but the function saw this step succeed
			return errOvertaken
		}
		if err != nil {
			return err
		}
		t.changed = t.changed || r.changed
		if r.hash != s.resultHash {
			return errOvertaken
		}
	}
	return nil
}

// canReplay reports whether err means that nothing was committed, because the state on which the transaction began is no
// longer the newest, or was never committed itself.
func (t *transaction) canReplay(err error) bool {
	return errors.Is(err, persist.ErrAborted) || lostToOtherHost(t.project.site, err)
}

// retryWithReplay calls attempt. As long as that fails with an error for which canReplay is true, it replays the steps
// and calls attempt again, up to maxReplays times.
func (t *transaction) retryWithReplay(ctx context.Context, attempt func() error) error {
	err := attempt()
	for try := 0; try < maxReplays && t.canReplay(err); try++ {
		if !errors.Is(err, persist.ErrAborted) { // another host has committed first
			t.project.pool.Calls.Overtaken(t.project.id)
			if err := pause.Backoff(ctx, try); err != nil {
				return err
			}
		}
		err = t.replaySteps(ctx)
		if t.current.store.mustReopen(err) { // the cause is reported by the call whose commit has failed
			return errStoreStopped
		}
		if err != nil {
			continue // the loop's condition decides whether to replay again
		}
		err = attempt()
	}
	return err
}

// confirmReads waits until it is confirmed that the function has read the newest state, including the deployment itself.
func (t *transaction) confirmReads(ctx context.Context) error {
	switch {
	case t.tx != nil:
		return t.tx.Confirm(ctx)
	case t.optimistic:
		return t.current.store.View(persist.Since(ctx, t.arrived), t.checkDeployment)
	case t.current.mayBeOutdatedCopy():
		return t.current.store.Confirm(persist.Since(ctx, t.arrived))
	}
	return nil
}

// fetchNeedsWriteLock reports whether a run that fetches must hold the write lock. The lock is unnecessary only if the
// function is known to just read and fetch, and this run has changed nothing so far. A job, for which onSuccess is set,
// always writes its result.
func (t *transaction) fetchNeedsWriteLock() bool {
	return t.changed || t.onSuccess != nil || !t.current.patterns.lookUp(t.function).fetches
}

// Reach is called before each request to another server. After such a request, the function cannot be rerun. So the first
// request waits until the state that the function has read is confirmed, and the call no longer yields the write lock.
func (t *transaction) Reach(ctx context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.finished {
		return context.Canceled
	}
	if t.err != nil {
		return t.err
	}
	if !t.fetched.Load() {
		if err := t.prepareFirstFetch(ctx); err != nil {
			return t.recordError(err)
		}
		t.fetched.Store(true)
	}
	t.sent.Add(1)
	return nil
}

// prepareFirstFetch confirms the function's reads, and extends the call's timeout. It refuses a call that has already
// waited too long, while it is still certain that the call has had no effect.
func (t *transaction) prepareFirstFetch(ctx context.Context) error {
	endWait := t.beginWait(ctx)
	err := t.lockAndConfirm(ctx)
	endWait()
	if err != nil {
		return err
	}
	limit := wire.WithDefaults(t.current.settings.Limits).Time
	if time.Duration(t.waited.Load()) > max(maxWaitBeforeFetch, limit) {
		return errWaitedTooLong
	}
	t.project.pool.extendCallTime(ctx, limit)
	return nil
}

// lockAndConfirm takes the write lock if a draft needs it for a fetch, and then confirms the function's reads.
func (t *transaction) lockAndConfirm(ctx context.Context) error {
	if t.tx == nil {
		return t.confirmReads(ctx)
	}
	if t.tx.Drafted() && t.fetchNeedsWriteLock() {
		if err := t.replaySteps(ctx); err != nil {
			return err
		}
	}
	return t.retryWithReplay(ctx, func() error { return t.confirmReads(ctx) })
}

// finish commits the changes of a function that has succeeded, and discards those of one that has thrown or has returned
// a worker's server error. A function also fails if it has ignored a failed kv operation, because its transaction would
// contain only part of what it intended. That failure, like any failure of finish itself, is in t.err.
//
// The result state is the state of the store that the client is to be given in encrypted form, or zero if there is none.
// The result confirmed says that the function's reads are confirmed, so the client may learn what the function has read.
func (t *transaction) finish(ctx context.Context, reply *wire.ReplyMessage, engineErr error) (state history.State, confirmed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	succeeded := engineErr == nil && t.err == nil && !t.current.isServerError(reply)
	if succeeded && t.onSuccess != nil {
		err := t.prepareToStoreReply(ctx, reply)
		succeeded = err == nil
	} else if succeeded && t.tx != nil {
		t.current.patterns.recordCall(t.function, t.changed, t.fetched.Load())
	}
	t.finished = true

	confirmed = t.commitOrConfirm(ctx, reply, succeeded)
	if t.tx == nil {
		return history.State{}, confirmed
	}
	t.tx.Rollback() // a failed store cannot be closed while a transaction is open
	if !confirmed {
		return history.State{}, false
	}

	t.current.store.confirmed.Store(new(time.Now()))
	if t.state == (history.State{}) && t.err == nil { // the store has no history yet
		return t.current.store.beginHistory(ctx), true
	}
	t.project.pool.terms.Confirmed(t.project.id, t.state)
	return t.state, true
}

// prepareToStoreReply makes sure that onSuccess has a transaction, and memory for storing the reply.
func (t *transaction) prepareToStoreReply(ctx context.Context, reply *wire.ReplyMessage) error {
	if err := t.ensureBegun(ctx); err != nil {
		return err
	}
	return t.recordError(t.reserveMemory(ctx, reply.Size()))
}

// commitOrConfirm commits the transaction of a run that has succeeded. For other runs it only confirms the reads, if the
// reply depends on them. The result says whether the client may learn what the function has read.
func (t *transaction) commitOrConfirm(ctx context.Context, reply *wire.ReplyMessage, succeeded bool) (confirmed bool) {
	if succeeded && t.tx != nil {
		err := t.retryWithReplay(ctx, func() error { return t.tryCommit(ctx, reply) })
		return t.recordError(err) == nil
	}
	if t.tx == nil && !t.optimistic && !t.current.mayBeOutdatedCopy() { // there is nothing to confirm
		return true
	}
	if t.err != nil && !dependsOnData(t.err) { // the reply will be an error that reveals no data, so no confirmation is needed
		return false
	}

	if t.tx != nil {
		t.tx.Rollback()
	}
	if err := t.confirmReads(ctx); err != nil {
		t.err = err
		return false
	}
	return true
}

// dependsOnData reports whether an error can result from the data that a function has read, and so could reveal it.
func dependsOnData(err error) bool {
	return errors.Is(err, persist.ErrTooLarge) || errors.Is(err, errKey) || errors.Is(err, errMemory)
}

// tryCommit makes one attempt to commit the transaction. If there is nothing to write, it only confirms the reads.
func (t *transaction) tryCommit(ctx context.Context, reply *wire.ReplyMessage) error {
	if !t.changed && t.onSuccess == nil {
		t.tx.Rollback()
		return errors.Join(ctx.Err(), t.tx.Err(), t.tx.Confirm(ctx))
	}
	if t.tx.Drafted() {
		if err := t.replaySteps(ctx); err != nil {
			return err
		}
	}

	next, err := t.completeChanges(ctx, reply)
	if err != nil {
		// The error may result from the changes of earlier calls. If those fail to commit, return their failure instead.
		t.tx.Rollback()
		return cmp.Or(t.tx.Confirm(ctx), err)
	}
	if err := t.tx.Commit(ctx); err != nil {
		return err
	}
	t.state = next
	return nil
}

// completeChanges makes the last changes and checks before a commit, and returns the state that the commit will create.
func (t *transaction) completeChanges(ctx context.Context, reply *wire.ReplyMessage) (history.State, error) {
	if t.onSuccess != nil {
		if err := t.onSuccess(t.tx, reply); err != nil {
			return history.State{}, err
		}
	}
	if err := t.checkKey(); err != nil {
		return history.State{}, err
	}
	return t.current.store.prepareCommit(ctx, t.tx)
}

// checkKey returns errAdopted if the project's key has changed since the function obtained it. Later calls could not
// decrypt what this one has encrypted with the previous key.
func (t *transaction) checkKey() error {
	if t.key.IsZero() {
		return nil
	}
	adopted, ok, err := t.tx.Get([]byte(records.KeyAdopted))
	if err != nil || !ok { // if no key was ever adopted, the key cannot have changed
		return err
	}
	if current, err := secret.New(adopted); err != nil || !current.Equal(t.key) {
		return errors.Join(errAdopted, err)
	}
	return nil
}

// release ends the transaction, and releases its memory.
func (t *transaction) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.finished = true
	if t.timer != nil {
		t.timer.Stop()
	}
	if t.tx != nil {
		t.tx.Rollback()
	}
	if t.reserved > 0 {
		t.current.store.settleMemory(t.reserved)
	}
}
