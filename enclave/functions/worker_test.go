package functions

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/bundle"
)

const workerProbes = `
const probes = {
	redirect: (request) => new Request('https://origin.example/', request).redirect,
	forward: (request) => new Request('https://origin.example/', { method: 'POST', body: request.body }).text(),
	host: (request) => request.headers.get('host'),
	incoming: (request) => request.headers.get('x-name'),
	outgoing: () => new Headers({ 'content-disposition': 'attachment; filename="Łódź"' }).get('content-disposition'),
	empty: () => new Response('', { status: 204 }).status,
};
export default {
	async fetch(request) {
		const name = new URL(request.url).pathname.slice(1);
		if (name === 'brotli') return new Response('plain', { headers: { 'content-encoding': 'br' } });
		try {
			return new Response(String(await probes[name](request)));
		} catch (e) {
			return new Response(String(e));
		}
	},
};`

// TestWorkersBesideWorkerd in cmd/claviger/internal/fn has many more cases.
func TestWorkersAnswerAsUnderWorkerd(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "index.js"), []byte(workerProbes), 0o600); err != nil {
		t.Fatal(err)
	}
	code := string(must(bundle.Build(bundle.Options{Dir: dir, Entry: "index.js", Worker: &bundle.Worker{}})).Code)
	w := newLocalTestHost(t, func(c *Config) { c.Runner = must(runnerWith(time.Minute)) })
	w.deploy("p", code, 1)
	ask := func(name string) (string, http.Header) {
		req := must(http.NewRequestWithContext(t.Context(), http.MethodPost, "http://shop.example/"+name, strings.NewReader("body")))
		req.Header.Set("X-Name", "Łódź")
		response := must(w.client("p", code).Fetch(req))
		return string(must(io.ReadAll(response.Body))), response.Header
	}
	for _, tc := range []struct{ name, want string }{
		{"redirect", "manual"}, // a worker that passes requests on must pass redirects back
		{"forward", "body"},
		{"host", "shop.example"},
		{"incoming", "Łódź"},
		{"outgoing", `attachment; filename="Łódź"`},
		{"empty", "204"},
	} {
		if got, _ := ask(tc.name); got != tc.want {
			t.Errorf("%s: got %q, want %q as under workerd", tc.name, got, tc.want)
		}
	}
	// workerd compresses the body. Removing the header instead is correct too, as is done for gzip.
	if got, header := ask("brotli"); got == "plain" && header.Get("Content-Encoding") != "" {
		t.Errorf("a plain body has Content-Encoding: %s", header.Get("Content-Encoding"))
	}
}
