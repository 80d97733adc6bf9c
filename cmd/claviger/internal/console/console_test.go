package console

import (
	"io"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// The console serves its static files to any local client, but data only with the secret. It refuses other host names, which prevents
// DNS rebinding.
func TestConsoleSecret(t *testing.T) {
	t.Parallel()
	s := &cli.Streams{Out: io.Discard, Err: io.Discard}
	reader, err := newConsoleReader(s, &consoleFlags{cluster: connect.Flags{Streams: s, Cluster: "no-such-file", Timeout: 1}})
	if err != nil {
		t.Fatal(err)
	}
	h := consoleHandler(reader, "127.0.0.1:7", "secret")
	for _, c := range []struct {
		method, path, host, authorization string
		code                              int
		want                              string
	}{
		{"GET", "/", "127.0.0.1:7", "", 200, "console.js"},
		{"GET", "/console.js", "127.0.0.1:7", "", 200, "@ts-check"},
		{"GET", "/console.js", "rebound.example.com:7", "", 421, "http://127.0.0.1:7"},
		{"GET", "/data/cluster", "rebound.example.com:7", "Bearer secret", 421, "http://127.0.0.1:7"},
		{"GET", "/data/cluster", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/cluster", "127.0.0.1:7", "Bearer secre", 403, "complete address"},
		{"GET", "/data/policies", "127.0.0.1:7", "Basic secret", 403, "complete address"},
		{"GET", "/data/policies/00", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/functions", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/projects?find=a", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/activity", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/recent", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/trails", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/waits", "127.0.0.1:7", "", 403, "complete address"},
		{"GET", "/data/functions", "127.0.0.1:7", "Bearer secret", 200, `"hosts":[]`},
		{"GET", "/data/projects?find=a", "127.0.0.1:7", "Bearer secret", 200, `"projects":[]`},
		{"GET", "/data/cluster", "127.0.0.1:7", "Bearer secret", 200, `{"problem":"no-such-file does not exist`},
		{"POST", "/data/cluster", "127.0.0.1:7", "Bearer secret", 405, ""},
		{"GET", "/../console.go", "127.0.0.1:7", "", 301, ""},
		{"GET", "/nothing", "127.0.0.1:7", "", 404, ""},
	} {
		r := httptest.NewRequest(c.method, "http://"+c.host+c.path, nil)
		r.Header.Set("Authorization", c.authorization)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if w.Code != c.code || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s %s at %s with the authorization %q: got %d %.200q, want %d and %q", c.method, c.path, c.host, c.authorization, w.Code, w.Body, c.code, c.want)
		}
		if policy := w.Header().Get("Content-Security-Policy"); c.code != 421 && !strings.HasPrefix(policy, "default-src 'none'; script-src 'self';") {
			t.Errorf("%s: Content-Security-Policy = %q, want it to allow only the console's own scripts", c.path, policy)
		}
	}
}

func TestMissingKeyFileIsNamed(t *testing.T) {
	t.Parallel()
	f := consoleFlags{key: "no-such-key", teams: []string{"acme"}, listen: "127.0.0.1:0"}
	if err := f.validate(); err == nil || !strings.HasPrefix(err.Error(), "--key: ") {
		t.Errorf("got %v, want an error about --key", err)
	}
}
