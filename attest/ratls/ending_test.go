package ratls

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
)

// delayingConn can delay reads and writes, and ignores deadlines. It simulates a deadline that expires just after
// the last byte has arrived.
type delayingConn struct {
	net.Conn
	reads       int // the read to wait before, counted from 1
	beforeRead  time.Duration
	beforeWrite func() time.Duration
}

func (d *delayingConn) SetDeadline(time.Time) error { return nil }

func (d *delayingConn) Read(p []byte) (int, error) {
	d.reads--
	if d.reads == 0 {
		time.Sleep(d.beforeRead)
	}
	return d.Conn.Read(p)
}

func (d *delayingConn) Write(p []byte) (int, error) {
	if d.beforeWrite != nil {
		time.Sleep(d.beforeWrite())
	}
	return d.Conn.Write(p)
}

// A handshake that completes after its timeout counts as failed, because the connection may have an expired deadline that
// would fail the next read.
func TestHandshakeFinishedAfterTimeoutFails(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for name, prepare := range map[string]func(*delayingConn, *Config){
		"of TLS": func(d *delayingConn, _ *Config) { d.reads, d.beforeRead = 2, DefaultTLSTimeout+time.Second },
		"of the whole": func(d *delayingConn, cfg *Config) {
			judged := false
			cfg.Verify = func(ctx context.Context, h Hello, ev Evidence) (*attest.Verified, error) {
				judged = true
				return b.verifyEvidence(ctx, h, ev)
			}
			d.beforeWrite = func() time.Duration {
				if !judged {
					return 0
				}
				judged = false
				return cfg.HandshakeTimeout + time.Second // before the client is accepted
			}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			cfg, ours := serverConfig(b, "node"), &delayingConn{Conn: near}
			cfg.HandshakeTimeout = 5 * time.Second
			prepare(ours, cfg)
			go func() {
				client := clientConfig(b, "app")
				client.HandshakeTimeout = time.Minute
				if conn, err := Client(context.Background(), far, client); err == nil {
					io.Copy(io.Discard, conn)
				}
				far.Close()
			}()
			if conn, err := Server(context.Background(), ours, cfg); !errors.Is(err, ErrTimeout) || conn != nil {
				t.Errorf("after the timeout %s: Server = %v, %v; want only ErrTimeout", name, conn, err)
			}
		})
	}
}

// The side that refuses closes the connection cleanly, and the side that is refused sends nothing back.
func TestRefusalEndsTheConversation(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		send    []byte
		answers bool
	}{
		"our refusal": {encodeRawFrame(9, 0, nil), true},
		"the peer's":  {encodeRawFrame(kindRefuse, uint32(len(encodeCBOR(refusalFrame{Code: "x", Message: "y"}))), encodeCBOR(refusalFrame{Code: "x", Message: "y"})), false},
	} {
		addr, out := serveHandshake(t, serverConfig(newFixture(t), "node"))
		conn, _ := rawTLS(t, addr, nil)
		if _, err := conn.Write(tc.send); err != nil {
			t.Fatal(err)
		}
		received, err := io.ReadAll(conn) // fails unless the connection is closed cleanly
		s := <-out
		if s.err == nil {
			t.Errorf("%s: the server's handshake succeeded, want an error", name)
		}
		if tc.answers != (len(received) != 0) {
			t.Errorf("%s: the server sent %x, want an answer: %t", name, received, tc.answers)
		}
		if tc.answers && (err != nil || !bytes.HasPrefix(received, []byte{byte(kindRefuse)})) {
			t.Errorf("%s: read %x, %v; want a refusal frame and a clean close", name, received, err)
		}
	}
}

// Empty evidence is valid for a side that does not attest, but collateral without a quote is an error.
func TestOwnEvidence(t *testing.T) {
	t.Parallel()
	if _, err := frameOf(Evidence{}); err != nil {
		t.Error(err)
	}
	if _, err := frameOf(Evidence{Collateral: []byte{1}}); !errors.Is(err, ErrAttest) {
		t.Errorf("collateral without a quote: got %v, want ErrAttest", err)
	}
}
