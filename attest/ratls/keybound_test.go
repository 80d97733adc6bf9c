package ratls

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/oereport"
)

// keyQuote returns the quote function of a genuine enclave on the named machine.
func (b *fixture) keyQuote(machine string) func(context.Context, [64]byte) ([]byte, error) {
	return func(ctx context.Context, reportData [64]byte) ([]byte, error) {
		ev, err := b.newAttester(machine)(ctx, reportData)
		return ev.Quote, err
	}
}

func (b *fixture) keyVerify(ctx context.Context, _ KeyBoundHello, quote []byte) (*attest.Verified, error) {
	return b.verifyEvidence(ctx, Hello{}, Evidence{Quote: quote, Collateral: b.collateral})
}

// keyConfig attests and verifies.
func keyConfig(b *fixture, machine string) *KeyBoundConfig {
	return &KeyBoundConfig{Attest: b.keyQuote(machine), Verify: b.keyVerify, HandshakeTimeout: 10 * time.Second}
}

// keyServe starts a key-bound listener, and returns its address and channels of accepted connections and refusals.
func keyServe(t *testing.T, cfg *KeyBoundConfig) (addr string, accepted <-chan net.Conn, refused <-chan error) {
	t.Helper()
	bad := make(chan error, 8)
	cfg.OnRefused = func(_ net.Addr, err error) { bad <- err }
	l, err := NewKeyBoundListener(t.Context(), listenLoopback(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	good := make(chan net.Conn, 8)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { c.Close() })
			good <- c
		}
	}()
	return l.Addr().String(), good, bad
}

// keyDial connects with a key-bound dialer, and closes the connection when the test ends.
func keyDial(t *testing.T, cfg *KeyBoundConfig, addr string) (net.Conn, error) {
	t.Helper()
	d, err := NewKeyBoundDialer(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	c, err := d.DialContext(t.Context(), "tcp", addr)
	if err == nil {
		t.Cleanup(func() { c.Close() })
	}
	return c, err
}

func TestKeyBoundMutual(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for _, format := range []KeyFormat{FormatEGo, FormatOpenEnclave} {
		t.Run(string(format), func(t *testing.T) {
			t.Parallel()
			client, server := keyConfig(b, "app"), keyConfig(b, "node")
			client.Format, server.Format = format, format
			addr, accepted, _ := keyServe(t, server)
			c, err := keyDial(t, client, addr)
			if err != nil {
				t.Fatal(err)
			}
			s := <-accepted
			for name, end := range map[string]net.Conn{"client": c, "server": s} {
				peer, ok := KeyBoundPeerOf(end)
				if !ok || peer.Verified == nil || peer.Format != format || peer.Key == [32]byte{} {
					t.Fatalf("%s knows of its peer: %+v, %t", name, peer, ok)
				}
				if claims := peer.Verified.Claims(); claims.ReportData != peer.ReportData || [32]byte(claims.ReportData[32:]) != [32]byte{} {
					t.Errorf("%s: report data %x", name, claims.ReportData)
				}
			}
			checkEcho(t, c, s)
		})
	}
}

// Verify receives the role and the key of the peer whose evidence it checks.
func TestKeyBoundHello(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	told := make(chan KeyBoundHello, 2)
	verify := func(ctx context.Context, h KeyBoundHello, quote []byte) (*attest.Verified, error) {
		told <- h
		return b.keyVerify(ctx, h, quote)
	}
	client, server := keyConfig(b, "app"), keyConfig(b, "node")
	client.Verify, server.Verify = verify, verify
	addr, accepted, _ := keyServe(t, server)
	c, err := keyDial(t, client, addr)
	if err != nil {
		t.Fatal(err)
	}
	ofServer, _ := KeyBoundPeerOf(c)
	ofClient, _ := KeyBoundPeerOf(<-accepted)
	want := map[Role][32]byte{RoleServer: ofServer.Key, RoleClient: ofClient.Key}
	for range 2 {
		if h := <-told; h.PeerKey != want[h.Role] || h.PeerKey == [32]byte{} {
			t.Errorf("%s with key %x, want %x", h.Role, h.PeerKey, want[h.Role])
		}
	}
}

func TestKeyBoundOneSided(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	server, client := keyConfig(b, "node"), keyConfig(b, "app")
	server.Verify, client.Attest = nil, nil
	addr, accepted, _ := keyServe(t, server)
	c, err := keyDial(t, client, addr)
	if err != nil {
		t.Fatal(err)
	}
	if peer, ok := KeyBoundPeerOf(<-accepted); !ok || peer.Verified != nil || peer.Key != [32]byte{} {
		t.Errorf("the server knows of a client that showed nothing: %+v, %t", peer, ok)
	}
	if peer, ok := KeyBoundPeerOf(c); !ok || peer.Verified == nil {
		t.Error("the client has no proof")
	}
	// The other way: a server without evidence, known by its key; the client attests.
	server, client = keyConfig(b, "node"), keyConfig(b, "app")
	server.Attest, server.Key = nil, must(NewKey())
	hash := must(KeyHash(server.Key.Public()))
	client.Verify, client.PeerKey = nil, &hash
	addr, accepted, _ = keyServe(t, server)
	if c, err = keyDial(t, client, addr); err != nil {
		t.Fatal(err)
	}
	if peer, _ := KeyBoundPeerOf(<-accepted); peer.Verified == nil {
		t.Error("the server has no proof")
	}
	if peer, ok := KeyBoundPeerOf(c); !ok || peer.Verified != nil || peer.Key != hash {
		t.Errorf("the client knows of its server: %+v", peer)
	}
}

// With PeerOptional, a client may present nothing, or a key without evidence. Evidence that it does present must verify.
func TestKeyBoundOptional(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	server := keyConfig(b, "node")
	server.PeerOptional = true
	addr, accepted, refused := keyServe(t, server)
	bare, keyed, attested := keyConfig(b, "app"), keyConfig(b, "app"), keyConfig(b, "app")
	bare.Attest = nil
	keyed.Attest, keyed.Key = nil, must(NewKey())
	for _, tt := range []struct {
		cfg         *KeyBoundConfig
		key, proved bool
	}{{bare, false, false}, {keyed, true, false}, {attested, true, true}} {
		if _, err := keyDial(t, tt.cfg, addr); err != nil {
			t.Fatal(err)
		}
		peer, ok := KeyBoundPeerOf(<-accepted)
		if !ok || (peer.Key != [32]byte{}) != tt.key || (peer.Verified != nil) != tt.proved {
			t.Errorf("want key %t, proof %t, got %+v", tt.key, tt.proved, peer)
		}
	}
	foreign := keyConfig(b, "app")
	foreign.Key = must(NewKey())
	cfg := must(KeyBoundClientTLS(t.Context(), foreign))
	cfg.Certificates = []tls.Certificate{must(newLeaf(nil, oeExtension([]byte("no report")))).cert}
	if conn, err := tls.Dial("tcp", addr, cfg); err == nil {
		conn.Read(make([]byte, 1))
		conn.Close()
	}
	if err := <-refused; !errors.Is(err, ErrOEReport) {
		t.Errorf("bad evidence of an optional client: %v", err)
	}
}

func TestKeyBoundConfigDenies(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	hash := [32]byte{1}
	server := map[string]*KeyBoundConfig{
		"nil":                  nil,
		"zero":                 {},
		"neither side attests": {Key: must(NewKey())},
		"foreign format":       {Attest: b.keyQuote("node"), Format: "sha-1"},
		"our ALPN":             {Attest: b.keyQuote("node"), NextProtos: []string{"h2", alpn}},
		"optional but one":     {Attest: b.keyQuote("node"), Verify: b.keyVerify, PeerOptional: true, PeerKey: &hash},
	}
	for name, cfg := range server {
		if _, err := KeyBoundServerTLS(t.Context(), cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("server, %s: %v", name, err)
		}
		if _, err := NewKeyBoundListener(t.Context(), listenLoopback(t), cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("listener, %s: %v", name, err)
		}
	}
	client := map[string]*KeyBoundConfig{"nil": nil, "zero": {}, "would trust anyone": {Attest: b.keyQuote("app")}}
	for name, cfg := range client {
		if _, err := KeyBoundClientTLS(t.Context(), cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("client, %s: %v", name, err)
		}
		if _, err := NewKeyBoundDialer(t.Context(), cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("dialer, %s: %v", name, err)
		}
	}
	if _, err := new(KeyBoundDialer).DialContext(t.Context(), "tcp", "127.0.0.1:1"); !errors.Is(err, ErrConfig) {
		t.Errorf("zero dialer: %v", err)
	}
}

// A quote that peers would refuse fails when the configuration is built, so that the operator sees the error at once.
func TestKeyBoundAttestFails(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	inner := errors.New("quoting enclave is gone")
	for name, attester := range map[string]func(context.Context, [64]byte) ([]byte, error){
		"error":         func(context.Context, [64]byte) ([]byte, error) { return nil, inner },
		"nothing":       func(context.Context, [64]byte) ([]byte, error) { return nil, nil },
		"no quote":      func(context.Context, [64]byte) ([]byte, error) { return make([]byte, 500), nil },
		"oversized":     func(context.Context, [64]byte) ([]byte, error) { return make([]byte, MaxOEReport), nil },
		"TDX":           func(_ context.Context, rd [64]byte) ([]byte, error) { return b.tdxQuote(rd) },
		"another quote": func(ctx context.Context, _ [64]byte) ([]byte, error) { return b.keyQuote("node")(ctx, [64]byte{1}) },
	} {
		_, err := KeyBoundServerTLS(t.Context(), &KeyBoundConfig{Attest: attester})
		if !errors.Is(err, ErrAttest) {
			t.Errorf("%s: got %v, want ErrAttest", name, err)
		}
		if name == "error" && !errors.Is(err, inner) {
			t.Errorf("got %v, want it to wrap %v", err, inner)
		}
	}
}

// Dialling fails if Verify returns an error, returns no result, returns the result for another quote, or hangs.
func TestKeyBoundVerifyRefuses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	denied := errors.New("policy: another MRSIGNER")
	addr, _, _ := keyServe(t, &KeyBoundConfig{Attest: b.keyQuote("node")})
	cfg := &KeyBoundConfig{Verify: func(context.Context, KeyBoundHello, []byte) (*attest.Verified, error) { return nil, denied }}
	if _, err := keyDial(t, cfg, addr); !errors.Is(err, denied) || !errors.Is(err, ErrEvidence) {
		t.Errorf("denied: %v", err)
	}
	cfg.Verify = func(context.Context, KeyBoundHello, []byte) (*attest.Verified, error) { return nil, nil }
	if _, err := keyDial(t, cfg, addr); !errors.Is(err, ErrEvidence) {
		t.Errorf("no proof: %v", err)
	}
	other := must(b.keyQuote("node")(t.Context(), [64]byte{7})) // a verifier that answers for another quote than it was asked about
	cfg.Verify = func(ctx context.Context, h KeyBoundHello, _ []byte) (*attest.Verified, error) {
		return b.keyVerify(ctx, h, other)
	}
	if _, err := keyDial(t, cfg, addr); !errors.Is(err, ErrUnbound) {
		t.Errorf("proof of something else: %v", err)
	}
	cfg.Verify = func(ctx context.Context, h KeyBoundHello, q []byte) (*attest.Verified, error) {
		if h.Role != RoleServer || h.PeerKey == [32]byte{} || h.Format != FormatEGo || h.ReportData == [64]byte{} {
			t.Errorf("hello: %+v", h)
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	cfg.HandshakeTimeout = 10 * time.Millisecond
	if _, err := keyDial(t, cfg, addr); !errors.Is(err, ErrTimeout) {
		t.Errorf("a verifier that hangs: %v", err)
	}
}

// The peer chooses its certificate's validity period, and we enforce it.
func TestKeyBoundDates(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	addr, _, _ := keyServe(t, &KeyBoundConfig{Attest: b.keyQuote("node")})
	for _, year := range []int{2019, 2050} {
		cfg := &KeyBoundConfig{Verify: b.keyVerify, Time: func() time.Time { return time.Date(year, 6, 1, 0, 0, 0, 0, time.UTC) }}
		if _, err := keyDial(t, cfg, addr); !errors.Is(err, ErrLeaf) || !strings.Contains(err.Error(), "but the local time is") {
			t.Errorf("dial in the year %d: got %v, want ErrLeaf that mentions the local time", year, err)
		}
	}
}

// The TLS configurations work directly with crypto/tls and net/http, without our listener and dialer.
func TestKeyBoundTLSConfigs(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) })}
	server.TLSConfig = must(KeyBoundServerTLS(t.Context(), keyConfig(b, "node")))
	l := listenLoopback(t)
	go server.ServeTLS(l, "", "")
	t.Cleanup(func() { server.Close() })
	for proto, nextProtos := range map[string][]string{"HTTP/1.1": nil, "HTTP/2.0": {"h2", "http/1.1"}} {
		cfg := keyConfig(b, "app")
		cfg.NextProtos = nextProtos
		transport := &http.Transport{TLSClientConfig: must(KeyBoundClientTLS(t.Context(), cfg)), ForceAttemptHTTP2: nextProtos != nil}
		if got := getBody(t, transport, "https://"+l.Addr().String()); got != proto {
			t.Errorf("got %q, want %q", got, proto)
		}
	}
	unattested := must(KeyBoundClientTLS(t.Context(), &KeyBoundConfig{Verify: b.keyVerify})) // shows no evidence
	if _, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: unattested}}).Get("https://" + l.Addr().String()); err == nil {
		t.Error("a client without evidence was served")
	}
}

func getBody(t *testing.T, transport http.RoundTripper, url string) string {
	t.Helper()
	client := &http.Client{Transport: transport}
	t.Cleanup(client.CloseIdleConnections)
	res, err := client.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

// A report is bounded before its header is looked at.
func TestOEReportIsBounded(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]error{MaxOEReport: nil, MaxOEReport + 1: ErrOEReport} {
		quote, err := ParseOEReport(oereport.Append(nil, make([]byte, size-oereport.HeaderSize)))
		if !errors.Is(err, want) || (quote == nil) != (want != nil) {
			t.Errorf("%d bytes: %d bytes of quote, %v", size, len(quote), err)
		}
	}
}

// A peer that connects and sends nothing times out. Close stops all goroutines, or synctest would fail the test.
func TestKeyBoundSilentPeer(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		inner := newPipes()
		cfg := keyConfig(b, "node")
		cfg.HandshakeTimeout, cfg.MaxHandshakes = 3*time.Second, 1
		refused := make(chan error, 1)
		cfg.OnRefused = func(_ net.Addr, err error) { refused <- err }
		l := must(NewKeyBoundListener(context.Background(), inner, cfg))
		go io.Copy(io.Discard, inner.connectPipe())
		start := time.Now()
		if err := <-refused; !errors.Is(err, ErrTimeout) || time.Since(start) != DefaultTLSTimeout {
			t.Errorf("server, after %v: got %v, want ErrTimeout after %v", time.Since(start), err, DefaultTLSTimeout)
		}
		client := must(newKeyBound(context.Background(), keyConfig(b, "app"), RoleClient))
		l.Close()
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close: %v", err)
		}
		near, far := net.Pipe()
		go io.Copy(io.Discard, far)
		start = time.Now()
		client.cfg.HandshakeTimeout = time.Second
		if c, err := client.runHandshake(context.Background(), near); c != nil || !errors.Is(err, ErrTimeout) || time.Since(start) != time.Second {
			t.Errorf("client, after %v: %v", time.Since(start), err)
		}
		far.Close()
	})
}

// A panic in Verify is recovered, and reported as the refusal of that connection.
func TestKeyBoundVerifierPanics(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	cfg := keyConfig(b, "node")
	cfg.Verify = func(context.Context, KeyBoundHello, []byte) (*attest.Verified, error) { panic("a parser's fault") }
	addr, _, refused := keyServe(t, cfg)
	if c, err := keyDial(t, keyConfig(b, "app"), addr); err == nil {
		c.Read(make([]byte, 1))
	}
	if err := <-refused; !strings.Contains(err.Error(), "a parser's fault") {
		t.Errorf("reported: %v", err)
	}
}

// Unsupported key types and certificate chains are refused before their evidence is checked.
func TestKeyBoundForeignCertificates(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	addr, _, refused := keyServe(t, keyConfig(b, "node"))
	p384 := must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))
	chain := must(newKeyBound(t.Context(), keyConfig(b, "app"), RoleClient)).leaf.cert
	chain.Certificate = append(chain.Certificate, chain.Certificate[0])
	for name, cert := range map[string]tls.Certificate{"P-384": certificateFor(p384, p384.Public()), "chain": chain} {
		if err := hostClient(t, addr, refused, cert); !errors.Is(err, ErrLeaf) {
			t.Errorf("client certificate, %s: got %v, want ErrLeaf", name, err)
		}
	}
	if err := hostClient(t, addr, refused, tls.Certificate{}); !errors.Is(err, ErrTLS) {
		t.Errorf("no certificate: %v", err)
	}
	if _, err := KeyBoundReportData(p384.Public(), FormatEGo); !errors.Is(err, ErrLeaf) {
		t.Errorf("report data for a P-384 key: got %v, want ErrLeaf", err)
	}
	if _, err := KeyBoundReportData(must(NewKey()).Public(), ""); !errors.Is(err, ErrConfig) {
		t.Errorf("no format: %v", err)
	}
	twice := &x509.Certificate{Extensions: []pkix.Extension{oeExtension([]byte{1}), oeExtension([]byte{1})}}
	if _, err := extractReport(twice); !errors.Is(err, ErrOEReport) {
		t.Errorf("two extensions: %v", err)
	}
	// Ed25519 is as good as P-256.
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	quote := must(b.keyQuote("node")(t.Context(), must(KeyBoundReportData(public, FormatOpenEnclave))))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour),
		ExtraExtensions: []pkix.Extension{oeExtension(oereport.Append(nil, quote))}}
	der := must(x509.CreateCertificate(rand.Reader, template, template, public, key))
	conn, err := keyDial(t, &KeyBoundConfig{Verify: b.keyVerify}, hostServer(t, tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}))
	if err != nil {
		t.Fatal(err)
	}
	if peer, ok := KeyBoundPeerOf(conn); !ok || peer.Key != must(KeyHash(public)) || peer.Format != FormatOpenEnclave {
		t.Errorf("peer %+v", peer)
	}
}
