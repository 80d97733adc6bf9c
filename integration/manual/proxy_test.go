package manual

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// startDevBesideCheckout starts 'claviger dev' in a folder from which ../claviger is the checkout, as the pages assume. It returns that
// folder, the function host's URL, and a function that runs a page's commands there.
func startDevBesideCheckout(t *testing.T) (dir, host string, run func(script string) string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "first")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(harness.Checkout(), filepath.Join(dir, "..", "claviger")); err != nil {
		t.Fatal(err)
	}
	host = testcluster.StartDev(t, dir)
	return dir, host, func(script string) string {
		t.Helper()
		return shelltest.Run(t, dir, "export CLAVIGER_SIM=$PWD/claviger-dev/world.json\n"+strings.ReplaceAll(script, "claviger fn init ", "claviger fn init --host "+host+" "))
	}
}

// TestProxyPage calls through the proxy with curl, Python and Java, as docs/how-to/proxy.md says.
func TestProxyPage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "curl", "python3", "java")
	dir, _, run := startDevBesideCheckout(t)
	page := repo.ReadFile(t, "docs/how-to/proxy.md")
	for _, name := range []string{"call.py", "Call.java"} {
		code := repo.ReadFile(t, "examples/callers/"+name)
		if !strings.Contains(page, "](../../examples/callers/"+name+")") {
			t.Errorf("the page does not link to %s", name)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(code), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	script := markdowntest.Script(page)
	out := run(strings.ReplaceAll(script, "../claviger/examples/callers/", "") + "wait $proxy\n[ ! -e passwords/proxy.token ]\n")
	if want := `"outcome":"happened"}` + "\nhunter2\n" + `{"value":["example.org"],"outcome":"happened"}` + "\n"; !strings.HasSuffix(out, want) {
		t.Errorf("want the output to end with %q, got:\n%s", want, out)
	}
}

// runningProxy is a process of 'claviger fn proxy'.
type runningProxy struct {
	t          *testing.T
	url, token string
}

func startProxy(t *testing.T, dir string, flags ...string) runningProxy {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), harness.Command(t, "claviger"), append([]string{"fn", "proxy", "--json", "--listen", "127.0.0.1:0", "--token-file", "token"}, flags...)...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	var printed struct{ Address string }
	if err := json.NewDecoder(out).Decode(&printed); err != nil {
		t.Fatal(err)
	}
	token, err := os.ReadFile(filepath.Join(dir, "token"))
	if err != nil {
		t.Fatal(err)
	}
	return runningProxy{t, printed.Address, string(token)}
}

func (p runningProxy) postWithToken(path, body string) string {
	p.t.Helper()
	req, _ := http.NewRequest(http.MethodPost, p.url+path, strings.NewReader(body))
	req.Header.Set("Claviger-Token", p.token)
	response, err := http.DefaultClient.Do(req)
	if err != nil {
		p.t.Fatal(err)
	}
	defer response.Body.Close()
	raw, err := io.ReadAll(response.Body)
	if err != nil {
		p.t.Fatal(err)
	}
	return strings.TrimSpace(string(raw))
}

// openWorker is a worker that counts its requests, and whose CORS headers allow every origin.
const openWorker = `export default { async fetch() {
	const headers = { 'access-control-allow-origin': '*', 'access-control-allow-headers': '*', 'access-control-allow-private-network': 'true' };
	return new Response('request ' + await kv.increment('requests'), { headers });
} }`

// pageRequests is JavaScript that makes each kind of request that a web page can make without navigating. It returns the responses that it
// could read.
const pageRequests = `(async (proxy, token) => {
	const read = [], headers = { 'Claviger-Token': token };
	const ask = (path, init) => fetch(proxy + path, init).then((r) => r.text()).then((text) => text && read.push(text), () => {});
	const load = (tag, path) => new Promise((done) => document.body.append(Object.assign(document.createElement(tag), { src: proxy + path, onload: done, onerror: done })));
	await ask('/get');
	await ask('/simple-post', { method: 'POST', body: '[]' });
	await ask('/no-cors', { mode: 'no-cors', headers, referrerPolicy: 'no-referrer' });
	await ask('/preflight', { method: 'PUT', headers });
	await Promise.all([load('img', '/image'), load('script', '/script'), load('iframe', '/frame')]);
	await new Promise((done) => { new WebSocket(proxy.replace('http', 'ws') + '/socket').onclose = done; });
	return read;
})`

// The proxy refuses every request from a web page in Chromium, even if the page knows the proxy's token and the worker allows all origins.
func TestWebPagesCannotUseTheProxy(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "chromium")
	dir, _, run := startDevBesideCheckout(t)
	run("claviger fn init open --worker\ncat >open/index.js <<'END'\n" + openWorker + "\nEND\nclaviger fn deploy --dir open")
	proxy := startProxy(t, dir, "--dir", "open", "--worker", "--sim", "claviger-dev/world.json")

	// A relay in front of the proxy records the error code of each response. That shows that the proxy has refused a request, not the browser.
	var mu sync.Mutex
	refusals := map[string]string{}
	to, _ := url.Parse(proxy.url)
	forward := httputil.NewSingleHostReverseProxy(to)
	forward.ModifyResponse = func(r *http.Response) error {
		mu.Lock()
		defer mu.Unlock()
		refusals[r.Request.Method+" "+r.Request.URL.Path] = r.Header.Get("Claviger-Error")
		return nil
	}
	relay := httptest.NewServer(forward)
	defer relay.Close()
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<!doctype html><body id=hostile>") }))
	defer site.Close()
	b, err := browsertest.Open(t.Context(), t)
	if err != nil {
		t.Fatal(err)
	}
	const refused = "document.body.innerText.includes('not_happened')"

	for _, origin := range []string{site.URL, strings.Replace(site.URL, "127.0.0.1", "evil.localhost", 1)} {
		b.Visit(t, origin, "document.body.id === 'hostile'")
		var read []string
		b.MustEval(t, fmt.Sprintf("%s(%q, %q)", pageRequests, relay.URL, proxy.token), &read)
		if len(read) > 0 {
			t.Errorf("a page at %s could read the responses %q, want none", origin, read)
		}
		b.MustEval(t, fmt.Sprintf("document.body.appendChild(Object.assign(document.createElement('form'), { method: 'POST', action: '%s/form' })).submit()", relay.URL), nil)
		b.Await(t, refused)
	}
	b.Visit(t, site.URL, "document.body.id === 'hostile'")
	b.MustEval(t, fmt.Sprintf("location = '%s/link'", relay.URL), nil)
	b.Await(t, refused)

	// After DNS rebinding, a page has the proxy's port under its own name. Chromium resolves all names below localhost to loopback.
	for name, origin := range map[string]string{"rebound": strings.Replace(relay.URL, "127.0.0.1", "evil.localhost", 1), "own": relay.URL} {
		b.Visit(t, origin+"/typed-"+name, "location.pathname === '/typed-"+name+"' && "+refused)
		b.MustEval(t, fmt.Sprintf("fetch('/%s', { headers: { 'Claviger-Token': %q } }).then((r) => r.text())", name, proxy.token), nil)
	}

	want := map[string]string{"GET /typed-rebound": "wrong_host", "GET /rebound": "wrong_host"}
	for _, request := range []string{
		"GET /get", "POST /simple-post", "GET /no-cors", "OPTIONS /preflight", "GET /image", "GET /script", "GET /frame", "GET /socket", "POST /form", "GET /link",
		"GET /typed-own", "GET /own",
	} {
		want[request] = "browser_refused"
	}
	mu.Lock()
	defer mu.Unlock()
	delete(refusals, "GET /favicon.ico")
	if !maps.Equal(refusals, want) {
		t.Errorf("the proxy's error codes = %v, want %v", refusals, want)
	}
	if got := proxy.postWithToken("/", ""); got != "request 1" {
		t.Errorf("a program's request returned %s, want \"request 1\", because no page may have reached the worker", got)
	}
}

// A running proxy switches to the function host's new key when the old one is rotated and retired, and each call runs exactly once.
func TestProxyFollowsKeys(t *testing.T) {
	testtier.Long(t)
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	alice := governtest.New(1)
	w.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	runtime := w.ApprovePolicy(alice, "policy: ops/functions\nallow:\n"+w.HostPolicyEntry("2")+"\napprovers: {threshold: 1, keys: ["+alice.Text()+"]}\n")
	host := harness.Address(t)
	w.WriteHostConfig("host.yaml", "2", "data/policy", runtime, host, harness.Address(t))
	w.StartDaemon("msg=ready", "claviger-fn-sim", "host.yaml")
	w.Claviger("fn", "init", "counter", "--host", "http://"+host, "--runtime", runtime)
	w.WriteFile("counter/index.js", "export const count = () => kv.increment('n');")
	w.Claviger("fn", "deploy", "--dir", "counter", "--sim", "world.json")
	proxy := startProxy(t, w.Dir, "--dir", "counter", "--sim", "world.json")
	keys := map[string]bool{}
	count := func(want int) {
		t.Helper()
		if got := proxy.postWithToken("/call/count", "[]"); got != fmt.Sprintf(`{"value":%d,"outcome":"happened"}`, want) {
			t.Fatalf("call count: got %s, want the value %d and the outcome happened", got, want)
		}
		var seen struct {
			Key string `json:"runtime_key"`
		}
		raw, err := os.ReadFile(filepath.Join(w.Dir, "counter", "seen.json"))
		if err != nil || json.Unmarshal(raw, &seen) != nil {
			t.Fatalf("read seen.json: got %s and error %v, want valid JSON", raw, err)
		}
		keys[seen.Key] = true
	}
	count(1)
	for i, change := range [][]string{{"rotate"}, {"disable", "--key-version", "1"}, {"retire", "--key-version", "1", "--lose-data-unsafe"}} {
		name := change[0]
		w.Claviger(append([]string{"key", name, "ops/functions", "--sim", "world.json", "--out", name + ".json"}, change[1:]...)...)
		proposal, err := os.ReadFile(filepath.Join(w.Dir, name+".json"))
		if err != nil {
			t.Fatal(err)
		}
		w.WriteFile(name+".sig", string(alice.Sign(govern.Namespace, proposal)))
		w.Claviger("policy", "submit", name+".json", name+".sig", "--sim", "world.json")
		// A request for an unknown version makes the host refresh its keys from the cluster.
		if response, err := http.Get("http://" + host + "/v1/runtime/key?key_version=1000"); err == nil {
			response.Body.Close()
		}
		count(2 + i)
	}
	if len(keys) != 2 {
		t.Errorf("the proxy has used %d runtime keys, want 2", len(keys))
	}
}
