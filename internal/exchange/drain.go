package exchange

import (
	"context"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

const (
	// DrainSpacing is a key node's argument for DrainSlowly: 200 connections a second.
	DrainSpacing = 5 * time.Millisecond
	maxDrainTime = 20 * time.Second
)

// DrainSlowly prepares for Shutdown, which must follow. It stops accepting connections, and sends the clients of framed connections
// elsewhere one by one, so that their handshakes do not reach the other servers together. Each is served until it is told to leave.
//
// It leaves one second's worth of connections to Shutdown, so it returns at once if there are few. It shortens the spacing as needed
// to finish in 20 seconds, and returns early if ctx ends.
func (s *Server) DrainSlowly(ctx context.Context, spacing time.Duration) {
	open := s.stopAccepting()
	paced := len(open) - int(time.Second/spacing)
	if paced <= 0 {
		return
	}
	// With a context that has ended, this closes the listeners, and does not wait for plain HTTP requests.
	ended, cancel := context.WithCancel(ctx)
	cancel()
	_ = s.http.Shutdown(ended)

	spacing = min(spacing, maxDrainTime/time.Duration(paced))
	next := time.Now()
	for _, c := range open[:paced] {
		if c.ctx.Err() != nil { // the client has left by itself
			continue
		}
		go c.drain()
		next = next.Add(spacing)
		if pause.For(ctx, time.Until(next)) != nil {
			return
		}
	}
}
