// --- repairs of what the standard has had since Node 20; test262 has the cases ---------------------------------------
// WeakRef keeps its target until the job ends, from when it is made or asked.
let kept = null;
const keep = (target) => {
	if (kept === null) {
		kept = new Set();
		soon(() => { kept = null; });
	}
	return setAdd(kept, target), target;
};
const soon = G.queueMicrotask, Ref = G.WeakRef, deref = uncurry(Ref.prototype.deref);
stand(Ref, { WeakRef: function (target) {
	if (new.target === undefined) throw new TypeError('WeakRef needs new');
	const ref = construct(Ref, [target], new.target);
	keep(target);
	return ref;
} }.WeakRef);
replace(Ref.prototype, 'deref', { deref() {
	const target = deref(this);
	return target === undefined ? target : keep(target);
} }.deref);

// Array.fromAsync: the elements that the built-in function makes are not enumerable, and it ends iterators at the wrong time.
define(Array, 'fromAsync', { value: { fromAsync(items, map, self) { return part('later').fromAsync(this, items, map, self); } }.fromAsync,
	writable: true, enumerable: false, configurable: true });
define(Array.fromAsync, 'length', { value: 1, configurable: true });

// Map.groupBy and Object.groupBy: the built-in functions pass the global object as this, leave the iterator open if the callback
// throws, and give items to inherited setters. The second also converts a key twice. testdata/safety/groups.js has the cases.
const group = (items, callback, toMap) => {
	if (typeof callback !== 'function') throw new TypeError('not a function');
	const groups = toMap ? new Map() : create(null);
	let index = 0;
	for (const item of items) {
		const key = callback(item, index++);
		let list = toMap ? mapGet(groups, key) : groups[key] ??= [];
		if (list === undefined) mapSet(groups, key, list = []);
		const at = list.length;
		if (at in list) define(list, at, { __proto__: null, value: item, writable: true, enumerable: true, configurable: true });
		else list[at] = item;
	}
	return groups;
};
replace(Map, 'groupBy', { groupBy(items, callback) { return group(items, callback, true); } }.groupBy);
replace(Object, 'groupBy', { groupBy(items, callback) { return group(items, callback, false); } }.groupBy);
