// Package interrupt stops a process in two steps. The first signal asks it to finish its work. A second Ctrl+C ends it immediately.
package interrupt

import (
	"context"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

// Notice is the message to show while a process is still finishing its work after an interrupt.
const Notice = "stopping after the work in progress; press Ctrl+C again to exit immediately"

// gracePeriod is the time after the first interrupt during which further ones are ignored. One Ctrl+C can arrive twice, because
// programs such as sudo forward a signal that the terminal has also sent directly.
const gracePeriod = 500 * time.Millisecond

// exitCode is what shells report for a process that SIGINT has ended.
const exitCode = 130

// holdCount is the number of calls of Hold that have not been released.
var holdCount atomic.Int32

// Context is like [signal.NotifyContext]. If the process is still running shortly after an interrupt, Context calls onSlowStop
// once, and the next interrupt exits the process. SIGTERM never forces an exit, because supervisors have SIGKILL for that.
func Context(onSlowStop func(), signals ...os.Signal) (context.Context, context.CancelFunc) {
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	ctx, cancel := signal.NotifyContext(context.Background(), signals...)
	watching, stop := context.WithCancel(context.Background())
	go watchInterrupts(watching, interrupts, onSlowStop, func() { os.Exit(exitCode) })
	repeated, markRepeated := context.WithCancel(context.Background())
	stopAwaiting := context.AfterFunc(ctx, func() { awaitRepetition(watching, markRepeated) })
	return WithRepetition(ctx, repeated), func() {
		stopAwaiting()
		stop()
		signal.Stop(interrupts)
		cancel()
	}
}

// awaitRepetition calls mark if SIGTERM arrives after the grace period, and before ctx ends.
func awaitRepetition(ctx context.Context, mark func()) {
	if pause.For(ctx, gracePeriod) != nil {
		return
	}
	terminations := make(chan os.Signal, 1)
	signal.Notify(terminations, syscall.SIGTERM)
	defer signal.Stop(terminations)
	select {
	case <-ctx.Done():
	case <-terminations:
		mark()
	}
}

type repetitionKey struct{}

// WithRepetition returns a copy of ctx for which the end of repeated counts as a second request to stop.
func WithRepetition(ctx, repeated context.Context) context.Context {
	return context.WithValue(ctx, repetitionKey{}, repeated)
}

// AfterRepetition calls f once the request that has ended ctx is repeated. For a result of [Context], that is a further SIGTERM.
// It is for a long wait that a person may cut short.
func AfterRepetition(ctx context.Context, f func()) (stop func() bool) {
	repeated, ok := ctx.Value(repetitionKey{}).(context.Context)
	if !ok {
		repeated = context.Background()
	}
	return context.AfterFunc(repeated, f)
}

// Hold suspends that behaviour: interrupts that arrive before release is called lead neither to onSlowStop nor to an exit. It is
// for a process that forwards signals to a child.
func Hold() (release func()) {
	holdCount.Add(1)
	return func() { holdCount.Add(-1) }
}

func watchInterrupts(ctx context.Context, interrupts <-chan os.Signal, onSlowStop, exit func()) {
	var graceEnds <-chan time.Time
	armed := false // the grace period is over, so the next interrupt exits
	for {
		select {
		case <-ctx.Done():
			return
		case <-graceEnds:
			armed = true
			onSlowStop()
		case <-interrupts:
			switch {
			case holdCount.Load() > 0:
				// The caller of Hold handles the interrupt.
			case armed:
				exit()
			case graceEnds == nil:
				graceEnds = time.After(gracePeriod)
			}
		}
	}
}
