package functions

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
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

func buildWorker(t *testing.T, source string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "index.js"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	return string(must(bundle.Build(bundle.Options{Dir: dir, Entry: "index.js", Minify: true, Worker: &bundle.Worker{}})).Code)
}

// TestWorkersBesideWorkerd in cmd/claviger/internal/fn has many more cases.
func TestWorkersAnswerAsUnderWorkerd(t *testing.T) {
	t.Parallel()
	code := buildWorker(t, workerProbes)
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

func TestWorkerShowsDiagnosticsOnlyToItsOwner(t *testing.T) {
	t.Parallel()
	const apiKey = "sk-live-4711"
	code := buildWorker(t, `export default { fetch(request) {
		console.log('`+apiKey+`');
		if (request.url.endsWith('/throw')) throw Object.assign(new Error('`+apiKey+`'), { name: '`+apiKey+`' });
		return new Response('ok');
	} };`)
	ctx := t.Context()
	w := newTestHost(t, func(c *Config) { c.Runner = must(runnerWith(time.Minute)) })
	must(w.client("p", code).DeployWith(ctx, w.owner, "p", []byte(code), 1, client.Settings{Logs: client.LogsOwner}))
	request := func(path string) []byte {
		return fmt.Appendf(nil, `[{"worker":1,"method":"GET","url":"http://localhost%s"}]`, path)
	}
	wantNoDiagnostics := func(name, path string, result client.Result, err error) {
		t.Helper()
		refused, threw := errors.AsType[*client.CallError](err)
		if threw != (path == "/throw") || (!threw && err != nil) {
			t.Fatalf("%s %s: unexpected outcome: %v", name, path, err)
		}
		if len(result.Logs) > 0 {
			t.Errorf("%s %s: the caller reads the log %v", name, path, result.Logs)
		}
		if threw && (refused.Code != client.CodeScript || len(refused.Logs) > 0 || refused.Stack != "" || strings.Contains(err.Error(), apiKey)) {
			t.Errorf("%s %s: the caller reads %+v, want only a script error", name, path, *refused)
		}
	}
	awaitResult := func(c *client.Client, id client.Invocation) (client.Result, error) {
		for {
			result, err := c.Result(ctx, id)
			if !errors.Is(err, client.ErrPending) {
				return result, err
			}
			runtime.Gosched()
		}
	}

	for _, name := range []string{"after the deployment", "after a restart"} {
		for _, path := range []string{"/", "/throw"} {
			result, err := w.client("p", code).Call(ctx, "fetch", request(path))
			wantNoDiagnostics(name, path, result, err)
		}
		w.restart()
	}

	// An earlier release has stored results with all their diagnostics.
	w.cfg.ShowWorkerLogsUnsafe = true
	w.restart()
	stored := must(w.client("p", code).Start(ctx, "fetch", request("/throw")))
	if _, err := awaitResult(w.client("p", code), stored); !strings.Contains(fmt.Sprint(err), apiKey) {
		t.Fatalf("with ShowWorkerLogsUnsafe: %v, want the exception", err)
	}
	w.cfg.ShowWorkerLogsUnsafe = false
	w.restart()
	result, err := w.client("p", code).Result(ctx, stored)
	wantNoDiagnostics("result of an earlier release", "/throw", result, err)

	// A stored result stays without diagnostics when an ordinary function replaces the worker.
	c := w.client("p", code)
	c.Target.TellOwner = true
	id := must(c.Start(ctx, "fetch", request("/throw")))
	result, err = awaitResult(c, id)
	wantNoDiagnostics("asynchronous call", "/throw", result, err)
	w.deploy("p", "export const f = () => 1;", 2)
	result, err = c.Result(ctx, id)
	wantNoDiagnostics("result after another deployment", "/throw", result, err)

	entries := must(c.OwnerLog(ctx, w.owner, "p", 0))
	if len(entries) != 1 || entries[0].Message != apiKey || len(entries[0].Logs) != 1 {
		t.Errorf("the owner's log has %+v, want the asynchronous call with its exception and its log", entries)
	}
}

// throwingRunner fails to load any code, with an exception.
type throwingRunner struct{ Runner }

func (throwingRunner) Load(context.Context, []byte) (Program, error) {
	return nil, &engine.ScriptError{Name: "Error", Message: "sk-live-4711", Stack: "at sk-live-4711"}
}

// A host cannot tell a worker from other code that it cannot load, so no caller gets that exception.
func TestExceptionOfALoadGoesOnlyToTheOwner(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	earlierSession := w.host.currentSession()
	w.cfg.Runner = throwingRunner{w.runner}
	w.restart()
	refused := expectRefusal(t, w.client("p", "v1"), client.CodeScript, "echo")
	if strings.Contains(refused.Message+refused.Stack, "sk-live") {
		t.Errorf("the caller reads %+v", *refused)
	}

	// The refusal of another process's session quotes this host's own refusal.
	target := w.client("p", "v1").Target
	sealed, opener, err := client.SealCall(target, earlierSession, "echo", args())
	if err != nil {
		t.Fatal(err)
	}
	_, err = opener.OpenReply(must(w.host.Call(t.Context(), target.Project, "echo", target.Code, sealed)))
	if !errors.Is(err, client.ErrStaleSession) || strings.Contains(err.Error(), "sk-live") {
		t.Errorf("a call in an earlier session: %v, want a stale session without the exception", err)
	}

	if _, err := w.client("p", "v1").Deploy(t.Context(), w.owner, "p", []byte("v1"), 2); !strings.Contains(fmt.Sprint(err), "sk-live") {
		t.Errorf("the owner's deployment: %v, want the exception", err)
	}
}
