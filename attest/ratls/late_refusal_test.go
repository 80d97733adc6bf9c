//go:build unix

package ratls

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

// The client gives up while the server verifies its evidence. Raft would read a refusal as the head of a frame, and blame the peer.
func TestLateRefusalIsNotApplicationData(t *testing.T) {
	b := newFixture(t)
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	var ends [2]net.Conn
	for i, fd := range fds {
		file := os.NewFile(uintptr(fd), "")
		ends[i], err = net.FileConn(file)
		if err != nil {
			t.Fatal(err)
		}
		file.Close()
		defer ends[i].Close()
	}
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	clientEnded := make(chan struct{})
	go func() {
		defer close(clientEnded)
		_, _ = Client(ctx, lingeringConn{ends[0]}, clientConfig(b, "client"))
	}()
	config := serverConfig(b, "server")
	config.Verify = func(ctx context.Context, h Hello, ev Evidence) (*attest.Verified, error) {
		giveUp()
		<-clientEnded
		return b.verifyEvidence(ctx, h, ev)
	}
	conn, err := Server(t.Context(), ends[1], config)
	if err != nil {
		return // the handshake has noticed
	}
	var head [5]byte
	if _, err := io.ReadFull(conn, head[:]); err == nil {
		t.Fatalf("the application reads % x, which for Raft is a frame of type %d with %d bytes", head, head[4], binary.BigEndian.Uint32(head[:]))
	}
}

// The server's time runs out while it writes its accept frame, so only the client's handshake succeeds.
func TestServerSendsNoRefusalAfterAccepting(t *testing.T) {
	b := newFixture(t)
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	config := serverConfig(b, "server")
	config.Verify = func(ctx context.Context, h Hello, ev Evidence) (*attest.Verified, error) {
		defer giveUp()
		return b.verifyEvidence(ctx, h, ev)
	}
	near, far := net.Pipe()
	defer far.Close()
	go func() { _, _ = Server(ctx, noDeadlineConn{near}, config) }()
	conn, err := Client(t.Context(), far, clientConfig(b, "client"))
	if err != nil {
		t.Fatal(err)
	}
	if data, _ := io.ReadAll(conn); len(data) > 0 {
		t.Fatalf("the application reads %q", data)
	}
}

// noDeadlineConn ignores deadlines, as a connection does when the deadline comes just after a write.
type noDeadlineConn struct{ net.Conn }

func (noDeadlineConn) SetDeadline(time.Time) error { return nil }

// lingeringConn accepts the peer's writes after Close, as TCP does until the reset has crossed the network.
type lingeringConn struct{ net.Conn }

func (lingeringConn) Close() error { return nil }
