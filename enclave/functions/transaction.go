package functions

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// A call begins its transaction with the first kv operation, and with it the project's turn to write: then nobody on this host overtakes it.
// One that takes its time gives the turn on, and does its changes again in the end: see again.go.
const (
	turnTime  = 50 * time.Millisecond  // for which a call keeps the turn
	waitTurn  = 250 * time.Millisecond // for which one waits for it that may need none
	someRuns  = 2                      // of a call, after which nobody overtakes it,
	longRuns  = 100 * time.Millisecond // if they took so long
	manyRuns  = 20                     // or however short they were
	mostRedos = 100                    // of the same changes, before the function runs again
)

// habit is what a function has done so far. It decides how its next call begins, and no more.
type habit struct {
	reads  bool // it has ended without a change
	asks   bool // and after it had reached other servers
	writes bool
}

// habits are those of the functions of a deployment.
type habits struct {
	mu   sync.Mutex
	list map[string]habit
}

func (h *habits) of(function string) habit {
	h.mu.Lock()
	defer h.mu.Unlock()
	is := h.list[function]
	is.reads, is.asks = is.reads && !is.writes, is.asks && !is.writes
	return is
}

func (h *habits) note(function string, wrote, asked bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.list == nil {
		h.list = map[string]habit{}
	}
	is := h.list[function]
	h.list[function] = habit{is.reads || !wrote, is.asks || !wrote && asked, is.writes || wrote}
}

// invocation is what one running call reaches: the engine's Host. Its transaction begins with the first kv operation, and ends with the call.
type invocation struct {
	project  *project
	store    *persist.Map
	current  *deployed
	function string
	caller   engine.Caller
	came     persist.Instant // see task
	out      func() *egress.Call
	last     bool // it was overtaken so often that it has to win now
	claim    *claim

	reached atomic.Bool // it may have reached other servers
	waits   bool        // it has given up its turn to run

	mu       sync.Mutex // guards the rest: beside the call, a timer and its requests to servers use it
	tx       *persist.Tx
	timer    *time.Timer
	over     bool
	bytes    int64      // of the budget, for what the transaction holds
	key      secret.Key // of the project, if the call has asked for it
	changed  bool       // the transaction has changes
	honoured bool       // it has waited for another call's claim
	state    stateID    // of the data that the call has seen or made
	err      error      // the first error of a kv operation or the key, untold to the script
	steps    steps
}

// begin starts the transaction and checks under it that the code is still the one in force. The caller holds i.mu.
func (i *invocation) begin(ctx context.Context) (*persist.Tx, error) {
	if i.tx != nil {
		return i.tx, nil
	}
	if i.current.settings.Data == DataNone {
		wishesOf(ctx).kv.Store(true)
		return nil, i.note(errNoData)
	}
	tx, err := i.fresh(ctx, i.open)
	if err != nil {
		return nil, i.note(err)
	}
	i.tx = tx
	if err := i.current.inForce(tx); err != nil {
		tx.Rollback() // new code does not wait until the old call ends
		return nil, i.note(err)
	}
	if !tx.Drafted() && !i.last {
		i.timer = time.AfterFunc(turnTime, i.yield)
	}
	i.state, err = i.project.look(tx)
	return tx, i.note(err)
}

// open begins a transaction, with the turn to write unless that seems to be for nothing.
func (i *invocation) open(ctx context.Context) (*persist.Tx, error) {
	is := i.current.habits.of(i.function)
	// Another server may have told the call of later changes. And a writer that asks one cannot run again if its data turn out to be old.
	if !i.reached.Load() && (is.reads || len(i.current.settings.Fetch) == 0) {
		ctx = persist.Since(ctx, i.came)
	}
	switch {
	case i.claim != nil: // others wait for this call without a turn
		return i.store.Draft(ctx, 0)
	case i.last || i.reached.Load() && !is.asks:
		return i.store.Begin(ctx)
	case is.reads:
		return i.store.Draft(ctx, 0)
	case is.writes:
		return i.store.Begin(ctx)
	}
	return i.store.Draft(ctx, waitTurn)
}

// fresh begins a transaction when all that has expired is gone for good, also if somebody turns the clock back. What expires later the call
// still sees: its data do not change under it.
func (i *invocation) fresh(ctx context.Context, open func(context.Context) (*persist.Tx, error)) (*persist.Tx, error) {
	now := i.Now()
	tx, err := open(ctx)
	if err != nil || !expired(tx, now) {
		return tx, err
	}
	tx.Rollback()
	swept, err := i.project.sweep(ctx, i.store, now)
	if swept {
		i.project.mu.Lock()
		_ = i.project.settle(i.store, 0)
		i.project.mu.Unlock()
	}
	if err != nil {
		return nil, err
	}
	return open(ctx)
}

// yield lets others write while the call computes.
func (i *invocation) yield() {
	if !i.mu.TryLock() { // it does not compute
		time.AfterFunc(turnTime, i.yield)
		return
	}
	defer i.mu.Unlock()
	if !i.over && !i.reached.Load() {
		i.tx.Yield()
	}
}

// reach is for a call that is about to ask another server. It cannot run again afterwards. So nobody on this host may change what it has read,
// unless the function has never written anything after such a question.
func (i *invocation) reach(ctx context.Context) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	switch {
	case i.over:
		return context.Canceled
	case i.err != nil:
		return i.err
	case i.tx != nil && i.tx.Drafted() && !i.reached.Load() && !i.current.habits.of(i.function).asks:
		if err := i.redo(ctx); err != nil {
			return i.note(err)
		}
	}
	i.reached.Store(true)
	return nil
}

// commit makes the call's changes durable. A function that met a failed kv
// operation and went on as if nothing had happened still fails: its transaction
// would hold half of what it meant.
func (i *invocation) commit(ctx context.Context) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.err != nil || i.tx == nil {
		return i.err
	}
	i.over = true
	if i.steps.end == nil {
		i.current.habits.note(i.function, i.changed, i.reached.Load())
	}
	if i.changed {
		return i.note(i.conclude(ctx))
	}
	defer i.tx.Rollback()
	return i.note(errors.Join(ctx.Err(), i.tx.Err()))
}

// conclude commits the changes, which make a new state. Where somebody else was first, it does them again.
func (i *invocation) conclude(ctx context.Context) error {
	for try := 0; ; try++ {
		if try > 0 || i.tx.Drafted() {
			if err := i.redo(ctx); err != nil {
				return err
			}
		}
		if i.honour(ctx) {
			continue
		}
		err := i.write(ctx)
		if !i.project.host.rivals(err) || try == mostRedos {
			return err
		}
		i.project.host.lately.overtaken(i.project.id)
		if err := pause(ctx, try); err != nil {
			return err
		}
	}
}

// write commits the transaction, which has the turn.
func (i *invocation) write(ctx context.Context) error {
	if err := i.keepsKey(); err != nil {
		return err
	}
	if err := i.claim.end(i.tx); err != nil {
		return err
	}
	if err := i.project.fits(ctx, i.store, i.tx); err != nil {
		return err
	}
	terms := i.project.host.terms
	next, err := terms.next(ctx, i.project.id, i.store, i.tx)
	if err != nil {
		return err
	}
	if err := i.tx.Commit(ctx); err != nil {
		return err
	}
	terms.note(i.project.id, next, true)
	i.state = next
	return nil
}

// keepsKey refuses to store what later calls cannot decrypt.
func (i *invocation) keepsKey() error {
	if i.key.IsZero() {
		return nil
	}
	adopted, ok, err := i.tx.Get([]byte(keyAdopted))
	if err != nil || !ok {
		return err
	}
	if now, err := secret.New(adopted); err != nil || !now.Equal(i.key) {
		return errors.Join(errAdopted, err)
	}
	return nil
}

// seen returns the state of the data that a call has seen which is over: none if it has not looked.
func (i *invocation) seen(ctx context.Context) stateID {
	if i.tx != nil && i.err == nil && i.state == (stateID{}) {
		return i.project.begin(ctx, i.store)
	}
	return i.state
}

// close adds to the transaction what comes of the call.
func (i *invocation) close(ctx context.Context, reply *wire.ReplyMessage, end func(*persist.Tx, *wire.ReplyMessage) error) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.err != nil {
		return i.err
	}
	tx, err := i.begin(ctx)
	if err != nil {
		return err
	}
	if err := i.take(ctx, reply.Size()); err != nil {
		return err
	}
	i.changed = true
	i.steps.end = func(tx *persist.Tx) error { return end(tx, reply) }
	return i.note(i.steps.end(tx))
}

// rollback ends the transaction. Nothing uses the invocation afterwards but the call itself.
func (i *invocation) rollback() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.over = true
	if i.timer != nil {
		i.timer.Stop()
	}
	if i.tx != nil {
		i.tx.Rollback()
	}
}

// end rolls back what was not committed and settles the bytes.
func (i *invocation) end() {
	i.rollback()
	if i.bytes == 0 {
		return
	}
	i.project.mu.Lock()
	defer i.project.mu.Unlock()
	i.project.host.budget.Release(i.project.settle(i.store, i.bytes))
}
