package engine

import (
	"errors"
	"strings"
	"testing"
)

// A function's writes are committed unless its call fails, so the failure of a clean-up must reach the call.
func TestErrorInAGeneratorsCleanUp(t *testing.T) {
	t.Parallel()
	const rows = `globalThis.rows = async function* () {
		try { yield 1; yield 2; } finally { await null; throw new Error('the checksum is wrong'); }
	};`
	const load = `async () => { for await (const row of rows()) { await kv.put('row', String(row)); break; } return 'loaded'; }`
	for name, code := range map[string]string{
		"module":   `export const load = ` + load,
		"script":   `var cclexports = { load: ` + load + ` }`,
		"eval":     `export const load = () => eval("` + load + `")()`,
		"Function": `export const load = () => new Function("return ` + load + `")()()`,
		"worker":   `ClavigerWorker.bind([], []); export const load = ` + load,
	} {
		_, err := loadProgram(t, rows+code).Call(t.Context(), "load", []byte("[]"), newHost())
		if e, ok := errors.AsType[*ScriptError](err); !ok || e.Message != "the checksum is wrong" {
			t.Errorf("%s: error = %v, want that of the clean-up", name, err)
		}
	}
	atTopLevel := Bundle{Code: []byte(rows + `for await (const row of rows()) break; export const f = () => 1;`)}
	if _, err := engineFor(t).Load(t.Context(), atTopLevel); err == nil || !strings.Contains(err.Error(), "the checksum is wrong") {
		t.Errorf("top level: error = %v, want that of the clean-up", err)
	}
}

// ECMAScript 2025 requires this. Node 20 leaves the iterator open, so testdata/node cannot have the case.
func TestRejectedElementClosesItsIterator(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `
		const unawaitable = () => Object.defineProperty(Promise.resolve(), 'constructor', { get() { throw 'getter'; } });
		export async function f() {
			const log = [];
			function* source(element) { try { yield element(); } finally { log.push('closed'); throw 'ignored'; } }
			for (const element of [() => Promise.reject('rejected'), unawaitable]) {
				try { for await (const x of source(element)); } catch (e) { log.push(e); }
			}
			return log.join();
		}`)
	if got, want := mustCall(t, p, "f", "[]", newHost()), `"closed,rejected,closed,getter"`; got != want {
		t.Errorf("log = %s, want %s", got, want)
	}
}

// ECMA-262 folds the texts of a class before it subtracts or intersects them.
func TestTextsOfAClassIgnoreCase(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export const f = () => [
		/^[\q{ab}--\q{AB}]$/iv, /^[\q{aB}&&\q{Ab}]$/iv, /^(?i:[\q{ab}--\q{AB}])$/v, /^[\q{ab}--\q{AB}]$/v,
	].map((r) => r.test('ab'))`)
	if got, want := mustCall(t, p, "f", "[]", newHost()), `[false,true,false,true]`; got != want {
		t.Errorf("matches = %s, want %s", got, want)
	}
}

// Cancelling one branch of tee ends only with the other one, so the runtime's own loops must not wait for it.
func TestBadChunkInABranchOfAStreamFails(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `
		const env = ClavigerWorker.bind([], ['NS']);
		const branch = () => new ReadableStream({ pull(c) { c.enqueue({}); } }).tee()[0];
		const worker = await ClavigerWorker.exports({ fetch: () => new Response(branch()) });
		export const respond = () => worker.fetch({ worker: 1, method: 'GET', url: 'http://a/', headers: [] });
		export const put = () => env.NS.put('key', branch());`)
	for name, word := range map[string]string{"respond": "chunks of bytes", "put": "ArrayBuffer"} {
		_, err := p.Call(t.Context(), name, []byte("[]"), newHost())
		if e, ok := errors.AsType[*ScriptError](err); !ok || e.Name != "TypeError" || !strings.Contains(e.Message, word) {
			t.Errorf("%s: error = %v, want a TypeError for the chunk", name, err)
		}
	}
}
