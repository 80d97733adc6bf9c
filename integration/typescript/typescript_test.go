package typescript

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evanw/esbuild/pkg/api"

	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	passwordPage = "../../examples/passwords"
)

// TestTypeScriptClient runs the checks of clients/typescript/test/interop.ts against a function host, in Node and in Chromium. In Chromium
// it also adds, shows and deletes a password on the page of examples/passwords.
func TestTypeScriptClient(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := os.Stat(repo.TypeScriptClient + "/node_modules"); err != nil {
		t.Skip("the packages of clients/typescript are not installed: run 'npm ci' there")
	}
	dir, base := t.TempDir(), testcluster.ReservePorts(t)
	host := fmt.Sprintf("127.0.0.1:%d", base+301)
	browsertest.Bundle(t, repo.TypeScriptClient+"/test/interop.ts", filepath.Join(dir, "interop.mjs"))
	browsertest.Bundle(t, passwordPage+"/page.ts", filepath.Join(dir, "page.js"))
	site := httptest.NewUnstartedServer(nil)
	defer site.Close()
	page := &interopPage{dir: dir}
	site.Config.Handler = page
	site.Start()
	// The cluster lives as long as the shell, which waits for the results.
	shelltest.Run(t, dir, strings.NewReplacer("HOST", host, "SITE", site.URL).Replace(`
export CLAVIGER_SIM=claviger-dev/world.json
claviger dev --functions HOST >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
claviger fn init passwords --open --host http://HOST
claviger fn deploy --dir passwords
claviger fn init closed --host http://HOST
claviger fn deploy --dir closed
printf '{"host":"http://HOST","closed":{"key":"%s","deployment":%s},"cluster":%s,"deployment":%s}' "$(cat closed/developer.key)" "$(cat closed/deployment.json)" \
	"$(grep -o '"cluster_id": *"[^"]*"' claviger-dev/cluster.json | grep -o '"[0-9a-f]*"$')" "$(cat passwords/deployment.json)" >setting.json
cat >run.mjs <<END
import { readFileSync } from 'node:fs';
import { run } from './interop.mjs';
console.log(JSON.stringify(await run(JSON.parse(readFileSync('setting.json', 'utf8')))));
END
if command -v node && [ "$(node -p 'process.versions.node.split(".")[0]')" -ge 20 ]; then node run.mjs >node.json; fi
if command -v chromium; then
	root=; [ "$(id -u)" != 0 ] || root=--no-sandbox # Chromium does not start as root with it
	chromium --headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update \
		--disable-sync --disable-dev-shm-usage $root --user-data-dir="$PWD/chromium" SITE/ >chromium.log 2>&1 & browser=$!
	for i in $(seq 600); do [ -e browser.json ] && break; kill -0 $browser; sleep 0.1; done
	[ -e browser.json ]
	kill $browser
fi
kill $dev
`))
	var missing []string
	for _, name := range []string{"node", "browser"} {
		raw, err := os.ReadFile(filepath.Join(dir, name+".json"))
		if os.IsNotExist(err) {
			missing = append(missing, name)
			continue
		}
		var got struct {
			Checks int
			Failed []string
		}
		if err := json.Unmarshal(raw, &got); err != nil || got.Checks < 25 || len(got.Failed) > 0 {
			t.Errorf("%s ran %d checks, want at least 25 and no failure (parse error: %v): %s", name, got.Checks, err, strings.Join(got.Failed, "\n"))
		}
		t.Logf("%s: %d checks", name, got.Checks)
	}
	if len(missing) > 0 { // CI does not accept this reason for a skip
		t.Skipf("no checks ran in %q: install Node 20 or later, and Chromium", missing)
	}
}

// browserChecks runs the checks, and then uses the page of the password manager in a frame: it types, clicks and reads.
const browserChecks = `<!doctype html><iframe src="/passwords.html" width="800" height="700"></iframe><script type="module">
const until = async (f) => {
	for (let i = 0; i < 600; i++) {
		const v = f();
		if (v) return v;
		await new Promise((r) => setTimeout(r, 50));
	}
	throw new Error('waited in vain: ' + f);
};
async function usePage(check) {
	const frame = document.querySelector('iframe');
	const d = await until(() => frame.contentDocument?.body?.dataset.ready && frame.contentDocument);
	const $ = (id) => d.getElementById(id), says = () => $('status').textContent;
	const send = (form, values) => {
		for (const id of Object.keys(values)) $(id).value = values[id];
		$(form).requestSubmit();
	};
	send('enter', { token: 'another token' });
	check('a wrong token', await until(() => $('status').className === 'bad' && says()) === 'This is not the token of this store.' && $('store').hidden);
	send('enter', { token: 'a token for checks' });
	await until(() => !$('store').hidden && says() === '');
	const before = $('entries').rows.length;
	send('add', { site: 'page.example <b>', user: 'eve', password: 's3cret' });
	await until(() => says() === 'page.example <b> is saved.');
	const row = () => [...$('entries').rows].find((r) => r.cells[0].textContent === 'page.example <b>');
	check('one entry more', $('entries').rows.length === before + 1 && !row().textContent.includes('s3cret') && d.querySelector('td b') === null);
	row().querySelectorAll('button')[0].click();
	await until(() => row().cells[2].textContent === 's3cret');
	check('shown', row().cells[1].textContent === 'eve');
	row().querySelectorAll('button')[1].click();
	await until(() => says() === 'page.example <b> is deleted.');
	check('deleted', row() === undefined && $('entries').rows.length === before);
}
const tell = (r) => fetch('/done', { method: 'POST', body: JSON.stringify(r) });
try {
	const { run } = await import('/interop.mjs');
	const result = await run(await (await fetch('/setting.json')).json());
	await usePage((name, ok) => { result.checks++; if (!ok) result.failed.push('the page: ' + name); });
	await tell(result);
} catch (e) { await tell({ checks: 0, failed: [String(e), String(e.stack)] }); }
</script>`

// interopPage serves the checks and the password manager to a browser, and saves the results as browser.json.
type interopPage struct {
	dir string
}

func (p *interopPage) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/":
		w.Header().Set("Content-Type", "text/html")
		_, _ = io.WriteString(w, browserChecks)
	case "/done":
		raw, err := io.ReadAll(io.LimitReader(r.Body, 1<<20))
		if err == nil {
			err = os.WriteFile(filepath.Join(p.dir, "browser.part"), raw, 0o600)
		}
		if err == nil {
			err = os.Rename(filepath.Join(p.dir, "browser.part"), filepath.Join(p.dir, "browser.json"))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	case "/interop.mjs":
		w.Header().Set("Content-Type", "text/javascript")
		http.ServeFile(w, r, filepath.Join(p.dir, "interop.mjs"))
	case "/passwords.html":
		raw, err := os.ReadFile(passwordPage + "/index.html") // http.ServeFile has redirects for index.html
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "text/html")
		_, _ = w.Write(raw)
	case "/page.css":
		http.ServeFile(w, r, passwordPage+"/page.css")
	default:
		http.ServeFile(w, r, filepath.Join(p.dir, filepath.Base(r.URL.Path)))
	}
}

// A request to several hosts fails once each of them has failed, also if the attempts overlap.
func TestTypeScriptRequestFailsOnceAllHostsHaveFailed(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for name, failed := range runTypeScript(t, repo.TypeScriptClient+"/test/endpoints.ts", []byte("null"), nil) {
		if string(bytes.TrimSpace(failed)) != "[]" {
			t.Errorf("%s reports the failures %s, want none", name, failed)
		}
	}
}

// TestTypeScriptOutcomes checks the TypeScript client's table of outcomes against the vectors of the Go client.
func TestTypeScriptOutcomes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	vectors, err := os.ReadFile("../../enclave/functions/internal/wire/testdata/outcomes.json")
	if err != nil {
		t.Fatal(err)
	}
	for name, raw := range runTypeScript(t, repo.TypeScriptClient+"/test/outcomes.ts", vectors, nil) {
		var got struct {
			Checks int
			Failed []string
		}
		if err := json.Unmarshal(raw, &got); err != nil || got.Checks < 30 || len(got.Failed) > 0 {
			t.Errorf("%s returned %s (parse error: %v), want at least 30 checks and no failure", name, raw, err)
		}
	}
}

// maxClientSize is the limit in bytes for the TypeScript client, minified and compressed with gzip.
const maxClientSize = 46_600

// TestTypeScriptClientSize checks and prints the size of the bundled client, both complete and with only one of its exports.
func TestTypeScriptClientSize(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	for _, use := range []struct{ name, code string }{
		{"all", `export * from './src/index.js'`}, {"functions", `export { Client } from './src/index.js'`},
		{"apps", `export { App } from './src/index.js'`}, {"quotes", `export { verifyQuote } from './src/index.js'`},
	} {
		built := api.Build(api.BuildOptions{
			Stdin:  &api.StdinOptions{Contents: use.code, ResolveDir: repo.TypeScriptClient, Loader: api.LoaderTS},
			Bundle: true, Format: api.FormatESModule, Target: api.ES2022, MinifyWhitespace: true, MinifyIdentifiers: true, MinifySyntax: true,
		})
		if len(built.Errors) > 0 || len(built.OutputFiles) != 1 {
			t.Fatalf("bundle %s: got %d files and the errors %+v, want one file", use.name, len(built.OutputFiles), built.Errors)
		}
		var compressed bytes.Buffer
		w, err := gzip.NewWriterLevel(&compressed, gzip.BestCompression)
		if err == nil {
			_, err = w.Write(built.OutputFiles[0].Contents)
		}
		if err == nil {
			err = w.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
		size := compressed.Len()
		t.Logf("%s: %d bytes, of at most %d", use.name, size, maxClientSize)
		if size > maxClientSize {
			t.Errorf("the client has %d bytes, want at most %d: find what has grown, or raise the limit with a reason", size, maxClientSize)
		}
	}
}
