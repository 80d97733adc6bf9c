// --- structuredClone ---------------------------------------------------------------------------------------------
const errors = { __proto__: null, Error, EvalError: G.EvalError, RangeError, ReferenceError: G.ReferenceError,
	SyntaxError: G.SyntaxError, TypeError, URIError: G.URIError };
const cannot = () => dom('the value cannot be cloned', 'DataCloneError');
// The host tells an object's class, whatever its prototype is. A script could find that out only by catching errors, which is slow.
const ARRAY = host(CLASS, []), DATE = host(CLASS, new Date(0)), BUFFER = host(CLASS, new ArrayBuffer(0));
const MAP = host(CLASS, new Map()), SET = host(CLASS, new Set()), unboxByClass = create(null);
for (const primitive of [false, 0, '', 0n]) unboxByClass[host(CLASS, Object(primitive))] = uncurry(primitive.valueOf);
const regexpSource = Object.getOwnPropertyDescriptor(RegExp.prototype, 'source').get;
const regexpFlags = Object.getOwnPropertyDescriptor(RegExp.prototype, 'flags').get;
const clone = (v, seen) => {
	if (typeof v === 'function' || typeof v === 'symbol') throw cannot();
	if (typeof v !== 'object' || v === null) return v;
	const known = mapGet(seen, v);
	if (known !== undefined) return known;
	const keep = (c) => { mapSet(seen, v, c); return c; };
	const kind = host(CLASS, v);
	if (kind in unboxByClass) return keep(Object(unboxByClass[kind](v)));
	if (kind === DATE) return keep(new Date(getTime(v)));
	if (kind === BUFFER) return keep(abSlice(v, 0));
	if (isView(v)) {
		const name = taName(v), b = clone(name === undefined ? dvBuffer(v) : taBuffer(v), seen);
		return keep(name === undefined ? new DataView(b, dvOffset(v), dvBytes(v)) : new G[name](b, taOffset(v), taLength(v)));
	}
	if (kind === MAP) {
		const c = keep(new Map());
		mapEach(v, (value, key) => mapSet(c, clone(key, seen), clone(value, seen)));
		return c;
	}
	if (kind === SET) {
		const c = keep(new Set());
		setEach(v, (value) => setAdd(c, clone(value, seen)));
		return c;
	}
	switch (objectTag(v)) {
	case '[object RegExp]': return keep(new RegExp(apply(regexpSource, v, []), apply(regexpFlags, v, [])));
	case '[object Error]': {
		const e = keep(new (errors[v.name] ?? Error)(`${v.message}`));
		hide(e, { stack: `${v.stack}` });
		if (Object.hasOwn(v, 'cause')) hide(e, { cause: clone(v.cause, seen) });
		return e;
	}
	case '[object DOMException]': return keep(dom(v.message, v.name));
	case '[object Blob]': case '[object File]': return keep(part('form').copy(v));
	case '[object CryptoKey]': return keep(part('subtle').copyKey(v));
	case '[object Array]': case '[object Object]': break;
	default: throw cannot();
	}
	const c = keep(Array.isArray(v) ? new Array(v.length) : {});
	const names = membersOf(v), count = names.length;
	const onlyIndexes = kind === ARRAY && count <= v.length && names[count - 1] === `${count - 1}`;
	for (let i = 0; i < count; i++) {
		const name = onlyIndexes ? i : names[i];
		let member = v[name];
		if (typeof member !== 'number' && typeof member !== 'string') member = clone(member, seen);
		// An assignment is faster, but would run an inherited setter such as __proto__.
		if (name in c) define(c, name, { value: member, writable: true, enumerable: true, configurable: true });
		else c[name] = member;
	}
	return c;
};
const detach = uncurry(ArrayBuffer.prototype.transfer);
const structuredClone = (v, options) => {
	const given = [...options?.transfer ?? []];
	if (!given.every((b) => host(CLASS, b) === BUFFER)) throw dom('only an ArrayBuffer can be transferred', 'DataCloneError');
	const c = clone(v, new Map());
	for (const b of given) detach(b);
	return c;
};
hide(G, { structuredClone });
