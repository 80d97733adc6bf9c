package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine/locale"
	"github.com/claviger/claviger/enclave/functions/engine/meter"
	"github.com/tetratelabs/wazero/api"
)

// fuelSlice is how much fuel is handed out at a time: about a fifth of a millisecond of work, so deadlines are kept to that, and
// short calls, Go's scheduler and its collector get a turn as often.
const fuelSlice = 20_000

// state is what one load or one call owns on the Go side. Host functions find it through their context, never through
// the instance: an instance at rest has none.
type state struct {
	ctx      context.Context
	in       *instance
	host     Host // nil while a bundle loads: host calls are off
	limits   *Limits
	deadline *deadline
	logs     logBuffer
	now      time.Time     // as the host last said; the epoch while a bundle loads
	ahead    time.Duration // how far timers moved the script's clock
	slept    time.Duration // how long it waited for what is outside; Date has it already
	calls    int
	moved    int // bytes moved by host calls
	inHost   bool
	rejected rejections
	stop     error  // why the instance was halted
	hostErr  error  // the first error of the host
	cause    string // of the last refusal of a host call
	slices   int64
	turn     *turn
	place    *place   // that the call has among those that run
	out      *outside // nil before the first request
	ended    answer   // what wait has announced
	codecs   codecs
	grew     bool // the call has taken more than a small one may
	drawn    bool // the bundle that is evaluated has drawn random numbers
	collator locale.Collators
	past     past
}

type stateKey struct{}

// stateOf returns the state of the running call. Every entry into an instance carries one.
func stateOf(ctx context.Context) *state { return ctx.Value(stateKey{}).(*state) }

// newState starts a load (host nil) or a call. The returned context carries it into the host functions and ends at the
// deadline; cancel must be called.
func newState(ctx context.Context, in *instance, host Host, l *Limits, limit time.Duration) (*state, context.Context, context.CancelFunc) {
	st := &state{in: in, host: host, limits: l, now: time.Unix(0, 0)}
	st.logs.maxLines, st.logs.bytesLeft = l.LogLines, l.LogBytes
	hostCtx, deadline, cancel := withDeadline(ctx, limit)
	st.ctx, st.deadline = hostCtx, deadline
	st.tick()
	in.fuel.Set(fuelSlice)
	st.slices = 1
	return st, context.WithValue(hostCtx, stateKey{}, st), cancel
}

func (st *state) clock() time.Time { return st.now.Add(st.ahead) }

func (st *state) tick() {
	if st.host != nil {
		st.now = st.host.Now().Truncate(time.Millisecond) // a finer clock would be a stopwatch for side channels
	}
}

// enterHost marks that a host function runs, and returns what ends it. Host functions call back into the engine, and a
// second one inside would enter a wazero function twice; nothing that they call runs script code.
func (st *state) enterHost() (leave func()) {
	if st.inHost {
		st.halt(ErrTrap)
	}
	st.inHost = true
	return func() { st.inHost = false }
}

// halt stops the instance from inside a host function: wazero recovers the panic at the outermost call and returns it.
func (st *state) halt(err error) {
	if st.stop == nil {
		st.stop = err
	}
	panic(st.stop)
}

// check halts the instance when its time is over or the caller went away.
func (st *state) check() {
	if err := st.overdue(); err != nil {
		st.halt(err)
	}
}

func (st *state) overdue() error {
	if st.in.engine.closing() {
		return ErrClosed
	}
	if st.deadline.over() {
		return ErrDeadline
	}
	if err := st.ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	return nil
}

// next lets other calls use the processor.
func (st *state) next() {
	if st.turn == nil || st.turn.stay() {
		return
	}
	start := st.deadline.stop()
	err := st.turn.wait(st.ctx)
	start()
	if err != nil {
		st.check()
	}
}

// pause is for host functions that work long: it gives way to other calls, and ends this one when its time is over.
func (st *state) pause() {
	st.check()
	st.next()
}

// refuel is called by the instrumented code whenever its fuel is used up.
func refuel(ctx context.Context, _ api.Module, _ []uint64) {
	st := stateOf(ctx)
	st.checkStack()
	st.pause()
	st.slices++
	st.in.fuel.Set(fuelSlice)
}

// trap is called by the instrumented code when a stack limit is exceeded.
func trap(ctx context.Context, _ api.Module, stack []uint64) {
	st := stateOf(ctx)
	st.checkStack()
	switch meter.Trap(stack[0]) {
	case meter.TrapStack:
		if st.in.deepen() {
			return
		}
		st.halt(ErrStack)
	case meter.TrapDepth:
		if !st.in.deep() {
			st.enlarge() // the native stacks take as much as memory may
			st.in.nest()
			return
		}
		st.halt(ErrStack)
	case meter.TrapPages:
		if st.in.maxPages.Get() < uint64(st.limits.Memory/pageSize) {
			st.enlarge()
		}
		return
	}
	st.halt(ErrTrap)
}

// charge accounts for one host call that moves n bytes; false means that the call is over its limits.
func (st *state) charge(n int) bool {
	if st.calls >= st.limits.HostCalls || n > st.limits.HostBytes-st.moved {
		return false
	}
	st.calls++
	st.moved += n
	return true
}

func (st *state) usage(start time.Time) Usage {
	return Usage{
		Fuel:      st.slices * fuelSlice,
		Memory:    int(st.in.pages.Get()) * pageSize,
		HostCalls: st.calls,
		Duration:  time.Since(start),
	}
}
