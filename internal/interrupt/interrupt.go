// Package interrupt ends a process in two steps. The first signal asks it to finish its work. A second Ctrl+C ends it at once.
package interrupt

import (
	"context"
	"os"
	"os/signal"
	"sync/atomic"
	"time"
)

// Notice is for people who wait for a process to end.
const Notice = "stopping after the work in progress; press Ctrl+C again to exit immediately"

// grace is the time in which a second interrupt does not count. Programs such as sudo pass on a signal that the terminal has sent, too.
const grace = 500 * time.Millisecond

// exitCode is what shells report for a process that SIGINT has ended.
const exitCode = 130

var held atomic.Int32

// Context is [signal.NotifyContext]. If the process goes on after an interrupt, slow is called once, and a further interrupt ends the process.
// SIGTERM never ends it at once, because supervisors have SIGKILL for that.
func Context(slow func(), signals ...os.Signal) (context.Context, context.CancelFunc) {
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	ctx, cancel := signal.NotifyContext(context.Background(), signals...)
	watching, stop := context.WithCancel(context.Background())
	go watch(watching, interrupts, slow, func() { os.Exit(exitCode) })
	return ctx, func() {
		stop()
		signal.Stop(interrupts)
		cancel()
	}
}

// Hold leaves interrupts to the caller until release is called. It is for a process that passes signals on to a child.
func Hold() (release func()) {
	held.Add(1)
	return func() { held.Add(-1) }
}

func watch(ctx context.Context, interrupts <-chan os.Signal, slow, exit func()) {
	var graceEnds <-chan time.Time
	for armed := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-graceEnds:
			armed = true
			slow()
		case <-interrupts:
			switch {
			case held.Load() > 0:
			case armed:
				exit()
			case graceEnds == nil:
				graceEnds = time.After(grace)
			}
		}
	}
}
