// The language itself: objects, classes, iteration, scoping, promises.
all([
	'typeof null', 'typeof undefinedName', 'void 0', '(0, 1, 2)', '1 < 2 < 3', '3 > 2 > 1', '[] == ![]', 'null == 0', 'null >= 0',
	'undefined == null', 'NaN != NaN', '"b" + "a" + +"a" + "a"', '[1, 2] + [3]', '{} + []', '+[]', '+{}', '+[5]', '-"5"', '"5" * "2"',
	'"5" - 2', '"5" + 2', 'true + true', '1 / -0', '0 === -0', '5 % -3', '-5 % 3', '-0 % 5', '2 ** 3 ** 2', '(-2) ** 2', '~~5.7',
	'5 | 0.5', '1 && 0 || 2', 'null ?? "x"', '0 ?? "x"', '0 || "x"', 'undefined?.x.y.z', 'null?.[0]', '({}).a?.b', '({}).a?.()',
	'delete {}.x', '"a" in { a: 1 }', '1 in [5]', '[] instanceof Object', 'Object(1) instanceof Number',
	'Object.keys({ b: 1, 2: 1, a: 1, 1: 1, "-1": 1, "01": 1, 4294967295: 1, 4294967294: 1 })', 'Object.entries({ a: 1 })',
	'Object.fromEntries([["a", 1], ["b", 2]])', 'Object.assign({}, null, "ab", { x: 1 })', '({ ...null, ...[9], ...Object("ab") })',
	'({ ..."ab" })', 'Object.getOwnPropertyNames(class { static a() {} })',
	'Object.getOwnPropertyNames(function f(a) { "use strict"; })', '(() => {}).hasOwnProperty("prototype")',
	'Object.freeze([1]).push(2)', 'Object.isFrozen("a")', 'Object.is(NaN, NaN)',
	'Reflect.ownKeys({ b: 1, [Symbol.iterator]: 1, 1: 1 }).length',
	'Object.getOwnPropertyDescriptor({ get a() { return 1; } }, "a").set', 'Object.prototype.toString.call(null)',
	'Object.prototype.toString.call([])', 'Object.prototype.toString.call(function* () {}())',
	'({ __proto__: null }) instanceof Object', '({ ["a" + 1]: 2 }).a1',
	'Object.getPrototypeOf(async function () {}).constructor.name', '((a, b = a + 1, ...c) => [a, b, c])(1, undefined, 3, 4)',
	'((a, b) => {}).length', '((a, b = 1, c) => {}).length', '(function () { return typeof this; })()',
	'(function () { return arguments.length; })(1, 2)',
	'(() => { const { a: { b = 5 } = {}, ...rest } = { c: 1, d: 2 }; return [b, rest]; })()',
	'(() => { const [a, , b = 3, ...c] = "xyz"; return [a, b, c]; })()',
	'(() => { let a = 1, b = 2; [a, b] = [b, a]; return [a, b]; })()',
	'(() => { const f = []; for (let i = 0; i < 3; i++) f.push(() => i); return f.map((g) => g()); })()',
	'(() => { const f = []; for (var i = 0; i < 3; i++) f.push(() => i); return f.map((g) => g()); })()',
	'(() => { x; let x = 1; })()', '(() => { const x = 1; x = 2; })()', '(() => { try { return 1; } finally { return 2; } })()',
	'(() => { outer: for (let i = 0; ; i++) for (;;) { if (i === 2) break outer; continue outer; } return "done"; })()',
	'(() => { switch (3) { case 1: return 1; default: return "d"; case 2: return 2; } })()',
	'(() => { let s = ""; for (const k in { b: 1, a: 2, 1: 3 }) s += k; return s; })()',
	'(() => { let s = ""; for (const k in Object.create({ p: 1 }, { q: { value: 1, enumerable: true }, r: { value: 1 } })) s += k; return s; })()',
	'(() => { try { throw 1; } catch { return 2; } })()', '(() => { "use strict"; undefinedName = 1; })()',
	'(() => { "use strict"; return this === undefined; })()', '(function () { "use strict"; return this; })()',
	'eval("var q = 1; q + 1")', 'new Function("a", "return a + 1")(2)', '(() => { label: { break label; } return 1; })()',
	'`a${1}${`b${2}`}`', '((s, ...v) => [s.raw[0], s.length, v])`\\n${1}x`',
	'(() => { class A { #x = 1; get x() { return this.#x; } static s = 5; static #p() { return 7; } static q() { return A.#p(); } } return [new A().x, A.s, A.q()]; })()',
	'(() => { class A { constructor() { this.n = new.target.name; } } class B extends A {} return new B().n; })()',
	'(() => { class A { f() { return "A"; } } class B extends A { f() { return super.f() + "B"; } } return new B().f(); })()',
	'(() => { class B extends Array {} const b = B.from([1, 2]); return [b.length, b.map((x) => x) instanceof B]; })()',
	'(() => { class E extends Error { constructor(m) { super(m); this.name = "E"; } } const e = new E("m"); return [e instanceof E, String(e), e.message]; })()',
	'(() => { class A { static { this.z = 3; } } return A.z; })()', '(class { x = this; }).name', '(() => { class A {} A(); })()',
	'(() => { class A extends null {} new A(); })()',
	'(() => { class A { #x; static has(o) { return #x in o; } } return [A.has(new A()), A.has({})]; })()',
	'new Error("a", { cause: 5 }).cause', 'new AggregateError([1], "m").errors', 'String(new TypeError("m"))',
	'String(Object.assign(new Error("m"), { name: "" }))', 'Error.prototype.toString.call({ name: "n", message: "" })',
	'[...(function* () { const x = yield 1; yield x; return 3; })()]',
	'(() => { const g = (function* () { try { yield 1; } finally { yield 2; } })(); return [g.next().value, g.return(5).value, g.next()]; })()',
	'(() => { const g = (function* () { yield* [1, 2]; })(); return [...g]; })()',
	'(() => { const it = { from: 1, [Symbol.iterator]() { let n = this.from; return { next: () => ({ value: n, done: n++ > 3 }) }; } }; return [...it, Math.max(...it)]; })()',
	'(() => { let closed = 0; const it = { [Symbol.iterator]: () => ({ next: () => ({ value: 1, done: false }), return() { closed++; return {}; } }) }; for (const x of it) break; const [a] = it; return closed; })()',
	'new Map([[NaN, 1], [0, 2]]).get(NaN)', 'new Map([[0, 2]]).get(-0)',
	'[...new Map([[-0, 1]]).keys()].map((k) => Object.is(k, -0))', '[...new Set([3, 1, 3, "1"])]',
	'(() => { const m = new Map([[1, 1], [2, 2], [3, 3]]), s = []; for (const [k] of m) { s.push(k); if (k === 1) { m.delete(2); m.set(4, 4); } } return s; })()',
	'new WeakMap([[1, 2]])', 'new Map([1])', 'Symbol.for("a") === Symbol.for("a")', 'Symbol("x").description',
	'Symbol.keyFor(Symbol.for("q"))', 'new Symbol()', 'Symbol() + ""', 'Object(Symbol.iterator).toString()',
	'(() => { const log = []; const p = new Proxy({}, { get: (t, k) => (log.push(String(k)), 1), has: () => true, ownKeys: () => ["z"], getOwnPropertyDescriptor: () => ({ value: 1, enumerable: true, configurable: true }) }); return [p.a, "q" in p, Object.keys(p), log]; })()',
	'(() => { const { proxy, revoke } = Proxy.revocable({}, {}); revoke(); return proxy.x; })()',
	'Reflect.construct(Date, [0], Array) instanceof Array', 'Reflect.apply(Math.max, null, [1, 2])',
	'Function.prototype.call.call((a) => a, null, 5)', '((a, b) => a + b).bind(null, 1)(2)', '(function f() {}).bind().name',
	'Object.getOwnPropertyDescriptor(globalThis, "undefined").writable',
	'(() => { const o = { valueOf: () => 2, toString: () => "s" }; return [o + 1, `${o}`, o * 3, o == 2]; })()',
	'(() => { const o = { [Symbol.toPrimitive]: (h) => h }; return [+o, `${o}`, o + ""]; })()',
	'(() => { var a = 1; { function a() {} } return typeof a; })()', '"use strict"; 010', '08', '0777', '1_000.5_5', '1__0',
	'.1 + .2', '0.1 * 3', '9007199254740993', '0xffffffffffffffff', '1e1000', '"\\u{1f600}"', 'a\\u0062 = 5, ab',
	'/* comment */ 5 // end\n', 'async () => {}', 'typeof async function* () {}', 'new Date(2020, 5).getMonth()', 'typeof WeakRef',
	'typeof FinalizationRegistry', 'typeof globalThis', 'isNaN("x")', 'Number("12px")', 'parseInt("12px")', 'parseFloat("1.5.5")',
	'[1, 2, 3].constructor === Array', 'structuredClone(new Map([[1, { a: [1] }]]))', 'structuredClone(() => 1)',
	'structuredClone([1, , new Date(0), /a/g])', 'atob("aGk=")', 'atob("aGk")', 'atob("a")', 'atob(" aG k= ")', 'atob("*")',
	'btoa("\\xff\\0")', 'btoa("\\u0100")', 'new TextDecoder().decode(new Uint8Array([239, 187, 191, 104, 105]))',
	'new TextDecoder().decode(new Uint8Array([0xf0, 0x9f, 0x98, 0x41, 0xc0]))', 'new TextEncoder().encode("\\u00e9\\ud800")',
	'new DOMException("m", "AbortError").code', 'new DOMException("m").name',
	'Object.getOwnPropertyNames(new Proxy({ a: 1 }, { ownKeys: () => 5 }))',
	'(() => { function f(a) { arguments[0] = 5; return a; } return f(1); })()',
	'(() => { "use strict"; Object.freeze({ a: 1 }).a = 2; })()',
	'(() => { function f(a, b = 2) { arguments[0] = 5; return a; } return f(1); })()',
	'Function.prototype.toString.call(function  f ( a ) { })', '(class A { static x = 1; }).toString()',
	'(function* () {})().toString()', 'typeof WebAssembly', 'typeof Atomics',
]);
const order = async () => {
	const log = [], tick = (n) => log.push(n);
	setTimeout(() => tick('timeout'), 0);
	queueMicrotask(() => tick('micro'));
	Promise.resolve().then(() => tick('then 1')).then(() => tick('then 2'));
	(async () => { tick('async start'); await null; tick('async 1'); await new Promise((r) => { r(); }); tick('async 2'); })();
	Promise.reject(new Error()).catch(() => tick('caught')).finally(() => tick('finally'));
	new Promise((r) => { r({ then(f) { tick('thenable'); f(); } }); }).then(() => tick('after thenable'));
	tick('sync');
	await new Promise((r) => { setTimeout(r, 5); });
	return log;
};
later('order', order);
const ok = Promise.resolve(1), bad = () => Promise.reject(new RangeError('r'));
later('all', () => Promise.all([ok, 2, Promise.resolve(3)]));
later('all rejects', () => Promise.all([ok, bad()]));
later('allSettled', () => Promise.allSettled([ok, bad()]));
later('any', () => Promise.any([bad(), ok]));
later('any of none', () => Promise.any([]));
later('any rejects', () => Promise.any([bad()]));
later('race', () => Promise.race([new Promise(() => {}), ok]));
later('finally', () => ok.finally(() => 5));
later('finally throws', () => ok.finally(() => { throw new TypeError(); }));
later('then not a function', () => ok.then(5));
later('own cycle', () => { const p = new Promise((r) => { setTimeout(() => r(p), 0); }); return p; });
later('async generator', async () => { const s = []; for await (const x of (async function* () { yield 1; yield Promise.resolve(2); })()) s.push(x); return s; });
later('for await over promises', async () => { const s = []; for await (const x of [ok, 2]) s.push(x); return s; });
later('await thenable', async () => { const v = await { then: (f) => f(7) }; return v; });
later('rejected for await', async () => { for await (const x of [bad()]) return x; return 0; });
later('sha-256', async () => new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode('abc'))));
// How an iterator is closed.
const closing = (steps) => { const log = []; return [
	log,
	{ [Symbol.asyncIterator]: () => ({ next: async () => (log.push('next'), { done: steps-- <= 0, value: 1 }), return: async () => (log.push('return'), await null, log.push('returned'), {}) }) },
]; };
one('return at a yield in the binding of for-of', () => {
	let closed = false;
	function* source() { try { yield []; } finally { closed = true; } }
	const g = (function* () { for (const [a = yield] of source()); })();
	return g.next(), g.return(), closed;
});
later('for await to the end', async () => { const [log, it] = closing(1); for await (const x of it) log.push(x); return log; });
later('for await with break', async () => { const [log, it] = closing(5); for await (const x of it) break; log.push('after'); return log; });
one('length with a pattern as the rest', () => ((...[a]) => a).length);
one('continue of the first of two labels', () => (0, eval)('a: b: for (const x of [1]) continue a; 1'));
