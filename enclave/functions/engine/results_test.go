package engine

import (
	"errors"
	"strings"
	"testing"
)

// A result is serialized after the microtasks that were queued when the function returned, whether or not it is a promise. A failure
// of those microtasks fails the call.
func TestResultsAreAwaited(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]string{
		`return 1`:                  `1`,
		`return`:                    `null`,
		`return null`:               `null`,
		`return 10n`:                `TypeError: BigInt are forbidden in JSON.stringify`,
		`return Symbol()`:           `TypeError: JSON has no form for a symbol: return data`,
		`return () => 1`:            `TypeError: JSON has no form for a function: return data`,
		`return [{}, "{}"]`:         `[{},"{}"]`,
		`return new Map([[1, {}]])`: `[[1,{}]]`,
		`return { p: Promise.resolve({ q: Promise.resolve(2) }) }`:                       `{"p":{"q":2}}`,
		`throw new RangeError("x")`:                                                      `RangeError: x`,
		`return Promise.resolve(3)`:                                                      `3`,
		`return Promise.reject(new RangeError("y"))`:                                     `RangeError: y`,
		`return new Promise((r) => setTimeout(r, 5, 4))`:                                 `4`,
		`return { then(r) { r(5) } }`:                                                    `5`,
		`return { then: 6 }`:                                                             `{"then":6}`,
		`return { get then() { throw new RangeError("z") } }`:                            `RangeError: z`,
		`return Object.assign(Promise.resolve(7), { then(r) { r(8) }, constructor: 1 })`: `8`,
		`return new (class extends Promise { then(a, b) { return super.then((v) => a(v + 1), b) } })((r) => r(9))`: `10`,
		`return Object.create(Promise.prototype)`:                                                                        `TypeError: Promise object expected`,
		`const o = { n: 1 }; queueMicrotask(() => { o.n++ }); return o`:                                                  `{"n":2}`,
		`const o = { n: 1 }; queueMicrotask(() => queueMicrotask(() => { o.n++ })); return o`:                            `{"n":1}`,
		`const o = { n: 1 }; queueMicrotask(() => { o.n++ }); return Promise.resolve(o)`:                                 `{"n":2}`,
		`queueMicrotask(() => { throw new RangeError("in front") }); return 1`:                                           `RangeError: in front`,
		`queueMicrotask(() => queueMicrotask(() => { throw new RangeError("between") })); return 1`:                      `RangeError: between`,
		`queueMicrotask(() => queueMicrotask(() => queueMicrotask(() => { throw new RangeError("behind") }))); return 1`: `1`,
		`return { toJSON() { queueMicrotask(() => { throw new RangeError("of toJSON") }); return 1 } }`:                  `RangeError: of toJSON`,
		`return { toJSON() { throw new RangeError("toJSON") } }`:                                                         `RangeError: toJSON`,
		`return new Promise(() => {})`:                                                                                   `unsettled`,
	} {
		for _, kind := range []string{"function", "async function"} {
			p := loadProgram(t, "export "+kind+" f() { "+code+" }")
			res, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
			got := string(res.Value)
			if e, ok := errors.AsType[*ScriptError](err); ok {
				got = e.Name + ": " + e.Message
				if strings.Contains(e.Stack, "prelude") {
					t.Errorf("%s: the stack shows the prelude: %s", code, e.Stack)
				}
			} else if errors.Is(err, ErrUnsettled) {
				got = "unsettled"
			}
			if got != want {
				t.Errorf("%s { %s }: %s, want %s", kind, code, got, want)
			}
			p.Close(t.Context())
		}
	}
}

// Values that JSON.stringify would turn into {} either have their own JSON form, or give an error that names the problem.
func TestResultsAreComplete(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		`return new Map([["a", 1], [{ k: 1 }, new Set([2])]])`:                                                                       `[["a",1],[{"k":1},[2]]]`,
		`return { e: new RangeError("no"), d: new DOMException("m", "AbortError"), r: /x/g }`:                                        `{"e":{"name":"RangeError","message":"no"},"d":{"name":"AbortError","message":"m"},"r":"/x/g"}`,
		`return [new ArrayBuffer(2), new DataView(new ArrayBuffer(2), 1), {}, [], new Map()]`:                                        `[{"0":0,"1":0},{"0":0},{},[],[]]`,
		`return { p: Promise.resolve(new Date(0)), q: [Promise.resolve()], r: Promise.resolve(new Map([[1, Promise.resolve(2)]])) }`: `{"p":"1970-01-01T00:00:00.000Z","q":[null],"r":[[1,2]]}`,
		`return new Response("grüße", { status: 404, headers: { a: "b" } })`:                                                         `{"status":404,"headers":[["a","b"],["content-type","text/plain;charset=UTF-8"]],"body":"grüße"}`,
		`return [new Blob(["x"]), new URLSearchParams("a=b"), new Headers({ a: "b" })]`:                                              `["x","a=b",[["a","b"]]]`,
		`const f = new FormData(); f.append("a", new Blob(["x"])); return f`:                                                         `[["a","x"]]`,
		`return { toJSON() {} }`: `null`, `return undefined`: `null`, `return { f() {}, u: undefined, n: NaN }`: `{"n":null}`, `return "{}"`: `"{}"`, `return { text: "{}", o: { a: {} } }`: `{"text":"{}","o":{"a":{}}}`,
		`return { toJSON: () => new Map([[1, 2]]) }`:                                `[[1,2]]`,
		`await kv.update("m", () => new Map([[1, 2]])); return kv.get("m", "json")`: `[[1,2]]`,
	} {
		if got := evalBody(t, body, newHost()); got != want {
			t.Errorf("%s\ngot  %s\nwant %s", body, got, want)
		}
	}
	for body, want := range map[string]string{
		`return [1].values()`: "Array Iterator", `return { a: (function* () {})() }`: "Generator", `return { a: [new ReadableStream()] }`: "ReadableStream",
		`return new WeakMap()`: "WeakMap", `return { toJSON: async () => 1 }`: "toJSON is not async", `return () => 1`: "a function", `return Symbol()`: "a symbol", `return new Response(new Uint8Array([255]))`: "Base64",
		`return { a: Promise.reject(new Error("late")) }`: "late", `return new Request("https://a")`: "Request", `await kv.update("m", () => new WeakSet())`: "WeakSet",
	} {
		p := loadProgram(t, "export async function f() {"+body+"\n}")
		if res, err := p.Call(t.Context(), "f", []byte("[]"), newHost()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %s, %v; want an error with %q", body, res.Value, err, want)
		}
	}
}
