package fnd

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/claviger/claviger/cmd/internal/daemon"
)

func TestOrigins(t *testing.T) {
	t.Parallel()
	for _, good := range []string{"*", "https://app.example.org", "http://localhost:*", "http://127.0.0.1:8080", "https://[::1]:8443"} {
		if err := checkOrigins([]string{good}); err != nil {
			t.Error(err)
		}
	}
	for _, bad := range []string{
		"", "app.example.org", "https://app.example.org/", "https://app.example.org/x", "https://*.example.org", "ftp://a", "https://App.example.org",
		"https://a:443", "http://a:80", "https://a:0", "https://a:", "https://a:99999", "https://u@a", "https://a?x", "https://a#", "https://a:1:*", "null",
	} {
		if err := checkOrigins([]string{"*", bad}); !errors.Is(err, daemon.ErrConfig) {
			t.Errorf("%q: %v, want ErrConfig", bad, err)
		}
	}
}

// Only a page from a listed origin gets CORS headers.
func TestCORSAllowsOnlyListedOrigins(t *testing.T) {
	t.Parallel()
	api := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	ask := func(method, origin string, origins ...string) *httptest.ResponseRecorder {
		r := httptest.NewRequest(method, "http://host/v1/runtime", nil)
		r.Header.Set("Origin", origin)
		if method == http.MethodOptions {
			r.Header.Set("Access-Control-Request-Method", http.MethodPost)
			r.Header.Set("Access-Control-Request-Headers", "claviger-revision,content-type")
		}
		rec := httptest.NewRecorder()
		allowOrigins(origins, api).ServeHTTP(rec, r)
		return rec
	}
	const page = "https://app.example.org"
	for origin, list := range map[string][]string{page: {page}, "http://localhost:3000": {"http://localhost:*"}, "https://any.example": {"*"}} {
		allowed := func(r *httptest.ResponseRecorder) bool {
			got := r.Header().Get("Access-Control-Allow-Origin")
			return got == origin || got == "*"
		}
		if r := ask(http.MethodOptions, origin, list...); !allowed(r) || r.Code >= 300 || r.Header().Get("Access-Control-Allow-Headers") == "" {
			t.Errorf("preflight from %s: %d %v; want the origin and headers allowed", origin, r.Code, r.Header())
		}
		if r := ask(http.MethodPost, origin, list...); !allowed(r) || r.Code != http.StatusTeapot {
			t.Errorf("POST from %s: %d %v; want the handler's status and an allowed origin", origin, r.Code, r.Header())
		}
	}
	for _, list := range [][]string{nil, {page}} {
		for _, method := range []string{http.MethodOptions, http.MethodPost} {
			if r := ask(method, "https://evil.example", list...); r.Header().Get("Access-Control-Allow-Origin") != "" {
				t.Errorf("%s with %q: %v; want no Access-Control-Allow-Origin", method, list, r.Header())
			}
		}
	}
}
