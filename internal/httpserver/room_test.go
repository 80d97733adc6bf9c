package httpserver

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
)

// fakeConn has a remote address, and signals when it is closed.
type fakeConn struct {
	net.Conn
	from   string
	closed chan struct{}
}

func fakeConnFrom(address string) *fakeConn {
	return &fakeConn{from: address, closed: make(chan struct{})}
}

func (v *fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(v.from), 1))
}

func (v *fakeConn) Close() error { close(v.closed); return nil }

// At its connection limit, a Room evicts the oldest connection of the address that has the most. In these tests, Take also serves as a
// probe: it returns false for an evicted connection.
func TestAFullRoomClosesTheOldestOfTheLargestSource(t *testing.T) {
	r := &Room{Conns: 3, Bytes: 100, Log: slog.New(slog.DiscardHandler)}
	oldest := fakeConnFrom("192.0.2.2")
	operator, first, second := r.Enter(fakeConnFrom("192.0.2.1")), r.Enter(oldest), r.Enter(fakeConnFrom("192.0.2.2"))
	newcomer := r.Enter(fakeConnFrom("192.0.2.3"))
	if first.Take(1) || !operator.Take(1) || !second.Take(1) || !newcomer.Take(1) {
		t.Fatal("the wrong connection was evicted")
	}
	<-oldest.closed
}

// The listener's connection limit is only slightly above the Room's, so an evicted connection must close before the next is
// accepted.
func TestAFullRoomClosesAtOnce(t *testing.T) {
	r := &Room{Conns: 1, Bytes: 100, Log: slog.New(slog.DiscardHandler)}
	plain, belowTLS := fakeConnFrom("192.0.2.1"), fakeConnFrom("192.0.2.2")
	wantClosed := func(v *fakeConn) {
		select {
		case <-v.closed:
		default:
			t.Errorf("the connection from %s is still open", v.from)
		}
	}
	r.Enter(plain)
	second := r.Enter(tls.Server(belowTLS, &tls.Config{}))
	wantClosed(plain)
	second.Take(101)
	wantClosed(belowTLS)
}

func TestAFullRoomClosesTheSourceWithMostBytes(t *testing.T) {
	r := &Room{Conns: 9, Bytes: 100, Log: slog.New(slog.DiscardHandler)}
	operator, small, large := r.Enter(fakeConnFrom("192.0.2.1")), r.Enter(fakeConnFrom("192.0.2.2")), r.Enter(fakeConnFrom("192.0.2.2"))
	if !small.Take(30) || !large.Take(35) || !operator.Take(35) || r.reserved != 100 {
		t.Fatalf("the room has %d bytes taken, want 100", r.reserved)
	}
	if !operator.Take(5) || large.Take(0) || !small.Take(0) {
		t.Fatal("the wrong connection was evicted")
	}
	large.Give(35) // they were freed with the connection
	if r.reserved != 70 {
		t.Errorf("%d bytes are taken, want 70", r.reserved)
	}
	if operator.Take(101) || r.reserved != 30 {
		t.Errorf("after a request that is larger than the room, %d bytes are taken, want 30", r.reserved)
	}
}

func TestExemptConnectionReservesNoMemory(t *testing.T) {
	r := &Room{Conns: 1, Bytes: 100, Log: slog.New(slog.DiscardHandler)}
	app := r.Enter(fakeConnFrom("192.0.2.1"))
	app.Take(60)
	app.Exempt()
	ordinary := r.Enter(fakeConnFrom("192.0.2.1"))
	app.Give(60)
	if !ordinary.Take(100) {
		t.Fatal("an ordinary connection cannot reserve all 100 bytes beside an exempt one")
	}
	if !app.Take(1000) {
		t.Fatal("the exempt connection was refused 1000 bytes, want no limit")
	}
	if r.reserved != 100 {
		t.Errorf("%d bytes are reserved, want 100", r.reserved)
	}
	if r.closed != 0 {
		t.Errorf("%d connections were closed, want none", r.closed)
	}
	if !r.loggedAt.IsZero() {
		t.Error("a closed connection was logged, want none")
	}
}

// Each connection adds 10 bytes to the limit of 100. The 51st can therefore reserve 110 bytes, and is evicted for one more.
func TestMemoryLimitGrowsWithConnections(t *testing.T) {
	r := &Room{Conns: 99, Bytes: 100, Each: 10, Log: slog.New(slog.DiscardHandler)}
	for range 50 {
		r.Enter(fakeConnFrom("192.0.2.1")).Take(10)
	}
	if greedy := r.Enter(fakeConnFrom("192.0.2.1")); !greedy.Take(110) || greedy.Take(1) || len(r.guests) != 50 {
		t.Errorf("%d guests have %d bytes", len(r.guests), r.reserved)
	}
}

func TestGuardCountsRequestsUntilTheirEnd(t *testing.T) {
	r := &Room{Conns: 9, Bytes: 1 << 20, Log: slog.New(slog.DiscardHandler)}
	var during int64
	s := Guard(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		during = r.reserved
		_, _ = w.Write([]byte("answer"))
	})}, func(context.Context) *Room { return r })
	c := fakeConnFrom("192.0.2.1")
	ctx := s.ConnContext(t.Context(), c)
	for length, want := range map[int64]int64{0: requestBytes, 7: requestBytes + 7, -1: requestBytes + Own, 1 << 40: requestBytes + Own} {
		req := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil)
		req.ContentLength = length
		s.Handler.ServeHTTP(httptest.NewRecorder(), req)
		if during != want+int64(len("/")) || r.reserved != 0 {
			t.Errorf("a body of %d bytes took %d and left %d, want %d and 0", length, during, r.reserved, want)
		}
	}
	s.ConnState(c, http.StateClosed)
	if len(r.guests) != 0 {
		t.Error("a closed connection still counts against the limit")
	}
}
