package engine

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
)

// loadAlone loads a program into an engine of its own. In the shared one, calls of other tests may end the program's idle instances.
func loadAlone(t *testing.T, code string) *Program {
	t.Helper()
	e, err := New(t.Context(), Config{Mode: Compiler, Limits: engineFor(t).Limits(), Concurrency: 2, Code: KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.Close(context.Background()) })
	p, err := e.Load(t.Context(), Bundle{Code: []byte(code)})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// A call changes all the state that a script can reach. The next call reuses the instance, and must see none of it.
func TestNothingStays(t *testing.T) {
	t.Parallel()
	p := loadAlone(t, `
		let count = 0; const list = [], cache = new Map(), weak = new WeakMap(), anchor = {};
		export async function mark(secret) {
			count++; list.push(secret); cache.set("s", secret); weak.set(anchor, secret); globalThis.leak = secret;
			Array.prototype.leak = secret; Object.prototype.leak = secret; Promise.prototype.then.leak = secret;
			crypto.leak = secret; console.log.leak = secret; Math.random.leak = secret; Error.stackTraceLimit = 1;
			JSON.parse = () => secret; String.prototype.slice = () => secret; kv.get = async () => secret;
			const old = setTimeout; globalThis.setTimeout = () => secret; old(() => { globalThis.leak2 = secret }, 1000);
			new FinalizationRegistry(() => {}).register({}, secret); queueMicrotask(() => { globalThis.leak3 = secret });
			const { promise } = Promise.withResolvers?.() ?? {}; globalThis.pending = promise;
			/x/.leak = secret; "abc".match(/b/); await kv.put("k", secret); return look();
		}
		export function look() {
			return [count, list.length, cache.size, weak.has(anchor), typeof leak, [].leak, {}.leak, typeof leak2, typeof leak3, crypto.leak, console.log.leak,
				Math.random.leak, JSON.parse("1"), "x".slice(0), RegExp.lastMatch, typeof pending, Error.stackTraceLimit]
		}`)
	h := newHost()
	clean := mustCall(t, p, "look", "[]", h)
	for i := range 5 {
		secret := fmt.Sprintf("marker-of-call-%d", i)
		if dirty := mustCall(t, p, "mark", fmt.Sprintf("[%q]", secret), h); dirty == clean {
			t.Fatal("control: the changes are not visible even in their own call")
		}
		if got := mustCall(t, p, "look", "[]", h); got != clean {
			t.Fatalf("after a call: %s\nwant %s", got, clean)
		}
		if n := p.engine.pool.countIdle(p); n != 1 {
			t.Fatalf("%d idle instances: the test did not reuse one", n)
		}
	}
	// At the level of memory, an idle instance equals its snapshot byte for byte, and contains no argument of any call.
	in := p.engine.pool.takeInstance(p)
	view, _ := in.mem.Read(0, in.mem.Size())
	if bytes.Contains(view, []byte("marker-of-call-")) {
		t.Error("an idle instance still holds a call's argument")
	}
	at := 0
	for _, r := range p.snap.runs {
		if bytes.ContainsFunc(view[at:r.at], func(r rune) bool { return r != 0 }) || !bytes.Equal(view[r.at:int(r.at)+len(r.data)], r.data) {
			t.Fatal("an idle instance differs from the snapshot")
		}
		at = int(r.at) + len(r.data)
	}
	if bytes.ContainsFunc(view[at:], func(r rune) bool { return r != 0 }) {
		t.Error("an idle instance is not zero beyond the snapshot")
	}
	if in.sp.Get() != uint64(p.snap.sp) || in.depth.Get() != 0 || in.pages.Get() != uint64(p.snap.pages) {
		t.Error("an idle instance's globals differ from the snapshot")
	}
	p.engine.pool.put(t.Context(), p, in)
}

// Using a closed instance panics, because its memory may already belong to another instance.
func TestClosedInstanceCannotBeUsed(t *testing.T) {
	t.Parallel()
	p := loadAlone(t, echo)
	old, err := p.startInstance(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	old.close(t.Context())
	next, err := p.startInstance(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer next.close(t.Context())
	view, _ := next.mem.Read(0, next.mem.Size())
	view[0] ^= 0xff
	want := bytes.Clone(view)
	func() {
		defer func() {
			if recover() == nil {
				t.Error("an instance that has ended can still be used")
			}
		}()
		_ = old.restore(p.snap)
	}()
	if !bytes.Equal(view, want) {
		t.Error("the closed instance wrote into the memory of the new one")
	}
}

// TestRecycledInstanceOffersTheSameMemory checks that a recycled instance, whose real memory does not shrink, gives a script neither more nor
// less than a new one: otherwise one call could signal to the next.
func TestRecycledInstanceOffersTheSameMemory(t *testing.T) {
	t.Parallel()
	p := loadAlone(t, `export function grow(n) { const b = new Uint8Array(n); b.fill(255); return b.length }
		export function fits() { let n = 0; const a = []; try { for (;;) { a.push(new ArrayBuffer(1 << 20)); n++ } } catch { a.length = 0; return n } }`)
	h := newHost()
	first := mustCall(t, p, "fits", "[]", h)
	if p.engine.pool.countIdle(p) != 0 {
		t.Fatal("an instance that grew to the limit was kept")
	}
	mustCall(t, p, "grow", "[1500000]", h)
	if p.engine.pool.countIdle(p) != 1 {
		t.Fatal("an instance that grew a little was not kept")
	}
	if again := mustCall(t, p, "fits", "[]", h); again != first {
		t.Errorf("%s ArrayBuffers fit into a recycled instance, %s into a new one", again, first)
	}
}

// TestRandomnessIsFresh checks that calls from one snapshot do not repeat each other's randomness.
func TestRandomnessIsFresh(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export function f() { return [Math.random(), crypto.randomUUID(), crypto.getRandomValues(new Uint32Array(2)).join()] }`)
	seen := map[string]bool{}
	for range 20 {
		seen[mustCall(t, p, "f", "[]", newHost())] = true
	}
	if len(seen) != 20 {
		t.Errorf("%d different outcomes of 20 calls; want 20", len(seen))
	}
}

// TestConcurrentCalls runs two programs with several hosts at once: every call sees its own arguments, store and key.
func TestConcurrentCalls(t *testing.T) {
	t.Parallel()
	const source = `let calls = 0; export async function f(me) {
		globalThis.me = me; await kv.put("me", me); for (let i = 0; i < 2000; i++) { if (i %% 500 === 0) await null; if (globalThis.me !== me) throw new Error("mixed") }
		return [%q, ++calls, await kv.get("me"), crypto.getProjectKey("raw")[0], console.log(me)] }`
	a, b := loadProgram(t, fmt.Sprintf(source, "a")), loadProgram(t, fmt.Sprintf(source, "b"))
	var wg sync.WaitGroup
	for i := range 24 {
		wg.Go(func() {
			p, name := a, "a"
			if i%2 == 1 {
				p, name = b, "b"
			}
			h := newHost()
			h.key = bytes.Repeat([]byte{byte(i)}, 32)
			for range 4 {
				res, err := p.Call(t.Context(), "f", fmt.Appendf(nil, `["caller %d"]`, i), h)
				want := fmt.Sprintf(`[%q,1,"caller %d",%d,null]`, name, i, i)
				if err != nil || string(res.Value) != want || len(res.Logs) != 1 || res.Logs[0].Text != fmt.Sprintf("caller %d", i) {
					t.Errorf("%s %v %v, want %s", res.Value, err, res.Logs, want)
				}
			}
		})
	}
	wg.Wait()
}

// A full pool evicts the least recently used instance, and closing a program closes its idle instances.
func TestPoolIsBounded(t *testing.T) {
	t.Parallel()
	e := engineFor(t)
	small := pool{max: 2, budget: NewBudget(1 << 30)}
	programs := []*Program{loadProgram(t, echo), loadProgram(t, echo), loadProgram(t, echo)}
	for _, p := range programs {
		in, err := e.newInstance(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		small.put(t.Context(), p, in)
	}
	if small.countIdle(programs[0]) != 0 || small.countIdle(programs[1]) != 1 || small.countIdle(programs[2]) != 1 {
		t.Error("the oldest instance is not the one given up")
	}
	if small.takeInstance(programs[0]) != nil {
		t.Error("a program got another's instance")
	}
	small.closeInstances(t.Context(), programs[1])
	if small.countIdle(programs[1]) != 0 || small.countIdle(programs[2]) != 1 {
		t.Error("closeInstances did not close exactly the given program's instances")
	}
	p := programs[0]
	mustCall(t, p, "echo", "[1]", newHost())
	p.Close(t.Context())
	if e.pool.countIdle(p) != 0 {
		t.Error("Close left an instance")
	}
	if got := mustCall(t, p, "echo", "[2]", newHost()); got != "2" {
		t.Errorf("after Close, echo(2) = %s, want 2", got)
	}
}
