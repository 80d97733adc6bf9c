package cluster

import (
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestSetupEndpointBoundsItsConnections(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const maxConns, idleConns = 128, 300
	s := newSetupFixture(t)
	a := s.newMachine("a").bootDaemon()
	s.initFolder("production", a)
	var conns []net.Conn
	deadline := time.Now().Add(9 * time.Second) // after 10 s the setup endpoint closes every idle connection anyway
	for range idleConns {
		conn, err := net.Dial("tcp", a.setupAddress())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns = append(conns, conn)
	}
	for i, conn := range conns[:idleConns-maxConns] {
		_ = conn.SetReadDeadline(deadline)
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read from idle connection %d: %v, want it closed by the server", i, err)
		}
	}

	// The operators can connect although the limit is reached.
	s.wantOutput(0, "Waiting for signatures", apply+"@production")
	wantRefusal(t, a.openSetupClient("").CallJSON(t.Context(), manageapi.StatusPath+"?"+strings.Repeat("x", 16<<10), nil, new(any)), "(431)")
}

// remoteListener makes its connections appear to come from another machine, because the rate limit exempts loopback.
type remoteListener struct{ net.Listener }

type remoteConn struct{ net.Conn }

func (l remoteListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return remoteConn{conn}, err
}

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

// A recovery sends one request for each file of an archive, and an old cluster has thousands.
func TestManyTransfersStayWithinTheRateLimit(t *testing.T) {
	t.Parallel()
	certificate, err := manageapi.Certificate(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		var network faulttest.Network
		listener, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := httpserver.Server{
			Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				httpserver.Write(w, http.StatusOK, "application/json", []byte("true"))
			}),
			Log: slog.New(slog.DiscardHandler), Bounds: httpserver.Bounds{Conns: 128, Rate: manageapi.Rate, Burst: manageapi.Burst},
			TLS: &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}},
		}
		var serving sync.WaitGroup
		serving.Go(func() { _ = server.Serve(t.Context(), remoteListener{listener}) })
		t.Cleanup(serving.Wait)
		c := NewMachineClient(listener.Addr().String())
		c.client.Transport.(*http.Transport).DialContext = network.DialContext
		defer c.client.CloseIdleConnections()
		for n := range 2 * manageapi.Burst {
			const name = "old/a/roots-1-ab.wrapped"
			_, err := c.ReadFile(t.Context(), name)
			if err := errors.Join(err, c.PutFile(t.Context(), name, strings.NewReader("x"), 1)); err != nil {
				t.Fatalf("file %d: %v", n, err)
			}
		}
	})
}
