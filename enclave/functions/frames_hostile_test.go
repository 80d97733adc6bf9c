//go:build unix

package functions

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/frames"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/testing/ratiotest"
)

const kindCall uint8 = 7

// upgradeBare upgrades a connection without the client.
func upgradeBare(t testing.TB, c net.Conn) net.Conn {
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", frames.Path(wire.ProjectID{1}), frames.Protocol)
	if resp, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("the upgrade: %v, %v, want status 101", resp, err)
	}
	return c
}

func (s *framesServer) dialRaw(t *testing.T) net.Conn {
	defer synctest.Wait()
	return must(s.network.DialContext(t.Context(), "tcp", s.address))
}

// halfFrame returns a call frame with id 1 that announces length bytes of payload, but has only sent bytes of it.
func halfFrame(length, sent int) []byte {
	return append(append(framing.AppendHead(nil, kindCall, exchange.IDSize+length), 0, 0, 0, 1), make([]byte, sent)...)
}

// The host closes upgraded connections that stall or send invalid frames, and frees their memory.
func TestSlowPeersInFramesEnd(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		sent  []byte
		after time.Duration // when the host must close the connection
		says  string        // text that its response must contain
	}{
		"idle":         {after: 2 * time.Minute},
		"half a head":  {sent: []byte{0}, after: 10 * time.Second},
		"half a call":  {sent: halfFrame(1<<20, 1<<19), after: bodyPace.Time(1 << 20), says: `"status":408`},
		"a large call": {sent: halfFrame(wire.MaxDocument*3/4, 0), says: `"status":413`}, // too large to relay to the owning host in Base64
		"another kind": {sent: exchange.AppendFrame(nil, 1, 1)},
		"another id":   {sent: exchange.AppendFrame(nil, kindCall, 2)},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newBareHost(t)
			defer h.Close()
			c, began := upgradeBare(t, serveInMemory(t, h.Handler(), httpserver.Server{}).dialRaw(t)), time.Now()
			_, _ = c.Write(tc.sent)
			got, _ := io.ReadAll(c)
			if took := time.Since(began); took.Truncate(time.Second) != tc.after || !strings.Contains(string(got), tc.says) || h.bodies.Used() != 0 {
				t.Errorf("%s: got %q after %v with %d bytes reserved, want %q after %v and none", name, got, took, h.bodies.Used(), tc.says, tc.after)
			}
		})
	}
}

func TestHostDisconnectsCallerThatReadsNoFrames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h, l := newBareHost(t), &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
		defer h.Close()
		serveWithFrames(t, h.Handler(), l, httpserver.Server{})
		ours, theirs := net.Pipe()
		l.conns <- theirs
		_, _ = upgradeBare(t, ours).Write(exchange.AppendFrame(nil, kindCall, 1))
		time.Sleep(bodyPace.Grace + time.Second)
		if got, err := io.ReadAll(ours); len(got) != 0 || err != nil {
			t.Errorf("read after the grace period: %q, %v, want a closed connection", got, err)
		}
	})
}

// Upgraded connections count against the server's limits. These allow three connections, or the memory of three partial calls, so
// the fourth connection evicts the first.
func TestUpgradedConnectionsCountAgainstLimits(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		limits httpserver.Server
		sent   []byte
	}{
		"connections": {limits: httpserver.Server{Bounds: httpserver.Bounds{Conns: 3}}},
		"bytes":       {httpserver.Server{Memory: 350 << 10}, halfFrame(1<<20, 1)},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newBareHost(t)
			defer h.Close()
			s := serveInMemory(t, h.Handler(), tc.limits)
			var conns []net.Conn
			for i := range 4 {
				conns = append(conns, upgradeBare(t, s.dialRaw(t)))
				_, _ = conns[i].Write(tc.sent)
				synctest.Wait()
			}
			for i, c := range conns {
				if _, err := c.Write(nil); (err != nil) != (i == 0) {
					t.Errorf("%s: write to connection %d: %v, want only connection 0 closed", name, i, err)
				}
			}
		})
	}
}

// FuzzHostInFrames: a host answers any bytes with whole frames, ends the connection, and keeps no permit and no memory.
func FuzzHostInFrames(f *testing.F) {
	// A call's payload is the code hash, the length of the function's name, that name, and the encrypted request.
	named := append(make([]byte, len(wire.CodeHash{})), "\x04echosealed"...)
	first := exchange.AppendFrame(exchange.AppendFrame(nil, exchange.KindPing, 0), kindCall, 1, named)
	f.Add(first)
	f.Add(exchange.AppendFrame(first, kindCall, 2, named[:34])) // cut off inside the name
	f.Add(halfFrame(1<<20, 9))
	f.Add([]byte{255, 255, 255, 255, kindCall, 0, 0, 0, 1})
	f.Fuzz(func(t *testing.T, raw []byte) {
		synctest.Test(t, func(t *testing.T) {
			h := newBareHost(t)
			defer h.Close()
			c := upgradeBare(t, serveInMemory(t, h.Handler(), httpserver.Server{}).dialRaw(t))
			_, _ = c.Write(raw)
			for got := bytes.NewBuffer(must(io.ReadAll(c))); got.Len() > 0; {
				kind, n, err := framing.ReadHead[uint8](got)
				if err != nil {
					t.Fatalf("read the head of a frame from the host: %v", err)
				}
				if kind <= exchange.KindPing || kind == kindCall {
					t.Fatalf("the host sent a frame of kind %d, want a kind of response", kind)
				}
				if n < exchange.IDSize {
					t.Fatalf("a frame of kind %d has %d bytes, too few for an id", kind, n)
				}
				if body := got.Next(int(n)); len(body) != int(n) {
					t.Fatalf("a frame of kind %d ends after %d bytes, want %d", kind, len(body), n)
				}
			}
			if len(h.permits) != 0 || h.bodies.Used() != 0 {
				t.Errorf("%d permits and %d bytes are still reserved, want none", len(h.permits), h.bodies.Used())
			}
		})
	})
}

// BenchmarkFrames compares a call in frames with one over HTTP, for host and client together. The engine costs nothing.
func BenchmarkFrames(b *testing.B) {
	w := newLocalTestHost(b)
	w.deploy("p", "v1", 1)
	s, framed, plain := serveOnLoopback(b, w.host), w.client("p", "v1"), w.client("p", "v1")
	framed.Endpoint, framed.HTTP = "http://"+s.address, nil
	plain.Endpoint, plain.HTTP = framed.Endpoint, &http.Client{Transport: transport(new(http.Transport).RoundTrip)}
	s.awaitFrames(b, framed)
	echo := func(c *client.Client) func() error {
		return func() error { _, err := c.Call(context.Background(), "echo", []byte(`["hello"]`)); return err }
	}
	ratiotest.Compare(b, "frames", echo(plain), echo(framed))
	b.ReportMetric(testing.AllocsPerRun(100, func() { _ = echo(plain)() }), "http-allocs")
	b.ReportMetric(testing.AllocsPerRun(100, func() { _ = echo(framed)() }), "frames-allocs")
}

// BenchmarkIdleConnections measures the heap and the stack that a host keeps for a connection after one refused call.
func BenchmarkIdleConnections(b *testing.B) {
	const idle = 2000
	inUse := func() float64 {
		var m runtime.MemStats
		for range 4 { // each collection halves an idle stack, and two empty the pools
			runtime.GC()
		}
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc + m.StackInuse)
	}
	for _, kind := range []struct {
		name string
		ask  func(net.Conn)
	}{
		{"http", func(c net.Conn) { fmt.Fprint(c, halfRequest(1, 1)) }},
		{"frames", func(c net.Conn) { _, _ = upgradeBare(b, c).Write(halfFrame(1, 1)) }},
	} {
		b.Run(kind.name, func(b *testing.B) {
			for b.Loop() {
				s, conns := serveOnLoopback(b, newLocalTestHost(b).host), make([]net.Conn, idle)
				before := inUse()
				for i := range conns {
					conns[i] = must(net.Dial("tcp", s.address))
					kind.ask(conns[i])
					must(conns[i].Read(make([]byte, 4<<10)))
				}
				b.ReportMetric((inUse()-before)/idle, "B/conn") // with the caller's socket
				for _, c := range conns {
					c.Close()
				}
				s.stop()
				<-s.ended
			}
		})
	}
}
