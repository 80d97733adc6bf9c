package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/locale"
	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/tetratelabs/wazero/api"
)

// fuelSlice is the amount of fuel that a call gets at a time. The instrumented code uses up fuel as it runs, and calls the
// host when none is left. A slice lasts about a fifth of a millisecond. That is the precision of deadlines, and the interval
// at which short calls, Go's scheduler and its garbage collector get a chance to run.
const fuelSlice = 20_000

// callState is the Go side of one load or one call. Host functions get it from their context, never from the instance, so
// an idle instance has no reference to it.
type callState struct {
	ctx          context.Context
	in           *instance
	host         Host // nil while a bundle loads, which disables host calls
	limits       *Limits
	deadline     *deadline
	logs         logBuffer
	now          time.Time     // the last result of Host.Now; the epoch while a bundle loads
	clockSkip    time.Duration // how far timers have advanced the script's clock
	waited       time.Duration // time spent waiting for the network; it counts for timers, and st.now already includes it
	operations   int           // all calls of the host primitive
	hostCalls    int           // the calls that count against Limits.HostCalls
	hostBytes    int           // bytes that host calls have transferred
	inHost       bool          // a host function is running
	rejected     rejections
	haltErr      error       // why the instance was halted
	hostErr      error       // the first error of the Host
	refusalCause string      // why the last host call was refused
	fuelSlices   int64       // how many slices of fuel the call has received
	task         *cpuTask    // nil while the engine boots
	admission    *admission  // nil while the engine boots
	requests     *requestSet // nil before the first request
	completed    completion  // the network operation that opWait last reported
	codecs       codecs
	grew         bool // the call has exceeded the memory or the depth of a small call
	drewRandom   bool // the bundle drew random numbers while it was evaluated
	collator     locale.Collators
	legacy       legacyFlags
}

type stateKey struct{}

// stateOf returns the state of the running call. Every call into an instance must use a context that carries one.
func stateOf(ctx context.Context) *callState { return ctx.Value(stateKey{}).(*callState) }

// newState starts a call or, if host is nil, a load. The returned context carries the state to the host functions, and
// ends at the deadline. The caller must call the returned cancel function.
func newState(ctx context.Context, in *instance, host Host, l *Limits, timeLimit time.Duration) (*callState, context.Context, context.CancelFunc) {
	st := &callState{in: in, host: host, limits: l, now: time.Unix(0, 0)}
	st.logs.maxLines = l.LogLines
	st.logs.bytesLeft = l.LogBytes
	hostCtx, deadline, cancel := withDeadline(ctx, timeLimit)
	st.ctx = hostCtx
	st.deadline = deadline
	st.refreshClock()
	in.fuel.Set(fuelSlice)
	st.fuelSlices = 1
	return st, context.WithValue(hostCtx, stateKey{}, st), cancel
}

// scriptTime returns the time that the script sees.
func (st *callState) scriptTime() time.Time { return st.now.Add(st.clockSkip) }

// refreshClock reads the Host's clock.
func (st *callState) refreshClock() {
	if st.host != nil {
		st.now = st.host.Now().Truncate(time.Millisecond) // a finer clock would help timing side channels
	}
}

// enterHost records that a host function is running, and returns a function that clears the record. It halts the
// instance if host functions nest. Host functions call back into the JavaScript engine, so a nested one would reenter a
// wazero function, which is not allowed. Nesting should not occur, because those callbacks never run script code.
func (st *callState) enterHost() (leave func()) {
	if st.inHost {
		st.halt(ErrTrap)
	}
	st.inHost = true
	return func() { st.inHost = false }
}

// halt stops the instance from inside a host function, and does not return. It panics, and wazero recovers the panic at
// the outermost call and returns it as an error.
func (st *callState) halt(err error) {
	if st.haltErr == nil {
		st.haltErr = err
	}
	panic(st.haltErr)
}

// haltIfOverdue halts the instance if overdueError reports an error.
func (st *callState) haltIfOverdue() {
	if err := st.overdueError(); err != nil {
		st.halt(err)
	}
}

// overdueError returns an error if the engine is closing, the deadline has expired, or the caller has cancelled the call.
func (st *callState) overdueError() error {
	if st.in.engine.isClosing() {
		return ErrClosed
	}
	if st.deadline.expired() {
		return ErrDeadline
	}
	if err := st.ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	return nil
}

// yieldProcessor lets other calls use the processor if the scheduler requires that. The wait does not count against the
// call's time limit.
func (st *callState) yieldProcessor() {
	if st.task == nil || st.task.tryContinue() {
		return
	}
	restartTime := st.deadline.stopOwnTime()
	err := st.task.awaitProcessor(st.ctx)
	restartTime()
	if err != nil { // the context has ended, so this halts the call
		st.haltIfOverdue()
	}
}

// checkpoint halts the call if it is overdue, and yields to other calls. Long-running host functions must call it
// regularly.
func (st *callState) checkpoint() {
	st.haltIfOverdue()
	st.yieldProcessor()
}

// refuel is called by the instrumented code whenever its fuel is used up.
func refuel(ctx context.Context, _ api.Module, _ []uint64) {
	st := stateOf(ctx)
	st.checkStack()
	st.checkpoint()
	st.fuelSlices++
	st.in.fuel.Set(fuelSlice)
}

// trap is called by the instrumented code when it reaches the current limit of its stack, call depth or memory. If the
// call may have more, trap raises the limit and returns. Otherwise it halts the call or, for memory, lets memory.grow
// fail.
func trap(ctx context.Context, _ api.Module, stack []uint64) {
	st := stateOf(ctx)
	st.checkStack()
	switch meter.Trap(stack[0]) {
	case meter.TrapStack:
		if st.in.growStack() {
			return
		}
		st.halt(ErrStack)
	case meter.TrapDepth:
		if !st.in.isDeep() {
			st.becomeLarge() // deep native stacks can use as much memory as a large call
			st.in.allowDeepCalls()
			return
		}
		st.halt(ErrStack)
	case meter.TrapPages:
		if st.in.maxPages.Get() < uint64(st.limits.Memory/pageSize) {
			st.becomeLarge() // this also raises maxPages
		}
		return
	}
	st.halt(ErrTrap)
}

// chargeHostCall counts one host call that transfers n bytes. It reports false, and counts nothing, if that would
// exceed the call's limits.
func (st *callState) chargeHostCall(n int) bool {
	if st.hostCalls >= st.limits.HostCalls || n > st.limits.HostBytes-st.hostBytes {
		return false
	}
	st.hostCalls++
	st.hostBytes += n
	return true
}

func (st *callState) usage(start time.Time) Usage {
	return Usage{
		Fuel:      st.fuelSlices * fuelSlice,
		Memory:    int(st.in.pages.Get()) * pageSize,
		HostCalls: st.hostCalls,
		Duration:  time.Since(start),
	}
}
