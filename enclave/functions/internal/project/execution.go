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
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// A function is rerun if other calls have changed the data that it read. Its last run holds the write lock until the
// end, so that no other call can change the data again. A run is the last one if maxRuns runs have preceded it, or if at
// least maxSlowRuns runs have preceded it and slowRunsTime has passed since the start.
const (
	maxRuns      = 20
	maxSlowRuns  = 2
	slowRunsTime = 100 * time.Millisecond
)

// execution is the state that all runs of a function share, for one call or one attempt at a job.
type execution struct {
	project  *Project
	current  *deployed
	function string
	args     []byte
	caller   engine.Caller
	running  *status.Running
	// arrived is when the call arrived. The run must see all commits before that instant, or all commits if it is zero.
	arrived persist.Instant
	// optimistic says that the call has skipped the check whether its deployment (e.current) is still the newest.
	optimistic bool
	// onSuccess, if not nil, adds further changes to the transaction of a function that has succeeded.
	onSuccess func(*persist.Tx, *wire.ReplyMessage) error

	usage engine.Usage
	// needsRestart says that an optimistic call may have used outdated state, and has had no effect.
	needsRestart        bool
	triedKV, triedFetch atomic.Bool
	waited              atomic.Int64 // the total waiting time in nanoseconds; see beginWait
}

// beginWait starts a wait for other calls or for the store, and returns a function that ends it. The wait does not count
// against the function's time limit.
func (e *execution) beginWait(ctx context.Context) (end func()) {
	began := time.Now()
	resumeDeadline := engineapi.StopDeadline(ctx)
	return func() {
		e.waited.Add(int64(time.Since(began)))
		resumeDeadline()
	}
}

// run runs the function, and reruns it for as long as it conflicts with other calls.
func (e *execution) run(ctx context.Context) *wire.ReplyMessage {
	start := time.Now()
	for runs := 0; ; runs++ {
		e.running.Waits.Store(runs == 0) // only the wait before the first run is reported as waiting
		endWait := e.beginWait(ctx)
		err := e.project.pool.callSlots.Wait(ctx, e.project)
		endWait()
		e.running.Waits.Store(false)
		if err != nil {
			return wire.ReplyOf(wire.Refuse(wire.CodeDeadline, "the call timed out waiting for other calls to the project"))
		}

		lastRun := runs >= maxRuns || (runs >= maxSlowRuns && time.Since(start) >= slowRunsTime)
		reply, again := e.runOnce(ctx, lastRun)
		if !again || ctx.Err() != nil {
			return reply
		}
		e.arrived = persist.Instant{} // the rerun must see all commits
	}
}

// runOnce runs the function once, and reports whether it has to run again. The caller must have acquired a slot of
// Pool.callSlots, which runOnce releases.
func (e *execution) runOnce(ctx context.Context, lastRun bool) (reply *wire.ReplyMessage, again bool) {
	inv := &invocation{transaction: transaction{execution: e, lastRun: lastRun}}
	if e.current.egress != nil {
		inv.egressCall = sync.OnceValue(e.current.egress.Call)
	}
	defer inv.release()
	defer inv.releaseSlot()
	result, err := e.current.program.Call(ctx, e.function, e.args, inv)
	inv.releaseSlot() // the next call can run while this one waits for its commit
	e.usage = result.Usage
	reply = &wire.ReplyMessage{Value: result.Value, Logs: logsOf(result.Logs), Truncated: result.LogsTruncated}

	state, confirmed := inv.finish(ctx, reply, err)
	if err != nil || inv.err != nil {
		failed := wire.ReplyOf(e.failureRefusal(inv, err))
		failed.Logs = nil
		failed.Truncated = false
		if confirmed { // the logs can reveal what the function has read
			failed.Logs = reply.Logs
			failed.Truncated = reply.Truncated
		}
		reply = failed
	}
	reply.State = e.project.pool.Marks.Seal(e.project.id, state)
	if inv.fetched.Load() { // a second run would repeat its requests to other servers
		if reply.Code != "" && inv.sent.Load() > 0 {
			noteFetched(reply)
		}
		return reply, false
	}
	e.needsRestart = e.optimistic && errors.Is(inv.err, errRedeployed)
	return reply, errors.Is(inv.err, errOvertaken) || inv.canReplay(inv.err)
}

// failureRefusal returns the refusal for a failed run. An error of the store or the keys (inv.err) takes precedence over
// engineErr, because the engine has seen only a generic error in its place.
func (e *execution) failureRefusal(inv *invocation, engineErr error) *wire.CallError {
	p := e.project
	err := inv.err
	cancelled := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	mayHaveCommitted := errors.Is(err, persist.ErrOutcome) || errors.Is(err, persist.ErrFailed)
	switch {
	case err == nil:
		return p.engineRefusal(engineErr)
	case cancelled && !mayHaveCommitted && !errors.Is(err, register.ErrUnchecked):
		return wire.Refuse(wire.CodeDeadline, "the call was cancelled while it waited for the project's data")
	case errors.Is(err, errKeyRetired), errors.Is(err, errKey) && errors.Is(err, workloadkeys.ErrRetired):
		return wire.Refuse(wire.CodeInternal, "the function requested a key version that is retired, or older than the project")
	case errors.Is(err, errKey) && !waitsForApprovers(err) && !needsRepair(err):
		p.warnOnError("a function could not get its key", err)
		return wire.Refuse(wire.CodeInternal, "the key cluster did not release the project's key; try again")
	}
	if e.current.store.mustReopen(err) {
		p.warnOnError("a failed store could not be closed", p.closeStore(e.current.store))
	}
	return p.refusalFor(err)
}

// noteFetched marks a refusal to say that the call has sent requests to other servers.
func noteFetched(refusal *wire.ReplyMessage) {
	refusal.Fetched = true
	if refusal.Code == wire.CodeBusy { // older clients assume that a call refused as busy has had no effect
		refusal.Code = wire.CodeStorage
		refusal.Message = "the call has stored nothing, but it has sent requests to other servers: " + strings.TrimSuffix(refusal.Message, "; try again")
	}
}

// recordMetrics counts the finished call in the metrics and the debug log. The untrusted host can read both, so
// duration and memory are rounded up.
func (e *execution) recordMetrics(code wire.CodeHash, outcome wire.Code) {
	pl := e.project.pool
	id := e.project.id
	took := e.running.End()
	pl.Calls.Called(outcome, took)
	pl.Calls.Ended(id, outcome)
	if pl.log.Enabled(context.Background(), slog.LevelDebug) {
		pl.log.Debug("call", "project", id.String(), "code_hash", code.String(),
			"milliseconds", wire.RoundUp(took.Milliseconds()), "memory", wire.RoundUp(int64(e.usage.Memory)))
	}
}
