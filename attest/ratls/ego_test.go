package ratls

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net/http"
	"testing"
	"time"

	"github.com/edgelesssys/ego/attestation"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/testing/egotest"
)

// These tests run EGo's own code against ours.

// newEGoRuntime returns a simulated EGo runtime on the named machine.
func (b *fixture) newEGoRuntime(machine string) egotest.Runtime {
	return egotest.Runtime{Quote: b.keyQuote(machine), Verify: func(ctx context.Context, quote []byte) (*attest.Verified, error) {
		return b.keyVerify(ctx, KeyBoundHello{}, quote)
	}}
}

func anyReport(attestation.Report) error { return nil }

var egoHashes = map[KeyFormat]egotest.Hash{FormatEGo: egotest.HashPublicKey, FormatOpenEnclave: egotest.HashPublicKeyOE}

func TestEGoHashes(t *testing.T) {
	t.Parallel()
	key := must(NewKey())
	for format, hash := range egoHashes {
		want := append(must(hash(key.Public())), make([]byte, 32)...)
		if got := must(KeyBoundReportData(key.Public(), format)); !bytes.Equal(got[:], want) {
			t.Errorf("%s: got %x, EGo makes %x", format, got, want)
		}
	}
}

// An EGo client, http.Transport and all, accepts our server and speaks HTTP to it.
func TestEGoClient(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for format := range egoHashes {
		for _, h2 := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, h2 %t", format, h2), func(t *testing.T) {
				t.Parallel()
				cfg := keyConfig(b, "node")
				cfg.Format, cfg.Verify, cfg.NextProtos = format, nil, []string{"h2", "http/1.1"}
				l, err := NewKeyBoundListener(t.Context(), listenLoopback(t), cfg)
				if err != nil {
					t.Fatal(err)
				}
				serveHTTP(t, l)
				var seen attestation.Report
				client := b.newEGoRuntime("app").ClientConfig(func(r attestation.Report) error { seen = r; return nil })
				transport := &http.Transport{TLSClientConfig: client, ForceAttemptHTTP2: h2}
				want := map[bool]string{false: "HTTP/1.1", true: "HTTP/2.0"}[h2] + " key-bound without proof"
				if got := getBody(t, transport, "https://"+l.Addr().String()); got != want {
					t.Errorf("got %q, want %q", got, want)
				}
				if len(seen.UniqueID) != 32 || seen.UniqueID[0] != 0xaa {
					t.Errorf("EGo saw %+v", seen)
				}
			})
		}
	}
}

// An EGo client refuses what it should: the test above would pass with a client that checks nothing.
func TestEGoClientRefuses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	stolen := must(b.newEGoRuntime("node").RemoteReport(make([]byte, 32)))
	l := listenLoopback(t)
	server := &http.Server{TLSConfig: &tls.Config{Certificates: []tls.Certificate{must(newLeaf(nil, oeExtension(stolen))).cert}}}
	go server.ServeTLS(l, "", "")
	t.Cleanup(func() { server.Close() })
	cfg := b.newEGoRuntime("app").ClientConfig(anyReport)
	if _, err := tls.Dial("tcp", l.Addr().String(), cfg); err == nil || err.Error() != "certificate hash does not match report data" {
		t.Errorf("report for another key: got %v, want EGo's error about the certificate hash", err)
	}
}

// Our client accepts an EGo server.
func TestEGoServer(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for format, hash := range egoHashes {
		cfg, err := b.newEGoRuntime("app").ServerConfig(hash)
		if err != nil {
			t.Fatal(err)
		}
		l := listenLoopback(t)
		server := &http.Server{TLSConfig: cfg, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) })}
		go server.ServeTLS(l, "", "")
		t.Cleanup(func() { server.Close() })
		for proto, nextProtos := range map[string][]string{"HTTP/1.1": nil, "HTTP/2.0": {"h2", "http/1.1"}} {
			var told KeyBoundHello
			d, err := NewKeyBoundDialer(t.Context(), &KeyBoundConfig{NextProtos: nextProtos, Verify: captureHello(b, &told)})
			if err != nil {
				t.Fatal(err)
			}
			if got := getBody(t, d.HTTPTransport(), "https://"+l.Addr().String()); got != proto || told.Format != format {
				t.Errorf("%s: got %q in format %q, want %q", format, got, told.Format, proto)
			}
		}
	}
}

// Mutual attestation works between our key-bound listener and an EGo client with a certificate that EGo made.
func TestEGoMutual(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	l, err := NewKeyBoundListener(t.Context(), listenLoopback(t), keyConfig(b, "node"))
	if err != nil {
		t.Fatal(err)
	}
	serveHTTP(t, l)
	for format, hash := range egoHashes {
		key := must(NewKey())
		template := &x509.Certificate{SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: "app"}, NotAfter: time.Now().Add(time.Hour)}
		der, err := b.newEGoRuntime("app").Certificate(hash, template, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		cfg := b.newEGoRuntime("app").ClientConfig(anyReport)
		cfg.Certificates = []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
		want := "HTTP/1.1 key-bound as " + string(format)
		if got := getBody(t, &http.Transport{TLSClientConfig: cfg}, "https://"+l.Addr().String()); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		// The EGo client's own policy callback can refuse our server.
		cfg = b.newEGoRuntime("app").ClientConfig(func(attestation.Report) error { return errors.New("another unique ID") })
		if _, err := tls.Dial("tcp", l.Addr().String(), cfg); err == nil {
			t.Error("EGo's callback was not asked")
		}
	}
}

func captureHello(b *fixture, out *KeyBoundHello) func(context.Context, KeyBoundHello, []byte) (*attest.Verified, error) {
	return func(ctx context.Context, h KeyBoundHello, quote []byte) (*attest.Verified, error) {
		*out = h
		return b.keyVerify(ctx, h, quote)
	}
}
