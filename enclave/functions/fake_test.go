package functions

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

const testRuntime = "S:4924 PROD:1"

// testKeys is a fake key service. Hosts with the same root get the same keys.
type testKeys struct {
	root  secret.Key
	asked *atomic.Int64
}

func newKeys(t testing.TB, b byte) testKeys {
	t.Helper()
	root, err := secret.New([]byte(strings.Repeat(string(rune(b)), 32)))
	if err != nil {
		t.Fatal(err)
	}
	return testKeys{root, new(atomic.Int64)}
}

func (k testKeys) Key(_ context.Context, name, purpose string) (secret.Key, error) {
	k.asked.Add(1)
	return k.root.Derive(purpose+" "+name, 32)
}

// fakeRunner runs functions written in Go, so that tests of the protocol need no
// engine. The code of a bundle only tells programs apart.
type fakeRunner struct {
	ran      atomic.Int64           // calls that reached a program
	open     atomic.Int64           // programs loaded and not closed
	loaded   atomic.Int64           // programs loaded
	fail     atomic.Bool            // makes every Load fail
	failOnly atomic.Pointer[string] // makes Load fail for this code only
	parallel int                    // the result of Concurrency, if positive
	large    atomic.Bool            // makes each program as large as Largest allows
	paused   chan struct{}          // functions such as "wait" send on it when they pause
	resume   chan struct{}          // a paused function continues when it receives from this
}

func newRunner() *fakeRunner {
	return &fakeRunner{paused: make(chan struct{}), resume: make(chan struct{})}
}

type fakeProgram struct {
	r    *fakeRunner
	code string
}

func (r *fakeRunner) Load(_ context.Context, code []byte) (Program, error) {
	if string(code) == "broken" {
		return nil, &engine.ScriptError{Name: "SyntaxError", Message: "broken"}
	}
	only := r.failOnly.Load()
	if r.fail.Load() || (only != nil && *only == string(code)) {
		return nil, fmt.Errorf("%w: it has 2 bytes of 1", engine.ErrSnapshot)
	}
	r.loaded.Add(1)
	r.open.Add(1)
	return fakeProgram{r, string(code)}, nil
}

func (r *fakeRunner) Concurrency() int {
	if r.parallel > 0 {
		return r.parallel
	}
	return 128
}

func (r *fakeRunner) Largest() int64            { return 1 << 20 }
func (r *fakeRunner) Trim(context.Context) bool { return false }

func (p fakeProgram) Size() int64 {
	if p.r.large.Load() {
		return p.r.Largest()
	}
	return 1 << 10
}
func (p fakeProgram) Exports() []string     { return nil }
func (p fakeProgram) Close(context.Context) { p.r.open.Add(-1) }

func (p fakeProgram) Call(ctx context.Context, function string, raw []byte, h engine.Host) (engine.Result, error) {
	p.r.ran.Add(1)
	res := engine.Result{Logs: []engine.LogLine{{Level: "log", Text: "secret log of " + function}}}
	var args []string
	if json.Unmarshal(raw, &args) != nil {
		return res, engine.ErrArguments
	}
	value, err := p.runFunction(ctx, function, args, h)
	if err == nil {
		res.Value, err = json.Marshal(value)
	}
	return res, err
}

// runFunction implements the functions that tests call. The most common one is "add", which appends an x to a value. So the value "xxx"
// means that three calls were committed.
func (p fakeProgram) runFunction(ctx context.Context, function string, args []string, h engine.Host) (any, error) {
	switch function {
	case "caller":
		return h.(engine.Callers).Caller().Name, nil
	case "secret", "secretAndAdd":
		return fakeSecret(ctx, h, function, args[0])
	case "echo":
		return args, nil
	case "version":
		return p.code, nil
	case "get":
		v, ok, err := h.KVGet(ctx, args[0])
		if !ok {
			return nil, err
		}
		return string(v), err
	case "put":
		return nil, h.KVPut(ctx, args[0], []byte(args[1]))
	case "lend": // stores a value that expires after the duration in args[2]
		d, err := time.ParseDuration(args[2])
		return nil, errors.Join(err, h.(engine.Expirer).KVPutUntil(ctx, args[0], []byte(args[1]), h.Now().Add(d)))
	case "lendMany": // stores 2500 values that expire after a second
		for i := range 2500 {
			if err := h.(engine.Expirer).KVPutUntil(ctx, fmt.Sprint(args[0], i), make([]byte, 100), h.Now().Add(time.Second)); err != nil {
				return nil, err
			}
		}
		return nil, nil
	case "delete":
		return nil, h.KVDelete(ctx, args[0])
	case "putThenThrow":
		return nil, errors.Join(h.KVPut(ctx, args[0], []byte(args[1])), &engine.ScriptError{Name: "Error", Message: "secret text", Stack: "at f"})
	case "putAndSwallow": // ignores a failed kv operation and returns success
		_ = h.KVPut(ctx, args[0], []byte(args[1]))
		_ = h.KVPut(ctx, "big", make([]byte, persist.MaxValue+1))
		return nil, nil
	case "add":
		v, _, err := h.KVGet(ctx, args[0])
		return nil, errors.Join(err, h.KVPut(ctx, args[0], append(v, 'x')))
	case "deleteAskGet": // deletes one key and reads another; with a third argument, it pauses and fetches in between
		if err := h.KVDelete(ctx, args[0]); err != nil {
			return nil, err
		}
		if len(args) > 2 {
			p.r.paused <- struct{}{}
			<-p.r.resume
			if err := h.(reacher).Reach(ctx); err != nil {
				return nil, err
			}
		}
		return p.runFunction(ctx, "get", args[1:], h)
	case "askAdd": // reads, fetches, pauses, and then writes
		v, _, err := h.KVGet(ctx, args[0])
		if err == nil {
			err = h.(reacher).Reach(ctx)
		}
		if err != nil {
			return nil, err
		}
		p.r.paused <- struct{}{}
		<-p.r.resume
		return nil, h.KVPut(ctx, args[0], append(v, 'a'))
	case "askAddAsk": // fetches, writes, and then holds the write lock during a second, slow fetch
		if err := h.(reacher).Reach(ctx); err != nil {
			return nil, err
		}
		err := h.KVPut(ctx, args[0], []byte("a"))
		if err == nil {
			time.Sleep(4 * time.Second)
		}
		return nil, err
	case "askThenKey": // fetches if the entry "ask" exists, then gets the project key, and always throws
		_, ask, err := h.KVGet(ctx, "ask")
		if err == nil && ask {
			err = h.(reacher).Reach(ctx)
		}
		if err == nil {
			_, err = h.ProjectKey(ctx)
		}
		return nil, errors.Join(err, &engine.ScriptError{Name: "Error"})
	case "askWhileAsleep": // the engine may put a call to sleep before its request begins
		if _, _, err := h.KVGet(ctx, args[0]); err != nil {
			return nil, err
		}
		time.Sleep(time.Second) // the call yields the write lock
		wake := h.(engine.Sleeper).Sleep()
		err := h.(reacher).Reach(ctx)
		p.r.paused <- struct{}{}
		<-p.r.resume
		if err == nil && wake != nil {
			err = wake(ctx)
		}
		return nil, err
	case "addSlowly": // pauses between its read and its write, like a long computation
		v, _, err := h.KVGet(ctx, args[0])
		if err != nil {
			return nil, err
		}
		select {
		case p.r.paused <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		select {
		case <-p.r.resume:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		return nil, h.KVPut(ctx, args[0], append(v, 's'))
	case "list": // returns up to two keys with this prefix, and deletes the key that equals the prefix
		keys, err := h.KVList(ctx, args[0], 2)
		return keys, errors.Join(err, h.KVDelete(ctx, args[0]))
	case "key":
		k, err := h.ProjectKey(ctx)
		return k, err
	case "fetch":
		r, err := h.(engine.Fetcher).Fetch(ctx, &engine.FetchRequest{URL: args[0]})
		if refusal, ok := errors.AsType[*engine.FetchError](err); ok {
			return refusal.Reason, nil
		}
		if err != nil {
			return nil, err
		}
		defer r.Body.Close()
		body, err := io.ReadAll(r.Body)
		return string(body), err
	case "sleep": // pauses as if it waited for a server; with an argument, it reads that key first
		if len(args) > 0 {
			if _, _, err := h.KVGet(ctx, args[0]); err != nil {
				return nil, err
			}
		}
		wake := h.(engine.Sleeper).Sleep()
		if (wake == nil) != (len(args) > 0) {
			return nil, errors.New("wrong about the call's turn")
		}
		p.r.paused <- struct{}{}
		<-p.r.resume
		if wake == nil {
			return nil, nil
		}
		return nil, wake(ctx)
	case "keyAt":
		return keyAtVersion(ctx, h, args[0])
	case "newestKey":
		return h.(engine.KeyVersions).NewestKeyVersion(), nil
	case "codeKey":
		return h.(engine.CodeKeeper).CodeKey(ctx)
	case "release":
		return nil, h.(engine.CodeKeeper).KVRelease(ctx, args[0], args[1])
	case "keyThenWait":
		if _, err := h.ProjectKey(ctx); err != nil {
			return nil, err
		}
		return p.runFunction(ctx, "wait", args, h)
	case "wait": // pauses, and then writes the key "late"
		// Both waits end with the context, so that the call does not outlive its test.
		select {
		case p.r.paused <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		select {
		case <-p.r.resume:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		return nil, h.KVPut(ctx, "late", []byte(p.code))
	}
	return nil, engine.ErrNoFunction
}

// waitTimeout limits how long a test waits for an event, so that it fails with a message instead of hanging.
const waitTimeout = time.Minute

// awaitPausedCall waits until a call has paused inside a function such as "wait".
func (w *testHost) awaitPausedCall() {
	w.t.Helper()
	select {
	case <-w.runner.paused:
	case <-time.After(waitTimeout):
		w.t.Fatal("timed out waiting for a call to pause in its function")
	}
}

// resumeCall lets one paused call continue.
func (w *testHost) resumeCall() {
	w.t.Helper()
	select {
	case w.runner.resume <- struct{}{}:
	case <-time.After(waitTimeout):
		w.t.Fatal("timed out: there is no paused call to resume")
	}
}

// testHost is one function host, with a project owner's key and the target that clients need to call it.
type testHost struct {
	t      testing.TB
	cfg    Config
	runner *fakeRunner
	host   *Host
	server *httptest.Server
	owner  ed25519.PrivateKey
	target client.Target
}

func newOwnerKey(t testing.TB) ed25519.PrivateKey {
	t.Helper()
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// newTestHost starts a host with files in memory and no rollback registers, behind an HTTP server.
func newTestHost(t testing.TB, change ...func(*Config)) *testHost {
	t.Helper()
	w := newLocalTestHost(t, change...)
	w.startServer()
	return w
}

// newLocalTestHost starts a host without a server. Clients call the handler directly, so a call returns only after the host has
// finished with it, and everything works inside a synctest bubble.
func newLocalTestHost(t testing.TB, change ...func(*Config)) *testHost {
	t.Helper()
	w := &testHost{t: t, runner: newRunner(), owner: newOwnerKey(t)}
	w.cfg = Config{
		Keys: newKeys(t, 'r'), Runtime: testRuntime, Runner: w.runner,
		Files: persisttest.NewFiles(), NoFreshnessUnsafe: true,
		OpenToAnyOwner: true, ShowLogsUnsafe: true, // many tests observe a call through its log
	}
	for _, f := range change {
		f(&w.cfg)
	}
	w.startHost()
	w.target = client.Target{RuntimeKey: w.host.PublicKey(), Runtime: testRuntime, Project: w.projectID("p")}
	return w
}

// startHost starts a new Host with the current w.cfg.
func (w *testHost) startHost() {
	w.t.Helper()
	host, err := New(w.t.Context(), w.cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	w.host = host
	w.t.Cleanup(func() { host.Close() })
}

func (w *testHost) startServer() {
	server := httptest.NewServer(w.host.Handler())
	w.server = server
	w.t.Cleanup(server.Close)
}

// handlerTransport calls a handler in place of a server.
type handlerTransport struct{ http.Handler }

func (l handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	defer r.Body.Close()
	rec := httptest.NewRecorder()
	l.ServeHTTP(rec, r)
	return rec.Result(), nil
}

func (w *testHost) restart() {
	w.t.Helper()
	w.server.Close()
	if err := w.host.Close(); err != nil {
		w.t.Fatal(err)
	}
	w.startHost()
	w.startServer()
}

func (w *testHost) projectID(name string) client.ProjectID {
	w.t.Helper()
	id, err := client.ProjectIDOf(w.owner.Public().(ed25519.PublicKey), name)
	if err != nil {
		w.t.Fatal(err)
	}
	return id
}

// client returns a client that pins code in the project of that name.
func (w *testHost) client(project, code string) *client.Client {
	w.t.Helper()
	target := w.target
	target.Project, target.Code = w.projectID(project), client.HashCode([]byte(code))
	target.NoFreshnessUnsafe = w.cfg.NoFreshnessUnsafe
	if w.server == nil {
		return &client.Client{Endpoint: "http://local", HTTP: &http.Client{Transport: handlerTransport{w.host.Handler()}}, Target: target}
	}
	return &client.Client{Endpoint: w.server.URL, HTTP: &http.Client{Timeout: waitTimeout}, Target: target}
}

func (w *testHost) deploy(project, code string, sequence uint64) {
	w.t.Helper()
	n, err := w.client(project, code).Deploy(w.t.Context(), w.owner, project, []byte(code), sequence)
	if err != nil || n != sequence {
		w.t.Fatalf("deploy %s: got sequence %d, %v, want sequence %d", project, n, err, sequence)
	}
}

// args encodes the arguments of a call as a JSON array.
func args(list ...string) []byte {
	if list == nil {
		return []byte("[]")
	}
	raw, err := json.Marshal(list)
	if err != nil {
		panic(err)
	}
	return raw
}

// mustCall makes a call that must succeed and returns the result's JSON.
func mustCall(t testing.TB, c *client.Client, function string, list ...string) string {
	t.Helper()
	res, err := c.Call(t.Context(), function, args(list...))
	if err != nil {
		t.Fatalf("call %s%q: %v", function, list, err)
	}
	return string(res.Value)
}

// expectRefusal makes a call that the enclave must refuse with a code.
func expectRefusal(t testing.TB, c *client.Client, want client.Code, function string, list ...string) *client.CallError {
	t.Helper()
	res, err := c.Call(t.Context(), function, args(list...))
	refusal, ok := errors.AsType[*client.CallError](err)
	if !ok || refusal.Code != want || res.Value != nil {
		t.Fatalf("%s%q: %s, %v; want the refusal %s", function, list, res.Value, err, want)
	}
	return refusal
}

// renewSession makes a client fetch a new session if its own has ended, as it does by itself after a few seconds. It sends a
// read-only order, which is retried, for a project that does not exist.
func renewSession(t testing.TB, c *client.Client) {
	t.Helper()
	_, _ = c.OwnerLog(t.Context(), newOwnerKey(t), "absent", 0)
}
