// --- JSON: what a function returns, and what it logs -------------------------------------------------------------
// Of many objects stringify shows nothing but {}. shownAs gives those a form, and asks other about the ones that have none yet.
const pairs = (v) => [...v];
const named = (e) => ({ name: e.name, message: e.message });
const bytesIn = (v) => bytes(v);
const forms = { __proto__: null, Map: pairs, Set: pairs, Headers: pairs, FormData: pairs, Error: named, DOMException: named,
	RegExp: String, URLSearchParams: String, ArrayBuffer: bytesIn, DataView: bytesIn };
// Those that take time. Other bytes than text have no form.
const body = async (v) => {
	const raw = await v.bytes();
	try { return decode(raw, true); } catch { throw new TypeError('JSON has no form for bytes that are no text: return them as Base64'); }
};
const lateForms = { __proto__: null, Promise: (v) => v, Blob: body, File: body,
	Response: async (v) => ({ status: v.status, headers: pairs(v.headers), body: await body(v) }) };
const formless = /^(?:Request|Weak.*|.*(?:Generator|Iterator|Stream))$/;
const matches = uncurry(RegExp.prototype.test), membersOf = Object.keys;
// complete reports whether stringify has shown all.
const complete = (json) => json === undefined || !includes(json, '{}') || lenient();
const shownAs = (v, other) => {
	const json = stringify(v);
	return complete(json) ? json : shaped(v, other);
};
const shaped = (v, other) => stringify(v, (key, x) => {
	while (typeof x === 'object' && x !== null && membersOf(x).length === 0) {
		const kind = slice(objectTag(x), 8, -1), form = forms[kind];
		const y = form !== undefined ? form(x) : lateForms[kind] !== undefined || matches(formless, kind) ? other(x, kind) : x;
		if (y === x) return x;
		x = typeof y?.toJSON === 'function' ? y.toJSON(key) : y;
	}
	return x;
});
// jsonOf gives the JSON of a result, as a promise if a part of it takes time; undefined if there is none.
const jsonOf = (v) => {
	const json = stringify(v);
	if (!complete(json)) return withLate(v, new Map(), 0, shaped);
	if (typeof v === 'function' || typeof v === 'symbol') formlessType(v);
	return json;
};
const formlessType = (v) => { if (!lenient()) throw new TypeError(`JSON has no form for a ${typeof v}: return data`); };
const withLate = (v, known, depth, shown) => {
	if (depth > 100) throw new TypeError('JSON has no form for a promise that is another one each time: toJSON is not async');
	const late = [];
	const json = shown(v, (x, kind) => {
		if (mapHas(known, x)) return mapGet(known, x);
		if (lateForms[kind] === undefined) throw new TypeError(`JSON has no form for ${kind}: return the data in it`);
		push(late, [x, lateForms[kind](x)]);
		return null;
	});
	if (typeof v === 'function' || typeof v === 'symbol') formlessType(v);
	if (late.length === 0) return json;
	return (async () => {
		for (let i = 0; i < late.length; i++) mapSet(known, late[i][0], await late[i][1]);
		return withLate(v, known, depth + 1, shownAs);
	})();
};
