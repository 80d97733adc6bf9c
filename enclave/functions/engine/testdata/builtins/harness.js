// The harness for the other files of this folder. They all run as one script, in the engine and in Node.
'use strict';
const rows = new Map();

// row adds a workload. prepare(n) builds an input of size n, and returns the function that is measured. The options are:
//   size:   the smaller of the two sizes
//   bulk:   the input is one large value, so the number of host calls must not depend on its size
//   ours:   Node does not have these built-ins
//   twin:   a row that does similar work, and how many times its fuel this row may use
//   growth: how many times the fuel may grow for ten times the size, if the row is known not to be linear
const row = (name, prepare, options = {}) => rows.set(name, { name, prepare, size: 100, ...options });
const bulkRow = (name, prepare, options = {}) => row(name, prepare, { size: 5000, bulk: true, ...options });
// These two repeat an operation whose input has no size.
const loopRow = (name, step, options) => row(name, (n) => () => repeat(n, step), options);
const asyncLoopRow = (name, step, options) => row(name, (n) => () => repeatAsync(n, step), { size: 10, ...options });

let sink; // keeps Node from dropping unused results
const repeat = (n, step) => { for (let i = 0; i < n; i++) sink = step(i); };
const repeatAsync = async (n, step) => { for (let i = 0; i < n; i++) sink = await step(i); };
const listOf = (n, make) => Array.from({ length: n }, (_, i) => make(i));
const scatter = (i) => i * 7919 % 100003;
const textOf = (n, unit = 'Grüße, 世界 ') => listOf(Math.ceil(n / unit.length), () => unit).join('');
const bytesOf = (n) => new TextEncoder().encode(textOf(n, 'plain text'));
const recordsOf = (n) => listOf(n, (id) => ({ id, name: `n${id}`, tags: ['a', 'b'] }));
const pairsOf = (n) => listOf(n, (i) => [`k${scatter(i)}`, `v ${i}`]);
const ignore = () => {};

// readAttributes calls all getters of an object.
const gettersByClass = new Map();
const gettersOf = (proto) => proto === Object.prototype ? [] : Object.getOwnPropertyNames(proto)
	.filter((name) => Object.getOwnPropertyDescriptor(proto, name).get).concat(gettersOf(Object.getPrototypeOf(proto)));
const readAttributes = (object) => {
	const proto = Object.getPrototypeOf(object);
	if (!gettersByClass.has(proto)) gettersByClass.set(proto, gettersOf(proto));
	for (const name of gettersByClass.get(proto)) sink = object[name];
};

// readMeter returns what the test measures: microseconds of processor time, or counts.
const inNode = typeof process === 'object';
const readMeter = inNode ? () => { const { user, system } = process.cpuUsage(); return user + system; } : () => kv.get('meter', 'json');

// timeRow returns the least processor time of one run, in microseconds. Node gets more samples, so that its compiler warms up.
const timeRow = async (name, n) => {
	const work = await rows.get(name).prepare(n);
	let least = Infinity;
	for (let runs = 1, samples = 0, total = 0; samples < (inNode ? 8 : 3) && total < 100_000;) {
		const start = await readMeter();
		for (let i = 0; i < runs; i++) if ((sink = work()) instanceof Promise) await sink;
		const spent = await readMeter() - start;
		total += spent;
		if (spent < 1000) { runs *= 2; continue; }
		samples++;
		least = Math.min(least, spent / runs);
	}
	return least;
};

// countRow returns the meter before and after one run. A small run comes first, because it may build a part of the prelude.
const countRow = async (name, n) => {
	const { prepare } = rows.get(name);
	await (await prepare(2))();
	const work = await prepare(n), before = await readMeter();
	await work();
	return [before, await readMeter()];
};

// findUnused wraps each function of the prelude that a script can reach, runs all rows, and names those that no row has used.
const findUnused = async () => {
	const { STORE } = ClavigerWorker.bind([], ['STORE']);
	const unused = new Set(), visited = new Set(), wrappers = [];
	const watch = (f, path, owner) => {
		const trap = (action) => (...args) => { unused.delete(path); unused.delete(owner); return action(...args); };
		unused.add(path);
		return new Proxy(f, { apply: trap(Reflect.apply), construct: trap(Reflect.construct), get: trap(Reflect.get) });
	};
	const visit = (object, owner) => {
		if (Object(object) !== object || visited.has(object)) return;
		visited.add(object);
		for (const key of Reflect.ownKeys(object)) {
			if (key === 'constructor') continue;
			const path = key === 'prototype' ? owner : `${owner}.${String(key)}`, isLazy = object === globalThis || object === crypto;
			const member = isLazy ? { value: object[key] } : Object.getOwnPropertyDescriptor(object, key);
			visit(member.value, path);
			for (const kind of ['value', 'get', 'set']) {
				if (typeof member[kind] !== 'function' || member[kind].fileName !== 'prelude') continue;
				wrappers.push([object, key, { [kind]: watch(member[kind], kind === 'value' ? path : `${kind} ${path}`, owner) }]);
			}
		}
	};
	visit(globalThis, 'globalThis');
	visit(Object.getPrototypeOf(Uint8Array), 'TypedArray');
	visit(Object.getPrototypeOf(STORE), 'KVNamespace');
	for (const wrapper of wrappers) Object.defineProperty(...wrapper);
	const { bind } = ClavigerWorker;
	ClavigerWorker.bind = () => ({ STORE, bind: bind.name }); // a second call would replace some wrappers
	for (const { prepare } of rows.values()) await (await prepare(2))();
	return { supplied: wrappers.length, unused: [...unused] };
};

var cclexports = { timeRow, countRow, findUnused, listRows: () => [...rows.values()] };
