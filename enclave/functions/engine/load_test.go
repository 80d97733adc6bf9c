package engine

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"time"
)

// Random values that a bundle draws at the top level differ in each call, also after loading from an image. So does the output of a
// generator seeded with them.
func TestRandomWhileLoading(t *testing.T) {
	t.Parallel()
	const calls = `; let n = 0; export const f = () => [kept, Math.random(), crypto.randomUUID(), ++n]`
	for _, code := range []string{
		`const kept = Math.random()`, `let seed = Math.random() * 1e9 | 0; const next = () => seed = seed * 48271 % 2147483647, kept = { toJSON: next }`,
		`const kept = crypto.randomUUID()`,
		`const kept = crypto.getRandomValues(new Uint8Array(8)).join()`,
		`const kept = (await crypto.subtle.exportKey("jwk", await crypto.subtle.generateKey({ name: "AES-GCM", length: 128 }, true, ["encrypt"]))).k`,
		`const kept = (await crypto.subtle.exportKey("jwk", (await crypto.subtle.generateKey("Ed25519", true, ["sign"])).publicKey)).x`,
	} {
		p := loadProgram(t, code+calls)
		image, err := engineFor(t).LoadImage(Bundle{Code: []byte(code + calls)}, encodeImage(t, p))
		if err != nil {
			t.Fatal(err)
		}
		var kept, drawn []string
		for _, p := range []*Program{p, p, image, loadProgram(t, code+calls)} {
			var got [4]json.RawMessage
			if err := json.Unmarshal([]byte(mustCall(t, p, "f", "[]", newHost())), &got); err != nil {
				t.Fatal(err)
			}
			if string(got[3]) != "1" {
				t.Errorf("%s: something was left of the call before", code)
			}
			kept, drawn = append(kept, string(got[0])), append(drawn, string(got[1]), string(got[2]))
		}
		slices.Sort(kept)
		slices.Sort(drawn)
		if n := len(slices.Compact(kept)); n != 4 {
			t.Errorf("%s: four calls saw %q, want four different values", code, kept)
		}
		if len(slices.Compact(drawn)) != 8 {
			t.Errorf("%s: calls repeat each other: %q", code, drawn)
		}
	}
}

// A bundle can await timers at the top level. Timers that are still pending fire in later calls, if those wait long enough.
func TestTimersWhileLoading(t *testing.T) {
	t.Parallel()
	for _, random := range []string{"", "Math.random();"} {
		p := loadProgram(t, random+`let n = 0; setInterval(() => n++, 60000); await new Promise((r) => setTimeout(r, 5));
			export const now = () => n; export const later = async () => { await new Promise((r) => setTimeout(r, 150000)); return n }`)
		for _, tc := range [][2]string{{"now", "0"}, {"later", "2"}, {"now", "0"}} {
			if got := mustCall(t, p, tc[0], "[]", newHost()); got != tc[1] {
				t.Errorf("%s%s: %s; want %s ticks", random, tc[0], got, tc[1])
			}
		}
	}
}

// A bundle that draws random values at the top level is evaluated again in each call. Its top level still cannot make host calls,
// and its log lines appear only once.
func TestEvaluatedForEachCall(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `crypto.randomUUID(); console.log("loading"); const at = Date.now() > 0, no = await kv.get("a").catch((e) => e.message);
		export async function f() { console.log("called"); return [at, no, await kv.get("a"), Date.now() > 0] }`)
	for range 2 {
		res, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
		if want := `[true,"host calls are off while a bundle is being evaluated: call this from inside a function",null,true]`; err != nil || string(res.Value) != want {
			t.Errorf("%s, %v; want %s", res.Value, err, want)
		}
		if len(res.Logs) != 1 || res.Logs[0].Text != "called" || len(p.Logs()) != 1 {
			t.Errorf("the call logged %v and the load %v, want only its own line in each", res.Logs, p.Logs())
		}
	}
}

// isEngineError reports whether err is one of the package's own errors.
func isEngineError(err error) bool {
	for _, e := range []error{ErrDeadline, ErrMemory, ErrStack, ErrNoExports, ErrNoFunction, ErrArguments, ErrTooLarge, ErrUnsettled, ErrTrap} {
		if errors.Is(err, e) {
			return true
		}
	}
	_, ok := errors.AsType[*ScriptError](err)
	return ok
}

// An arbitrary bundle gives either a typed error or a callable program, and the engine keeps working.
func FuzzLoad(f *testing.F) {
	for _, s := range []string{echo, fib, "cclexports = {f: x => x}", "export default class { f() {} }", "await 1; export const f = async function* () {}",
		"`${`", "export function f() { return /(?<a>x)\\1/.exec('xx') }", "\x00", "#!/bin/sh", "<!-- -->"} {
		f.Add([]byte(s), []byte(`[1]`))
	}
	e := engineFor(f)
	good := loadProgram(f, echo)
	f.Fuzz(func(t *testing.T, code, args []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		p, err := e.Load(ctx, Bundle{Code: code})
		if (p == nil) == (err == nil) {
			t.Fatalf("Load = %v, %v; want either a program or an error", p, err)
		}
		if err != nil && !isEngineError(err) {
			t.Fatalf("Load: %v, want one of the engine's errors", err)
		}
		if p != nil {
			for _, fn := range p.Exports() {
				res, err := p.Call(ctx, fn, args, newHost())
				if (res.Value == nil) == (err == nil) {
					t.Errorf("%s returned %q, %v; want either a value or an error", fn, res.Value, err)
				}
				if err != nil && !isEngineError(err) {
					t.Errorf("%s: %v, want one of the engine's errors", fn, err)
				}
				if err == nil && !json.Valid(res.Value) {
					t.Errorf("%s returned %q, want valid JSON", fn, res.Value)
				}
			}
			p.Close(t.Context())
		}
		if got := mustCall(t, good, "echo", `["ok"]`, newHost()); got != `"ok"` {
			t.Errorf("after the fuzzed bundle, echo returned %s, want ok", got)
		}
	})
}

// Lenient bundles keep the behaviour that they were deployed with: results reveal no more than before, and ignored options stay
// ignored.
func TestLenientBundles(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		`return new Map([["secret", 1]])`:                                                             `{}`,
		`return new Response("secret", { headers: { "set-cookie": "secret" } })`:                      `{}`,
		`return { late: Promise.reject(new Error("secret")).catch(() => 1), bytes: new Blob(["x"]) }`: `{"late":{},"bytes":{}}`,
		`return () => 1`: `null`,
		`return [(7).toLocaleString("pt-BR"), "a".toLocaleUpperCase("tr"), "a".localeCompare("b", "x-nothing!")]`: `["7","A",-1]`,
		`await kv.put("a", "1", { metadata: {} }); return kv.get("a")`:                                            `"1"`,
		`await kv.put("\ud800", "1"); return kv.get("\ufffd")`:                                                    `"1"`,
		`await kv.update("a", () => new Set([1])); return kv.get("a")`:                                            `"{}"`,
		`return loaded`:                 `"1"`,
		`return "a".localeCompare("B")`: `1`,
		`const k = await crypto.subtle.importKey("jwk", { kty: "oct", k: "AAAAAAAAAAAAAAAAAAAAAA", alg: "A256GCM", use: "sig" }, "AES-GCM", true, ["encrypt"]); return k.type`: `"secret"`,
	} {
		code := []byte(`const loaded = (1).toLocaleString("sv-SE"); export async function f() {` + body + "\n}")
		b := Bundle{Code: code, Lenient: true}
		p, err := engineFor(t).Load(t.Context(), b)
		if err != nil {
			t.Fatal(err)
		}
		kept, err := engineFor(t).LoadImage(b, encodeImage(t, p))
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range []*Program{p, kept} {
			if got := mustCall(t, p, "f", "[]", newHost()); got != want {
				t.Errorf("%s: %s, want %s", body, got, want)
			}
		}
		if _, err := engineFor(t).Load(t.Context(), Bundle{Code: code}); err == nil {
			t.Error("a strict bundle accepted an unsupported locale")
		}
		if _, err := engineFor(t).LoadImage(Bundle{Code: code}, encodeImage(t, p)); err == nil {
			t.Error("the image of a lenient bundle was accepted for a strict one")
		}
	}
}
