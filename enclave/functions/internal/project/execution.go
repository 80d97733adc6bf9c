package project

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// A run that others have overtaken is followed by another one. The last run keeps the turn to write, so that it cannot be overtaken.
const (
	someRuns = 2                      // after which the next run is the last,
	longRuns = 100 * time.Millisecond // if they took so long
	manyRuns = 20                     // or however short they were
)

// execution is a function that is about to run, for a call or a job.
type execution struct {
	project  *Project
	current  *deployed
	function string
	args     []byte
	caller   engine.Caller
	running  *status.Running
	came     persist.Instant // the first run must see all commits from before; zero for all
	guessed  bool            // no look has shown that current is in force
	// end adds to the transaction of a function that has succeeded. It may be nil.
	end func(*persist.Tx, *wire.ReplyMessage) error

	usage               engine.Usage
	outdated            bool // the guess may be wrong, and the function has had no effect
	triedKV, triedFetch atomic.Bool
	waited              atomic.Int64 // nanoseconds; see beginWait
}

// beginWait marks a wait for other calls or for the store. That time is not the function's own.
func (e *execution) beginWait(ctx context.Context) (end func()) {
	began, start := time.Now(), engineapi.StopDeadline(ctx)
	return func() {
		e.waited.Add(int64(time.Since(began)))
		start()
	}
}

// run runs the function until no other call has overtaken it.
func (e *execution) run(ctx context.Context) *wire.ReplyMessage {
	for runs, start := 0, time.Now(); ; runs++ {
		e.running.Waits.Store(runs == 0)
		endWait := e.beginWait(ctx)
		err := e.project.pool.running.Wait(ctx, e.project)
		endWait()
		if e.running.Waits.Store(false); err != nil {
			return wire.ReplyOf(wire.Refuse(wire.CodeDeadline, "the call timed out waiting for other calls to the project"))
		}
		reply, again := e.runOnce(ctx, runs >= manyRuns || (runs >= someRuns && time.Since(start) >= longRuns))
		if !again || ctx.Err() != nil {
			return reply
		}
		e.came = persist.Instant{}
	}
}

// runOnce needs a place among the running calls, and gives it back.
func (e *execution) runOnce(ctx context.Context, last bool) (reply *wire.ReplyMessage, again bool) {
	inv := &invocation{transaction: transaction{execution: e, last: last}}
	if e.current.way != nil {
		inv.out = sync.OnceValue(e.current.way.Call)
	}
	defer inv.release()
	defer inv.leave()
	result, err := e.current.program.Call(ctx, e.function, e.args, inv)
	inv.leave() // the next call runs while this one waits for its commit
	e.usage = result.Usage
	reply = &wire.ReplyMessage{Value: result.Value, Logs: logsOf(result.Logs), Truncated: result.LogsTruncated}

	state, confirmed := inv.finish(ctx, reply, err)
	if err != nil || inv.err != nil {
		failed := wire.ReplyOf(e.failure(inv, err))
		if failed.Logs, failed.Truncated = nil, false; confirmed { // logs can tell what the function has read
			failed.Logs, failed.Truncated = reply.Logs, reply.Truncated
		}
		reply = failed
	}
	reply.State = e.project.pool.Marks.Seal(e.project.id, state)
	if inv.fetched.Load() { // other servers would hear of a second run
		if reply.Code != "" && inv.sent.Load() > 0 {
			noteFetched(reply)
		}
		return reply, false
	}
	e.outdated = e.guessed && errors.Is(inv.err, errRedeployed)
	return reply, errors.Is(inv.err, errOvertaken) || inv.mayRedo(inv.err)
}

// failure is the refusal for a run that has failed.
func (e *execution) failure(inv *invocation, thrown error) (refused *wire.CallError) {
	p, err := e.project, inv.err // it stands behind the engine's generic error
	late := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case err == nil:
		refused = p.engineRefusal(thrown)
	case late && !errors.Is(err, persist.ErrOutcome) && !errors.Is(err, persist.ErrFailed): // or the changes may be there
		refused = wire.Refuse(wire.CodeDeadline, "the call was cancelled while it waited for the project's data")
	case errors.Is(err, errKeyRetired), errors.Is(err, errKey) && errors.Is(err, workloadkeys.ErrRetired):
		refused = wire.Refuse(wire.CodeInternal, "the function requested a key version that is retired, or older than the project")
	case errors.Is(err, errKey) && !waitsForApprovers(err) && !needsRepair(err):
		p.warn("a function could not get its key", err)
		refused = wire.Refuse(wire.CodeInternal, "the key cluster did not release the project's key; try again")
	default:
		if e.current.store.stopped(err) {
			p.warn("a failed store could not be closed", p.closeStore(e.current.store))
		}
		refused = p.refusal(err)
	}
	return refused
}

// noteFetched adds to a refusal that the call has sent requests to other servers.
func noteFetched(refusal *wire.ReplyMessage) {
	if refusal.Fetched = true; refusal.Code == wire.CodeBusy { // older clients take busy for "nothing has happened"
		refusal.Code = wire.CodeStorage
		refusal.Message = "the call has stored nothing, but it has sent requests to other servers: " + strings.TrimSuffix(refusal.Message, "; try again")
	}
}

// account tells the machine's host what ran and what it cost, rounded up.
func (e *execution) account(code wire.CodeHash, outcome wire.Code) {
	pl, id, took := e.project.pool, e.project.id, e.running.End()
	pl.Calls.Called(outcome, took)
	pl.Calls.Ended(id, outcome)
	if pl.log.Enabled(context.Background(), slog.LevelDebug) {
		pl.log.Debug("call", "project", id.String(), "code_hash", code.String(), "milliseconds", wire.RoundUp(took.Milliseconds()), "memory", wire.RoundUp(int64(e.usage.Memory)))
	}
}
