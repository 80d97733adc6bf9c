package node

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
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
