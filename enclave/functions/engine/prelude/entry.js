// --- entry points for Go -----------------------------------------------------------------------------------------
const exported = create(null);
const names = [];
const add = (name, fn, self) => {
	if (typeof name !== 'string' || typeof fn !== 'function' || exported[name] !== undefined) return;
	if (names.length >= 256) throw new RangeError('a bundle exports at most 256 functions; split the project');
	exported[name] = { fn, self };
	push(names, name);
};
// collect records the functions of an exports object and of the classes it is an instance of.
const collect = (ns) => {
	const from = (object) => {
		for (let o = object, depth = 0; o !== null && o !== undefined && depth < 8; o = protoOf(o), depth++) {
			if (o === Object.prototype || o === Function_prototype) break;
			for (const name of Reflect.ownKeys(o)) {
				if (name === 'constructor' || name === 'prototype' || name === 'default') continue;
				add(name, object[name], object);
			}
		}
	};
	if (typeof ns === 'object' && ns !== null || typeof ns === 'function') {
		from(ns);
		const d = ns.default;
		if (typeof d === 'function') add('default', d, ns);
		else if (typeof d === 'object' && d !== null) from(d);
	}
	return stringify(names);
};
const Function_prototype = protoOf(collect);
// dispatch calls a function. What it returns stands for the result if that is there already; if it has to be awaited, ask later for the
// promise of its JSON. To await something takes as long as a small call, and changes nothing when no other work is waiting.
let returned;
const dispatch = (name, args) => {
	const target = exported[name];
	returned = apply(target.fn, target.self, parse(args));
	return isThere(returned) ? returned : awaited;
};
const awaited = Symbol();
// isThere reports whether to await v gives v itself, or what a genuine promise has, without running a script's code.
const isThere = (v) => typeof v !== 'object' && typeof v !== 'function' || v === null ||
	(protoOf(v) === Promise_prototype ? v.constructor === Promise : v.then === undefined);
const Promise_prototype = Promise.prototype;
const later = async () => await jsonOf(await returned) ?? 'null';
// result gives the JSON of what is there, or what hold makes a promise of it.
const result = (v) => jsonOf(v) ?? 'null';
const hold = async (json) => await json ?? 'null';
// frames is the end of a stack, behind name and message.
const frames = (stack) => {
	let at = stack.length;
	for (let from; at > 0 && slice(stack, from = lastLine(stack, at), from + 7) === '    at '; at = from - 1);
	return at === stack.length ? stack : slice(stack, at + 1);
};
const lastLine = (s, end) => lastIndexOf(s, '\n', end - 1) + 1, lastIndexOf = uncurry(String.prototype.lastIndexOf);
const describe = (e) => {
	const str = (f, max) => {
		try { const s = f(); return typeof s === 'string' ? wellFormed(slice(s, 0, max)) : ''; } catch { return ''; }
	};
	let error = false;
	try { error = e instanceof Error || e instanceof DOMException; } catch { /* a proxy that throws */ }
	if (!error) return stringify({ name: '', message: str(() => text(e), 2049), stack: '' });
	return stringify({ name: str(() => e.name, 129), message: str(() => e.message, 2049), stack: str(() => frames(e.stack), 4097) });
};
return { dispatch, later, result, hold, describe, timers, collect };
