package engine

import (
	"errors"
	"strings"
	"testing"
)

// TestResultsAreAwaited: what a function returns becomes JSON after the work that was waiting at that time, whether it has to be awaited or
// not, and a failure of that work fails the call.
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
			p := load(t, "export "+kind+" f() { "+code+" }")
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
