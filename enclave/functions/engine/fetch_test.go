package engine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// webHost is a Host that answers fetch requests with f.
type webHost struct {
	*testHost
	f      func(ctx context.Context, r *FetchRequest) (*FetchResponse, error)
	sleeps atomic.Int64 // how often a call has released its slot
}

func (h *webHost) Fetch(ctx context.Context, r *FetchRequest) (*FetchResponse, error) {
	return h.f(ctx, r)
}

func (h *webHost) Sleep() func(context.Context) error {
	h.sleeps.Add(1)
	return func(context.Context) error { return nil }
}

func newWeb(f func(ctx context.Context, r *FetchRequest) (*FetchResponse, error)) *webHost {
	return &webHost{testHost: newHost(), f: f}
}

// body is a response body that records when it is closed.
type body struct {
	io.Reader
	closed chan struct{}
	once   sync.Once
}

func newBody(r io.Reader) *body { return &body{Reader: r, closed: make(chan struct{})} }

func (b *body) Close() error {
	b.once.Do(func() { close(b.closed) })
	return nil
}

func echoRequest(_ context.Context, r *FetchRequest) (*FetchResponse, error) {
	return &FetchResponse{
		Status: 201, StatusText: "Made", URL: r.URL + "?moved", Redirected: true, Header: [][2]string{{"x-a", "1"}, {"x-a", "\u00fc"}},
		Body: newBody(strings.NewReader(fmt.Sprintf("%s %s %s %v %s", r.Method, r.URL, r.Redirect, r.Header, r.Body))),
	}, nil
}

func TestFetch(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		`const r = await fetch("https://a.example:443/x#y", { method: "post", body: "b", headers: { "X-Y": "z" } });
			return [r.status, r.ok, r.statusText, r.url, r.redirected, r.type, r.headers.get("X-A"), await r.text()]`: `[201,true,"Made","https://a.example/x?moved",true,"basic","1, ü","POST https://a.example/x follow [[x-y z] [content-type text/plain;charset=UTF-8]] b"]`,
		`const r = await fetch(new Request("https://a"), { redirect: "error" }); return [r.bodyUsed, (await r.arrayBuffer()).byteLength, r.bodyUsed, await r.text().catch((e) => e.name)]`: `[false,24,true,"TypeError"]`,
		`const r = await fetch("https://a"), c = r.clone(); return [await r.text() === await c.text()]`:                                                                                    `[true]`,
		`const r = await fetch("https://a"); try { r.headers.set("a", "b") } catch (e) { return e.name }`:                                                                                  `"TypeError"`,
		`let s = ""; for await (const b of (await fetch("https://a")).body) s += new TextDecoder().decode(b); return s`:                                                                    `"GET https://a/ follow [] "`,
		`return (await fetch("https://a", { method: "HEAD" })).body`:                                                                                                                       `null`,
		`return fetch("https://a", { method: "PUT", body: new ReadableStream({ start(c) { c.enqueue(new Uint8Array([65])); c.close() } }), duplex: "half" }).then((r) => r.text())`:        `"PUT https://a/ follow [] A"`,
		`return (await Promise.allSettled([fetch("x"), fetch("https://a", { method: "TRACE" }), fetch("https://a", { headers: { "a b": 1 } })])).map((r) => r.reason.name)`:                `["TypeError","TypeError","TypeError"]`,
	} {
		if got := evalBody(t, body, newWeb(echoRequest)); got != want {
			t.Errorf("%s\n got %s\nwant %s", body, got, want)
		}
	}
}

// A script sees the reason of a FetchError. For any other error of the host it gets only a generic message.
func TestFetchFails(t *testing.T) {
	t.Parallel()
	host := newWeb(func(_ context.Context, r *FetchRequest) (*FetchResponse, error) {
		if strings.HasSuffix(r.URL, "/told") {
			return nil, &FetchError{Reason: "not listed"}
		}
		return &FetchResponse{Status: 200, Body: newBody(io.MultiReader(strings.NewReader("x"), brokenBody{}))}, nil
	})
	const script = `const no = (p) => p.then(() => "no error", (e) => e.name + ": " + e.message);
		return [await no(fetch("https://a/told")), await no(fetch("https://a/").then((r) => r.text()))]`
	if got, want := evalBody(t, script, host), `["TypeError: fetch failed: not listed","TypeError: fetch failed: the host could not do it"]`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	p := loadProgram(t, `export const f = async () => (await fetch("https://a/")).text()`)
	if _, err := p.Call(t.Context(), "f", []byte("[]"), host); !errors.Is(err, ErrHost) || !errors.Is(err, errBroken) {
		t.Errorf("%v, want the host's error beside ErrHost", err)
	}
	if got := evalBody(t, `return fetch("https://a").catch((e) => e.message)`, newHost()); !strings.Contains(got, "no way out") {
		t.Errorf("fetch on a Host without Fetch: %s, want an error that it is unavailable", got)
	}
	if _, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(`await fetch("https://a"); export const f = 1`)}); err == nil || !strings.Contains(err.Error(), "from inside a function") {
		t.Errorf("fetch while a bundle loads: %v, want the advice to call it inside a function", err)
	}
}

var errBroken = errors.New("broken")

type brokenBody struct{}

func (brokenBody) Read([]byte) (int, error) { return 0, errBroken }

// The requests of one call run concurrently, and timers keep firing meanwhile.
func TestFetchesAtOnce(t *testing.T) {
	t.Parallel()
	var all sync.WaitGroup
	all.Add(5)
	host := newWeb(func(_ context.Context, r *FetchRequest) (*FetchResponse, error) {
		all.Done()
		all.Wait() // each request waits for the others
		return &FetchResponse{Status: 200, Body: newBody(strings.NewReader(r.URL[len(r.URL)-1:]))}, nil
	})
	got := evalBody(t, `return Promise.all([1, 2, 3, 4, 5].map(async (n) => (await fetch("https://a/" + n)).text()))`, host)
	if want := `["1","2","3","4","5"]`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if host.sleeps.Load() == 0 {
		t.Error("the call did not release its slot while it waited")
	}
	never := newWeb(func(ctx context.Context, _ *FetchRequest) (*FetchResponse, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	got = evalBody(t, `const l = [], c = new AbortController(); let ticks = 0;
		const i = setInterval(() => { if (++ticks === 3) c.abort("enough") }, 1);
		await fetch("https://a", { signal: c.signal }).catch((e) => l.push(e)); clearInterval(i);
		await fetch("https://a", { signal: AbortSignal.timeout(1) }).catch((e) => l.push(e.name));
		const r = fetch("https://a"); await new Promise((r) => setTimeout(r, 5)); return l`, never)
	if want := `["enough","TimeoutError"]`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// TestResponseBodiesAreClosedAfterTheCall: whatever a function does with a response, its body is closed when the call has ended.
func TestResponseBodiesAreClosedAfterTheCall(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"unread": `await fetch("https://a")`, "not awaited": `fetch("https://a"); await kv.get("x")`, "thrown": `await fetch("https://a"); throw 1`,
		"cancelled": `await (await fetch("https://a")).body.cancel()`, "left": `for await (const x of (await fetch("https://a")).body) break`,
		"half read":       `const r = (await fetch("https://a")).body.getReader(); await r.read(); r.read()`,
		"aborted reading": `const c = new AbortController(), r = await fetch("https://a", { signal: c.signal }), t = r.text(); c.abort(); await t.catch(() => {})`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var mu sync.Mutex
			var bodies []*body
			host := newWeb(func(ctx context.Context, _ *FetchRequest) (*FetchResponse, error) {
				b := newBody(io.MultiReader(strings.NewReader("some"), untilDone{ctx}))
				mu.Lock()
				defer mu.Unlock()
				bodies = append(bodies, b)
				return &FetchResponse{Status: 200, Body: b}, nil
			})
			p := loadProgram(t, "export async function f() {"+script+"\n}")
			_, err := p.Call(t.Context(), "f", []byte("[]"), host)
			if (err != nil) != (name == "thrown") {
				t.Errorf("the call returned %v, want an error exactly if the script throws", err)
			}
			for _, b := range bodies {
				select {
				case <-b.closed:
				default:
					t.Error("a body is still open")
				}
			}
		})
	}
}

// untilDone is a reader that blocks until its request ends.
type untilDone struct{ ctx context.Context }

func (u untilDone) Read([]byte) (int, error) {
	<-u.ctx.Done()
	return 0, u.ctx.Err()
}

type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

// TestHostileFetches: floods of requests and of data end at the call's limits.
func TestHostileFetches(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	host := newWeb(func(ctx context.Context, r *FetchRequest) (*FetchResponse, error) {
		switch {
		case strings.HasSuffix(r.URL, "/never"):
			<-ctx.Done()
			return nil, ctx.Err()
		case strings.HasSuffix(r.URL, "/headers"):
			return &FetchResponse{Status: 200, Header: [][2]string{{"a", strings.Repeat("x", 70<<20)}}}, nil
		}
		return &FetchResponse{Status: 200, Body: newBody(endless{})}, nil
	})
	for script, want := range map[string]string{
		`await Promise.all(Array(100).fill(0).map(() => fetch("https://a/never")))`: "QuotaExceededError",
		`for (;;) await fetch("https://a/")`:                                        "QuotaExceededError",
		`await (await fetch("https://a/")).text()`:                                  "QuotaExceededError|out of memory",
		`for await (const x of (await fetch("https://a/")).body);`:                  "QuotaExceededError",
		`await fetch("https://a/headers")`:                                          "QuotaExceededError|out of memory",
		`await fetch("https://a/", { method: "POST", body: new Uint8Array(33 << 20) }).then(() => fetch("https://a/", { method: "POST", body: new Uint8Array(33 << 20) }))`: "out of memory|QuotaExceededError",
		`await fetch("https://a/" + "x".repeat(1 << 20))`: "RangeError",
	} {
		p := loadProgram(t, "export async function f() {"+script+"\n}")
		_, err := p.Call(t.Context(), "f", []byte("[]"), host)
		if err == nil || !slices.ContainsFunc(strings.Split(want, "|"), func(s string) bool { return strings.Contains(err.Error(), s) }) {
			t.Errorf("%s: %v, want %s", script, err, want)
		}
	}
	p, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(`export const f = () => fetch("https://a/never")`), Limits: Limits{Deadline: 50 * time.Millisecond}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.Call(t.Context(), "f", []byte("[]"), host); !errors.Is(err, ErrDeadline) {
		t.Errorf("a server that never answers: %v, want ErrDeadline", err)
	}
}

// A call that waits for a server releases its slot, so another can run even with a concurrency of 1.
func TestWaitingCallReleasesItsSlot(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	e, err := New(t.Context(), Config{Mode: Interpreter, Limits: Limits{Deadline: time.Minute, LoadDeadline: 5 * time.Minute}, Concurrency: 1})
	if err != nil {
		t.Fatal(err)
	}
	p, err := e.Load(t.Context(), Bundle{Code: []byte(`export const ask = async () => (await fetch("https://a/")).text(), add = (x) => x + 1`)})
	if err != nil {
		t.Fatal(err)
	}
	asked, answer := make(chan struct{}), make(chan struct{})
	host := newWeb(func(ctx context.Context, _ *FetchRequest) (*FetchResponse, error) {
		close(asked)
		select {
		case <-answer:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		return &FetchResponse{Status: 200, Body: newBody(strings.NewReader("done"))}, nil
	})
	ended := make(chan error, 1)
	call := func() {
		res, err := p.Call(t.Context(), "ask", []byte("[]"), host)
		if err == nil && string(res.Value) != `"done"` {
			err = fmt.Errorf("%s", res.Value)
		}
		ended <- err
	}
	go call()
	<-asked
	if res, err := p.Call(t.Context(), "add", []byte("[1]"), newHost()); err != nil || string(res.Value) != "2" {
		t.Errorf("beside a call that waits: %s, %v; want 2", res.Value, err)
	}
	close(answer)
	if err := <-ended; err != nil {
		t.Error(err)
	}
	// Closing the engine ends a waiting call.
	asked, answer = make(chan struct{}), make(chan struct{})
	go call()
	<-asked
	if err := e.Close(context.Background()); err != nil {
		t.Error(err)
	}
	if err := <-ended; !errors.Is(err, ErrClosed) {
		t.Errorf("%v, want ErrClosed", err)
	}
}

// Requests that are still pending when the function returns are cancelled, and counted in the log. Aborted and answered ones are not
// counted.
func TestUnawaitedFetchIsCancelled(t *testing.T) {
	t.Parallel()
	host := newWeb(func(ctx context.Context, r *FetchRequest) (*FetchResponse, error) {
		if strings.HasSuffix(r.URL, "/never") {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return &FetchResponse{Status: 200, Body: newBody(strings.NewReader("x"))}, nil
	})
	for body, want := range map[string]int{
		`fetch("https://a/never"); fetch("https://a/never")`:                                      2,
		`const a = new AbortController(); fetch("https://a/never", a).catch(() => {}); a.abort()`: 0,
		`await fetch("https://a/")`: 0,
		`await Promise.race([fetch("https://a/never"), fetch("https://a/")]).then((r) => r.text())`: 1,
	} {
		res, err := loadProgram(t, "export async function f() { "+body+"; return 1 }").Call(t.Context(), "f", []byte("[]"), host)
		if err != nil {
			t.Fatalf("run %s: %v", body, err)
		}
		if len(res.Logs) != min(want, 1) {
			t.Fatalf("%s logs %q, want %d lines", body, res.Logs, min(want, 1))
		}
		if want > 0 && !strings.Contains(res.Logs[0].Text, fmt.Sprintf("finished: %d; await fetch", want)) {
			t.Errorf("%s logs %q, want a count of %d unfinished requests", body, res.Logs, want)
		}
	}
}
