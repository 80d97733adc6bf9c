package ratls

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
)

// The server does not finish its verification until the client has written its request.
func TestPipeliningClientWritesBeforeTheVerdict(t *testing.T) {
	t.Parallel()
	b := newPipelinedFixture(t)
	written := make(chan struct{})
	server := serverConfig(b, "node")
	server.Verify = func(ctx context.Context, h Hello, ev Evidence) (*attest.Verified, error) {
		<-written
		return b.verifyEvidence(ctx, h, ev)
	}
	addr, out := serveHandshake(t, server)
	conn, err := Client(t.Context(), dialTCP(t, addr), clientConfig(b, "app"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, earlyRequest); err != nil {
		t.Fatal(err)
	}
	close(written)
	s := <-out
	if s.err != nil {
		t.Fatal(s.err)
	}
	defer s.conn.Close()
	got := make([]byte, len(earlyRequest))
	if _, err := io.ReadFull(s.conn, got); err != nil || string(got) != earlyRequest {
		t.Fatalf("the server has read %q, %v; want the request", got, err)
	}
	checkEcho(t, conn, s.conn)
}

// The client reads nothing while it writes a request without end.
func TestRefusalReachesAClientWithARequestInFlight(t *testing.T) {
	t.Parallel()
	b := newPipelinedFixture(t)
	server := serverConfig(b, "node")
	server.Verify = refuseWith(&RefusedError{Code: "policy_denied", Message: "no"})
	addr, out := serveHandshake(t, server)
	conn, err := Client(t.Context(), dialTCP(t, addr), clientConfig(b, "app"))
	if err != nil {
		t.Fatal(err)
	}
	written := 0
	for err == nil {
		var n int
		n, err = conn.Write(make([]byte, 4<<10))
		written += n
	}
	s := <-out
	wantRefusal(t, s, outcome{err: err}, ErrEvidence, "policy_denied")
	_, err = conn.Read(make([]byte, 1))
	wantRefusal(t, s, outcome{err: err}, ErrEvidence, "policy_denied")
	for _, setDeadline := range []func(time.Time) error{conn.SetDeadline, conn.SetReadDeadline, conn.SetWriteDeadline} {
		wantRefusal(t, s, outcome{err: setDeadline(time.Time{})}, ErrEvidence, "policy_denied")
	}
	if s.conn != nil || written > maxEarlyData {
		t.Errorf("the server has the channel %v, and the client wrote %d bytes; want no channel, and at most %d", s.conn, written, maxEarlyData)
	}
}

// A server that closed at once would reset the connection, and a refusal that the network has lost would not be sent again.
func TestRefusingServerDiscardsWithinBounds(t *testing.T) {
	t.Parallel()
	b := newPipelinedFixture(t)
	for name, tt := range map[string]struct {
		sent, wantTaken int
		wantTime        time.Duration
	}{
		"a request, then silence": {maxEarlyData, maxEarlyData, refusalGrace},
		"a flood":                 {1 << 20, maxDiscarded, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			defer far.Close()
			taken := make(chan int)
			go func() {
				client := clientConfig(b, "app")
				client.Pipeline = false
				kept := keptOpenConn{far}
				_, _ = Client(t.Context(), kept, client) // returns the refusal
				far.SetDeadline(time.Time{})
				go io.Copy(io.Discard, far)
				n, _ := far.Write(make([]byte, tt.sent))
				taken <- n
			}()
			server := serverConfig(b, "node")
			server.Verify = refuseWith(errors.New("no"))
			began := time.Now()
			_, err := Server(t.Context(), near, server)
			if took, n := time.Since(began), <-taken; !errors.Is(err, ErrEvidence) || took != tt.wantTime || n != tt.wantTaken {
				t.Errorf("%s: got %v after %v and %d bytes, want ErrEvidence after %v and %d", name, err, took, n, tt.wantTime, tt.wantTaken)
			}
		})
	}
}

// keptOpenConn ignores Close.
type keptOpenConn struct{ net.Conn }

func (keptOpenConn) Close() error { return nil }

func TestMissingVerdictEndsThePipeline(t *testing.T) {
	t.Parallel()
	b := newPipelinedFixture(t)
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		server := serverConfig(b, "node")
		server.HandshakeTimeout = time.Hour
		server.Verify = func(ctx context.Context, _ Hello, _ Evidence) (*attest.Verified, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		go Server(t.Context(), far, server)
		client := clientConfig(b, "app")
		began := time.Now()
		conn, err := Client(t.Context(), near, client)
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.WriteString(conn, earlyRequest)
		if took := time.Since(began); !errors.Is(err, ErrTimeout) || took != client.HandshakeTimeout {
			t.Errorf("write: got %v after %v, want ErrTimeout after %v", err, took, client.HandshakeTimeout)
		}
	})
}

// A server of claviger/2 closes at once after a refusal, so the client sends it nothing early.
func TestClientWaitsForAnOlderServer(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	addr := startManualServer(t, b, func(h *handshake) {
		h.raw = &coalescingConn{Conn: h.tls.NetConn()}
		h.cfg.Verify = refuseWith(errors.New("no"))
		_, err := h.runServer(context.Background())
		h.refuseAndClose(context.Background(), h.raw, err)
	})
	client := withBoot(b, clientConfig(b, "app"), "app")
	client.Pipeline = true
	_, err := Client(t.Context(), dialTCP(t, addr), client)
	if err := expectRefusalCode("client", err, CodeEvidence).checkExpectation(); err != nil {
		t.Error(err)
	}
}

func TestOnVerdictCannotAcceptARefusal(t *testing.T) {
	t.Parallel()
	b := newPipelinedFixture(t)
	client, server := clientConfig(b, "app"), serverConfig(b, "node")
	client.OnVerdict = func(error) error { return nil }
	server.Verify = refuseWith(errors.New("no"))
	c, s := connectPair(t, client, server)
	wantRefusal(t, s, c, ErrEvidence, CodeEvidence)
}
