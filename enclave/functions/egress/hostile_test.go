package egress

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
)

// The untrusted host cannot impersonate a server: not with its own CA in the system trust store, a proxy in the environment, an
// expired certificate, or a certificate for another name.
func TestInterceptedTLS(t *testing.T) {
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": newTextHandler("intercepted")})
	store := filepath.Join(t.TempDir(), "roots.pem")
	if err := os.WriteFile(store, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: w.own.Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("SSL_CERT_FILE", store)
	t.Setenv("SSL_CERT_DIR", filepath.Dir(store))
	for _, name := range []string{"HTTPS_PROXY", "https_proxy", "ALL_PROXY"} {
		t.Setenv(name, "http://9.9.9.9:3128")
	}
	cfg := w.newConfig()
	cfg.Roots = nil // the embedded ones
	_, err := fetchBody(t, w.beginCall(t, cfg, "https://a.example"), "https://a.example")
	expectFetchError(t, err, "not signed by a public authority")

	cfg = w.newConfig()
	cfg.Clock = func() time.Time { return time.Now().Add(2 * time.Hour) }
	_, err = fetchBody(t, w.beginCall(t, cfg, "https://a.example"), "https://a.example")
	expectFetchError(t, err, "expired")

	w.names["b.example"] = w.names["a.example"]
	_, err = fetchBody(t, w.beginCall(t, w.newConfig(), "https://b.example"), "https://b.example")
	expectFetchError(t, err, "for another name")
	w.addServer(t, "1.2.3.8:443", newTextHandler("no TLS"))
	w.names["b.example"] = []string{"1.2.3.8"}
	_, err = fetchBody(t, w.beginCall(t, w.newConfig(), "https://b.example"), "https://b.example")
	expectFetchError(t, err, "does not speak TLS")

	if body, err := fetchBody(t, w.beginCall(t, w.newConfig(), "https://a.example"), "https://a.example"); err != nil || body != "intercepted" {
		t.Errorf("with the authority among the roots: %q, %v, want success", body, err)
	}
	for _, address := range w.takeDialled() {
		if strings.HasPrefix(address, "9.") {
			t.Error("the proxy of the environment was used")
		}
	}
}

// The embedded root certificates parse into a pool that is not empty.
func TestEmbeddedRoots(t *testing.T) {
	t.Parallel()
	if bundledRoots().Equal(x509.NewCertPool()) {
		t.Error("there are no embedded roots")
	}
}

// endlessReader is a reader that repeats one byte forever.
type endlessReader byte

func (e endlessReader) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(e)
	}
	return len(p), nil
}

// A hostile server sends an endless body, a gzip bomb, or oversized headers. Each fetch fails at the corresponding size limit.
func TestHugeAnswers(t *testing.T) {
	t.Parallel()
	var bomb bytes.Buffer
	z := gzip.NewWriter(&bomb)
	if _, err := io.CopyN(z, endlessReader(0), MaxResponseBody+1); err != nil {
		t.Fatal(err)
	}
	z.Close()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/endless":
			_, _ = io.Copy(w, endlessReader('x'))
		case "/bomb":
			w.Header().Set("Content-Encoding", "gzip")
			_, _ = w.Write(bomb.Bytes())
		case "/header":
			w.Header().Set("X", strings.Repeat("x", MaxResponseHeader))
		case "/headers":
			for range MaxResponseHeader / 8 {
				w.Header().Add("X", "12345678")
			}
		}
	})})
	c := w.beginCall(t, w.newConfig(), "https://a.example")
	for path, want := range map[string]string{
		"endless": "body exceeds 64 MiB", "bomb": "body exceeds 64 MiB", "header": "at most 64 KiB of headers", "headers": "at most 64 KiB of headers",
	} {
		_, err := fetchBody(t, c, "https://a.example/"+path)
		expectFetchError(t, err, want)
	}
}

// Each phase of a request to a stalling server has its own timeout, and also ends with the call's context.
func TestSilentServer(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		url, answer string
		most        time.Duration
	}{
		"no TLS handshake":  {"https://a.example", "", dialTimeout},
		"no answer":         {"http://a.example", "", headerTimeout},
		"an endless header": {"http://a.example", "HTTP/1.1 200 OK\r\nX: ", headerTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := &fakeNetwork{names: map[string][]string{"a.example": {"1.2.3.4"}}}
			cfg := Config{Resolver: w, Dial: silentServer(test.answer)}
			cfg.Plain = mustList(t, "http://a.example")
			c := w.beginCall(t, cfg, "https://a.example", "http://a.example")
			start := time.Now()
			_, err := fetchBody(t, c, test.url)
			expectFetchError(t, err, "did not respond in time")
			if took := time.Since(start); took != test.most {
				t.Errorf("%s: ended after %v, want %v", name, took, test.most)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			start = time.Now()
			if _, err = c.Fetch(ctx, &engine.FetchRequest{URL: test.url}); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
				t.Errorf("%s: %v after %v, want the end of the call after a second", name, err, time.Since(start))
			}
		})
	}
}

// Reading an endless body that arrives at one byte per second ends with the call's context.
func TestSlowBody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &fakeNetwork{names: map[string][]string{"a.example": {"1.2.3.4"}}}
		cfg := Config{Resolver: w, Dial: silentServer("HTTP/1.1 200 OK\r\n\r\nbegin")}
		cfg.Plain = mustList(t, "http://a.example")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		r, err := w.beginCall(t, cfg, "http://a.example").Fetch(ctx, &engine.FetchRequest{URL: "http://a.example"})
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		raw, err := io.ReadAll(r.Body)
		if !strings.HasPrefix(string(raw), "begin.") || !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Minute {
			t.Errorf("%q, %v after %v; want the end of the call after a minute", raw, err, time.Since(start))
		}
	})
}

// silentServer returns a dial function for a server that sends answer, and then one dot per second. With an empty answer, it sends
// nothing.
func silentServer(answer string) func(context.Context, string, string) (net.Conn, error) {
	return func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		gone, asked := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(gone)
			defer server.Close()
			_, _ = server.Read(make([]byte, 1))
			close(asked)
			_, _ = io.Copy(io.Discard, server)
		}()
		go func() {
			<-asked // a response before the request would cause a different error
			_, err := io.WriteString(server, answer)
			for err == nil && answer != "" {
				select {
				case <-gone:
					return
				case <-time.After(time.Second):
					_, err = io.WriteString(server, ".")
				}
			}
		}()
		return client, nil
	}
}

func TestCompressed(t *testing.T) {
	t.Parallel()
	const plain = "the same text, again and again; the same text, again and again"
	pack := func(to func(io.Writer) io.WriteCloser, in string) string {
		var out bytes.Buffer
		z := to(&out)
		_, _ = io.WriteString(z, in)
		z.Close()
		return out.String()
	}
	gz := func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) }
	zl := func(w io.Writer) io.WriteCloser { return zlib.NewWriter(w) }
	fl := func(w io.Writer) io.WriteCloser { z, _ := flate.NewWriter(w, 9); return z }
	// Each key is a Content-Encoding header. Stray spaces and commas let one encoding have several cases.
	for coding, test := range map[string]struct{ sent, want, fault string }{
		"gzip": {pack(gz, plain), plain, ""}, "X-GZIP": {pack(gz, plain), plain, ""}, "identity": {plain, plain, ""},
		"deflate": {pack(zl, plain), plain, ""}, "deflate, ": {pack(fl, plain), plain, ""},
		"deflate, gzip": {pack(gz, pack(zl, plain)), plain, ""}, "br": {"\x0b\x02", "", "compressed with br"}, "gzip, Zstd": {"x", "", "compressed with zstd"}, "aws-chunked": {"x", "x", ""}, "gzip, identity": {"", "", ""},
		"gzip, gzip, gzip": {pack(gz, pack(gz, pack(gz, plain))), "", "more than twice"},
		" gzip":            {plain, "", "does not decompress"}, "gzip ": {pack(gz, plain)[:30], "", "before its response was complete"},
	} {
		w := newFakeNetwork(t, map[string]http.Handler{"a.example": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Encoding", coding)
			_, _ = io.WriteString(w, test.sent)
		})})
		body, err := fetchBody(t, w.beginCall(t, w.newConfig(), "https://a.example"), "https://a.example")
		if test.fault != "" {
			expectFetchError(t, err, test.fault)
		} else if err != nil || body != test.want {
			t.Errorf("%q: %q, %v; want %q", coding, body, err, test.want)
		}
	}
}
