// Collections under random operations, and the edges of their fast paths.
let seed = 1;
const draw = (n) => (seed = seed * 48271 % 2147483647) % n;
const pick = (list) => list[draw(list.length)];
const range = (n) => Array.from({ length: n }, (_, i) => i);
// walk runs 20 sequences of 15 random steps, and shows a checksum of the results and states in each.
const walk = (label, make, steps, state) => each(label, () => {
	const subject = make();
	let sum = 0;
	for (let i = 0; i < 15; i++) {
		const text = attempt(() => pick(steps)(subject)) + (i % 5 === 4 ? show(state(subject)) : '');
		for (let at = 0; at < text.length; at++) sum = (sum * 31 + text.charCodeAt(at)) % 1000003;
	}
	return sum;
}, range(20));

const items = (n) => range(n).map(() => ({ n: draw(100) }));
const moves = [(a) => a.splice(draw(9), draw(4), ...items(draw(5))), (a) => a.unshift(...items(draw(4))), (a) => a.push(...items(2)),
	(a) => a.copyWithin(draw(9), draw(9), draw(12)).length, (a) => a.shift(), (a) => a.splice(draw(4), 1)];
walk('dense arrays', () => items(draw(9)), moves, (a) => a);
walk('subclasses of Array', () => (class extends Array {}).from(items(6)), moves, (a) => a);
const oddArrays = {
	'holes at the end': (a) => { a.length = 9; }, 'a hole': (a) => { delete a[2]; }, sealed: Object.seal, frozen: Object.freeze,
	'not extensible': Object.preventExtensions, 'a fixed length': (a) => Object.defineProperty(a, 'length', { writable: false }),
	'an inherited setter': (a) => Object.setPrototypeOf(a, { __proto__: Array.prototype, set 5(v) { this[0] = `set ${v}`; } }),
};
for (const [label, change] of Object.entries(oddArrays)) {
	each(`an array with ${label}`, (move) => { const a = range(5); change(a); return [attempt(() => move(a)), a]; }, [
		(a) => a.splice(1, 2), (a) => a.splice(1, 0, 7, 8), (a) => a.unshift(7, 8), (a) => a.copyWithin(7, 0, 2).length, (a) => a.copyWithin(3, 0, 5).length]);
}
each('an array that shrinks meanwhile', (move) => { const a = range(8); move(a, { valueOf() { a.length = 3; return 2; } }); return a; },
	[(a, two) => a.splice(1, two), (a, two) => a.splice(0, two, 7, 8, 9), (a, two) => a.copyWithin(5, 0, two)]);
one('moves in a large array', () => {
	const a = range(70000);
	a.unshift(-3, -2, -1);
	a.splice(0, 2);
	return [a.length, a.every((v, i) => v === i - 1)];
});

const mapKeys = [0, -0, 1, 0.5 * 2, 1n, NaN, 2 ** 31, 2 ** 53, 0.1, '1', {}, Symbol.iterator, null, true];
walk('Map', () => new Map(), [(m) => m.set(pick(mapKeys), draw(9)).size, (m) => m.get(pick(mapKeys)), (m) => m.delete(pick(mapKeys))], (m) => m);
one('a concatenated key', () => {
	const half = 'x'.repeat(10000), set = new Set([...range(50), 'x'.repeat(20000)]);
	return [set.has(half + half), set.add(half + half).size];
});

const key = () => pick(['a', 'b', 'c', '__proto__']), val = () => pick(['1', '2', " !'(~) %20 ", '\t\u00a0x\u00a0 ', ' ']);
const edits = [(l) => l.append(key(), val()), (l) => l.append(key(), val()), (l) => l.set(key(), val()), (l) => l.delete(key()), (l) => l.get(key()), (l) => l.has(key())];
const paramEdits = [...edits, (l) => l.delete(key(), val()), (l) => l.has(key(), val()), (l) => l.getAll(key()), (l) => l.sort(), (l) => l.size,
	(l) => { for (const [name] of l) l.delete(name); }];
walk('Headers', () => new Headers(), edits, (l) => [...l]);
walk('FormData', () => new FormData(), edits, (l) => [...l]);
walk('URL and its parameters', () => new URL('https://a.example/?a=%41&b'), [...paramEdits.map((edit) => (u) => edit(u.searchParams)),
	(u) => u.search = 'c=3', (u) => u.hash = key(), (u) => u.href = 'https://b.example/?b=4'], (u) => [u.href, ...u.searchParams]);

cross('encodeInto', (text, room) => {
	const target = new Uint8Array(room), { read, written } = new TextEncoder().encodeInto(text, target);
	return `${read} ${written} ${target}`;
}, ['', 'abc', 'a\u00e9\u4e16b', 'a\u{1f600}\u{1f600}', '\ufeffab\u00e9', '\ud83da\ude00'], range(10));
one('encodeInto in pieces', () => new TextEncoder().encodeInto(`${'a'.repeat(2 ** 20 - 1)}\u{1f600}b`, new Uint8Array(2 ** 21)));

cross('clone with another prototype', (proto, make) => structuredClone(Object.setPrototypeOf(make(), proto)), [null, Object.prototype],
	[() => new Map([[1, 2]]), () => new Set([1]), () => new Date(5), () => new ArrayBuffer(2), () => new Uint8Array(2), () => [1]]);
each('clone of members', (v) => Object.entries(structuredClone(v)),
	[JSON.parse('{"__proto__":{"a":1},"toString":2}'), Object.assign([1, , 3], { x: 4 }), [, 1], [1, ,], [], [Symbol.iterator]]);
each('clone of boxes', (v) => structuredClone(Object(v)).valueOf(), [false, -0, '', 1n]);

const texts = ['', 'a', 'A', 'aB', 'Ab', 'a1', 'a_', 'Z', '9', '\u00e9', 'e\u0301', 'a b'];
cross('localeCompare', (a, b) => a.localeCompare(b), texts);
later('timers that are due together', () => new Promise((resolve) => {
	const fired = [], ids = range(9).map((i) => setTimeout(() => fired.push(i), 1));
	for (const i of [4, 0, 8, 4]) clearTimeout(ids[i]);
	setTimeout(resolve, 1, fired);
}));

// An object that only looks like an array takes the engine's general path, so it shows what a dense array must give.
each('every small move equals that of a plain object', (move) => range(6 ** 4).every((n) => {
	const [length, ...args] = [1, 6, 36, 216].map((unit) => Math.floor(n / unit) % 6);
	const make = () => range(length).map((i) => [i]), dense = make(), plain = { ...make(), length };
	move(dense, ...args);
	move(plain, ...args);
	return JSON.stringify(dense) === JSON.stringify(Array.from(plain));
}), [(a, at, drop, add) => [].splice.call(a, at, drop, ...range(add)), (a, to, from, end) => [].copyWithin.call(a, to, from, end)]);
each('a setter on a standard prototype', (proto) => {
	const a = range(300);
	let seen;
	Object.defineProperty(proto, 300, { set(v) { seen = v; }, configurable: true });
	try { a.unshift(-1); } finally { delete proto[300]; Array.prototype.length = 0; }
	return [seen, a.length, Object.hasOwn(a, 300)];
}, [Object.prototype, Array.prototype]);
each('a query with unusual escapes', (query) => `${new URLSearchParams(query)}`,
	['a=%EF%BB%BFb', 'a=%ED%A0%80', 'a=%C0%80', 'a=%2520+%2B', 'a=%', 'a=%F4%90%80%80', '%00=%7e']);
let heard = '';
const listeners = range(3).map((i) => () => { heard += i; });
walk('EventTarget', () => new EventTarget(), [(t) => t.addEventListener(pick('ab'), pick(listeners), { once: draw(2) === 0 }),
	(t) => t.removeEventListener(pick('ab'), pick(listeners)), (t) => { heard = ''; t.dispatchEvent(new Event(pick('ab'))); return heard; }], () => null);
