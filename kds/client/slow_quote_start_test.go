package client

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
)

// The time that a workload's own quote takes does not count against a healthy node, so a start opens one connection.
func TestSlowFirstQuoteOpensOneConnection(t *testing.T) {
	inSite(t, func(s *site) {
		for _, addr := range threeNodes {
			s.startNode(addr)
		}
		defer time.Sleep(time.Minute) // other handshakes end
		c := s.newClient(threeNodes, func(c *Config) {
			quote, first := c.Attest, sync.OnceFunc(func() { time.Sleep(1100 * time.Millisecond) }) // as on TDX
			c.NoMembers = true
			c.Attest = func(ctx context.Context, data [64]byte) (ratls.Evidence, error) {
				first()
				return quote(ctx, data)
			}
		})
		for range 2 {
			if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
				s.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		if dialed := s.net.dialledAddresses(); len(dialed) != 1 {
			s.Errorf("a start with three healthy nodes has dialed %v, want one node", dialed)
		}
	})
}
