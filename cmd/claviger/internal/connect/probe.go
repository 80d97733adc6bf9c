package connect

import (
	"context"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/tcp"
)

// probeDelay is how long WhileOpen waits before it probes the address. A healthy node responds sooner.
const probeDelay = time.Second / 2

// WhileOpen returns a context that is canceled if, after a short delay, the address refuses connections. A client normally
// retries such an address until its timeout, because the node may be about to start. A command that only reports the
// cluster's current state need not wait for that.
func WhileOpen(ctx context.Context, address string) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		if pause.For(ctx, probeDelay) != nil {
			return
		}
		conn, err := new(tcp.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			conn.Close()
		} else if cli.IsConnectionRefused(err) {
			cancel()
		}
	}()
	return ctx, cancel
}
