package ratls

import (
	"errors"
	"net"
	"strings"
	"testing"
)

// countingConn counts the writes to a connection, and fails one of them.
type countingConn struct {
	net.Conn
	writes, failing int
}

var errCut = errors.New("cut")

func (c *countingConn) Write(b []byte) (int, error) {
	if c.writes++; c.writes == c.failing {
		return 0, errCut
	}
	return c.Conn.Write(b)
}

// TestClientWritesThreeTimes: TLS begins, TLS ends together with the hello, and evidence of two records follows. A write that
// was held back still reports its failure, as ErrTLS if it has a part of TLS's handshake. No record follows the gap.
func TestClientWritesThreeTimes(t *testing.T) {
	b := newBed(t)
	for failing := range 4 {
		addr, served := serve(t, serverConfig(b, "node"))
		counted := &countingConn{Conn: dial(t, addr), failing: failing}
		conn, err := Client(t.Context(), counted, clientConfig(b, "app"))
		s := <-served
		if failing > 0 {
			if !errors.Is(err, errCut) || errors.Is(err, ErrTLS) != (failing < 3) || s.err == nil {
				t.Errorf("write %d fails: client %v, server %v", failing, err, s.err)
			}
			if counted.writes != failing {
				t.Errorf("write %d fails, but the client goes on to write %d", failing, counted.writes)
			}
			continue
		}
		if err != nil || s.err != nil || counted.writes != 3 {
			t.Fatalf("%d writes: client %v, server %v", counted.writes, err, s.err)
		}
		echo(t, conn, s.conn)
	}
}

// TestClientSendsItsAlert: a server learns that the client has refused its key.
func TestClientSendsItsAlert(t *testing.T) {
	b := newBed(t)
	client := clientConfig(b, "app")
	client.PeerKey = &[32]byte{1}
	if c, s := meet(t, client, serverConfig(b, "node")); !errors.Is(c.err, ErrPeerKey) || s.err == nil || !strings.Contains(s.err.Error(), "remote error") {
		t.Errorf("client %v, server %v", c.err, s.err)
	}
}

// TestServerWritesThreeTimes: TLS, the hello with evidence of two records, and the acceptance.
func TestServerWritesThreeTimes(t *testing.T) {
	b, l := newBed(t), loopback(t)
	near := dial(t, l.Addr().String())
	counted := &countingConn{Conn: must(l.Accept())}
	defer counted.Close()
	dialed := make(chan error)
	go func() {
		_, err := Client(t.Context(), near, clientConfig(b, "app"))
		dialed <- err
	}()
	conn, err := Server(t.Context(), counted, serverConfig(b, "node"))
	if err := errors.Join(err, <-dialed); err != nil || counted.writes != 3 {
		t.Fatalf("%d writes: %v", counted.writes, err)
	}
	var below net.Conn = conn
	for range 3 { // the channel, TLS and the gathering
		below = below.(interface{ NetConn() net.Conn }).NetConn()
	}
	if below != counted {
		t.Errorf("a room would close a %T", below)
	}
}
