// Which properties are copied and listed, and where a match starts in a surrogate pair.
const rope = 'a'.repeat(600) + '\u20ac'.repeat(600);
const sources = ['', 'a', 'ab', '\ud83d\ude00', 5, 1.5, 5n, true, null, undefined, Symbol.iterator, Object('ab'), ['x']];
each('spread', (v) => ({ ...v }), sources);
each('spread between', (v) => ({ 0: 'first', 5: 'kept', ...v, 1: 'last' }), sources);
each('rest', (v) => { const { 0: first, ...rest } = v; return [first, rest]; }, sources);
each('assign', (v) => Object.assign({}, v), sources);
one('spread of a concatenation', () => { const o = { ...rope }; return [Object.keys(o).length, o[0], o[1199]]; });
one('spread defines', () => Object.getOwnPropertyDescriptor({ __proto__: { set 0(_) { throw new Error(); } }, ...'a' }, 0));

const keyLists = [5, 1.5, 5n, '', 'a', rope, true, null, undefined, Symbol.iterator, [], ['a'], {}, { length: 1, 0: 'a' }, Object('a'), () => {}];
const listers = {
	names: Object.getOwnPropertyNames, symbols: Object.getOwnPropertySymbols, ownKeys: Reflect.ownKeys, keys: Object.keys,
	entries: Object.entries, json: JSON.stringify, spread: (p) => ({ ...p }), assign: (p) => Object.assign({}, p),
	in: (p) => { const keys = []; for (const key in p) keys.push(key); return keys; },
};
for (const [name, list] of Object.entries(listers)) each(`ownKeys in ${name}`, (keys) => list(new Proxy({ a: 1 }, { ownKeys: () => keys })), keyLists);

const texts = ['\ud83d\ude00', 'a\ud83d\ude00\ud83d\ude00b', '\ude00\ud83d', '\ud83d\ud83d\ude00\ude00', 'ab'];
for (const source of ['(?:)', '.', '\\ude00', 'b*']) {
	for (const flags of ['g', 'u', 'gu', 'yu', 'gv', 'yv']) {
		const at = (lastIndex) => Object.assign(new RegExp(source, flags), { lastIndex });
		const label = `/${source}/${flags}`;
		each(`${label} exec`, (text) => [0, 1, 2, 3, 4].map((i) => { const r = at(i), m = r.exec(text); return [m?.[0], m?.index, r.lastIndex]; }), texts);
		each(`${label} match`, (text) => text.match(at(1)), texts);
		each(`${label} matchAll`, (text) => [...text.matchAll(at(1))].map((m) => m.index), texts);
		each(`${label} replace`, (text) => ['', '-'].map((by) => text.replace(at(0), by)), texts);
		each(`${label} split`, (text) => text.split(at(0)), texts);
	}
}
