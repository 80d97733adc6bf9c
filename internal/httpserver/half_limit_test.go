package httpserver

import (
	"log/slog"
	"net"
	"net/netip"
	"testing"
)

func TestIsAboveHalfLimit(t *testing.T) {
	other := netip.MustParseAddr("192.0.2.1")
	for name, c := range map[string]struct {
		bounds    Bounds
		roomConns int
		source    netip.Addr // of the second connection; the zero address is that of a pipe
		exempt    bool
		want      bool
	}{
		"half of each limit":            {Bounds{Conns: 4, PerSource: 4}, 4, netip.Addr{}, false, false},
		"all connections":               {Bounds{Conns: 3}, 4, other, false, true},
		"its own source":                {Bounds{Conns: 4, PerSource: 3}, 4, netip.Addr{}, true, true},
		"another source":                {Bounds{Conns: 4, PerSource: 3}, 4, other, false, false},
		"its room":                      {Bounds{Conns: 4}, 3, other, false, true},
		"a room that it is exempt from": {Bounds{Conns: 4}, 1, other, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			log := slog.New(slog.DiscardHandler)
			listener := c.bounds.newListener(nil, log)
			room := &Room{Conns: c.roomConns, Log: log}
			enter := func(source netip.Addr) *Guest {
				conn, _ := net.Pipe()
				listener.acquireSlot(source)
				return room.Enter(&limitedConn{Conn: conn, listener: listener, releaseSlot: func() {}})
			}
			guest := enter(netip.Addr{})
			if c.exempt {
				guest.Exempt()
			}
			enter(c.source)
			if got := guest.IsAboveHalfLimit(); got != c.want {
				t.Errorf("IsAboveHalfLimit() = %t, want %t", got, c.want)
			}
		})
	}
}
