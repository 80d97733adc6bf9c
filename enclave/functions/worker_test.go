package functions

import (
	"context"
	"encoding/json"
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
	w := newTestHost(t, func(c *Config) {
		c.Runner = must(runnerWith(time.Minute))
		c.ShowLogsUnsafe = false
	})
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

	for _, name := range []string{"after the deployment", "after a restart"} {
		for _, path := range []string{"/", "/throw"} {
			result, err := w.client("p", code).Call(ctx, "fetch", request(path))
			wantNoDiagnostics(name, path, result, err)
		}
		w.restart()
	}

	// An earlier release has stored results with all their diagnostics.
	w.cfg.ShowLogsUnsafe = true
	w.restart()
	stored := must(w.client("p", code).Start(ctx, "fetch", request("/throw")))
	if _, err := awaitJob(ctx, w.client("p", code), stored); !strings.Contains(fmt.Sprint(err), apiKey) {
		t.Fatalf("with ShowLogsUnsafe: %v, want the exception", err)
	}
	w.cfg.ShowLogsUnsafe = false
	w.restart()
	result, err := w.client("p", code).Result(ctx, stored)
	wantNoDiagnostics("result of an earlier release", "/throw", result, err)

	// A stored result stays without diagnostics when an ordinary function replaces the worker.
	c := w.client("p", code)
	c.Target.TellOwner = true
	id := must(c.Start(ctx, "fetch", request("/throw")))
	result, err = awaitJob(ctx, c, id)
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

// Frameworks such as Hono turn an exception into a response, so the status is the only sign that a handler has stopped halfway.
func TestWorkerDiscardsWritesWithAServerError(t *testing.T) {
	t.Parallel()
	code := buildWorker(t, `export default { async fetch(request, env, ctx) {
		const [, key, status] = new URL(request.url).pathname.split('/');
		if (request.method === 'GET') return Response.json(await kv.list(key));
		await kv.put(key, 'written');
		ctx.waitUntil(kv.put(key + '-later', 'written'));
		console.log(key);
		return new Response('the body', { status: Number(status) });
	} };`)
	ctx := t.Context()
	w := newTestHost(t, func(c *Config) { c.Runner = must(runnerWith(time.Minute)) })
	c := w.client("p", code)
	c.Target.TellOwner = true
	must(c.DeployWith(ctx, w.owner, "p", []byte(code), 1, client.Settings{Logs: client.LogsOwner}))

	for _, mode := range []string{"sync", "async"} {
		for status, wantKeys := range map[int]int{200: 2, 499: 2, 500: 0, 503: 0, 599: 0} {
			key := fmt.Sprint(mode, status)
			request := fmt.Appendf(nil, `[{"worker":1,"method":"PUT","url":"http://localhost/%s/%d"}]`, key, status)
			var result client.Result
			if mode == "sync" {
				result = must(c.Call(ctx, "fetch", request))
			} else {
				result = must(awaitJob(ctx, c, must(c.Start(ctx, "fetch", request))))
			}
			var response struct {
				Status int
				Body   []byte
			}
			if err := json.Unmarshal(result.Value, &response); err != nil || response.Status != status || string(response.Body) != "the body" {
				t.Errorf("%s: the response is %s, %v; want the worker's own", key, result.Value, err)
			}

			listed := must(w.client("p", code).Fetch(must(http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/"+key, nil))))
			var keys []string
			if err := json.NewDecoder(listed.Body).Decode(&keys); err != nil || len(keys) != wantKeys {
				t.Errorf("%s: the store has %q, %v; want %d keys", key, keys, err, wantKeys)
			}
		}
	}

	logged := map[string]int{}
	for _, entry := range must(c.OwnerLog(ctx, w.owner, "p", 0)) {
		logged[entry.Logs[0].Text]++
	}
	if logged["sync500"] != 1 || logged["async500"] != 1 {
		t.Errorf("the owner's log has %v, want each failed request once", logged)
	}
}

// awaitJob waits for the result of an asynchronous call.
func awaitJob(ctx context.Context, c *client.Client, id client.Invocation) (client.Result, error) {
	for {
		result, err := c.Result(ctx, id)
		if !errors.Is(err, client.ErrPending) {
			return result, err
		}
		runtime.Gosched()
	}
}

func TestOnlyTheDeveloperGetsLogsAndStacks(t *testing.T) {
	t.Parallel()
	const code = `export function ok() { console.log('sk-live'); }
		export function fail() { console.log('sk-live'); throw new RangeError('for the caller'); }`
	ctx := t.Context()
	w := newTestHost(t, func(c *Config) {
		c.Runner = must(runnerWith(time.Minute))
		c.ShowLogsUnsafe = false
	})
	keyOf := func(name string) []byte { return fmt.Appendf(nil, "%*s", client.CallerKeySize, name) }
	var listed []client.Caller
	for _, name := range []string{client.Developer, "acme"} {
		listed = append(listed, client.Caller{Name: name, Key: client.HashCallerKey(keyOf(name))})
	}
	must(w.client("open", code).Deploy(ctx, w.owner, "open", []byte(code), 1))
	must(w.client("closed", code).DeployWith(ctx, w.owner, "closed", []byte(code), 1, client.Settings{Callers: listed}))

	for _, tc := range []struct {
		project, caller string
		want            bool
	}{
		{"closed", client.Developer, true},
		{"closed", "acme", false},
		{"open", client.Developer, false}, // an open project knows no keys
	} {
		c := w.client(tc.project, code)
		c.Target.Key = keyOf(tc.caller)
		for mode, call := range map[string]func(string) (client.Result, error){
			"sync":  func(f string) (client.Result, error) { return c.Call(ctx, f, args()) },
			"async": func(f string) (client.Result, error) { return awaitJob(ctx, c, must(c.Start(ctx, f, args()))) },
		} {
			if logs := must(call("ok")).Logs; (len(logs) > 0) != tc.want {
				t.Errorf("%+v, %s: the log is %v", tc, mode, logs)
			}
			_, err := call("fail")
			refused, ok := errors.AsType[*client.CallError](err)
			if !ok || refused.Name != "RangeError" || refused.Message != "for the caller" {
				t.Fatalf("%+v, %s: got %v, want the exception's name and message", tc, mode, err)
			}
			if (len(refused.Logs) > 0) != tc.want || (refused.Stack != "") != tc.want {
				t.Errorf("%+v, %s: the error has the log %v and the stack %q", tc, mode, refused.Logs, refused.Stack)
			}
		}
	}
}
