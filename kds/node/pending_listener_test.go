package node

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// Until a boot serves, its listeners close connections instead of leaving them in the kernel's queue. Otherwise a leader that
// restarts quickly would be redirected to itself, and wait there for ten seconds.
func TestBootClosesConnectionsUntilItServes(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.nodeConfig("a", s.launchEnclave("kds-a", nodeImage))
	s.configureGenesis(&cfg)
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	for _, addr := range []string{n.PeerAddr(), n.APIAddr()} {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(waitTimeout))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: %v, want the end of the connection", addr, err)
		}
		conn.Close()
	}
}

// After startServing, the listener accepts connections and reports its closure like an ordinary one.
func TestPendingListenerOpens(t *testing.T) {
	t.Parallel()
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := newPendingListener(inner, nil).startServing()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = io.WriteString(conn, "hello")
			conn.Close()
		}
	}()
	conn, err := net.Dial("tcp", inner.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(waitTimeout))
	if got, err := io.ReadAll(conn); string(got) != "hello" {
		t.Errorf("read %q, %v, want \"hello\"", got, err)
	}
	closed := newPendingListener(inner, nil)
	inner.Close()
	if _, err := closed.startServing().Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a closed listener: %v, want net.ErrClosed", err)
	}
}

// queuedListener accepts the connections of a channel, until that is closed.
type queuedListener struct {
	net.Listener
	conns chan net.Conn
}

func (l queuedListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// connFromHost is an in-memory connection whose remote address is 192.0.2.host.
type connFromHost struct {
	net.Conn
	host byte
}

func (c connFromHost) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.IPv4(192, 0, 2, c.host), Port: 1}
}

func TestSilentAddressKeepsNobodyFromAPendingListener(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := queuedListener{conns: make(chan net.Conn)}
		defer close(l.conns)
		go answerPendingConns(l, func(conn net.Conn) { io.Copy(io.Discard, conn) })
		connect := func(host byte) net.Conn {
			near, far := net.Pipe()
			l.conns <- connFromHost{near, host}
			return far
		}
		witness, firstSilent := connect(1), connect(2)
		for range 2 * maxPendingConns {
			connect(2)
		}
		synctest.Wait()
		if _, err := witness.Write([]byte("hello")); err != nil {
			t.Errorf("the connection from another address: %v", err)
		}
		if _, err := firstSilent.Write([]byte("hello")); err == nil {
			t.Error("the oldest silent connection is still open")
		}
	})
}
