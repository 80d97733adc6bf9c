package apptest

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
)

// A running app waits for the cluster at the addresses that it started with. So LoseCluster must keep the ports reserved, and RecoverCluster
// must reuse them.
func TestLostClusterKeepsItsPorts(t *testing.T) {
	t.Parallel()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	mustSucceed(t, err)
	defer server.Close()
	site := New(t)
	before := site.kds.Endpoints()
	site.LoseCluster()

	// Another program tries to open connections from the node's ports.
	place := site.lostCluster.Nodes[site.nodeSlots[0]]
	for _, address := range []string{place.Peer, place.API} {
		dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))}
		conn, err := dialer.Dial("tcp", server.Addr().String())
		if err == nil {
			defer conn.Close()
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("connecting from %s: %v, want EADDRINUSE", address, err)
		}
	}

	site.RecoverCluster()
	if after := site.kds.Endpoints(); !slices.Equal(after, before) {
		t.Errorf("the cluster has moved from %v to %v", before, after)
	}
}
