package engine

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// Interleaved updates within one call lose no write, and each update function sees the value that it replaces.
func TestKVUpdates(t *testing.T) {
	t.Parallel()
	h := newHost()
	for _, tt := range []struct{ body, want string }{
		{`const first = [await kv.put("a", "1", {ifAbsent: true}), await kv.put("a", "2", {ifAbsent: true}), await kv.put("b", "3", {ifAbsent: false})];
			return [first.map((x) => x ?? null), await kv.get("a"), await kv.get("b")]`, `[[true,false,null],"1","3"]`},
		{`return [await kv.increment("n"), await kv.increment("n", 41), await kv.increment("n", -0.5), await kv.get("n")]`, `[1,42,41.5,"41.5"]`},
		{`await Promise.all(Array(50).fill().map(() => kv.increment("m"))); return kv.get("m", "json")`, `50`},
		{`const later = (v) => new Promise((r) => setTimeout(r, 5, v));
			await Promise.all(Array(8).fill().map((_, i) => kv.update("l", async (l) => [...await later(l ?? []), i])));
			return (await kv.get("l", "json")).sort()`, `[0,1,2,3,4,5,6,7]`},
		{`let runs = 0; const p = kv.update("r", async (v) => { runs++; await null; return v + "!" }); await kv.put("r", '"new"');
			return [await p, runs, await kv.get("r")]`, `["new!",2,"\"new!\""]`},
		{`await kv.update("a", () => null); return [await kv.get("a"), await kv.update("a", (v) => v), await kv.get("a")]`, `[null,null,null]`},
		{`const no = async (f) => { try { return await f() } catch (e) { return e.name } };
			await kv.put("text", "no JSON"); await kv.put("s", '"1"');
			return [await no(() => kv.update("x", () => {})), await no(() => kv.update("x")), await no(() => kv.update("text", (v) => v)),
				await no(() => kv.update("x", () => { throw new RangeError("mine") })), await no(() => kv.increment("s")), await no(() => kv.increment("x", "1")),
				await no(() => kv.increment("x", Infinity)), await no(() => kv.update("x", async () => { await kv.put("x", "1"); return 2 })), await no(() => kv.update("", (v) => v))]`,
			`["TypeError","TypeError","SyntaxError","RangeError","TypeError","TypeError","RangeError","InvalidStateError","TypeError"]`},
	} {
		if got := evalBody(t, tt.body, h); got != tt.want {
			t.Errorf("%s\ngot  %s\nwant %s", tt.body, got, tt.want)
		}
	}
}

// Every form of the expiry option reaches the host as an absolute time, and invalid values throw.
func TestKVExpiry(t *testing.T) {
	t.Parallel()
	h := newHost()
	got := evalBody(t, `const at = Date.now(), no = [];
		await kv.put("ttl", "v", {ttl: 60}); const next = Date.now();
		await kv.put("old", "v", {expirationTtl: 60}); await kv.put("date", "v", {expires: new Date(2e12)}); await kv.put("ms", "v", {expires: 2e12 + 0.5});
		await kv.put("unix", "v", {expiration: 2e9}); await kv.update("u", () => 1, {ttl: 1}); await kv.increment("i", 1, {ttl: 1}); await kv.put("never", "v", {});
		for (const o of [{ttl: 0}, {ttl: -1}, {ttl: "60"}, {ttl: NaN}, {expires: "tomorrow"}, {expires: new Date(NaN)}, {expires: -1}, {ttl: 1, expires: 2}]) await kv.put("bad", "v", o).catch((e) => no.push(e.name));
		return [at, no]`, h)
	if want := `[1800000001000,["RangeError","RangeError","RangeError","RangeError","TypeError","TypeError","TypeError","TypeError"]]`; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	for key, want := range map[string]int64{"ttl": 1_800_000_061_000, "old": 1_800_000_062_000, "date": 2e12, "ms": 2e12 + 1, "unix": 2e12} {
		if got := h.ends[key].UnixMilli(); got != want {
			t.Errorf("%s expires at %d, want %d", key, got, want)
		}
	}
	if _, bad := h.kv["bad"]; bad || len(h.ends) != 7 {
		t.Errorf("the expiry times are %v, want 7, and no stored key from a refused put", h.ends)
	}
	_, err := loadProgram(t, `export const f = () => kv.put("a", "v", {ttl: 1})`).Call(t.Context(), "f", []byte("[]"), hostWithoutPaging{h})
	if !errors.Is(err, errNoExpiry) || !errors.Is(err, ErrHost) {
		t.Errorf("a host without expiry: %v; want errNoExpiry and ErrHost", err)
	}
}

// kv refuses unsupported options, times in the wrong unit, and keys that the conversion to UTF-8 would change.
func TestKVRefusesUnsupportedOptionsAndKeys(t *testing.T) {
	t.Parallel()
	h := newHost()
	for body, want := range map[string]string{
		`kv.put("a", "b", { metadata: { c: 1 } })`: "no option metadata", `kv.put("a", "b", { expireIn: 5 })`: "no option expireIn", `kv.put("a", "b", 60)`: "an object with its options",
		`kv.put("a", "b", { expiration: Date.now() + 6e4 })`: "in seconds since 1970", `kv.put("a", "b", { expires: Date.now() / 1000 + 60 })`: "in milliseconds since 1970",
		`kv.increment("a", 1, { ifAbsent: true })`: "no option ifAbsent", `kv.update("a", () => 1, { metadata: 1 })`: "no option metadata", `kv.get("a", { type: "json", as: 1 })`: "no option as",
		`kv.list("a", { values: "json" })`: "no option values", `kv.list({ prefix: "a", reverse: true })`: "no option reverse",
		`kv.put("a\ud800", "b")`: "Unicode", `kv.get("\udc00")`: "Unicode", `kv.list("a\ud800")`: "Unicode", `kv.list({ cursor: "\ud800" })`: "Unicode", `kv.increment("\ud800")`: "Unicode",
	} {
		if _, err := loadProgram(t, "export const f = () => "+body).Call(t.Context(), "f", []byte("[]"), h); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", body, err, want)
		}
	}
	if len(h.kv) != 0 {
		t.Errorf("refused calls stored %q, want nothing", h.kv)
	}
	const fine = `await kv.put("a", "{}", { metadata: undefined, expiration: null, expirationTtl: null }); return [await kv.get("a", { type: "json", cacheTtl: 60 }), await kv.list({ prefix: "a", cursor: null })]`
	if got := evalBody(t, fine, h); got != `[{},{"keys":[{"name":"a"}],"list_complete":true}]` || len(h.ends) != 0 {
		t.Errorf("with harmless options: result %s, expiry times %v; want the key a without expiry", got, h.ends)
	}
}

// kv.list with an options object works as on other platforms: page by page, or as an async iterator.
func TestKVPages(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	h := newHost()
	for _, k := range []string{"k/1", "k/2", "k/3", "z"} {
		h.kv[k] = []byte(`{"is":"` + k + `"}`)
	}
	for _, tt := range []struct{ body, want string }{
		{`return kv.list({prefix: "k/"})`, `{"keys":[{"name":"k/1"},{"name":"k/2"},{"name":"k/3"}],"list_complete":true}`},
		{`return kv.list({prefix: "k/", limit: 2, values: "json"})`, `{"keys":[{"name":"k/1","value":{"is":"k/1"}},{"name":"k/2","value":{"is":"k/2"}}],"list_complete":false,"cursor":"k/2"}`},
		{`return kv.list({prefix: "k/", limit: 2, cursor: "k/1"})`, `{"keys":[{"name":"k/2"},{"name":"k/3"}],"list_complete":true}`},
		{`return kv.list({prefix: "none"})`, `{"keys":[],"list_complete":true}`},
		{`const l = []; for await (const { key, value } of kv.list({values: "json"})) l.push(key, value.is); return l`, `["k/1","k/1","k/2","k/2","k/3","k/3","z","z"]`},
		{`const l = []; for await (const { key } of kv.list({limit: 2})) l.push(key); return l`, `["k/1","k/2"]`},
		{`const no = []; for (const o of [{limit: 0}, {cursor: 1}, {prefix: 1}, {values: "number"}, null]) await kv.list(o).catch((e) => no.push(e.name)); return no`,
			`["RangeError","TypeError","TypeError","TypeError","TypeError"]`},
		{`const big = "x".repeat(4e5); for (let i = 0; i < 7; i++) await kv.put("big/" + i, big + i); const l = []; for await (const { key, value } of kv.list({ prefix: "big/", values: "text" })) l.push(key + value.slice(4e5)); return l.join()`,
			`"big/00,big/11,big/22,big/33,big/44,big/55,big/66"`},
		{`return Promise.all([kv.list({ prefix: "big/", values: "bytes", limit: 3 }), kv.list({ prefix: "big/", values: "bytes", limit: null, cursor: "big/4" })]).then((l) => l.map((p) => [p.keys.length, p.keys[0].value.length, p.cursor ?? null]))`,
			`[[3,400001,"big/2"],[2,400001,null]]`},
		{`let n = 0; for (let round = 0; round < 4000; round++) for await (const { value } of kv.list({ prefix: "k/", values: "json" })) n += value.is.length; return n`, `36000`},
		{`for (let i = 0; i < 2500; i++) await kv.put("n" + i, ""); let n = 0; for await (const e of kv.list({prefix: "n"})) n++; return n`, `2500`},
	} {
		if got := evalBody(t, tt.body, h); got != tt.want {
			t.Errorf("%s\ngot  %s\nwant %s", tt.body, got, tt.want)
		}
	}
}
