// Cases for TestMemorySafety. Each export throws, or traps, if the engine has the memory error that it names.
function expect(got, want) {
	if (got !== want) throw new Error(`got ${String(got).slice(0, 200)}, want ${String(want).slice(0, 200)}`);
}

// collect makes enough cyclic garbage for a collection, and reuses the memory that this has freed.
function collect() {
	for (let i = 0; i < 12; i++) {
		const garbage = { bytes: new ArrayBuffer(1 << 20), small: Array.from({ length: 20 }, () => ({ n: -1 })) };
		garbage.self = garbage;
	}
}

export function pushAfterLengthHasGrown() {
	const row = ['a'];
	row.length = 4;
	row.push('end');
	expect(JSON.stringify(Object.entries(row)), '[["0","a"],["4","end"]]');
	const sized = new Array(4);
	expect(sized.push(1, 2), 6);
	expect(Object.keys(sized).join(), '4,5');
}

export function closureOverAsyncFunction() {
	let read;
	(async () => {
		const state = { n: 41 }, never = new Promise(() => {});
		read = () => state.n;
		await never;
	})();
	collect();
	expect(read(), 41);
}

// abandon starts a generator that only a cycle refers to.
function abandon(run, ...args) {
	const job = { run };
	job.steps = job.run(...args);
	job.steps.next();
}

export function closureOverGenerator() {
	let read;
	abandon(function* () { const state = { n: 41 }; read = () => state.n; yield; });
	collect();
	expect(read(), 41);
}

export async function closureOverAsyncGenerator() {
	let read;
	abandon(async function* () { const state = { n: 41 }; read = () => state.n; yield; });
	for (let i = 0; i < 5; i++) await null;
	collect();
	expect(read(), 41);
}

export function argumentsOfGenerator() {
	const kept = [];
	abandon(new Function('kept', 'return function* (state) { kept.push(arguments); yield; }')(kept), { n: 41 });
	collect();
	expect(kept[0][0].n, 41);
}

// The correction for closures must not keep a function whose closures are gone. Together, these exceed the memory limit.
export function abandonedFunctionsAreCollected() {
	for (let i = 0; i < 100; i++) {
		(async () => {
			const bytes = new Uint8Array(1 << 20), never = new Promise(() => {});
			[0].map((at) => bytes[at]);
			await never;
		})();
	}
}

export function collectionDuringDisposal() {
	const stack = new DisposableStack(), kept = { n: 41 };
	let sum = 0;
	stack.defer(collect);
	stack.adopt(kept, () => {});
	for (let i = 0; i < 20; i++) stack.adopt({ i }, (resource) => { sum += resource.i; });
	stack.dispose();
	collect();
	expect(sum + kept.n, 231);
}

export function escapeConcatenation() {
	const word = 'x'.repeat(20000);
	expect(RegExp.escape('.' + word), '\\.' + word);
}

export function indentWithConcatenation() {
	expect(JSON.stringify([1], null, '#' + 'x'.repeat(600)), '[\n#xxxxxxxxx1\n]');
}

export function weakMapWhoseValuesAreKeys() {
	const first = Symbol();
	(() => {
		const map = new WeakMap();
		for (let key = first, i = 0; i < 50; key = map.get(key), i++) map.set(key, Symbol());
		const own = Symbol();
		map.set(own, own);
	})();
	collect();
	expect(new WeakMap([[first, 41]]).get(first), 41);
}

export function hugeLengthFromOwnKeys() {
	for (const length of [2 ** 29, 2 ** 29 + 1, 2 ** 31 + 2, 2 ** 32 - 1]) {
		let outcome = 'no error';
		try {
			Reflect.ownKeys(new Proxy({}, { ownKeys: () => ({ ...['a', 'b', 'c', 'd', 'e', 'f'], length }) }));
		} catch (e) {
			outcome = e.message;
		}
		expect(outcome, 'out of memory');
	}
}

export function disposalCallbackWithoutArgument() {
	const stack = new AsyncDisposableStack(), callbacks = [], { then } = Promise.prototype;
	stack.use(null);
	stack.use(null);
	Promise.prototype.then = function (_, onRejected) { callbacks.push(onRejected); return this; };
	stack.disposeAsync();
	Promise.prototype.then = then;
	let thrown = 'nothing';
	try {
		Math.max(41, 42); // leaves values on the stack
		callbacks[0]();
	} catch (e) {
		thrown = e;
	}
	expect(thrown, undefined);
}

export function lackOfMemoryCanBeCaught() {
	const exhaust = () => {
		try { new ArrayBuffer(1 << 30); } catch (e) { return e.message; }
	};
	// Every way out of a critical section must end it.
	for (const code of ['1', '(', 'throw 1', '/a/', '/(/', 'new RegExp("(")', 'Promise.withResolvers()']) {
		try { (0, eval)(code); } catch { /* some of them fail */ }
		expect(exhaust(), 'out of memory');
	}
	expect(eval('exhaust()'), 'out of memory');
}
