package connect

import (
	"context"
	"net"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/pause"
)

// closedAfter is longer than a node takes to answer that is well.
const closedAfter = time.Second / 2

// WhileOpen returns a context that ends when nobody listens at an address. A client tries such an address again until its time is over,
// because the node may be about to start. Who wants to know how a cluster is now need not wait for that.
func WhileOpen(ctx context.Context, address string) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		if pause.For(ctx, closedAfter) != nil {
			return
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			conn.Close()
		} else if cli.IsConnectionRefused(err) {
			cancel()
		}
	}()
	return ctx, cancel
}
