package httpapi

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/kds/api"
)

// HEAD works wherever GET does. A wrong method gets an Allow header, and missing evidence a WWW-Authenticate header.
func TestMethods(t *testing.T) {
	t.Parallel()
	s := newFixture(t, nil)
	for _, rt := range routes {
		if rt.method != http.MethodGet {
			continue
		}
		path := strings.ReplaceAll(rt.path, "{from}", "7")
		if w := s.sendRequest("HEAD", path, "", nil); w.Code != 200 {
			t.Errorf("HEAD %s: got %d, want 200", path, w.Code)
		}
		w := s.sendRequest("PUT", path, "", nil)
		wantProblem(t, w, 405, api.CodeNotFound)
		if got := w.Header().Get("Allow"); got != "GET, HEAD" {
			t.Errorf("%s allows %q, want GET and HEAD", rt.path, got)
		}
	}
	if got := s.sendRequest("GET", "/v1/keys", "", nil).Header().Get("Allow"); got != "POST" {
		t.Errorf("/v1/keys allows %q, want POST", got)
	}
	if got := s.sendRequest("POST", "/v1/keys", keyBody, nil).Header().Get("WWW-Authenticate"); !strings.Contains(got, "claviger/1") {
		t.Errorf("WWW-Authenticate without evidence: got %q, want claviger/1", got)
	}
	if got := s.sendRequest("POST", "/v1/keys", "", &attested).Header().Get("WWW-Authenticate"); got != "" {
		t.Errorf("WWW-Authenticate with evidence: got %q, want none", got)
	}
}

func TestAdmin(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()
	if _, err := New(Config{Service: &fake{}, Logger: slog.Default(), Registerer: registry}); err != nil {
		t.Fatal(err)
	}
	var notReady error
	h := Admin(func(context.Context) error { return notReady }, registry, slog.Default())
	get := func(method, path string) (int, string) {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		body, _ := io.ReadAll(w.Body)
		return w.Code, string(body)
	}
	for path, want := range map[string]string{"/healthz": "ok\n", "/readyz": "ready\n"} {
		if code, body := get("GET", path); code != 200 || body != want {
			t.Errorf("%s: got %d %q, want 200 %q", path, code, body, want)
		}
		if code, _ := get("HEAD", path); code != 200 {
			t.Errorf("HEAD %s, as load balancers ask: got %d, want 200", path, code)
		}
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("POST", "/healthz", nil))
	if w.Code != 405 || w.Header().Get("Allow") != "GET, HEAD" {
		t.Errorf("POST /healthz: got %d, allows %q; want 405 that allows GET and HEAD", w.Code, w.Header().Get("Allow"))
	}
	notReady = errors.New("not admitted yet")
	if code, body := get("GET", "/readyz"); code != 503 || body != "not admitted yet\n" {
		t.Errorf("unready: got %d %q, want 503 with the reason", code, body)
	}
	if code, _ := get("GET", "/healthz"); code != 200 {
		t.Errorf("unready is not unhealthy: got %d, want 200", code)
	}
	if code, _ := get("GET", "/metrics"); code != 200 {
		t.Errorf("metrics: got %d, want 200", code)
	}
	for _, bad := range [][2]string{{"POST", "/healthz"}, {"GET", "/v1/keys"}, {"GET", "/"}} {
		if code, _ := get(bad[0], bad[1]); code != 404 && code != 405 {
			t.Errorf("%v: got %d, want 404 or 405", bad, code)
		}
	}
}
