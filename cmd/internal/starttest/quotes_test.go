//go:build linux

package starttest

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// countingNetwork counts the connections to some addresses.
type countingNetwork struct {
	addresses   []string
	connections atomic.Int64
}

func (*countingNetwork) Listen(address string) (net.Listener, error) {
	return net.Listen("tcp", address)
}

func (n *countingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if slices.Contains(n.addresses, address) {
		n.connections.Add(1)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// The test replaces the network of the whole process, so it must not be parallel.
func TestEveryStartNeedsOneQuoteAndOneConnection(t *testing.T) {
	testtier.Long(t)
	s, _ := newHealthySite(t, "b", "c")
	network := &countingNetwork{addresses: s.file.Endpoints}
	defer tcp.Replace(network)()
	var quotes atomic.Int64
	s.onQuote = func() {
		quotes.Add(1)
		time.Sleep(time.Second) // as on TDX
	}
	for name, start := range workloads {
		if err := start(t.Context(), s); err != nil {
			t.Fatalf("%s: %v\n%s", name, err, s.log)
		}
		gotQuotes, gotConnections := quotes.Swap(0), network.connections.Swap(0)
		t.Logf("%s: quotes %d, connections %d", name, gotQuotes, gotConnections)
		if gotQuotes != 1 || gotConnections != 1 {
			t.Errorf("%s: want one quote and one connection", name)
		}
	}
}
