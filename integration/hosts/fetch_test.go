package hosts

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// recordService is a fake web service that stores JSON by URL. It requires a bearer token.
type recordService struct {
	mu   sync.Mutex
	kept map[string]json.RawMessage
}

func (s *recordService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Header.Get("Authorization") != "Bearer token" {
		http.Error(w, `{"error":"no token"}`, http.StatusUnauthorized)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	if r.Method == http.MethodGet {
		raw, ok := s.kept[r.URL.RequestURI()]
		if !ok {
			http.Error(w, `{}`, http.StatusNotFound)
			return
		}
		_, _ = w.Write(raw)
		return
	}
	raw, err := io.ReadAll(r.Body)
	if err != nil || !json.Valid(raw) || r.Header.Get("Content-Type") != "application/json" {
		http.Error(w, `{"error":"no JSON"}`, http.StatusBadRequest)
		return
	}
	s.kept[r.URL.RequestURI()] = raw
	fmt.Fprintf(w, `{"stored":%d}`, len(raw))
}

// TestFetchEndToEnd checks that a function can call a web service that the operator allows, but only after its project lists that service
// too.
func TestFetchEndToEnd(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	service := httptest.NewServer(&recordService{kept: map[string]json.RawMessage{}})
	defer service.Close()
	base := testcluster.ReservePorts(t)
	dir := t.TempDir()
	host := fmt.Sprintf("127.0.0.1:%d", base+301)
	const bundle = `const ask = async (url, method, body, token) => {
	const headers = { Authorization: 'Bearer ' + token };
	if (body !== undefined) headers['Content-Type'] = 'application/json';
	const r = await fetch(url, { method, headers, body: body && JSON.stringify(body) });
	return [r.status, r.ok, await r.json()];
};
var cclexports = { ask, async late(url) { try { await fetch(url, { signal: AbortSignal.timeout(1) }); } catch (e) { return e.name; } } };
`
	if err := os.WriteFile(filepath.Join(dir, "bundle.js"), []byte(bundle), 0o600); err != nil {
		t.Fatal(err)
	}
	out := shelltest.Run(t, dir, strings.NewReplacer("HOST", host, "SERVICE", service.URL).Replace(`
export CLAVIGER_SIM=claviger-dev/world.json
claviger dev --functions HOST --fetch SERVICE >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
claviger fn init web --host http://HOST
cp bundle.js web/index.js
claviger fn deploy --dir web
claviger fn call --dir web ask '"SERVICE/a"' '"GET"' null '"token"' && exit 1
echo 'fetch: [SERVICE]' >>web/project.yaml
claviger fn deploy --dir web
claviger fn call --dir web ask '"SERVICE/a?b=c d"' '"PUT"' '{"x":[1,"ü"]}' '"token"'
claviger fn call --dir web ask '"SERVICE/a?b=c%20d"' '"GET"' null '"token"'
claviger fn call --dir web ask '"SERVICE/a"' '"POST"' '1' '"wrong"'
kill $dev
`))
	for _, want := range []string{
		"add it to `fetch` in project.yaml, as in `fetch: [" + service.URL + "]`", "\n[200,true,{\"stored\":14}]\n",
		"\n[200,true,{\"x\":[1,\"ü\"]}]\n", "\n[401,false,{\"error\":\"no token\"}]\n",
	} {
		if strings.Count(out, want) != 1 {
			t.Errorf("want %q once:\n%s", want, out)
		}
	}
}
