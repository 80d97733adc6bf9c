package daemon

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// newCertificatePEM returns a certificate for localhost and its key, both in PEM.
func newCertificatePEM(t *testing.T, serial int64, end time.Time) (chain, key []byte) {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "test"}, DNSNames: []string{"localhost"},
		NotBefore: end.AddDate(-1, 0, 0), NotAfter: end, IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, template, template, k.Public(), k)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})
}

func writeTestFile(t *testing.T, name string, raw []byte) {
	t.Helper()
	if err := os.WriteFile(name, raw, 0o600); err != nil {
		t.Fatal(err)
	}
}

// A renewed certificate is loaded without a restart, as soon as both of its files are written.
func TestRenewedCertificate(t *testing.T) {
	t.Parallel()
	dir, now := t.TempDir(), time.Now()
	chain, key := filepath.Join(dir, "chain.pem"), filepath.Join(dir, "key.pem")
	var log bytes.Buffer
	if _, err := OpenCertificate(chain, key, slog.New(slog.NewTextHandler(&log, nil))); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("no files: %v; want ErrNotExist", err)
	}
	late, _ := OpenCertificate(chain, key, slog.New(slog.DiscardHandler))
	if got, err := late.getCertificate(nil); err == nil || got != nil {
		t.Errorf("getCertificate without files = %v, %v; want an error", got, err)
	}
	a, ka := newCertificatePEM(t, 1, now.AddDate(0, 0, 3))
	writeTestFile(t, chain, append([]byte("\xef\xbb\xbf"), a...)) // as some editors save it
	writeTestFile(t, key, ka)
	c, err := OpenCertificate(chain, key, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(log.String(), "has to be renewed") {
		t.Errorf("the log does not warn that the certificate expires soon: %s", &log)
	}
	if got, err := late.getCertificate(nil); err != nil || got.Leaf.SerialNumber.Int64() != 1 {
		t.Errorf("a certificate that came late: %v, %v; want serial number 1", got, err)
	}
	c.clock = func() time.Time { return now }
	serial := func() int64 {
		t.Helper()
		now = now.Add(2 * reloadInterval)
		got, err := c.getCertificate(nil)
		if err != nil {
			t.Fatal(err)
		}
		return got.Leaf.SerialNumber.Int64()
	}
	for day := 1; day <= 2; day++ {
		now = now.Add(expiryWarningInterval)
		for range 2 {
			serial()
		}
		if strings.Count(log.String(), "has to be renewed") != 1+day {
			t.Errorf("day %d: want one expiry warning for each day: %s", day, &log)
		}
	}
	b, kb := newCertificatePEM(t, 2, now.AddDate(0, 3, 0))
	writeTestFile(t, chain, b)
	if got := serial(); got != 1 || !strings.Contains(log.String(), "still serving the previous one") {
		t.Errorf("with the new chain and the old key: certificate %d, want 1 and a warning: %s", got, &log)
	}
	writeTestFile(t, key, kb)
	now = now.Add(2 * reloadInterval)
	if end := c.End(); end.Before(now.AddDate(0, 2, 0)) {
		t.Errorf("renewed, and nobody has connected since: the metric says %v; want the new expiry", end)
	}
	if got := serial(); got != 2 {
		t.Errorf("renewed: certificate %d; want 2", got)
	}
	if err := os.Remove(chain); err != nil {
		t.Fatal(err)
	}
	if got := serial(); got != 2 {
		t.Errorf("without files: certificate %d; want 2", got)
	}
	writeTestFile(t, chain, bytes.Repeat([]byte("x"), maxPEM+1))
	if _, err := OpenCertificate(chain, key, slog.Default()); !errors.Is(err, ErrConfig) {
		t.Errorf("a large file: %v; want ErrConfig", err)
	}
}

// LastEnd reads the files at most once in each reloadInterval, however often unauthenticated clients ask for the expiry.
func TestLastEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir, end := t.TempDir(), time.Now().AddDate(0, 3, 0)
		c, _ := OpenCertificate(filepath.Join(dir, "c"), filepath.Join(dir, "k"), slog.New(slog.DiscardHandler))
		chain, key := newCertificatePEM(t, 1, end)
		writeTestFile(t, c.chain, chain)
		writeTestFile(t, c.key, key)
		for _, want := range []time.Time{{}, end} {
			c.LastEnd()
			synctest.Wait()
			if got := c.LastEnd(); !got.Equal(want) {
				t.Errorf("%v, want %v", got, want)
			}
			time.Sleep(reloadInterval)
		}
	})
}

// The public listener serves ordinary TLS clients, over HTTP/1.1.
func TestServePublic(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	chain, key := newCertificatePEM(t, 1, time.Now().AddDate(0, 3, 0))
	writeTestFile(t, filepath.Join(dir, "c"), chain)
	writeTestFile(t, filepath.Join(dir, "k"), key)
	c, err := OpenCertificate(filepath.Join(dir, "c"), filepath.Join(dir, "k"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- ServePublic(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Proto) }), c, slog.New(slog.DiscardHandler))
	}()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(chain)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "localhost"}, ForceAttemptHTTP2: true}}
	resp, err := client.Get("https://" + l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if body, err := io.ReadAll(resp.Body); err != nil || string(body) != "HTTP/1.1" {
		t.Errorf("the protocol is %s, %v; want HTTP/1.1", body, err)
	}
	resp.Body.Close()
	client.CloseIdleConnections()
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("ServePublic returned %v, want context.Canceled", err)
	}
}

// A proxy forwards all cookies of its domain. Earlier releases accepted 32 KiB of headers, so that must keep working.
func TestPublicTakesTheHeadersOfAProxy(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- ServePublic(ctx, l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), nil, slog.New(slog.DiscardHandler))
	}()
	defer func() { cancel(); <-ended }()
	req, err := http.NewRequest(http.MethodGet, "http://"+l.Addr().String(), nil)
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
		t.Errorf("a request with 30 KiB of cookies got %s, want 200", res.Status)
	}
}
