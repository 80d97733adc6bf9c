package httpapi

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// plainAPI is the handler of the listener without attestation, over a fake service.
type plainAPI struct {
	*fake
	handler http.Handler
}

func newPlain(t *testing.T, do func(context.Context) error) *plainAPI {
	t.Helper()
	f := &fake{do: do}
	h, err := New(Config{Service: f, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	return &plainAPI{f, Plain(h)}
}

func (d *plainAPI) sendRequest(method, path, body string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	d.handler.ServeHTTP(w, r)
	return w
}

// The plain listener serves only public routes, whatever evidence a request carries.
func TestPlainIsPublicOnly(t *testing.T) {
	t.Parallel()
	served := 0
	for _, rt := range routes {
		d := newPlain(t, nil)
		path := strings.NewReplacer("{from}", "7", "{id}", strings.Repeat("0a", 32), "{team}", "acme", "{name}", "orders").Replace(rt.path)
		r := httptest.NewRequest(rt.method, path, strings.NewReader(keyBody))
		if rt.method == http.MethodGet {
			r.Body = http.NoBody
		}
		// A server that was put together wrongly must not let evidence through either.
		r = r.WithContext(ratls.NewContext(r.Context(), attested))
		w := httptest.NewRecorder()
		d.handler.ServeHTTP(w, r)
		if _, open := plainRouteOf(path); open {
			served++
			if !rt.public || rt.path == "/v1/keys" || strings.Contains(rt.path, "admin") {
				t.Errorf("%s is open to unauthenticated clients", rt.methodAndPath())
			}
			if w.Code != 200 {
				t.Errorf("%s: got %d %s, want 200", rt.methodAndPath(), w.Code, w.Body)
			}
			continue
		}
		if p := wantProblem(t, w, 404, api.CodeNotFound); !strings.Contains(p.Detail, "attested TLS") || len(d.asked) != 0 {
			t.Errorf("%s: got %q, the service was asked %v; want a hint at attested TLS and no call", rt.methodAndPath(), p.Detail, d.asked)
		}
	}
	unseen := Plain(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := evidenceOfChannel(r.Context()); err == nil {
			t.Errorf("%s: evidence came through", r.URL.Path)
		}
	}))
	for method, path := range map[string]string{"GET": "/v1/cluster", "POST": "/v1/keys/public"} {
		r := httptest.NewRequest(method, path, nil)
		unseen.ServeHTTP(httptest.NewRecorder(), r.WithContext(ratls.NewContext(r.Context(), attested)))
	}
	if served != 6 {
		t.Errorf("%d routes answered, want 6", served)
	}
	for _, path := range []string{"/v1/cluster/", "/v1//keys", "/v1/keys/public/../../keys", "/v1/log/leaves", "/", "/metrics"} {
		if w := newPlain(t, nil).sendRequest("GET", path, ""); w.Code != 404 {
			t.Errorf("%s: got %d, want 404", path, w.Code)
		}
	}
}

func TestPlainMethods(t *testing.T) {
	t.Parallel()
	d := newPlain(t, nil)
	if w := d.sendRequest("HEAD", "/v1/cluster", ""); w.Code != 200 || w.Header().Get("Content-Length") == "" {
		t.Errorf("HEAD: got %d %v, want 200 with Content-Length", w.Code, w.Header())
	}
	for path, allow := range map[string]string{"/v1/cluster": "GET, HEAD", "/v1/keys/public": "POST"} {
		if w := d.sendRequest("PUT", path, ""); w.Code != 405 || w.Header().Get("Allow") != allow {
			t.Errorf("%s: got %d, allows %q; want 405 and %q", path, w.Code, w.Header().Get("Allow"), allow)
		}
	}
	if w := d.sendRequest("POST", "/v1/keys/public", strings.Repeat(" ", api.MaxKeyBody+2)); w.Code != 413 {
		t.Errorf("a large body: got %d, want 413", w.Code)
	}
	if w := d.sendRequest("GET", "/v1/cluster?"+strings.Repeat("x", 300), ""); w.Code != 400 {
		t.Errorf("a long address: got %d, want 400", w.Code)
	}
	if w := d.sendRequest("GET", "/v1/log/leaves/-1", ""); w.Code != 400 {
		t.Errorf("no leaf: got %d, want 400", w.Code)
	}
}

// The plain listener supports CORS for any origin, compression and caching. Refusals are not cacheable.
func TestPlainForBrowsers(t *testing.T) {
	t.Parallel()
	d := newPlain(t, nil)
	w := d.sendRequest("GET", "/v1/openapi.json", "", "Origin", "https://app.example", "Accept-Encoding", "br, gzip")
	if w.Header().Get("Access-Control-Allow-Origin") != "*" || w.Header().Get("Cache-Control") != "public, max-age=3600" {
		t.Errorf("headers %v, want any origin and caching for an hour", w.Header())
	}
	z, err := gzip.NewReader(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	plain := d.sendRequest("GET", "/v1/openapi.json", "")
	if body, err := io.ReadAll(z); err != nil || len(body) < 10_000 || string(body) != plain.Body.String() || plain.Header().Get("ETag") == w.Header().Get("ETag") {
		t.Errorf("gzip body: got %d bytes, without compression %d, %v; want the same document under another ETag", len(body), plain.Body.Len(), err)
	}
	if again := d.sendRequest("GET", "/v1/openapi.json", "", "Accept-Encoding", "gzip", "If-None-Match", w.Header().Get("ETag")); again.Code != 304 || again.Body.Len() != 0 {
		t.Errorf("GET with a matching ETag: got %d, want 304 without a body", again.Code)
	}
	pre := d.sendRequest("OPTIONS", "/v1/keys/public", "", "Origin", "https://app.example", "Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "content-type")
	if pre.Code != 204 || pre.Header().Get("Access-Control-Allow-Methods") != "POST" {
		t.Errorf("preflight: got %d %v, want 204 that allows POST", pre.Code, pre.Header())
	}
	d.do = func(context.Context) error { return api.NewProblem(api.CodeNoQuorum, "not now") }
	if w := d.sendRequest("GET", "/v1/log/leaves/9", ""); w.Code != 503 || w.Header().Get("Cache-Control") == "public, max-age=5" {
		t.Errorf("a refusal: got %d %v, want 503 that is not cacheable", w.Code, w.Header())
	}
}

// Identical requests share one call to the service. Different requests make at most maxPlainRequests concurrent calls.
func TestPlainRequestsAreCoalescedAndBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		var mu sync.Mutex
		now, most := 0, 0
		d := newPlain(t, func(context.Context) error {
			mu.Lock()
			now++
			most = max(most, now)
			mu.Unlock()
			<-release
			mu.Lock()
			now--
			mu.Unlock()
			return nil
		})
		codes := make(chan int, 1000)
		var all sync.WaitGroup
		for i := range 500 {
			all.Go(func() { codes <- d.sendRequest("GET", "/v1/cluster", "").Code })
			all.Go(func() { codes <- d.sendRequest("GET", fmt.Sprint("/v1/log/leaves/", i), "").Code })
		}
		time.Sleep(2 * time.Second) // the waiting requests time out
		close(release)
		all.Wait()
		close(codes)
		got := map[int]int{}
		for c := range codes {
			got[c]++
		}
		if most > maxPlainRequests || got[200]+got[503] != 1000 || got[200] < maxPlainRequests {
			t.Errorf("%d at a time, answers %v; want at most %d at a time, at least as many 200s, and otherwise 503", most, got, maxPlainRequests)
		}
		before := len(d.asked)
		for range 50 {
			d.sendRequest("GET", "/v1/cluster", "")
		}
		if n := len(d.asked) - before; n > 1 {
			t.Errorf("50 readers asked the service %d times, want at most once", n)
		}
		before = len(d.asked)
		time.Sleep(3 * time.Second)
		d.sendRequest("GET", "/v1/cluster", "")
		if len(d.asked) == before {
			t.Error("the cached answer did not expire after three seconds")
		}
	})
}
