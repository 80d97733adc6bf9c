package ratls

import (
	"crypto/tls"
	"testing"
)

// A channel that can carry roots or keys opens only after a hybrid key exchange.
func TestChannelsNeedAHybridKeyExchange(t *testing.T) {
	b := newFixture(t)
	open := func() (tls.CurveID, bool) {
		client, server := clientConfig(b, "joiner"), serverConfig(b, "node")
		client.Protocols, client.Fresh, server.Fresh = []string{"join/1"}, []string{"join/1"}, []string{"join/1"}
		c, s := connectPair(t, client, server)
		if c.err != nil || s.err != nil {
			return 0, false
		}
		return c.conn.Conn.(*tls.Conn).ConnectionState().CurveID, true
	}
	if group, ok := open(); !ok || group != tls.X25519MLKEM768 {
		t.Fatalf("by default: %v, open: %t", group, ok)
	}

	addr, _ := serveHandshake(t, serverConfig(b, "node"))
	conn, _ := rawTLS(t, addr, func(c *tls.Config) { c.CurvePreferences = []tls.CurveID{tls.X25519} })
	if conn.Handshake() == nil {
		t.Errorf("the server takes a client that offers only %v", conn.ConnectionState().CurveID)
	}

	lenient := serverConfig(b, "node")
	lenient.AllowClassicalUnsafe = true
	addr, _ = serveHandshake(t, lenient)
	conn, _ = rawTLS(t, addr, func(c *tls.Config) { c.CurvePreferences = []tls.CurveID{tls.X25519} })
	if err := conn.Handshake(); err != nil {
		t.Errorf("with AllowClassicalUnsafe: %v", err)
	}

	t.Setenv("GODEBUG", "tlsmlkem=0") // people set it for middleboxes
	if group, ok := open(); ok && group != tls.X25519MLKEM768 {
		t.Errorf("with GODEBUG=tlsmlkem=0, a join channel opened with %v, want X25519MLKEM768 or a failure", group)
	}
}
