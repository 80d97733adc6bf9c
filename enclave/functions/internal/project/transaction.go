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

// A call's transaction begins with its first kv operation, and takes the project's turn to write. It sees the changes of the calls before it,
// whose commit may still be under way. A call that takes long passes the turn on, and does its steps again in the end.
const (
	turnTime  = 50 * time.Millisecond  // for which a call keeps the turn
	waitTurn  = 250 * time.Millisecond // for which a call waits for the turn if it may need none
	mostRedos = 100                    // of the same steps, before the function runs again
	// waitBeforeFetch is how long a call may have waited when it first asks another server, unless its time limit is longer.
	waitBeforeFetch = 25 * time.Second
)

var (
	errNoData    = errors.New("functions: the project has no storage")
	errOvertaken = errors.New("functions: other calls changed the project's data first")
	errWaited    = errors.New("functions: the call timed out waiting for other calls to the project, and has sent no request")
	// errAdopted says that the project got the key of another runtime after the call had asked for the one before.
	errAdopted = errors.New("functions: the project's key has changed")
)

// transaction is the data of one run of a function.
type transaction struct {
	*execution
	last    bool         // it keeps the turn to its end
	fetched atomic.Bool  // it may have reached other servers
	sent    atomic.Int64 // requests that Reach has allowed, without those that have failed before they had a connection

	mu       sync.Mutex // guards the rest. A timer and the run's requests to servers use it, too
	tx       *persist.Tx
	timer    *time.Timer
	over     bool
	reserved int64 // of the budget
	steps    steps
	changed  bool
	key      secret.Key    // of the project, if the function has asked for it
	state    history.State // that tx has begun on
	err      error         // the first error of the store or the keys. The script gets a generic one
}

// note keeps the first error. The caller holds t.mu, like those of all methods that do not take it.
func (t *transaction) note(err error) error {
	t.err = cmp.Or(t.err, err)
	return err
}

// begin starts the transaction, unless it has begun.
func (t *transaction) begin(ctx context.Context) error {
	if t.tx != nil {
		return nil
	}
	if t.current.settings.Data == wire.DataNone {
		t.triedKV.Store(true)
		return t.note(errNoData)
	}
	defer t.beginWait(ctx)()
	habit := t.current.habits.of(t.function)
	patience := waitTurn
	switch {
	case t.last, habit.writes, t.fetched.Load() && t.fetchNeedsTurn():
		patience = forever
	case habit.reads:
		patience = 0
	}
	err := t.open(ctx, patience)
	if err == nil && t.fetched.Load() { // it cannot run again, so it must not read a state that may never come to be
		err = t.retry(ctx, func() error { return t.tx.Confirm(ctx) })
	}
	if err == nil && !t.tx.Drafted() && !t.last {
		t.timer = time.AfterFunc(turnTime, t.yield)
	}
	return t.note(err)
}

// forever is a patience without an end.
const forever = -1

// open sets t.tx. It waits for the turn as long as the patience says, and goes on with a draft otherwise. Expired entries are deleted first, so
// that they stay gone if the clock is turned back. The call still sees entries that expire later.
func (t *transaction) open(ctx context.Context, patience time.Duration) error {
	store, now := t.current.store, t.project.pool.clock()
	if !t.fetched.Load() { // another server may have told the call of later changes
		ctx = persist.Since(ctx, t.came)
	}
	tx, err := beginWithin(ctx, store, patience)
	if err == nil && records.Expired(tx, now) {
		tx.Rollback()
		_ = tx.Confirm(ctx) // the sweep finds only confirmed entries
		if err = store.sweep(ctx, now); err == nil {
			tx, err = beginWithin(ctx, store, patience)
		}
	}
	if err != nil {
		return err
	}
	t.tx = tx
	if err = t.checkInForce(tx); err == nil {
		t.state, err = history.Current(tx)
	}
	if err != nil {
		tx.Rollback() // new code must not wait until the old call ends
	}
	if errors.Is(err, errRedeployed) { // the commit of that deployment may still fail
		err = cmp.Or(tx.Confirm(ctx), err)
	}
	return err
}

func beginWithin(ctx context.Context, store *storage, patience time.Duration) (*persist.Tx, error) {
	if patience == forever {
		return store.BeginGrouped(ctx)
	}
	if patience > 0 {
		waiting, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		if tx, err := store.BeginGrouped(waiting); err == nil || waiting.Err() == nil {
			return tx, err
		}
	}
	return store.Draft(ctx, 0)
}

// checkInForce also checks the project's key and secrets after a guess, as the look before a call would have. Reach has done that before a fetch.
func (t *transaction) checkInForce(tx *persist.Tx) error {
	if !t.guessed || t.fetched.Load() {
		return t.current.checkInForce(tx)
	}
	same, err := t.current.same(tx)
	if err == nil && !same {
		err = errRedeployed
	}
	return err
}

// yield lets others write while the function computes.
func (t *transaction) yield() {
	if !t.mu.TryLock() { // it does not compute
		time.AfterFunc(turnTime, t.yield)
		return
	}
	defer t.mu.Unlock()
	if !t.over && !t.fetched.Load() {
		t.tx.Yield()
	}
}

// reserve takes memory for an entry of n bytes, until the run has ended.
func (t *transaction) reserve(ctx context.Context, n int) error {
	size := int64(len(t.current.place)+n) + entryBytes
	if err := t.project.pool.Reserve(ctx, size); err != nil {
		return err
	}
	t.reserved += size
	return nil
}

// do does a step for the first time, and remembers it.
func (t *transaction) do(ctx context.Context, s *step) (r stepResult, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.begin(ctx); err != nil {
		return r, err
	}
	if s.kind == stepPut { // all that is put counts until the run has ended, also if it replaces something
		if err := t.reserve(ctx, s.size()); err != nil {
			return r, t.note(err)
		}
	}
	if r, err = s.do(t.tx); err != nil {
		return stepResult{}, t.note(err)
	}
	s.answer, t.changed = r.hash, t.changed || r.changed
	if t.steps.needs(s) {
		t.steps.add(s, t.reserve(ctx, len(s.key)+len(s.after)+s.size()) == nil)
	}
	return r, nil
}

// redo begins anew with the turn to write, and does all steps again. It returns errOvertaken if the function would do something else now.
func (t *transaction) redo(ctx context.Context) error {
	if t.tx.Rollback(); t.steps.lost {
		return errOvertaken
	}
	if err := t.open(ctx, forever); err != nil {
		return err
	}
	for _, s := range t.steps.list {
		r, err := s.do(t.tx)
		if errors.Is(err, persist.ErrTooLarge) { // the function has had room, and has gone on
			return errOvertaken
		} else if err != nil {
			return err
		}
		if t.changed = t.changed || r.changed; r.hash != s.answer {
			return errOvertaken
		}
	}
	return nil
}

// mayRedo reports whether nothing has happened, because the state that the transaction began on is not the newest or never came to be.
func (t *transaction) mayRedo(err error) bool {
	return errors.Is(err, persist.ErrAborted) || lostToRival(t.project.site, err)
}

// retry calls attempt. While mayRedo, it does the steps again and makes another attempt.
func (t *transaction) retry(ctx context.Context, attempt func() error) error {
	err := attempt()
	for try := 0; try < mostRedos && t.mayRedo(err); try++ {
		if !errors.Is(err, persist.ErrAborted) {
			t.project.pool.Calls.Overtaken(t.project.id)
			if err := pause.Backoff(ctx, try); err != nil {
				return err
			}
		}
		if err = t.redo(ctx); t.current.store.stopped(err) { // the call whose commit has stopped the store reports that
			return errStoreStopped
		}
		if err == nil {
			err = attempt()
		}
	}
	return err
}

// confirm waits until all that the function has read is confirmed to be the newest state, the code in force included.
func (t *transaction) confirm(ctx context.Context) error {
	switch {
	case t.tx != nil:
		return t.tx.Confirm(ctx)
	case t.guessed:
		return t.current.store.View(persist.Since(ctx, t.came), t.checkInForce)
	}
	return nil
}

// fetchNeedsTurn is false only if the function is known to read and fetch, and has changed nothing yet. A job always writes its result.
func (t *transaction) fetchNeedsTurn() bool {
	return t.changed || t.end != nil || !t.current.habits.of(t.function).asks
}

// Reach comes before a request to another server. The function cannot run again afterwards. So the request waits until the state is confirmed,
// and the call keeps the turn.
func (t *transaction) Reach(ctx context.Context) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() {
		if err == nil {
			t.sent.Add(1)
		}
	}()
	switch {
	case t.over:
		return context.Canceled
	case t.err != nil, t.fetched.Load():
		return t.err
	}
	endWait := t.beginWait(ctx)
	if t.tx != nil && t.tx.Drafted() && t.fetchNeedsTurn() {
		err = t.redo(ctx)
	}
	if err == nil && t.tx != nil {
		err = t.retry(ctx, func() error { return t.confirm(ctx) })
	} else if err == nil {
		err = t.confirm(ctx)
	}
	endWait()
	limit := wire.WithDefaults(t.current.settings.Limits).Time
	if err == nil && time.Duration(t.waited.Load()) > max(waitBeforeFetch, limit) {
		err = errWaited
	} else if err == nil {
		t.project.pool.outlastQueue(ctx, limit)
	}
	t.fetched.Store(err == nil)
	return t.note(err)
}

// finish commits the changes of a function that has succeeded, and drops those of one that has thrown. A function also fails if it has met a failed
// kv operation and gone on, because its transaction would hold half of what it meant. The failure is in t.err.
//
// Confirmed says that the caller may learn what the function has read. State is for the caller's mark.
func (t *transaction) finish(ctx context.Context, reply *wire.ReplyMessage, thrown error) (state history.State, confirmed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	succeeded := thrown == nil && t.err == nil
	if succeeded && t.end != nil {
		succeeded = t.begin(ctx) == nil && t.note(t.reserve(ctx, reply.Size())) == nil
	} else if succeeded && t.tx != nil {
		t.current.habits.note(t.function, t.changed, t.fetched.Load())
	}
	t.over = true
	switch {
	case succeeded && t.tx != nil:
		confirmed = t.note(t.retry(ctx, func() error { return t.commit(ctx, reply) })) == nil
	case t.tx == nil && !t.guessed:
		confirmed = true
	case t.err == nil, errors.Is(t.err, persist.ErrTooLarge), errors.Is(t.err, errKey), errors.Is(t.err, errMemory): // these depend on the data
		if t.tx != nil {
			t.tx.Rollback()
		}
		if err := t.confirm(ctx); err != nil {
			t.err = err
		} else {
			confirmed = true
		}
	}
	if t.tx != nil {
		t.tx.Rollback() // a store that has stopped cannot be closed before
	}
	if !confirmed || t.tx == nil {
		return history.State{}, confirmed
	}
	t.current.store.confirmed.Store(new(time.Now()))
	if t.state == (history.State{}) && t.err == nil {
		return t.current.store.beginHistory(ctx), true
	}
	t.project.pool.terms.Confirmed(t.project.id, t.state)
	return t.state, true
}

// commit is one attempt to end the transaction well.
func (t *transaction) commit(ctx context.Context, reply *wire.ReplyMessage) (err error) {
	if !t.changed && t.end == nil {
		t.tx.Rollback()
		return errors.Join(ctx.Err(), t.tx.Err(), t.tx.Confirm(ctx))
	}
	if t.tx.Drafted() {
		if err := t.redo(ctx); err != nil {
			return err
		}
	}
	if t.end != nil {
		err = t.end(t.tx, reply)
	}
	if err == nil {
		err = t.checkKey()
	}
	var next history.State
	if err == nil {
		next, err = t.current.store.seal(ctx, t.tx)
	}
	if err != nil { // the refusal may come from changes whose commit fails
		t.tx.Rollback()
		return cmp.Or(t.tx.Confirm(ctx), err)
	}
	if err = t.tx.Commit(ctx); err == nil {
		t.state = next
	}
	return err
}

// checkKey refuses to store what later calls cannot decrypt.
func (t *transaction) checkKey() error {
	if t.key.IsZero() {
		return nil
	}
	adopted, ok, err := t.tx.Get([]byte(records.KeyAdopted))
	if err != nil || !ok {
		return err
	}
	if now, err := secret.New(adopted); err != nil || !now.Equal(t.key) {
		return errors.Join(errAdopted, err)
	}
	return nil
}

// release ends the transaction, and gives its memory back.
func (t *transaction) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.over = true
	if t.timer != nil {
		t.timer.Stop()
	}
	if t.tx != nil {
		t.tx.Rollback()
	}
	if t.reserved > 0 {
		t.current.store.settle(t.reserved)
	}
}
