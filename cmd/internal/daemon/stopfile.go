package daemon

import (
	"context"
	"os"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

// Under EGo, a file beside the configuration takes the place of SIGTERM. Only the host can create it, and the host can end
// the process anyway. No route of the management API writes a file of this name.
const (
	stopFileName     = "stop.once"
	stopFileInterval = 250 * time.Millisecond
)

// withStopFile returns a context that also ends when a file appears. It deletes that file.
func withStopFile(ctx context.Context, file string) (context.Context, context.CancelFunc) {
	_ = os.Remove(file) // a file that exists already was meant for an earlier process
	ctx, cancel := context.WithCancel(ctx)
	go func() { // not awaited, because the disk may hang
		for pause.For(ctx, stopFileInterval) == nil {
			if os.Remove(file) == nil {
				cancel()
			}
		}
	}()
	return ctx, cancel
}
