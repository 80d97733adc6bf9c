package functions

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var neighbours = flag.Duration("neighbours", time.Second, "how long TestHostileNeighbours measures beside each hostile function")

// hostileCode holds function bodies with which a tenant tries to starve the others. Each runs into a different limit.
var hostileCode = map[string]string{
	"loop":                `for (;;) {}`,
	"await loop":          `for (;;) await null`,
	"microtask flood":     `for (;;) queueMicrotask(() => {})`,
	"promise flood":       `for (;;) Promise.resolve().then(() => {})`,
	"regular expression":  `return /^(a+)+$/.test("a".repeat(40) + "b")`,
	"huge array":          `const a = []; for (;;) a.push({})`,
	"huge string":         `let s = "x"; for (;;) s += s`,
	"recursion":           `(function f() { f() })()`,
	"bracket nest":        `return eval("[".repeat(3e6))`,
	"BigInt power":        `let n = 3n; for (;;) n = n * n`,
	"comparator":          `[3, 1, 2].sort(() => { for (;;); })`,
	"getter":              `const o = { get a() { return this.a } }; return o.a`,
	"poisoned prelude":    `Array.prototype.push = Promise.prototype.then = () => { for (;;); }; await kv.get("k"); return Promise.resolve(1)`,
	"host calls":          `for (;;) crypto.randomUUID()`,
	"logs":                `for (;;) console.log("x".repeat(10000))`,
	"kv":                  `for (let i = 0;; i++) await kv.put("k" + i, "x".repeat(100000))`,
	"kv reads":            `await kv.put("k", "x".repeat(1e6)); for (;;) await kv.get("k")`,
	"an open transaction": `await kv.get("k"); for (;;) {}`,
	"memory fill":         `const a = new Uint8Array(24 << 20); for (;;) a.fill(1)`,
	"memory copy":         `const a = new Uint8Array(24 << 20); for (;;) a.copyWithin(1, 0)`,
	"string copies":       `const s = "x".repeat(4e6); for (let i = 0;; i++) (s + i + s).charCodeAt(0)`,
	"text encoder":        `const s = "\u00fc".repeat(4e6); for (;;) new TextEncoder().encode(s)`,
	"URLs":                `const s = "http://a/" + "\u00fc".repeat(2e5); for (;;) new URL(s)`,
	"hashes":              `const a = new Uint8Array(8 << 20); for (;;) await crypto.subtle.digest("SHA-512", a)`,
	"PBKDF2": `const k = await crypto.subtle.importKey("raw", new Uint8Array(9), "PBKDF2", false, ["deriveBits"]);
		for (;;) await crypto.subtle.deriveBits({ name: "PBKDF2", hash: "SHA-512", salt: new Uint8Array(9), iterations: 2e6 }, k, 256)`,
	"HKDF": `const k = await crypto.subtle.importKey("raw", new Uint8Array(9), "HKDF", false, ["deriveBits"]), info = new Uint8Array(8 << 20);
		for (;;) await crypto.subtle.deriveBits({ name: "HKDF", hash: "SHA-512", salt: info, info }, k, 65536)`,
	"keys": `for (;;) await crypto.subtle.generateKey({ name: "ECDSA", namedCurve: "P-521" }, true, ["sign"])`,
	"compression": `const a = new Uint8Array(1 << 20).map((_, i) => i * i >> 7);
		for (;;) await new Response(new Blob([a]).stream().pipeThrough(new CompressionStream("gzip"))).arrayBuffer()`,
	"aborted requests": `for (;;) { const c = new AbortController(); fetch("https://a", { signal: c.signal }).catch(() => {}); c.abort(); await null }`,
}

// measureLatencies calls "visit" sequentially until the context ends, and returns the duration of each call.
func measureLatencies(ctx context.Context, t *testing.T, c *client.Client) (all []time.Duration) {
	for ctx.Err() == nil {
		start := time.Now()
		if res, err := c.Call(context.WithoutCancel(ctx), "visit", []byte(`["ada"]`)); err != nil || string(res.Value) != `["ada",null]` {
			t.Errorf(`the neighbour's call: %s, %v, want ["ada",null]`, res.Value, err)
			return all
		}
		all = append(all, time.Since(start))
		time.Sleep(time.Millisecond)
	}
	return all
}

func percentile(all []time.Duration, p float64) time.Duration {
	slices.Sort(all)
	return all[int(float64(len(all)-1)*p)]
}

// measureSlowdown measures the victim's latency with and without the load of crowd. It alternates between the two, so that both see the
// same machine conditions, and returns a line that compares them.
func measureSlowdown(t *testing.T, victim *client.Client, crowd ...func(context.Context)) string {
	var alone, among []time.Duration
	const turns = 4
	for range turns {
		ctx, cancel := context.WithTimeout(t.Context(), *neighbours/turns)
		alone = append(alone, measureLatencies(ctx, t, victim)...)
		cancel()
		ctx, cancel = context.WithTimeout(t.Context(), *neighbours/turns)
		var all sync.WaitGroup
		for _, f := range crowd {
			all.Go(func() {
				for ctx.Err() == nil {
					f(ctx)
				}
			})
		}
		among = append(among, measureLatencies(ctx, t, victim)...)
		cancel()
		all.Wait()
	}
	ms := func(all []time.Duration, p float64) float64 { return percentile(all, p).Seconds() * 1000 }
	return fmt.Sprintf("p50 %6.2f → %6.2f ms  p99 %6.2f → %6.2f ms  %+.0f %%", ms(alone, 0.5), ms(among, 0.5), ms(alone, 0.99), ms(among, 0.99),
		100*(ms(among, 0.99)/ms(alone, 0.99)-1))
}

// TestHostileNeighbours prints how each hostile function ends, after what time, and what it costs another tenant meanwhile; and then
// what all of them cost at once.
func TestHostileNeighbours(t *testing.T) {
	testtier.Release(t)
	budget := engine.NewBudget(512 << 20) // this budget and the heap floor below are those of the daemon
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Limits: engine.Limits{Deadline: time.Second}, Budget: budget, Code: engine.KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.Close(context.Background()) })
	floor := make([]byte, 128<<20)
	defer runtime.KeepAlive(floor)
	w := newTestHost(t, func(c *Config) { c.Runner, c.Budget = NewRunner(e), budget })
	// The victim only reads, so that disk latency does not affect the measurement.
	const good = `export async function visit(name) { return [name, await kv.get(name)] }`
	w.deploy("good", good, 1)
	victim := w.client("good", good)
	var everybody []func(context.Context)
	for _, name := range slices.Sorted(maps.Keys(hostileCode)) {
		code := "export async function f() {" + hostileCode[name] + "}"
		project := strings.ReplaceAll(name, " ", "-")
		w.deploy(project, code, 1)
		attacker := w.client(project, code)
		attack := func(ctx context.Context) { _, _ = attacker.Call(ctx, "f", args()) }
		everybody = append(everybody, attack)
		t.Run(name, func(t *testing.T) {
			start := time.Now()
			_, err := attacker.Call(t.Context(), "f", args())
			took, outcome := time.Since(start), "answered"
			if refusal, ok := errors.AsType[*client.CallError](err); ok {
				outcome = string(refusal.Code)
			} else if err != nil {
				t.Error(err)
			}
			t.Logf("%-16s %5.0f ms  %s", outcome, took.Seconds()*1000, measureSlowdown(t, victim, slices.Repeat([]func(context.Context){attack}, 8)...))
		})
	}
	t.Run("all at once", func(t *testing.T) {
		t.Logf("%d functions, one caller each  %s", len(everybody), measureSlowdown(t, victim, everybody...))
	})
}

// Calls that wait for a server do not block writes to other projects. The hosts are partitioned, so that both write.
func TestFetchingCallsDoNotBlockOtherOwners(t *testing.T) {
	testtier.Long(t) // PostgreSQL needs the real clock
	url, schema := postgrestest.Schema(t)
	connect := func(c *Config) {
		table, err := postgres.Open(t.Context(), postgres.Config{URL: url, Schema: schema})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(table.Close)
		c.Table = table
	}
	s := newSite(t, 1, connect)
	connect(&s.cfg)
	s.addHost()
	s.partitionHosts()

	names := []string{"victim"}
	for i := range 8 {
		names = append(names, fmt.Sprint("greedy", i))
	}
	for _, name := range names {
		s.deployNext(name, "v1", client.Settings{})
		for host := range 2 {
			mustCall(t, s.clientAt(host, name, "v1"), "add", "n")
		}
	}
	var waiting sync.WaitGroup
	asks := func(name string) { // reads, and waits for a server
		waiting.Go(func() { _, _ = s.clientAt(0, name, "v1").Call(t.Context(), "askAdd", args("n")) })
		s.awaitPausedCall()
	}
	for _, name := range names { // give each project one conflict with the other host, as happens behind any load balancer
		asks(name)
		mustCall(t, s.clientAt(1, name, "v1"), "add", "other")
		s.resumeCall()
		waiting.Wait()
	}
	for _, name := range names[1:] {
		asks(name)
	}
	began := time.Now()
	_, err := s.clientAt(0, "victim", "v1").Call(t.Context(), "add", args("n"))
	if took := time.Since(began); err != nil || took > DefaultLimits.Time {
		t.Errorf("a write of another project has taken %v, and a call may take %v: %v", took.Round(time.Second), DefaultLimits.Time, err)
	}
	for range names[1:] {
		s.resumeCall()
	}
	waiting.Wait()
}
