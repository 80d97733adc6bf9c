package egress

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
)

// fakeNetwork is a simulated network, with DNS names and test servers at made-up addresses. It records each dial. A dial to any other
// address fails without opening a socket.
type fakeNetwork struct {
	authority
	mu      sync.Mutex
	names   map[string][]string
	servers map[string]string // maps a made-up address such as "1.2.3.4:443" to a test server's real one
	dialled []string
}

// newFakeNetwork gives each handler a DNS name, an address and a TLS server.
func newFakeNetwork(t testing.TB, hosts map[string]http.Handler) *fakeNetwork {
	w := &fakeNetwork{authority: newAuthority(t), names: map[string][]string{}, servers: map[string]string{}}
	for host, handler := range hosts {
		address := "1.2.3." + string(rune('1'+len(w.names)))
		w.names[host] = []string{address}
		w.addServer(t, address+":443", handler, w.issueCertificate(t, host, time.Now().Add(time.Hour)))
	}
	return w
}

// addServer puts a server behind an address, without TLS if there is no certificate.
func (w *fakeNetwork) addServer(t testing.TB, address string, handler http.Handler, certificate ...tls.Certificate) {
	s := httptest.NewUnstartedServer(handler)
	s.Config.ErrorLog = discardLog
	if len(certificate) > 0 {
		s.TLS = &tls.Config{Certificates: certificate}
		s.StartTLS()
	} else {
		s.Start()
	}
	t.Cleanup(s.Close)
	w.servers[address] = s.Listener.Addr().String()
}

func (w *fakeNetwork) LookupNetIP(_ context.Context, _, host string) (found []netip.Addr, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, text := range w.names[host] {
		found = append(found, netip.MustParseAddr(text))
	}
	if found == nil {
		return nil, &net.DNSError{IsNotFound: true}
	}
	return found, nil
}

func (w *fakeNetwork) dialServer(ctx context.Context, network, address string) (net.Conn, error) {
	w.mu.Lock()
	w.dialled = append(w.dialled, address)
	server, ok := w.servers[address]
	w.mu.Unlock()
	if !ok {
		return nil, errors.New("nobody is there")
	}
	return new(net.Dialer).DialContext(ctx, network, server)
}

// takeDialled returns and clears the list of dialled addresses.
func (w *fakeNetwork) takeDialled() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := w.dialled
	w.dialled = nil
	return list
}

func (w *fakeNetwork) newConfig() Config {
	return Config{Resolver: w, Dial: w.dialServer, Roots: w.roots}
}

// beginCall begins a call of a project that may fetch the listed origins.
func (w *fakeNetwork) beginCall(t testing.TB, cfg Config, list ...string) *Call {
	p := New(cfg).Project(mustList(t, list...))
	t.Cleanup(p.Close)
	return p.Call()
}

func mustList(t testing.TB, list ...string) List {
	l, err := ParseList(list)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// fetchBody fetches a URL and returns the body.
func fetchBody(t testing.TB, c *Call, url string) (string, error) {
	r, err := c.Fetch(t.Context(), &engine.FetchRequest{URL: url})
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	raw, err := io.ReadAll(r.Body)
	return string(raw), err
}

// expectFetchError checks that err is a FetchError, which scripts can see, and that its reason contains want.
func expectFetchError(t testing.TB, err error, want string) {
	t.Helper()
	if refusal, ok := errors.AsType[*engine.FetchError](err); !ok || !strings.Contains(refusal.Reason, want) {
		t.Errorf("fetch error = %v, want a FetchError with %q", err, want)
	}
}

func newTextHandler(s string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, s) })
}

// authority issues certificates for the test's servers.
type authority struct {
	roots *x509.CertPool
	own   *x509.Certificate
	key   *ecdsa.PrivateKey
}

func newAuthority(t testing.TB) authority {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	a := authority{roots: x509.NewCertPool(), key: key}
	a.own = &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(240 * time.Hour)}
	raw, err := x509.CreateCertificate(rand.Reader, a.own, a.own, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	if a.own, err = x509.ParseCertificate(raw); err != nil {
		t.Fatal(err)
	}
	a.roots.AddCert(a.own)
	return a
}

func (a *authority) issueCertificate(t testing.TB, host string, until time.Time) tls.Certificate {
	c := &x509.Certificate{SerialNumber: big.NewInt(2), NotBefore: a.own.NotBefore, NotAfter: until}
	if ip := net.ParseIP(host); ip != nil {
		c.IPAddresses = []net.IP{ip}
	} else {
		c.DNSNames = []string{host}
	}
	raw, err := x509.CreateCertificate(rand.Reader, c, a.own, a.key.Public(), a.key)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{raw}, PrivateKey: a.key}
}

func checkList(t testing.TB, what string, got, want []string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}

func (w *fakeNetwork) addressesOf(host string, port uint16) (list []string) {
	for _, address := range w.names[host] {
		list = append(list, netip.AddrPortFrom(netip.MustParseAddr(address), port).String())
	}
	return list
}
