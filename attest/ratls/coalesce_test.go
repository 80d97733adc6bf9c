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
	c.writes++
	if c.writes == c.failing {
		return 0, errCut
	}
	return c.Conn.Write(b)
}

// A client's handshake needs three writes: the TLS ClientHello, the end of TLS together with our hello, and two records of
// evidence. A buffered write still reports its failure, as ErrTLS if it includes TLS handshake data. Nothing is written
// after a failure.
func TestClientWritesThreeTimes(t *testing.T) {
	b := newFixture(t)
	for failing := range 4 {
		addr, served := serveHandshake(t, serverConfig(b, "node"))
		counted := &countingConn{Conn: dialTCP(t, addr), failing: failing}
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
			t.Fatalf("%d writes, client %v, server %v; want 3 and no errors", counted.writes, err, s.err)
		}
		checkEcho(t, conn, s.conn)
	}
}

// TestClientSendsItsAlert: a server learns that the client has refused its key.
func TestClientSendsItsAlert(t *testing.T) {
	b := newFixture(t)
	client := clientConfig(b, "app")
	client.PeerKey = &[32]byte{1}
	if c, s := connectPair(t, client, serverConfig(b, "node")); !errors.Is(c.err, ErrPeerKey) || s.err == nil || !strings.Contains(s.err.Error(), "remote error") {
		t.Errorf("unexpected handshake result: client error %v, server error %v", c.err, s.err)
	}
}

// A server's handshake needs three writes: TLS, our hello with two records of evidence, and the accept frame.
func TestServerWritesThreeTimes(t *testing.T) {
	b, l := newFixture(t), listenLoopback(t)
	near := dialTCP(t, l.Addr().String())
	counted := &countingConn{Conn: must(l.Accept())}
	defer counted.Close()
	dialed := make(chan error)
	go func() {
		_, err := Client(t.Context(), near, clientConfig(b, "app"))
		dialed <- err
	}()
	conn, err := Server(t.Context(), counted, serverConfig(b, "node"))
	if err := errors.Join(err, <-dialed); err != nil || counted.writes != 3 {
		t.Fatalf("%d writes, error %v; want 3 and no error", counted.writes, err)
	}
	var below net.Conn = conn
	for range 3 { // unwrap the channel, TLS and the coalescing layer
		below = below.(interface{ NetConn() net.Conn }).NetConn()
	}
	if below != counted {
		t.Errorf("NetConn leads to a %T, want the raw connection, which eviction closes", below)
	}
}
