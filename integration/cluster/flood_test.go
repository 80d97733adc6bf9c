//go:build linux

package cluster

import (
	"bufio"
	"context"
	encoding "encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// The tests in this file flood each daemon with unauthenticated connections that stay silent, send incomplete requests, or never read their
// responses. The daemon must keep serving a legitimate ("honest") client, and stay within its memory limit.

const (
	floodConns  = 2000
	floodMemory = 512e6   // bytes that a daemon may take
	floodSpace  = 3 << 30 // ulimit -v. Go reserves over 1 GiB of addresses without using them
)

var bigEndian = encoding.BigEndian

// floodListener opens floodConns connections from 127.0.0.2. Each performs the handshake wrap, unless that is nil, sends one of the payloads, and
// reads nothing. Meanwhile, and for three more seconds, honest is called in a loop and must not fail.
func floodListener(t testing.TB, what, address string, wrap func(net.Conn) (net.Conn, error), payloads [][]byte, honest func() error) {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, Timeout: harness.Timeout}
	conns := make([]net.Conn, floodConns)
	var begun, connected atomic.Int64
	var flooders sync.WaitGroup
	for range 8 {
		flooders.Go(func() {
			for n := begun.Add(1) - 1; n < floodConns; n = begun.Add(1) - 1 {
				c, err := dialer.Dial("tcp", address)
				if err != nil {
					continue
				}
				conns[n] = c
				_ = c.(*net.TCPConn).SetReadBuffer(4 << 10) // keeps the kernel from buffering the responses
				if wrap != nil {
					if c, err = wrap(c); err != nil {
						continue
					}
				}
				connected.Add(1)
				_ = c.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
				_, _ = c.Write(payloads[int(n)%len(payloads)]) // the server may hang up, or stop reading
			}
		})
	}
	var over atomic.Bool
	go func() { flooders.Wait(); time.AfterFunc(3*time.Second, func() { over.Store(true) }) }()
	var times []time.Duration
	var failed error
	for start := time.Now(); !over.Load() && failed == nil; start = time.Now() {
		failed = honest()
		times = append(times, time.Since(start))
	}
	flooders.Wait()
	for _, c := range conns {
		if c != nil {
			c.Close()
		}
	}
	slices.Sort(times)
	t.Logf("%s, beside %d unauthenticated connections: %d honest requests, median %v, p99 %v", what, connected.Load(), len(times), times[len(times)/2], times[len(times)*99/100])
	if failed != nil || connected.Load() < floodConns*9/10 {
		t.Fatalf("%s: want nearly %d flooding connections, and no error of the honest client: %v", what, floodConns, failed)
	}
}

// residentPeak reads the high-water mark of a process's resident memory, in bytes.
func residentPeak(t testing.TB, p *processtest.Process) float64 {
	t.Helper()
	var peak float64
	if _, err := fmt.Sscan(texttest.ReadSetting(t, fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid), "VmHWM:"), &peak); err != nil {
		t.Fatal(err)
	}
	return peak * 1024
}

func checkPeak(t *testing.T, p *processtest.Process, most float64) {
	t.Helper()
	peak := residentPeak(t, p)
	t.Logf("resident memory so far: at most %.0f MB", peak/1e6)
	if peak > most {
		t.Errorf("the peak of resident memory is too high, want at most %.0f MB", most/1e6)
	}
}

// httpFloodPayloads returns payloads that tie up an HTTP/1 server: nothing at all, unfinished headers, partial bodies, and pipelined requests.
func httpFloodPayloads(get, post string) [][]byte {
	header := []byte("GET / HTTP/1.1\r\nHost: a\r\n")
	for i := int64(36 * 36); len(header) < 32<<10; i++ {
		header = append(strconv.AppendInt(header, i, 36), ":\n"...)
	}
	body := func(size, sent int) []byte {
		return append(fmt.Appendf(nil, "POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", post, size), make([]byte, sent)...)
	}
	return [][]byte{
		nil, header, header[:7<<10], body(200_000, 1), body(1<<20, 1<<20-1), []byte(strings.Repeat("GET "+get+" HTTP/1.1\r\nHost: a\r\n\r\n", 32)),
	}
}

// upgradeToFrames upgrades a connection to the framed protocol for function calls.
func upgradeToFrames(c net.Conn) (net.Conn, error) {
	fmt.Fprintf(c, "GET /v1/functions/%064d HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: claviger-calls/1\r\n\r\n", 0)
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err == nil && res.StatusCode != http.StatusSwitchingProtocols {
		err = errors.New(res.Status)
	}
	return c, err
}

// frameFloodPayloads is like httpFloodPayloads, for calls in frames.
func frameFloodPayloads() [][]byte {
	const kindCall = 7
	whole := func(size int) []byte { return exchange.AppendFrame(nil, kindCall, 1, make([]byte, size)) }
	var unread []byte
	for id := range uint32(32) {
		unread = exchange.AppendFrame(unread, kindCall, 1+id)
	}
	const contentsAt = framing.HeadSize + exchange.IDSize
	return [][]byte{nil, {0}, whole(60 << 10)[:7<<10], whole(200_000)[:contentsAt+1], whole(1 << 20)[:contentsAt+1<<20-1], unread}
}

// stalledStreams returns an HTTP/2 payload that opens the maximum number of streams, with a flow-control window of zero for the responses.
func stalledStreams(method, path string, body int) []byte {
	const data, headers, settings, endStream, endHeaders = 0, 1, 4, 1, 4
	out := []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	frame := func(kind, flags byte, stream uint32, contents []byte) {
		out = append(bigEndian.AppendUint32(out, uint32(len(contents))<<8|uint32(kind)), flags)
		out = append(bigEndian.AppendUint32(out, stream), contents...)
	}
	frame(settings, 0, 0, []byte{0, 4, 0, 0, 0, 0})
	var block []byte
	for _, field := range [][2]string{{":method", method}, {":scheme", "https"}, {":authority", "node"}, {":path", path}} {
		block = append(append(block, 0, byte(len(field[0]))), field[0]...)
		block = append(append(block, byte(len(field[1]))), field[1]...)
	}
	for i := range uint32(ratls.MaxHTTPStreams) {
		if body == 0 {
			frame(headers, endHeaders|endStream, 2*i+1, block)
			continue
		}
		frame(headers, endHeaders, 2*i+1, block)
		frame(data, 0, 2*i+1, make([]byte, body))
	}
	return out
}

// newGetter returns a function that fetches the URL as an honest client.
func newGetter(t testing.TB, url string) func() error {
	web := &http.Client{Transport: &http.Transport{}, Timeout: harness.Timeout}
	t.Cleanup(web.CloseIdleConnections)
	return func() error { return getAll(web, url) }
}

func getAll(web *http.Client, url string) error {
	res, err := web.Get(url)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	if res.StatusCode != http.StatusOK {
		return errors.New(res.Status)
	}
	return err
}

// checkBalancer checks that the limits do not affect a load balancer: it keeps 400 connections from one address open, and uses each twice.
func checkBalancer(t *testing.T, address, path string) {
	t.Helper()
	var pool []*bufio.ReadWriter
	for range 400 {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		pool = append(pool, bufio.NewReadWriter(bufio.NewReader(c), bufio.NewWriter(c)))
		if err := getOnConnection(pool[len(pool)-1], path); err != nil {
			t.Fatalf("connection %d of a load balancer to %s: %v", len(pool), path, err)
		}
	}
	for i, c := range pool {
		if err := getOnConnection(c, path); err != nil {
			t.Fatalf("connection %d of a load balancer to %s, again: %v", i+1, path, err)
		}
	}
}

func getOnConnection(c *bufio.ReadWriter, path string) error {
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n", path)
	if err := c.Flush(); err != nil {
		return err
	}
	res, err := http.ReadResponse(c.Reader, nil)
	if err != nil {
		return err
	}
	if res.StatusCode != http.StatusOK {
		return errors.New(res.Status)
	}
	return res.Body.Close()
}

// configWithoutEvidence returns the configuration of a client that presents no attestation evidence.
func configWithoutEvidence(w *testcluster.Cluster) client.Config {
	w.T.Helper()
	world, err := sim.OpenWorld(filepath.Join(w.Dir, "world.json"))
	if err != nil {
		w.T.Fatal(err)
	}
	var id api.ID
	if err := id.UnmarshalText([]byte(strings.Trim(texttest.ReadSetting(w.T, filepath.Join(w.Dir, "cluster.json"), `"cluster_id":`), `",`))); err != nil {
		w.T.Fatal(err)
	}
	return client.Config{ClusterID: id, Root: world.Root(), Endpoints: []string{texttest.ReadSetting(w.T, filepath.Join(w.Dir, "a.yaml"), "api: ")}}
}

// newHandshake returns a function that performs the attested TLS handshake, in which only the node presents evidence.
func newHandshake(t *testing.T, c client.Config) func(net.Conn) (net.Conn, error) {
	verifier, err := attest.NewVerifier(attest.Config{Root: c.Root})
	if err != nil {
		t.Fatal(err)
	}
	config := &ratls.Config{Protocols: []string{"app/1"}, ClusterID: c.ClusterID, Verify: func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
		quote, err := attest.Parse(ev.Quote)
		if err != nil {
			return nil, err
		}
		collateral, err := attest.ParseCollateral(ev.Collateral)
		if err != nil {
			return nil, err
		}
		return verifier.Verify(quote, collateral, time.Now())
	}}
	return func(raw net.Conn) (net.Conn, error) { return ratls.Client(t.Context(), raw, config) }
}

// checkAuditor asks for a full page of leaves on all streams of a connection. That is honest load, so no request may fail.
func checkAuditor(t *testing.T, c client.Config) {
	t.Helper()
	wrap := newHandshake(t, c)
	dials := new(atomic.Int64)
	web := &http.Client{Transport: ratls.DialFunc(func(_ context.Context, network, address string) (*ratls.Conn, error) {
		dials.Add(1)
		conn, err := net.Dial(network, address)
		if err == nil {
			conn, err = wrap(conn)
		}
		if err != nil {
			return nil, err
		}
		return conn.(*ratls.Conn), nil
	}).HTTP2Transport()}
	defer web.CloseIdleConnections()
	var pages errgroup.Group
	pages.SetLimit(ratls.MaxHTTPStreams)
	for range 16 * ratls.MaxHTTPStreams {
		pages.Go(func() error { return getAll(web, "https://"+c.Endpoints[0]+"/v1/log/leaves/0") })
	}
	if err := pages.Wait(); err != nil {
		t.Errorf("an auditor, on %d connections: %v", dials.Load(), err)
	}
}

// TestNodeUnderUnauthenticatedFlood floods the API, admin and public listeners of a node in turn, under ulimit -v. An app must get its keys
// throughout.
//
//	CLAVIGER_TEST_ALL=1 go test ./integration/cluster -run TestNodeUnderUnauthenticatedFlood -v
func TestNodeUnderUnauthenticatedFlood(t *testing.T) {
	testtier.Release(t)
	w := testcluster.New(t)
	w.AddressSpace = floodSpace
	file := filepath.Join(w.Dir, "a.yaml")
	public := fmt.Sprintf("127.0.0.1:%d", testcluster.ReservePorts(t)+1)
	raw, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, []byte(texttest.ReplaceOnce(t, string(raw), "  admin: ", "  public: "+public+"\n  admin: ")), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	w.StartNode("a", "--genesis")
	app := newAppClients(w, 1)[0]
	anonymous := configWithoutEvidence(w)
	key := func() error {
		_, _, err := app.Key(t.Context(), api.KeyRequest{Constraint: workloadtest.OrdersImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
		return err
	}
	var fill errgroup.Group
	fill.SetLimit(32)
	for range api.MaxLeaves { // a full page of leaves
		fill.Go(key)
	}
	if err := fill.Wait(); err != nil {
		t.Fatal(err)
	}
	checkAuditor(t, anonymous)
	checkPeak(t, w.Nodes["a"], floodMemory)

	const leaves, statements = "/v1/log/leaves/0", "/v1/admin/statements"
	longFrame := append([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00\xff\xff\xff\x01\x04\x00\x00\x00\x01"), make([]byte, 1<<20)...)
	floodListener(t, "API", anonymous.Endpoints[0], newHandshake(t, anonymous), append(httpFloodPayloads(leaves, statements), longFrame,
		stalledStreams("GET", leaves, 0), stalledStreams("GET", "/nothing", 0), stalledStreams("POST", statements, 512)), key)
	checkPeak(t, w.Nodes["a"], floodMemory)
	for _, l := range []struct{ name, address, get, post, honest string }{
		{"admin", texttest.ReadSetting(t, file, "admin: "), "/metrics", "/metrics", "/healthz"},
		{"public", public, leaves, "/v1/keys/public", "/v1/openapi.json"},
	} {
		get := newGetter(t, "http://"+l.address+l.honest)
		if err := get(); err != nil {
			t.Fatal(err)
		}
		checkBalancer(t, l.address, l.honest)
		floodListener(t, l.name, l.address, nil, httpFloodPayloads(l.get, l.post), func() error { return errors.Join(key(), get()) })
		checkPeak(t, w.Nodes["a"], floodMemory)
	}
}

// TestFunctionHostUnderUnauthenticatedFlood floods a function host's API, with HTTP and with frames, and its admin listener. There is no
// separate listener for other hosts, which use the API too.
func TestFunctionHostUnderUnauthenticatedFlood(t *testing.T) {
	testtier.Release(t)
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	const most = (80 + 128 + 500) << 20 // idle memory, garbage and requests in flight, from docs/reference/limits.md
	host := w.StartDaemon("msg=ready", "claviger-fn-sim", "fn.yaml")
	file := filepath.Join(w.Dir, "fn.yaml")
	w.DeployPasswordManager(t)
	call := func() error {
		if r := w.Run("claviger", "fn", "call", "--dir", "passwords", "--sim", "world.json", "list", `"my long token"`); r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return nil
	}
	checkPeak(t, host, most)
	address, admin := texttest.ReadSetting(t, file, "api: "), texttest.ReadSetting(t, file, "admin: ")
	checkBalancer(t, address, "/v1/runtime")
	checkBalancer(t, admin, "/healthz")
	floodListener(t, "API", address, nil, httpFloodPayloads("/v1/runtime/key", "/v1/orders"), call)
	checkPeak(t, host, most)
	floodListener(t, "frames", address, upgradeToFrames, frameFloodPayloads(), call)
	checkPeak(t, host, most)
	floodListener(t, "admin", admin, nil, httpFloodPayloads("/metrics", "/metrics"), newGetter(t, "http://"+admin+"/readyz"))
	checkPeak(t, host, most)
}

// BenchmarkHostAmongStrangers measures the resident memory of a new function host, before and during a flood of 2,000 unauthenticated
// connections.
func BenchmarkHostAmongStrangers(b *testing.B) {
	for _, kind := range []struct {
		name  string
		wrap  func(net.Conn) (net.Conn, error)
		texts [][]byte
	}{{"http", nil, httpFloodPayloads("/v1/runtime/key", "/v1/orders")}, {"frames", upgradeToFrames, frameFloodPayloads()}} {
		b.Run(kind.name, func(b *testing.B) {
			for b.Loop() {
				w := testcluster.New(b)
				w.StartNode("a", "--genesis")
				host := w.StartDaemon("msg=ready", "claviger-fn-sim", "fn.yaml")
				address := texttest.ReadSetting(b, filepath.Join(w.Dir, "fn.yaml"), "api: ")
				b.ReportMetric(residentPeak(b, host)/(1<<20), "start-MiB")
				floodListener(b, kind.name, address, kind.wrap, kind.texts, newGetter(b, "http://"+address+"/v1/runtime"))
				b.ReportMetric(residentPeak(b, host)/(1<<20), "peak-MiB")
			}
		})
	}
}

// TestAppUnderUnauthenticatedFlood floods an app while a client sends mail messages. The app runs in this process, so the measured heap
// includes the cluster and the clients.
func TestAppUnderUnauthenticatedFlood(t *testing.T) {
	testtier.Release(t)
	// Whatever is allocated during a collection survives it. The route would add hundreds of MB of garbage, so it pauses meanwhile.
	var measuring sync.RWMutex
	newReport := func() []byte {
		measuring.RLock()
		defer measuring.RUnlock()
		return make([]byte, 1<<20)
	}
	running := apptest.New(t).Machine("here").Start(app.Config{
		Name: "shop", Topics: map[string]app.Topic{"orders": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error { return tx.Answer(l, []byte("ok")) }}},
		Routes: func(_ *app.App, mux *http.ServeMux) {
			mux.HandleFunc("/report", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(newReport()) })
		},
	})
	address, sender := strings.TrimPrefix(running.App.URL, "http://"), running.Client()
	checkBalancer(t, address, "/enclave/readyz")
	var peak uint64
	floodListener(t, "web host", address, nil, httpFloodPayloads("/report", "/enclave/deliver"), func() error {
		var m runtime.MemStats
		measuring.Lock()
		runtime.GC()
		runtime.ReadMemStats(&m)
		measuring.Unlock()
		peak = max(peak, m.HeapAlloc+m.StackInuse)
		_, err := sender.Call(t.Context(), "orders", []byte("two chairs"))
		return err
	})
	t.Logf("heap and stacks: at most %d MB", peak/1e6)
	if peak > floodMemory {
		t.Errorf("the peak of heap and stacks is too high, want at most %.0f MB", floodMemory/1e6)
	}
}

// TestArchiveServerUnderUnauthenticatedFlood floods an archive server with connections that stay silent or leave records unread. An open
// archive must stay writable, and a new connection must be able to list the archives.
func TestArchiveServerUnderUnauthenticatedFlood(t *testing.T) {
	testtier.Release(t)
	w := testcluster.New(t)
	server, address := startArchiveServer(w, "127.0.0.1:0")
	create := func(id byte) *remote.Archive {
		a, err := remote.Create(t.Context(), address, remote.Name{Attempt: 1, Server: raftstore.ServerID{id}}, remote.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { a.Close() })
		return a
	}
	old, live := create(1), create(2)
	for range 32 {
		if err := old.Append(make([]byte, remote.MaxRecord)); err != nil {
			t.Fatal(err)
		}
	}
	if err := old.Close(); err != nil {
		t.Fatal(err)
	}
	hello := append([]byte("claviger-archive/1\x00\x01\x01"), make([]byte, 31)...)
	records := append(framing.AppendHead(nil, uint8(7), len(hello)), hello...)
	floodListener(t, "archive", address, nil, [][]byte{nil, records[:9], records}, func() error {
		_, err := remote.List(t.Context(), address, remote.Options{})
		return errors.Join(err, live.Append([]byte("entry")), live.Sync())
	})
	checkPeak(t, server, floodMemory)
}
