package fn

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// buildProject builds code with these lines of project.yaml.
func buildProject(t *testing.T, lines, code string) (*fnCode, error) {
	t.Helper()
	f := &fnFlags{dir: t.TempDir()}
	clitest.Write(t, filepath.Join(f.dir, "index.js"), code)
	clitest.Write(t, filepath.Join(f.dir, projectFile), fmt.Sprintf("project: p\nbundle: index.js\nhost: %s\nruntime: %q\n%s\n", fnsettings.DefaultHost, simworld.RuntimeImage.Constraint(), lines))
	_, built, _, err := f.loadSource(&cli.Streams{Err: io.Discard})
	return built, err
}

// deployProject builds code and deploys it to a runtime in this process, which has the secrets TOKEN and GREETING.
func deployProject(t *testing.T, lines, code string) (*client.Client, error) {
	t.Helper()
	built, err := buildProject(t, lines, code)
	if err != nil {
		t.Fatal(err)
	}
	settings := client.Settings{Limits: client.Limits{Time: 3 * time.Second}}
	local, err := startLocal(t.Context(), simworld.RuntimeImage.Constraint(), &fnCode{}, settings)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = local.close() })
	local.secrets = map[string][]byte{"TOKEN": []byte("hunter2"), "GREETING": []byte("a secret")}
	return local.deploy(t.Context(), "p", built.code, settings)
}

func fetchFrom(t *testing.T, c *client.Client, method, path string, body []byte) (*client.Response, string, error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("X-Raw", "é\xff")
	req.Header.Set("CF-Connecting-IP", "192.0.2.1")
	r, err := c.Fetch(req)
	if err != nil {
		return r, "", err
	}
	raw, err := io.ReadAll(r.Body)
	return r, string(raw), err
}

// TestWorker deploys testdata/worker.js, in which each path uses one feature of the Workers API.
func TestWorker(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c, err := deployProject(t, `env: {A: kv, B: kv, GREETING: hello, TEXT: "kv", N: 8080, LIST: [true, x, {1.10: "1.10", n: 1.5}]}`, clitest.Read(t, "testdata/worker.js"))
	if err != nil {
		t.Fatal(err)
	}
	t.Run("answers", func(t *testing.T) {
		for _, step := range [][2]string{
			{"/env", `["hello","hello","kv",8080,[true,"x",{"1.10":"1.10","n":1.5}],"hunter2",true]`},
			{"/url?a=b%20c", `http://localhost/url?a=b%20c`},
			{"https://shop.example/url", `https://shop.example/url`},
			{"/headers", `["host","x-raw"]`},
			{"/stream", `012`},
			{"/later", `now`},
			{"/get", `["later",null]`},
			{"/types", `["{\"a\":1}",{"a":1},7,"{\"a\":1}",{"value":{"a":1},"metadata":{"m":1},"cacheStatus":null},null,[["t","{\"a\":1}"],["none",null]]]`},
			{"/list", `[[["p/1",1,true],["p/é",2,true]],false,[["p/😀",3,true]],true]`},
			{"/refused", `["TypeError","TypeError","RangeError","RangeError","TypeError","TypeError","RangeError",0]`},
		} {
			if _, got, err := fetchFrom(t, c, "GET", step[0], nil); err != nil || got != step[1] {
				t.Errorf("GET %s = %s, %v; want %s", step[0], got, err, step[1])
			}
		}
	})
	t.Run("bytes and headers", func(t *testing.T) {
		body := bytes.Repeat([]byte{0, 0xff, 0xc3, '\n'}, 190_000)
		r, got, err := fetchFrom(t, c, "POST", "/echo", body)
		if err != nil || got != string(body) {
			t.Fatalf("POST /echo returns %d bytes, %v; want the request's body", len(got), err)
		}
		if r.Status != "418 Tea" || r.Header.Get("X-Raw") != "é\ufffd" || !slices.Equal(r.Header["Set-Cookie"], []string{"a=1, b", "c=2"}) || r.Header["Content-Encoding"] != nil {
			t.Errorf("POST /echo: status %s, headers %v; want 418 Tea, X-Raw as UTF-8, two cookies and no Content-Encoding", r.Status, r.Header)
		}
		if _, got, err := fetchFrom(t, c, "HEAD", "/url", nil); err != nil || got != "" {
			t.Errorf("HEAD returns %q, %v; want no body", got, err)
		}
		if _, _, err := fetchFrom(t, c, "POST", "/echo", make([]byte, 800_000)); !errors.Is(err, client.ErrTooLarge) || client.OutcomeOf(err) != client.OutcomeNotHappened {
			t.Errorf("POST of an oversized body: got %v, want ErrTooLarge with the outcome not_happened", err)
		}
	})
	t.Run("no line breaks in the head", func(t *testing.T) {
		for _, path := range []string{"/forged?statusText=a%0Ab", "/forged?value=a%C4%8Ab", "/forged?name=a%0Db"} {
			if r, _, err := fetchFrom(t, c, "GET", path, nil); !errors.Is(err, client.ErrResult) {
				t.Errorf("GET %s = %+v, %v; want ErrResult", path, r, err)
			}
		}
	})
	t.Run("a failure is no response, and stores nothing", func(t *testing.T) {
		for path, want := range map[string]string{
			"/throw": "changed my mind", "/text": "must return a Response", "/never": "promise_never_settles", "/stalled": "promise_never_settles",
			"/spin": "deadline_exceeded", "/endless": "limits.result", "/large": "limits.result",
			"/pending": "promise_never_settles",
		} {
			if r, _, err := fetchFrom(t, c, "DELETE", path, nil); r != nil || !errors.As(err, new(*client.CallError)) || !strings.Contains(err.Error(), want) {
				t.Errorf("DELETE %s = %v, %v; want only a CallError with %q", path, r, err, want)
			}
		}
		if _, got, err := fetchFrom(t, c, "GET", "/get", nil); err != nil || got != `["later",null]` {
			t.Errorf("stored values after the failures = %s, %v; want them unchanged", got, err)
		}
	})
	t.Run("callers can call only fetch", func(t *testing.T) {
		for function, want := range map[string]string{"helper": "function_not_found", "named": "function_not_found", "fetch": "client.fetch()", "scheduled": "only a schedule"} {
			if _, err := c.Call(t.Context(), function, []byte("[]")); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("call %s: got %v, want an error with %q", function, err, want)
			}
		}
		if _, got, err := fetchFrom(t, c, "GET", "/get", nil); err != nil || got != `["later",null]` {
			t.Errorf("stored values after the refused calls = %s, %v; want them unchanged", got, err)
		}
	})
}

// A worker's entries keep their metadata and still expire after a migration. Workers rely on the expiry to end sessions.
func TestWorkerMoves(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := newFunctionHosts(t)
	from, to, dir := f.startHost("one", "fn"), f.startHost("two", "new"), filepath.Join(f.dir, "pw")
	if code, _, errs := runClaviger(t, f.env, "fn", "init", dir, "--worker", "--host", from.URL); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	clitest.Write(t, filepath.Join(dir, "index.js"), `export default {
	async fetch(request, { NOTES }) {
		if (request.method === 'PUT') await Promise.all([NOTES.put('a', 'session', { expirationTtl: 3600, metadata: 1 }), NOTES.put('b', 'note')]);
		if (request.url.endsWith('/later')) await new Promise((resolve) => setTimeout(resolve, 7200_000));
		const { value, metadata } = await NOTES.getWithMetadata('a');
		return Response.json([await NOTES.get('a'), value, metadata, await NOTES.get('b'), (await NOTES.list()).keys.map((k) => k.name)]);
	},
	scheduled() { console.log('tidied up'); },
};`)
	expect := func(code int, want string, args ...string) {
		t.Helper()
		if out, errs := f.runFn(code, args...); !strings.Contains(out+errs, want) {
			t.Errorf("fn %q prints %s%s; want %q", args, out, errs, want)
		}
	}
	const all = `["session","session",1,"note",["a","b"]]`
	expect(0, "tidied up", "test", "scheduled")
	f.runFn(0, "deploy")
	expect(0, all, "fetch", "-X", "PUT", "/")
	clitest.Write(t, filepath.Join(dir, projectFile), strings.Replace(clitest.Read(t, filepath.Join(dir, projectFile)), from.URL, to.URL, 1))
	f.runFn(0, "move", "--from", from.URL)
	expect(0, all, "fetch", "/")
	expect(0, `[null,null,null,"note",["b"]]`, "fetch", "/later")
	expect(1, "script_error", "call", "scheduled")
	clitest.Write(t, filepath.Join(dir, projectFile), strings.Replace(clitest.Read(t, filepath.Join(dir, projectFile)), to.URL, from.URL, 1))
	f.runFn(0, "delete", "pw")
	f.runFn(0, "move", "--from", to.URL)
	expect(0, all, "fetch", "/")
	f.stopHost(from)
	f.stopHost(to)
}

func TestScheduleRunsWorker(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	built, err := buildProject(t, "worker: true", `export default { scheduled({ cron }) { console.log(cron); } }`)
	if err != nil {
		t.Fatal(err)
	}
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Code: engine.KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	p, err := e.Load(t.Context(), engine.Bundle{Code: built.code})
	if err != nil {
		t.Fatal(err)
	}
	if r, err := p.Call(t.Context(), "scheduled", []byte("[]"), weeklyScheduleHost{}); err != nil || len(r.Logs) != 1 || r.Logs[0].Text != "30 4 * * 1" {
		t.Errorf("scheduled call = %+v, %v; want one log line with the cron expression", r, err)
	}
}

// weeklyScheduleHost is the host of a scheduled call that uses no data.
type weeklyScheduleHost struct{ engine.Host }

func (weeklyScheduleHost) Caller() engine.Caller { return engine.Caller{Schedule: "30 4 * * 1"} }
func (weeklyScheduleHost) Now() time.Time        { return time.Unix(1e9, 0) }

func TestTestsOfAWorkerHaveItsAPI(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "p")
	if code, _, errs := runClaviger(t, nil, "fn", "init", dir, "--worker"); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	clitest.Write(t, filepath.Join(dir, "index.js"), `export default { fetch: ({ headers: h }) => new Response(h.get('host') + h.get('content-length'), { headers: { a: h.get('a') + '€' } }) };`)
	clitest.Write(t, filepath.Join(dir, "index.test.js"), `import { equal, request } from 'claviger:test';
export async function asInAWorker() {
	const r = await request('/', { method: 'POST', body: 'abc', headers: { a: 'Łódź' } });
	equal([r.headers.get('a'), await r.text(), typeof crypto.subtle.timingSafeEqual], ['Łódź€', 'localhost3', 'function']);
}`)
	if code, out, errs := runClaviger(t, nil, "fn", "test", "--dir", dir); code != 0 || !strings.Contains(out+errs, "asInAWorker") {
		t.Errorf("fn test: exit code %d, want asInAWorker to pass: %s%s", code, out, errs)
	}
}

func TestWorkerAsClass(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c, err := deployProject(t, "env: {A: kv, FLAGS: [False, TRUE, Null, 'False', no]}", `import { WorkerEntrypoint, waitUntil } from 'cloudflare:workers';
export default class extends WorkerEntrypoint {
	async fetch() {
		waitUntil(scheduler.wait(5).then(() => this.env.A.put('k', 'later')));
		return Response.json([await this.env.A.get('k'), this.env.FLAGS]);
	}
	helper() {}
}`)
	if err != nil {
		t.Fatal(err)
	}
	for _, stored := range []string{`null`, `"later"`} {
		if _, got, err := fetchFrom(t, c, "GET", "/", nil); err != nil || got != `[`+stored+`,[false,true,null,"False","no"]]` {
			t.Errorf("GET / = %s, %v; want the stored value %s and the flags", got, err, stored)
		}
	}
	if _, err := c.Call(t.Context(), "helper", []byte("[]")); !strings.Contains(fmt.Sprint(err), "function_not_found") {
		t.Errorf("call a method other than fetch: got %v, want function_not_found", err)
	}
}

func TestAnObjectWithFetchIsNoWorker(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	c, err := deployProject(t, "", `export default { fetch: (text) => new Response(text), other: () => 1 }`)
	if err != nil {
		t.Fatal(err)
	}
	for function, want := range map[string]string{"fetch": `"body":"abcd"`, "other": "1"} {
		if r, err := c.Call(t.Context(), function, []byte(`["abcd"]`)); err != nil || !strings.Contains(string(r.Value), want) {
			t.Errorf("call %s = %s, %v; want %s", function, r.Value, err, want)
		}
	}
	if r, _, err := fetchFrom(t, c, "GET", "/", nil); r != nil || !strings.Contains(fmt.Sprint(err), "worker: true") {
		t.Errorf("HTTP request to a project that is no worker: got %v, %v; want advice to set 'worker: true'", r, err)
	}
	if _, err := deployProject(t, "worker: true", `export default { other() {} }`); !strings.Contains(fmt.Sprint(err), "method fetch") {
		t.Errorf("deploy a worker without fetch: got %v, want an error that names the method", err)
	}
}

func TestEnvIsPartOfTheCode(t *testing.T) {
	t.Parallel()
	const code = `export default { fetch() {} }`
	hashes := map[client.CodeHash]bool{}
	for _, lines := range []string{"", "worker: true", "env: {}", "env: {A: kv, B: x}", "env: {B: x, A: kv}", "env: {A: 'kv', B: x}", "env: {A: kv, B: y}"} {
		built, err := buildProject(t, lines, code)
		if err != nil {
			t.Fatal(err)
		}
		hashes[client.HashCode(built.code)] = true
	}
	if len(hashes) != 5 {
		t.Errorf("got %d code hashes, want 5: only equivalent settings may share one", len(hashes))
	}
	// Callers have pinned the hashes of deployed workers, so a new export must not change the code of a worker that does not import it.
	if built, err := buildProject(t, "worker: true", code); err != nil || bytes.Contains(built.code, []byte("WorkerEntrypoint")) {
		t.Errorf("a worker has exports of cloudflare:workers that it does not import, or %v", err)
	}
	for lines, want := range map[string]string{
		"env: {A: }": "has no value", "env: {a-b: x}": "is not a valid name", "env: {V: 1.10}": "in quotes", "env: {ID: 12345678901234567890}": "in quotes",
		"env: {A: [1, {v: 1.10}]}": "1.10 would change", "env: {A: {id: [12345678901234567890]}}": "in quotes", "env: {COMMIT: 123e456}": "in quotes",
		"env: {A: x}\nworker: false": "env is for workers", "env: [A]": "env", "env: {A: x, A: y}": "A",
	} {
		if _, err := buildProject(t, lines, code); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("build with %q: got %v, want an error with %q", lines, err, want)
		}
	}
}
