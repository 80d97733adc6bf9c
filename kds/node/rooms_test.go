package node

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// heapInUse returns the live heap in MiB.
func heapInUse() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc >> 20)
}

// retainedHeap returns the heap's growth in MiB, after the handlers have gone idle and before any timeout has closed a connection.
func retainedHeap(before int) int {
	time.Sleep(2 * time.Second)
	var was, now runtime.MemStats
	runtime.ReadMemStats(&now)
	for range 10 { // handlers that still work leave garbage, which a collection counts as kept
		time.Sleep(time.Second)
		was = now
		runtime.ReadMemStats(&now)
		if now.TotalAlloc-was.TotalAlloc < 1<<20 {
			break
		}
	}
	runtime.GC() // a sync.Pool is emptied only by the second collection
	return heapInUse() - before
}

// withoutEvidence opens channels as anybody can.
func (s *site) withoutEvidence(protocol string) ratls.DialFunc {
	return s.channelDialer(&ratls.Config{Protocols: []string{protocol}, ClusterID: s.pins.ClusterID, Verify: s.newPeerVerifier()})
}

// asDebugEnclave opens channels for frames, as anybody with a machine can.
func (s *site) asDebugEnclave() ratls.DialFunc {
	image := appImage
	image.Debug = true
	return s.channelDialer(&ratls.Config{Protocols: []string{protocolFrames}, ClusterID: s.pins.ClusterID, Verify: s.newPeerVerifier(),
		Attest: s.attesterFor(s.launchEnclave("machine-stranger", image))})
}

func (s *site) channelDialer(config *ratls.Config) ratls.DialFunc {
	return func(ctx context.Context, network, addr string) (*ratls.Conn, error) {
		raw, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		s.t.Cleanup(func() { raw.Close() })
		return ratls.Client(ctx, raw, config)
	}
}

// requestFrame is a request in the format of package exchange.
func requestFrame(id uint32, method, target string, body []byte) []byte {
	head := framing.Append(framing.Append(framing.Append(nil, []byte(method)), []byte(target)), []byte("node"))
	contents := append(framing.Append(binary.BigEndian.AppendUint32(nil, id), head), body...)
	return append(framing.AppendHead(nil, uint8(1), len(contents)), contents...)
}

// Sixteen clients request leaves of the transparency log, and never read the responses. All those responses share one memory
// limit.
func TestUnreadAnswersShareARoom(t *testing.T) {
	const clients, room = 16, 48 // MiB
	testtier.Long(t)
	s := newSite(t)
	addr := s.startNodes("a")[0].APIAddr()
	app := s.newFramesClient(addr, s.newPeerVerifier())
	var apps sync.WaitGroup
	for range 32 { // the log of any cluster that has served for a while
		apps.Go(func() {
			for range api.MaxLeaves / 32 {
				if _, err := app.requestKey(t.Context(), api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	apps.Wait()

	before, sent := heapInUse(), 0
	var conns []net.Conn
	for range clients {
		c, err := s.asDebugEnclave()(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	for _, c := range conns {
		for id := range uint32(exchange.MaxRequests) {
			n, _ := c.Write(requestFrame(id+1, http.MethodGet, "/v1/log/leaves/0", nil)) // a node may hang up
			sent += n
		}
	}
	if kept := retainedHeap(before); kept > room {
		t.Errorf("in frames: %d debug enclaves have sent %d KiB, and the node keeps %d MiB for them; it takes %d clients of one address",
			clients, sent>>10, kept, apiBounds.PerSource)
	}
	for _, c := range conns {
		c.Close()
	}
	for range 40 {
		time.Sleep(250 * time.Millisecond)
		if heapInUse() < before+8 {
			break
		}
	}

	before = heapInUse()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range clients {
		c := &http.Client{Transport: s.withoutEvidence(protocolApp).HTTP2Transport()}
		if res, err := c.Get("https://" + addr + "/v1/log/checkpoint"); err == nil { // those that follow share its connection
			res.Body.Close()
		}
		for range ratls.MaxHTTPStreams - 1 {
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+addr+"/v1/log/leaves/0", nil)
			go func() {
				if res, err := c.Do(req); err == nil {
					<-ctx.Done()
					res.Body.Close()
				}
			}()
		}
	}
	if kept := retainedHeap(before) - clients; kept > room { // the clients have up to 512 KiB each
		t.Errorf("in HTTP/2: the node keeps %d MiB for %d clients without evidence, want at most %d MiB", kept, clients, room)
	}
}

// Clients send all but the last byte of a long frame. Such incomplete requests share the memory limit for bodies.
func TestLongFramesShareTheRoomOfBodies(t *testing.T) {
	const clients = 128
	const room = clients*(256+128)>>10 + 32 // MiB: each client's allowance, both ends of its connection, and the shared limit
	testtier.Long(t)
	s := newSite(t)
	addr := s.startNodes("a")[0].APIAddr()
	frame := requestFrame(1, http.MethodGet, "/v1/cluster", make([]byte, exchange.MaxBody))
	before := heapInUse()
	var conns []net.Conn
	for range clients {
		c, err := s.asDebugEnclave()(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	var writers sync.WaitGroup
	for _, c := range conns {
		writers.Go(func() {
			_ = c.SetWriteDeadline(time.Now().Add(8 * time.Second)) // a node may let it wait, or hang up
			_, _ = c.Write(frame[:len(frame)-1])
		})
	}
	writers.Wait()
	if kept := retainedHeap(before); kept > room {
		t.Errorf("the node keeps %d MiB for %d bodies of debug enclaves, want at most %d", kept, clients, room)
	}
}

// A node refuses the frames protocol to a client without evidence. Released clients try frames first anyway, so the refusal must make them
// fall back to HTTP/2.
func TestFramesNeedEvidence(t *testing.T) {
	s := newSite(t)
	addr := s.startNodes("a")[0].APIAddr()
	_, err := s.withoutEvidence(protocolFrames)(t.Context(), "tcp", addr)
	if r, ok := errors.AsType[*ratls.RefusedError](err); !ok || r.Code != ratls.CodeProtocol {
		t.Fatalf("frames without evidence: %v, want a refusal with CodeProtocol", err)
	}
	c := &http.Client{Transport: s.withoutEvidence(protocolFrames).FramesTransport(s.withoutEvidence(protocolApp))}
	res, err := c.Get("https://" + addr + "/v1/cluster")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Errorf("a released client gets %s, want status 200", res.Status)
	}
}

// A proxy with a login adds long tokens and cookies. Earlier releases took 32 KiB of headers.
func TestAdminTakesTheHeadersOfAProxy(t *testing.T) {
	t.Parallel()
	n := newSite(t).startNodes("a")[0]
	req, err := http.NewRequest(http.MethodGet, "http://"+n.AdminAddr()+"/healthz", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Close = true
	req.Header.Set("Cookie", strings.Repeat("a", 30<<10))
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Errorf("/healthz with a 30 KiB cookie: %s, want status 200", res.Status)
	}
}

// The same limit as in TestUnreadAnswersShareARoom applies to production enclaves that no policy allows.
func TestUnknownProductionEnclavesShareARoom(t *testing.T) {
	const clients, room = 16, 64 // MiB
	testtier.Long(t)
	s := newSite(t)
	addr := s.startNodes("a")[0].APIAddr()
	app := s.newFramesClient(addr, s.newPeerVerifier())
	var apps sync.WaitGroup
	for range 32 { // the log of any cluster that has served for a while
		apps.Go(func() {
			for range api.MaxLeaves / 32 {
				if _, err := app.requestKey(t.Context(), api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	apps.Wait()

	image := appImage
	image.Name, image.Signer = "stranger", "stranger"
	dial := s.channelDialer(&ratls.Config{Protocols: []string{protocolFrames}, ClusterID: s.pins.ClusterID, Verify: s.newPeerVerifier(),
		Attest: s.attesterFor(s.launchEnclave("machine-stranger", image))})
	before, sent := heapInUse(), 0
	var conns []net.Conn
	for range clients {
		c, err := dial(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	for _, c := range conns {
		for id := range uint32(exchange.MaxRequests) {
			n, _ := c.Write(requestFrame(id+1, http.MethodGet, "/v1/log/leaves/0", nil)) // a node may hang up
			sent += n
		}
	}
	for range 3 { // a busy machine needs a while for the answers
		if kept := retainedHeap(before); kept > room {
			t.Fatalf("%d connections of an unknown enclave have sent %d KiB, and the node keeps %d MiB for them; it takes %d of one address",
				clients, sent>>10, max(kept, retainedHeap(before)), apiBounds.PerSource)
		}
	}
}

// heldRequest is a connection to the API, from an address of its own.
type heldRequest struct {
	net.Conn
	number int
}

func (c heldRequest) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.IP{0x20, 0x01, 0x0d, 0xb8, 0, 0, byte(c.number >> 8), byte(c.number), 15: 1}, Port: 1}
}

func (heldRequest) Close() error { return nil }

// Unauthenticated clients that exhaust the API's memory limit do not block the health probes. The test registers them with the
// limiter directly, because it cannot connect from a thousand networks. Each counts like a POST whose short body is pending. One
// IPv6 /48 has 65,536 such sources.
func TestAPIFloodDoesNotBlockHealthProbes(t *testing.T) {
	const request = 32<<10 + 100
	n := newSite(t).startNodes("a")[0]
	probe := func(path string) error {
		c := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		res, err := c.Get("http://" + n.AdminAddr() + path)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		_, err = io.Copy(io.Discard, res.Body)
		return err
	}
	paths := []string{"/healthz", "/readyz", "/metrics"}
	for _, path := range paths {
		if err := probe(path); err != nil {
			t.Fatalf("probe before the load: %v", err)
		}
	}
	room := n.servers.rooms.roomOf(t.Context())
	for i := range int(room.Bytes / request) {
		g := room.Enter(heldRequest{number: i})
		defer g.Leave()
		g.Take(request)
	}
	for _, path := range paths {
		if err := probe(path); err != nil {
			t.Errorf("probe beside %d unauthenticated clients at the API: %v, want no error", room.Bytes/request, err)
		}
	}
}

// The limit for enclaves is one connection here, so each new one evicts the previous. Only a connection that a policy has
// allowed is exempt.
func TestOnlyAPolicyExemptsAConnectionFromEviction(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	n := s.startNodes("a")[0]
	n.servers.rooms.enclaves.Conns = 1
	governed, foreign := s.createPolicy(n, "shop", ""), s.createPolicy(n, "bank", "", nodeImage)
	for constraint, stays := range map[string]bool{governed: true, foreign: false, appImage.Constraint(): false} {
		var dials atomic.Int32
		dial := s.appDialer(protocolFrames, s.newPeerVerifier())
		counted := ratls.DialFunc(func(ctx context.Context, network, addr string) (*ratls.Conn, error) {
			dials.Add(1)
			return dial(ctx, network, addr)
		})
		app := &rawClient{&http.Client{Transport: counted.FramesTransport(nil)}, "https://" + n.APIAddr() + "/v1/keys"}
		req := api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256", Newest: true}
		if _, err := app.requestKey(t.Context(), req); (err != nil) != (constraint == foreign) {
			t.Fatalf("key request for %s: %v, want only the foreign policy to refuse", constraint, err)
		}
		req.Constraint = appImage.Constraint()
		if _, err := s.newFramesClient(n.APIAddr(), s.newPeerVerifier()).requestKey(t.Context(), req); err != nil {
			t.Fatal("a newcomer:", err)
		}
		if _, err := app.requestKey(t.Context(), req); (err == nil && dials.Load() == 1) != stays {
			t.Errorf("%s: %d connections, and %v, want the first connection kept: %t", constraint, dials.Load(), err, stays)
		}
	}
}
