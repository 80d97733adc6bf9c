// Ordinary operations for TestFailedAllocations, which makes each of their allocations fail in turn.
// An operation uses fresh objects and strings, because a reference that is released twice shows only if it was the last.
const text = (n = 1) => 'näme €' + n;
const long = () => text().repeat(100) + text(2).repeat(100); // the engine keeps this as a rope
const record = (n = 1) => ({ id: n, name: text(n), tags: [text(n), { n }] });
const records = () => [3, 1, 2].map(record);

const operations = {
	promise: () => new Promise((resolve) => resolve(record())).then((r) => [r]).finally(() => {}),
	thenable: () => Promise.resolve({ then(resolve) { resolve(record()); } }),
	withResolvers: () => Object.keys(Promise.withResolvers()),
	promiseTry: () => Promise.try(record, 2),
	promiseAll: () => Promise.all([record(), Promise.resolve(record())]),
	promiseAllSettled: () => Promise.allSettled([record(), Promise.reject(record())]),
	promiseAny: () => Promise.any([Promise.reject(record())]).catch((e) => e.errors),
	promiseRace: () => Promise.race([record(), new Promise(() => {})]),
	asyncFunction: async () => {
		const r = record();
		const read = async () => [await r, r];
		return await read();
	},
	asyncGenerator: async () => {
		async function* all() { try { yield record(); yield* records(); } finally { await record(); } }
		for await (const r of all()) if (r.id === 3) break;
		return all().return(record());
	},
	leftLoops: async () => {
		async function* all() { try { yield record(); } finally { throw record(); } }
		function* rejections() { try { yield Promise.reject(record()); } finally { record(); } }
		try { for await (const r of all()) throw r; } catch { /* the body's exception */ }
		try { for await (const r of rejections()); } catch { /* the element's rejection */ }
		for await (const r of records()) return r;
	},
	spreadString: () => ({ ...text() }),
	substringAsKey: () => ({ [text().repeat(200).slice(1)]: record() }),
	generator: () => {
		function* all(r) { yield () => r; yield* records(); }
		return [...all(record())];
	},
	fromAsync: () => Array.fromAsync(records()),
	callSites: () => {
		Error.prepareStackTrace = (_, sites) => sites.map((site) => site.getFunctionName());
		try {
			return [1].map(function inner() { return new Error(text()).stack; });
		} finally {
			Error.prepareStackTrace = undefined;
		}
	},
	errors: () => {
		try { record().missing.field; } catch (cause) { return new AggregateError([cause], text(), { cause }).stack; }
	},
	thrown: () => {
		try { throw new TypeError(text()); } catch (e) { Error.captureStackTrace(e); return String(e); }
	},
	compilePattern: () => new RegExp('(?<word>[a-zä]+|\\d{2,3}|x)(?<=e)(?!y)|\\p{Lu}|' + text(), 'iu').test(text()),
	matchPattern: () => [/(?<a>n.)(?<b>m|x)+/d.exec(text()), [...text().matchAll(/\w/g)], text().split(/(m)/)],
	replacePattern: () => [text().replace(/(?<a>\w)/g, '$<a>$1'), text().replace(/\w/g, (m) => m + m), text().replace(/m/g, '')],
	parseJSON: () => JSON.parse(`{"a":[1,2.5,"${text()}",{"b":null}],"${text(2)}":{}}`),
	reviveJSON: () => JSON.parse(`{"a":[1,"${text()}",{"b":null}]}`, (_, value) => value),
	writeJSON: () => [JSON.stringify(records(), null, 1), JSON.stringify(record(), ['name'], long())],
	ropes: () => {
		let s = long();
		for (let i = 0; i < 70; i++) s = s + 'x'.repeat(600);
		return [s.indexOf('y'), long() < long(), { [long()]: 1 }, RegExp.escape(long())];
	},
	strings: () => [text().toUpperCase().padEnd(20).split(' '), text().normalize('NFD'), text().replaceAll('m', '$&$&'), `${text()}${1.5}`],
	encodings: () => [decodeURIComponent(encodeURIComponent(text())), atob(btoa('a' + 1)), Uint8Array.fromHex('00ff').toBase64()],
	arrays: () => [records().concat(records()).slice(1).filter(Boolean).flatMap((r) => r.tags).join(), Array.from(records().entries())],
	changeArrays: () => {
		const a = records();
		a.push(record(), record());
		a.unshift(record(), record(), record());
		a.splice(1, 1, record(), record());
		a[30] = record();
		a.length = 4;
		return a;
	},
	copyArrays: () => [records().toReversed(), records().with(1, record()), records().toSpliced(1, 1, record())],
	sort: () => [records().sort((a, b) => a.id - b.id), records().toSorted()],
	objects: () => {
		const { id, ...rest } = { ...record(), [text()]: record(), get x() { return id; } };
		for (const key in rest) rest[key + 2] = record();
		delete rest.name;
		return [Object.fromEntries(Object.entries(rest)), Object.getOwnPropertyDescriptors(Object.freeze(rest))];
	},
	manyProperties: () => {
		const o = {};
		for (let i = 0; i < 20; i++) o[text(i)] = [];
		for (let i = 0; i < 18; i++) delete o[text(i)];
		return Object.assign({}, o);
	},
	groups: () => [Object.groupBy(records(), (r) => r.name), Map.groupBy(records(), (r) => r.tags)],
	maps: () => [...new Map(records().map((r) => [r.name, r])).set(record(), record())],
	sets: () => {
		const set = () => new Set(records());
		return [...set().union(set()).symmetricDifference(set()).difference(set()).intersection(set())];
	},
	weak: () => {
		const key = record();
		new FinalizationRegistry(() => {}).register(key, record(), record());
		return [new WeakMap([[key, record()]]), new WeakSet([key]), new WeakRef(key).deref()];
	},
	iterators: () => Iterator.from(records()).map((r) => r.tags).flatMap((t) => t).drop(1).take(3).toArray(),
	classes: () => {
		class A { #r = record(); static all = records(); get r() { return this.#read(); } #read() { return this.#r; } }
		return new (class extends A { constructor(...args) { super(...args); this.args = args; } })(record()).r;
	},
	functions: () => (function (a) { return [arguments, () => a]; }).bind(record(), record()).apply(null, records()),
	proxies: () => ({ ...new Proxy(record(), { ownKeys: Reflect.ownKeys, get: Reflect.get }), ...Proxy.revocable({}, {}) }),
	typedArrays: () => {
		const a = Float64Array.from([3, 1, 2]).map((x) => x + 1).sort((x, y) => x - y);
		return [a.subarray(1).slice().join(), new DataView(a.buffer.transfer(64)), new Uint8Array(new Set([1, 2]))];
	},
	numbers: () => [(BigInt('123456789012345678901234567890') ** 3n / 7n << 70n).toString(), (0.1).toFixed(20), Symbol(text()).toString()],
	dates: () => new Date('2024-02-29T12:00:00Z').toISOString(),
	disposal: async () => {
		const stack = new DisposableStack(), later = new AsyncDisposableStack();
		stack.adopt(record(), () => {});
		later.use(stack.move());
		later.defer(async () => record());
		await later.disposeAsync();
	},
	compile: () => new Function('a', 'class B { #c = /d/; } for (const { id = 1 } of a) try { return () => `${id}`; } finally { a = B; }')(records())(),
};

// These run in the prelude and the host.
Object.assign(operations, {
	store: async () => [await kv.put(text(), JSON.stringify(record())), await kv.get(text(), 'json'), await kv.list('')],
	clone: () => structuredClone({ map: new Map([[1, record()]]), bytes: new TextEncoder().encode(text()) }),
	timer: () => new Promise((resolve) => setTimeout(resolve, 1, record())),
	log: () => console.log(record()),
});

export const names = () => Object.keys(operations);

// The test's host starts the failures at the first kv.get, and ends them at the second.
export async function run(name) {
	let outcome = 'done';
	await kv.get('start');
	try {
		await operations[name]();
	} catch (e) {
		outcome = e;
	}
	await kv.get('end');
	// Push all blocks through the quarantine, and make the collector visit all objects.
	for (let i = 0; i < 20; i++) record();
	return String(outcome);
}
