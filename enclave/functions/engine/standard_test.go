package engine

import (
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"testing"
)

// TestNewerThanNode covers features newer than Node 20, for which testdata/node has no results. The expected values follow the
// standard, except that stack traces follow Node and browsers.
func TestNewerThanNode(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ code, want string }{
		"a loop over a helper is left early": {`const twice = () => [1, 2, 3].values().map((x) => 2 * x);
			const first = () => { for (const x of twice()) return x; }; const [head] = [1, 2, 3].values().filter((x) => x > 1);
			return [first(), head, new Set([1, 2]).values().drop(1).return(), [[1]].values().flatMap((x) => x).take(1).return()]`, `[2,2,{"done":true},{"done":true}]`},
		"helpers close what is below, once, from the inside": {`const closed = [], of = (name, values) => ({ __proto__: Iterator.prototype, next: () => ({ done: values.length === 0, value: values.shift() }),
				return() { closed.push(name); return {}; } });
			const h = of('outer', [1, 2]).flatMap(() => of('inner', [3, 4])); h.next(); h.return(); h.return();
			const d = of('dropped', [1, 2, 3]).drop(2); d.return();
			return [closed, h.next()]`, `[["inner","outer","dropped"],{"done":true}]`},
		"elements of Array.fromAsync are enumerable": {`const rows = await Array.fromAsync(['a', 'b'], async (x, i) => x + i); return [Object.keys(rows), { ...rows }]`,
			`[["0","1"],{"0":"a0","1":"b1"}]`},
		"a WeakRef keeps its target until the job ends": {`const ref = new WeakRef({ a: 1 }), kept = ref.deref()?.a; await null; await null; return [kept, typeof ref.deref(), ref instanceof WeakRef]`,
			`[1,"undefined",true]`},
		"a stack begins with name and message": {`class Missing extends Error { name = 'Missing'; }
			const first = (e) => e.stack.split('\n')[0], thrown = (f) => { try { f(); } catch (e) { return first(e); } };
			const o = { name: 'N', message: 'M' }; Error.captureStackTrace(o);
			return [first(new TypeError('no such order')), first(new Missing('row 7')), first(new Error()), thrown(() => JSON.parse('{')).split(':')[0], first(o),
				new Error('two\nlines').stack.split('\n    at ')[0], (() => { Error.stackTraceLimit = 0; return new Error('none').stack; })()]`,
			`["TypeError: no such order","Error: row 7","Error","SyntaxError","N: M","Error: two\nlines","Error: none"]`},
		"an async generator that has ended answers every waiting request": {`const steps = (async function* () { yield await 1; })();
			const requests = [steps.next(), steps.next(), steps.next(), steps.throw('a'), steps.return(2), steps.next(), steps.return(Promise.reject('b')), steps.next()];
			return (await Promise.allSettled(requests)).map((r) => r.reason ?? r.value.value ?? r.value.done)`,
			`[1,true,true,"a",2,true,"b",true]`},
		"a DOMException is an error":                           {`return [new DOMException('m'), new Error('m'), {}, 1].map(Error.isError)`, `[true,true,false,false]`},
		"a rest parameter does not count, even as a pattern":   {`return [(...[a]) => 0, (a, ...{ length }) => 0, ([a], { b }) => 0].map((f) => f.length)`, `[0,1,2]`},
		"a transfer beyond the maximum length is out of range": {`try { new ArrayBuffer(1, { maxByteLength: 2 }).transfer(3); } catch (e) { return e.name; }`, `"RangeError"`},
		"a message that cannot be read leaves the frames":      {`const e = new Error(); const o = { get message() { throw e; } }; Error.captureStackTrace(o); return /^ +at /.test(o.stack)`, `true`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if got := mustCall(t, loadProgram(t, "export async function f() { "+tc.code+" }"), "f", "[]", newHost()); got != tc.want {
				t.Errorf("%s\nwant %s", got, tc.want)
			}
		})
	}
}

// TestGroupBy has the cases that test262 lacks. Node 20 has neither Map.groupBy nor Object.groupBy.
func TestGroupBy(t *testing.T) {
	t.Parallel()
	callEachExport(t, loadSafetyCases(t, sharedEngine, "groups.js"))
}

// TestNewRegularExpressions: literals and the constructor take the notation of 2024 and 2025, and groups are reset in each repetition.
func TestNewRegularExpressions(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export const f = () => [
		'12/2026'.match(/(?<year>\d{4})-\d\d|\d\d\/(?<year>\d{4})/).groups.year, '2026-12'.match(/(?<year>\d{4})-\d\d|\d\d\/(?<year>\d{4})/).groups,
		/(?:(?<x>a)|(?<x>b))\k<x>/.exec('xbb')[0], '2026-12'.replace(/(?<y>\d{4})-\d\d|\d\d\/(?<y>\d{4})/, '$<y>'),
		/^(?i:bearer) [a-z]+$/.test('BEARER abc'), /^(?i:bearer) [a-z]+$/.test('BEARER ABC'), /(?i:É)/.test('é'), /(?i:x)/.source,
		'année B1'.match(/[[a-zA-Z]--[a-z]]/v)[0], /^[\w--\d]$/v.test('5'), /^[\q{abc|d}]$/v.exec('abc')[0], /^[^\d[a-f]]+$/v.test('xyz'),
		Object.keys(/(?<𝖰\u{1d5a1}𝖥>q)|(?<𝖰𝖡\ud835\udda5>x)/.exec('x').groups),
		/(?:(a)|(b)){2}/.exec('ab'), /(?:(a)|b)*\1$/.exec('ab'), /(z)((a+)?(b+)?(c))*/.exec('zaacbbbcac'),
		['(?<y>a)(?<y>b)', '(?ii:a)', '(?-:a)', '(?x:a)'].map((s) => { try { return new RegExp(s).source; } catch (e) { return e.name; } }),
	]`)
	const want = `["2026",{"year":"2026"},"bb","2026",true,false,true,"(?i:x)","B",false,"abc",true,["𝖰𝖡𝖥"],` +
		`["ab",null,"b"],["ab",null],["zaacbbbcac","z","ac","a",null,"c"],["SyntaxError","SyntaxError","SyntaxError","SyntaxError"]]`
	if got := mustCall(t, p, "f", "[]", newHost()); got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
}

// A ScriptError keeps the message apart from the stack, even if the message looks like a stack frame.
func TestScriptErrorSeparatesMessageFromStack(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, "export function f() {\n  throw new Error('    at home (bundle:9:9)\\nand more');\n}")
	_, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	script, ok := err.(*ScriptError)
	if !ok {
		t.Fatalf("the call returned %v, want a ScriptError", err)
	}
	if line, _, _ := Place(script.Stack); line != 2 || script.Message != "    at home (bundle:9:9)\nand more" {
		t.Errorf("the error is on line %d, want 2 and an unchanged message: %s", line, script.Stack)
	}
}

// TestShortestDigits compares every power of two and its neighbours with Go's digits (ECMA-262, Number::toString).
func TestShortestDigits(t *testing.T) {
	t.Parallel()
	var numbers []float64
	for e := -1074; e <= 1023; e++ {
		x := math.Ldexp(1, e)
		numbers = append(numbers, x, math.Nextafter(x, 0), math.Nextafter(x, math.Inf(1)))
	}
	args, err := json.Marshal([]any{numbers})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	out := mustCall(t, loadProgram(t, `export const f = (all) => all.map(String)`), "f", string(args), newHost())
	if err := json.Unmarshal([]byte(out), &got); err != nil || len(got) != len(numbers) {
		t.Fatalf("%d texts: %v", len(got), err)
	}
	digits := func(text string) string {
		text, _, _ = strings.Cut(text, "e")
		return strings.Trim(strings.ReplaceAll(text, ".", ""), "0")
	}
	for i, x := range numbers {
		want := strconv.FormatFloat(x, 'e', -1, 64)
		if back, _ := strconv.ParseFloat(got[i], 64); back != x || digits(got[i]) != digits(want) {
			t.Errorf("%s, want the digits of %s", got[i], want)
		}
	}
}

// localeCompare without a locale uses the default locale's order, both in the prelude and in the host. Older bundles keep their
// order by code point.
func TestOrderOfTexts(t *testing.T) {
	t.Parallel()
	const code = `export const sorted = (list) => list.sort((a, b) => a.localeCompare(b));
export const differ = (list) => list.flatMap((a) => list.filter((b) => a.localeCompare(b) !== a.localeCompare(b, "en-US")).map((b) => a + " " + b));
export const odd = () => ["a".localeCompare(), String.prototype.localeCompare.call(12, 2), "e\u0301".localeCompare("\u00e9")]`
	const list = `["Zoe","adam","Ärger","zoe","Adam","a10","a9","","éa","eb","A b","Ab","10","9","a","B","b","A","aB","Ab1","AB"]`
	for _, tt := range []struct {
		b    Bundle
		want string
	}{
		{Bundle{}, `["","10","9","a","A","A b","a10","a9","aB","Ab","AB","Ab1","adam","Adam","Ärger","b","B","éa","eb","zoe","Zoe"]`},
		{Bundle{ByCodePoint: true}, `["","10","9","A","A b","AB","Ab","Ab1","Adam","B","Zoe","a","a10","a9","aB","adam","b","eb","zoe","Ärger","éa"]`},
	} {
		tt.b.Code = []byte(code)
		p, err := engineFor(t).Load(t.Context(), tt.b)
		if err != nil {
			t.Fatal(err)
		}
		if got := mustCall(t, p, "sorted", "["+list+"]", newHost()); got != tt.want {
			t.Errorf("by code point %v: %s, want %s", tt.b.ByCodePoint, got, tt.want)
		}
		if tt.b.ByCodePoint {
			continue
		}
		if got := mustCall(t, p, "differ", "["+list+"]", newHost()); got != "[]" {
			t.Errorf("the default locale has another order for %s", got)
		}
		if got := mustCall(t, p, "odd", "[]", newHost()); got != `[-1,-1,0]` {
			t.Errorf("odd() = %s, want [-1,-1,0]", got)
		}
	}
}
