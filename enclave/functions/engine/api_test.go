package engine

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// evalBody runs the body of an async function and returns its result's JSON.
func evalBody(t *testing.T, body string, h Host) string {
	t.Helper()
	return mustCall(t, loadProgram(t, "export async function f() {"+body+"\n}"), "f", "[]", h)
}

func TestLoggedErrorIncludesItsStack(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `function inner() { return new RangeError("r") }
		export function f() { const e = new Error("e", {cause: inner()}); e.cause.cause = e; console.error(e); console.log("%o", e); reportError(e) }`)
	res, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	if err != nil || len(res.Logs) != 3 {
		t.Fatalf("the call logged %v, %v; want 3 lines", res.Logs, err)
	}
	for _, line := range res.Logs {
		if !strings.HasPrefix(line.Text, "Error: e\n    at f (bundle:2:") || !strings.Contains(line.Text, ")\ncaused by RangeError\n    at inner (bundle:1:") {
			t.Errorf("logged %q, want the stacks of the error and its cause", line.Text)
		}
	}
}

func TestConsole(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `console.log("loading"); export function f() {
		console.log("a", 1, null, undefined, {x: [1n < 2]}, Object.assign(new TypeError("t"), {stack: ""}), Symbol("s"), 10n);
		console.debug("d"); console.info("i"); console.warn("w"); console.error("e"); console.trace("\ud800");
		console.log({get x() { throw 1 }});
	} export function flood() { for (let i = 0; i < 1000; i++) console.log("x".repeat(1000)) }
	export function wide() { console.log("é".repeat(100000)) } export function long(n) { console.log("x".repeat(n)) } export function many() { console.log(...Array(100).fill("x")) }
	export function fails() { console.log("before"); throw 1 }`)
	if logs := p.Logs(); len(logs) != 1 || logs[0] != (LogLine{Level: "log", Text: "loading"}) {
		t.Errorf("the load logged %v, want the one line loading", logs)
	}
	res, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	if err != nil {
		t.Fatal(err)
	}
	want := []LogLine{{Level: "log", Text: `a 1 null undefined {"x":[true]} TypeError: t Symbol(s) 10`}, {Level: "debug", Text: "d"}, {Level: "info", Text: "i"},
		{Level: "warn", Text: "w"}, {Level: "error", Text: "e"}, {Level: "debug", Text: "\uFFFD"}, {Level: "log", Text: "[value that cannot be shown]"}}
	if len(res.Logs) != len(want) || res.LogsTruncated {
		t.Fatalf("logged %v, want %v without truncation", res.Logs, want)
	}
	for i, l := range res.Logs {
		if l != want[i] {
			t.Errorf("%q, want %q", l, want[i])
		}
	}
	if res, err = p.Call(t.Context(), "flood", []byte("[]"), newHost()); err != nil || !res.LogsTruncated || len(res.Logs) != 67 ||
		res.Logs[66] != (LogLine{Level: "engine", Text: "934 more lines were dropped"}) {
		t.Errorf("flood: %d lines, truncated %v, %v; want 67, of which the last counts the dropped ones", len(res.Logs), res.LogsTruncated, err)
	}
	if res, err = p.Call(t.Context(), "wide", []byte("[]"), newHost()); err != nil || !res.LogsTruncated || len(res.Logs[0].Text) > maxLogLine ||
		!strings.HasSuffix(res.Logs[0].Text, "\u00e9… (cut)") {
		t.Errorf("wide: %d bytes, %v; want a line cut to maxLogLine", len(res.Logs[0].Text), err)
	}
	for n, want := range map[string]bool{"4096": false, "4097": true} {
		if res, err = p.Call(t.Context(), "long", []byte("["+n+"]"), newHost()); err != nil || res.LogsTruncated != want ||
			strings.HasSuffix(res.Logs[0].Text, cutMark) != want {
			t.Errorf("a line of %s bytes: truncated %v, %v; want %t", n, res.LogsTruncated, err, want)
		}
	}
	if res, err = p.Call(t.Context(), "many", []byte("[]"), newHost()); err != nil || res.Logs[0].Text != strings.TrimSpace(strings.Repeat("x ", 100)) {
		t.Errorf("100 values: %v %v; want all in one line", res.Logs, err)
	}
	if res, err = p.Call(t.Context(), "fails", []byte("[]"), newHost()); err == nil || len(res.Logs) != 1 {
		t.Errorf("a failing call logged %v and returned %v; want one line and an error", res.Logs, err)
	}
}

// The console supports format specifiers, and the less common methods that packages call.
func TestConsoleStandard(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export function f() {
		console.log("%s has %d of %i, %f%%", "a", "4", 5.5, "1.5", { b: 1 }); console.log("100%", 5); console.log("%s"); console.log("%o %s", new Map([[1, 2]])); console.log("%d", Symbol());
		console.assert(true, "no"); console.assert(false, "yes"); console.group("g"); console.groupEnd(); console.table([1]); console.dir({ a: 1 }, { depth: 1 });
		console.count(); console.count(); console.time("t"); console.timeEnd("t"); console.timeEnd("none");
	}`)
	res, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	want := `[{log a has 4 of 5, 1.5% {"b":1}} {log 100% 5} {log %s} {log [[1,2]] %s} {log %d Symbol()} {error Assertion failed yes} {log g} {log [1]} {log {"a":1}} {log default: 1} {log default: 2} {log t: 0ms}]`
	if got := fmt.Sprint(res.Logs); err != nil || got != want {
		t.Errorf("%v\ngot  %s\nwant %s", err, got, want)
	}
}

func TestKV(t *testing.T) {
	t.Parallel()
	h := newHost()
	got := evalBody(t, `
		const out = [await kv.get("none")];
		await kv.put("s", "grüße"); await kv.put("b", new Uint8Array([255, 0, 1])); await kv.put("j", JSON.stringify({a: [1]}));
		await kv.put("v", new Uint16Array([258]).buffer); await kv.put("sub", new Uint8Array([1, 2, 3, 4]).subarray(1, 3));
		await kv.put("dv", new DataView(new ArrayBuffer(4), 1, 2)); await kv.put("", "x").catch(e => out.push(e.name));
		await kv.put("k".repeat(1025), "x").catch(e => out.push(e.name)); await kv.put("o", {}).catch(e => out.push(e.name));
		await kv.put("big", new Uint8Array(1048577)).catch(e => out.push(e.name)); await kv.put("empty", "");
		await kv.get("b").catch(e => out.push(e.name)); await kv.get("s", "nonsense").catch(e => out.push(e.name));
		out.push(await kv.get("s"), [...await kv.get("b", "bytes")], await kv.get("j", "json"), [...await kv.get("v", "bytes")],
			[...await kv.get("sub", "bytes")], await kv.get("empty"), await kv.list(), await kv.list("s"), await kv.list("", {limit: 2}));
		await kv.list("", {limit: 0}).catch(e => out.push(e.name));
		await kv.delete("s"); await kv.delete("s"); out.push(await kv.get("s"));
		return out`, h)
	want := `[null,"TypeError","RangeError","TypeError","RangeError","TypeError","TypeError","grüße",[255,0,1],{"a":[1]},[2,1],[2,3],"",` +
		`["b","dv","empty","j","s","sub","v"],["s","sub"],["b","dv"],"RangeError",null]`
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if len(h.kv) != 6 || string(h.kv["dv"]) != "\x00\x00" {
		t.Errorf("store %q; want 6 keys, with two zero bytes in dv", h.kv)
	}
}

// kv.list returns all keys if it has no limit. With a limit, the last key is the cursor for the next page.
func TestList(t *testing.T) {
	t.Parallel()
	h := newHost()
	for i := range 2500 {
		h.kv[fmt.Sprintf("k/%04d", i)] = nil
	}
	h.kv["a"], h.kv["z"] = nil, nil
	got := evalBody(t, `const pages = [], ends = (l) => [l.length, l[0], l.at(-1)];
		for (let cursor;;) { const page = await kv.list("k/", { limit: 900, cursor }); if (page.length === 0) break; pages.push(ends(page)); cursor = page.at(-1); await kv.delete(cursor) }
		const no = [];
		for (const o of [{ limit: 0 }, { limit: NaN }, { limit: -1 }, { cursor: 5 }, { cursor: "x".repeat(1025) }]) await kv.list("", o).catch((e) => no.push(e.name));
		return [ends(await kv.list("k/")), (await kv.list()).length, ends(await kv.list("k/", { limit: 1500.5 })), await kv.list("k/", { cursor: "k/2497" }), await kv.list("k/", { cursor: "l" }),
			ends(await kv.list("k/", { cursor: "a", limit: 1 })), await kv.list("k/", { limit: 2, cursor: "k/00005" }), pages, no]`, h)
	want := `[[2497,"k/0000","k/2498"],2499,[1500,"k/0000","k/1500"],["k/2498"],[],[1,"k/0000","k/0000"],["k/0001","k/0002"],` +
		`[[900,"k/0000","k/0899"],[900,"k/0900","k/1799"],[700,"k/1800","k/2499"]],["RangeError","RangeError","RangeError","TypeError","TypeError"]]`
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	// If the host does not support paging, a long list must fail instead of omitting keys.
	p := loadProgram(t, `export const f = (n) => kv.list("", { limit: n }).then((l) => l.length); export const all = () => kv.list().then((l) => l.length)`)
	if got := mustCall(t, p, "f", "[1000]", hostWithoutPaging{h}); got != "1000" {
		t.Errorf("listed %s keys without paging, want 1000", got)
	}
	if res, err := p.Call(t.Context(), "all", []byte("[]"), hostWithoutPaging{h}); !errors.Is(err, errNoPages) || !errors.Is(err, ErrHost) {
		t.Errorf("%s, %v; want errNoPages", res.Value, err)
	}
}

// hostWithoutPaging hides the optional interfaces of a Host, such as Pager.
type hostWithoutPaging struct{ Host }

// TestHostFailure checks that the script learns nothing of the host's error and the caller everything.
func TestHostFailure(t *testing.T) {
	t.Parallel()
	h := newHost()
	h.fail = errors.New("disk 7 on fire")
	p := loadProgram(t, `export const uncaught = () => kv.get("a"); export const key = () => crypto.getProjectKey();
		export async function caught() { try { await kv.put("a", "b") } catch (e) { return e.name + ": " + e.message } }`)
	for _, fn := range []string{"uncaught", "key"} {
		_, err := p.Call(t.Context(), fn, []byte("[]"), h)
		e, ok := errors.AsType[*ScriptError](err)
		if !ok || !errors.Is(err, ErrHost) || !errors.Is(err, h.fail) || strings.Contains(e.Error(), "disk") {
			t.Errorf("%s: %v; want a ScriptError that wraps ErrHost and hides the host's message", fn, err)
		}
	}
	if got := mustCall(t, p, "caught", "[]", h); got != `"OperationError: the host could not do it"` {
		t.Errorf("the script caught %s, want a generic OperationError", got)
	}
}

func TestQuotas(t *testing.T) {
	t.Parallel()
	h := newHost()
	p := loadProgram(t, `export async function calls() { let n = 0; try { for (;;) { await kv.get("a"); n++ } } catch (e) { return [n, e.name] } }
		export async function moved() { const b = new Uint8Array(1048576); let n = 0;
			try { for (;;) { await kv.put("a", b); n++ } } catch (e) { return [n, e.name] } }`)
	if got := mustCall(t, p, "calls", "[]", h); got != `[10000,"QuotaExceededError"]` {
		t.Errorf("endless kv.get returned %s, want QuotaExceededError after 10000 calls", got)
	}
	if got := mustCall(t, p, "moved", "[]", h); got != `[63,"QuotaExceededError"]` {
		t.Errorf("endless kv.put returned %s, want QuotaExceededError after 63 MiB", got)
	}
}

// A call may transfer exactly HostBytes, in either direction.
func TestLastByteOfTheQuota(t *testing.T) {
	t.Parallel()
	h := newHost()
	h.kv["a"] = []byte("123456789")
	code := []byte(`export const get = () => kv.get("a"); export const put = () => kv.put("b", new Uint8Array(9))`)
	for n, ok := range map[int]bool{9: false, 10: true} { // each function transfers a 1-byte key and a 9-byte value
		p, err := engineFor(t).Load(t.Context(), Bundle{Code: code, Limits: Limits{HostBytes: n}})
		if err != nil {
			t.Fatal(err)
		}
		for _, fn := range []string{"get", "put"} {
			if _, err := p.Call(t.Context(), fn, []byte("[]"), h); (err == nil) != ok {
				t.Errorf("%s with %d bytes: %v; want success: %t", fn, n, err, ok)
			}
		}
	}
}

func TestCrypto(t *testing.T) {
	t.Parallel()
	const hex = `const hex = b => Array.from(new Uint8Array(b), x => x.toString(16).padStart(2, "0")).join("");
		const raw = s => Uint8Array.from(s.match(/../g) ?? [], x => parseInt(x, 16)), utf8 = s => new TextEncoder().encode(s);`
	for name, tc := range map[string]struct{ body, want string }{
		// FIPS 180-4 examples.
		"SHA-256": {`return hex(await crypto.subtle.digest("SHA-256", utf8("abc")))`,
			`"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"`},
		"SHA-384": {`return hex(await crypto.subtle.digest({name: "sha-384"}, utf8("abc"))).slice(0, 32)`, `"cb00753f45a35e8bb5a03d699ac65007"`},
		"SHA-512": {`return hex(await crypto.subtle.digest("SHA-512", utf8("abc").buffer)).slice(0, 32)`, `"ddaf35a193617abacc417349ae204131"`},
		"SHA-1":   {`return hex(await crypto.subtle.digest("SHA-1", utf8("abc")))`, `"a9993e364706816aba3e25717850c26c9cd0d89d"`},
		// RFC 4231 test case 2.
		"HMAC": {`const k = await crypto.subtle.importKey("raw", utf8("Jefe"), {name: "HMAC", hash: "SHA-256"}, false, ["sign", "verify"]);
			const d = utf8("what do ya want for nothing?"), s = await crypto.subtle.sign("HMAC", k, d), bad = new Uint8Array(s.slice(0)); bad[31] ^= 1;
			return [hex(s), await crypto.subtle.verify("HMAC", k, s, d), await crypto.subtle.verify("HMAC", k, bad, d),
				await crypto.subtle.verify("HMAC", k, s.slice(1), d)]`,
			`["5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",true,false,false]`},
		// The GCM specification's test case 16 (AES-256, 96-bit IV, additional data).
		"AES-GCM": {`const k = await crypto.subtle.importKey("raw", raw("feffe9928665731c6d6a8f9467308308feffe9928665731c6d6a8f9467308308"), "AES-GCM", false, ["encrypt", "decrypt"]);
			const a = {name: "AES-GCM", iv: raw("cafebabefacedbaddecaf888"), additionalData: raw("feedfacedeadbeeffeedfacedeadbeefabaddad2")};
			const p = raw("d9313225f88406e5a55909c5aff5269a86a7a9531534f7da2e4c303d8a318a721c3c0c95956809532fcf0e2449a6b525b16aedf5aa0de657ba637b39");
			const c = new Uint8Array(await crypto.subtle.encrypt(a, k, p)), back = hex(await crypto.subtle.decrypt(a, k, c)) === hex(p);
			c[0] ^= 1; return [hex(c.slice(-16)), back, await crypto.subtle.decrypt(a, k, c).catch(e => e.name)]`,
			`["76fc6ece0f4e1768cddf8853bb2d551b",true,"OperationError"]`},
		"long nonce": {`const k = await crypto.subtle.generateKey({name: "AES-GCM", length: 256}, true, ["encrypt"]);
			return crypto.subtle.encrypt({name: "AES-GCM", iv: new Uint8Array(129)}, k, new Uint8Array(1)).catch(e => e.name)`, `"OperationError"`},
		"usages": {`const k = await crypto.subtle.importKey("raw", new Uint8Array(32), "AES-GCM", false, ["decrypt"]);
			const no = async p => { try { await p(); return "allowed" } catch (e) { return e.name } };
			return [await no(() => crypto.subtle.encrypt({name: "AES-GCM", iv: new Uint8Array(12)}, k, new Uint8Array(1))),
				await no(() => crypto.subtle.sign("HMAC", k, new Uint8Array(1))), await no(() => crypto.subtle.exportKey("raw", k)),
				await no(() => crypto.subtle.importKey("raw", new Uint8Array(31), "AES-GCM", false, ["encrypt"])),
				await no(() => crypto.subtle.importKey("jwk", {}, "AES-GCM", false, ["encrypt"])),
				await no(() => crypto.subtle.importKey("raw", new Uint8Array(32), "AES-GCM", false, [])),
				await no(() => new CryptoKey()), await no(() => crypto.subtle.exportKey("raw", structuredClone(k))), JSON.stringify(k)]`,
			`["InvalidAccessError","InvalidAccessError","InvalidAccessError","DataError","DataError","SyntaxError","TypeError","InvalidAccessError",` +
				`"{\"type\":\"secret\",\"algorithm\":{\"name\":\"AES-GCM\",\"length\":256},\"extractable\":false,\"usages\":[\"decrypt\"]}"]`},
		"project key": {`return [crypto.getProjectKey(), [...crypto.getProjectKey("raw")].join() === "7,".repeat(31) + "7"]`,
			`["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=",true]`},
		"random": {`const a = crypto.getRandomValues(new Uint32Array(4)), b = crypto.getRandomValues(new Uint32Array(4)), no = [];
			for (const v of [new Float64Array(1), new Uint8Array(65537), {}, new DataView(new ArrayBuffer(1))]) {
				try { crypto.getRandomValues(v) } catch (e) { no.push(e.name) }
			}
			let low = 0; for (let i = 0; i < 1000; i++) { const r = Math.random(); if (!(r >= 0 && r < 1)) return "out of range"; low += r < 0.5 }
			return [a.join() !== b.join(), crypto.getRandomValues(new Uint8Array(0)).length, low > 400 && low < 600,
				/^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/.test(crypto.randomUUID()), ...no]`,
			`[true,0,true,true,"TypeMismatchError","QuotaExceededError","TypeMismatchError","TypeMismatchError"]`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if got := evalBody(t, hex+tc.body, newHost()); got != tc.want {
				t.Errorf("got  %s\nwant %s", got, tc.want)
			}
		})
	}
}

func TestTextAndClone(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ body, want string }{
		"encode": {`return [[...new TextEncoder().encode("aé😀\ud800")], new TextEncoder().encode().length,
			new TextEncoder().encodeInto("aé😀", new Uint8Array(5))]`,
			`[[97,195,169,240,159,152,128,239,191,189],0,{"read":2,"written":3}]`},
		// The examples of the Unicode Standard, §3.9, table 3-8: one U+FFFD for each maximal part.
		"decode": {`const d = new TextDecoder(), hex = s => d.decode(Uint8Array.from(s.split(" "), x => parseInt(x, 16)));
			return [hex("C0 AF E0 80 BF F0 81 82 41"), hex("ED A0 80 ED BF BF ED AF 41"), hex("F4 91 92 93 FF 41 80 BF 42"),
				hex("E1 80 E2 F0 91 92 F1 BF 41"), hex("EF BB BF 61"), hex("E2 82"), d.decode()]`,
			`["` + strings.Repeat("\uFFFD", 8) + `A","` + strings.Repeat("\uFFFD", 8) + `A","` + strings.Repeat("\uFFFD", 5) + "A\uFFFD\uFFFDB\",\"" +
				"\uFFFD\uFFFD\uFFFD\uFFFDA\",\"a\",\"\uFFFD\",\"\"]"},
		"decoder options": {`const bad = new Uint8Array([255]), no = f => { try { return f() } catch (e) { return e.name } };
			return [no(() => new TextDecoder("utf-8", {fatal: true}).decode(bad)), no(() => new TextDecoder("latin2").encoding), no(() => new TextDecoder("utf-7")), no(() => new TextDecoder("replacement")),
				new TextDecoder("utf-8", {ignoreBOM: true}).decode(new Uint8Array([239, 187, 191])).length, no(() => new TextDecoder().decode("x"))]`,
			`["TypeError","iso-8859-2","RangeError","RangeError",1,"TypeError"]`},
		"codec bounds": {`const no = f => { try { f(); return "done" } catch (e) { return e.name } }, s = "x".repeat(5 << 20);
			return [no(() => new TextEncoder().encode(s)), no(() => new TextEncoder().encode(s + s + s + s)), no(() => new TextDecoder().decode(new Uint8Array(17 << 20)))]`,
			`["done","RangeError","RangeError"]`},
		"base64": {`return [btoa("hello\u0000"), atob("aGVsbG8A").length]`, `["aGVsbG8A",6]`},
		"clone": {`const o = {a: [1, , 3], d: new Date(5), r: /x/gi, m: new Map([[{k: 1}, new Set([1])]]), e: new RangeError("no"), n: null, u: undefined,
				b: new Uint8Array([1, 2]).subarray(1), s: Object("boxed"), big: 10n, v: new DataView(new ArrayBuffer(3), 1)}; o.self = o;
			const c = structuredClone(o);
			return [c !== o, c.self === c, 1 in c.a, c.a.length, c.d.getTime(), String(c.r), [...c.m][0][0].k, [...c.m.values()][0].has(1), c.e instanceof RangeError,
				c.e.message, c.n, "u" in c, [...c.b], c.s instanceof String, c.big === 10n, c.v.byteLength]`,
			`[true,true,false,3,5,"/x/gi",1,true,true,"no",null,true,[2],true,true,2]`},
		"not cloned": {`return [() => 1, Symbol(), new WeakMap(), Promise.resolve()].map(v => { try { structuredClone({v}); return 0 } catch (e) { return e.name } })`,
			`["DataCloneError","DataCloneError","DataCloneError","DataCloneError"]`},
		"timers": {`const seen = [], start = Date.now(), wait = ms => new Promise(r => setTimeout(r, ms));
			setTimeout((...a) => seen.push(a), 30, "c", 3); setTimeout(() => seen.push("a"), 10); const id = setTimeout(() => seen.push("never"), 15);
			setTimeout(() => seen.push("b"), 10); clearTimeout(id); clearTimeout(99); Promise.resolve().then(() => seen.push("job"));
			await wait(3600000); return [...seen, Date.now() - start]`,
			`["job","a","b",["c",3],3600000]`},
		"microtasks": {`const s = []; queueMicrotask(() => s.push(1)); s.push(0); await null; return s`, `[0,1]`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if got := evalBody(t, tc.body, newHost()); got != tc.want {
				t.Errorf("got  %s\nwant %s", got, tc.want)
			}
		})
	}
}

// TestClock checks that a script cannot measure time: its clock stands still until a host call.
func TestClock(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `const loaded = Date.now(); export async function f() {
		const a = Date.now(), p = performance.now(); for (let i = 0; i < 1e5; i++); const b = Date.now(), q = performance.now();
		await kv.get("x"); const c = Date.now(); return [loaded, a, b - a, q - p, c - b, new Date(0).getTimezoneOffset()] }`)
	h := newHost()
	h.now = time.UnixMilli(1_700_000_000_000) // testHost adds a second at each reading
	if got := mustCall(t, p, "f", "[]", h); got != `[0,1700000001000,0,0,1000,0]` {
		t.Errorf("the clock readings are %s, want [0,1700000001000,0,0,1000,0]", got)
	}
}

// TestGlobals pins the lower-case globals that a script sees, so that none is added by accident.
func TestGlobals(t *testing.T) {
	t.Parallel()
	got := evalBody(t, `return Object.getOwnPropertyNames(globalThis).filter(n => !/^[A-Z]/.test(n)).sort()`, newHost())
	var names []string
	if err := json.Unmarshal([]byte(got), &names); err != nil {
		t.Fatal(err)
	}
	want := "atob btoa caller clearInterval clearTimeout console crypto decodeURI decodeURIComponent encodeURI encodeURIComponent env escape eval fetch globalThis " +
		"isFinite isNaN kv navigator parseFloat parseInt performance queueMicrotask reportError self setInterval setTimeout structuredClone undefined unescape"
	if strings.Join(names, " ") != want {
		t.Errorf("got  %s\nwant %s", strings.Join(names, " "), want)
	}
}
