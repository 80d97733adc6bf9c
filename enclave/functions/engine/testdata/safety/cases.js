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

// outcome returns the name of the error that run throws.
function outcome(run) {
	try { run(); } catch (e) { return e.name; }
	return 'no error';
}

export function bytesOfResizedBuffer() {
	const buffer = new ArrayBuffer(400, { maxByteLength: 1000 }), view = new Uint8Array(buffer, 1).fill(97);
	for (const length of [3, 0, 900]) {
		buffer.resize(1 + length);
		view.fill(98);
		expect(new TextDecoder().decode(view), 'b'.repeat(length));
	}
}

export function clearMapThatHoldsItsIterator() {
	const map = new Map([['cursor', null], ['current', 1], ['last', 2]]);
	map.set('cursor', map.keys());
	map.get('cursor').next();
	map.get('cursor').next();
	map.delete('current');
	map.clear();
	expect(map.size, 0);
	expect([...map.set('new', 41)].join(), 'new,41');
}

export function unregisterFreesAnotherTarget() {
	const registry = new FinalizationRegistry(() => {}), token = {}, kept = {};
	(() => {
		const inner = {};
		registry.register(kept, inner, token);
		registry.register(inner, 'inner');
		registry.register(kept, 'last', token);
	})();
	expect(registry.unregister(token), true);
	expect(registry.unregister(token), false);
}

export function patternReplacedDuringDeletion() {
	const pattern = /a+/g;
	Object.defineProperty(pattern, 'constructor', { get() {
		pattern.lastIndex = { valueOf() { pattern.compile('(b)(b)', 'g'); return 0; } };
		return RegExp;
	} });
	pattern.compile('a', 'g'); // the literal no longer shares the compiled pattern
	expect('aabbc'.replace(pattern, ''), 'aac');
}

export function longSubstringAsKeyAndDescription() {
	const digits = ('0'.repeat(2000) + '41999').slice(0, 2002), index = { [digits]: true };
	expect(parseInt(Symbol(digits).description), 41);
	expect(index['0'.repeat(2000) + '41'], true);
}

// A substring points to its whole text. Together, these texts exceed the memory limit.
export function longSubstringAsKeyFreesItsText() {
	const line = 'x'.repeat(1 << 10);
	for (let i = 0; i < 100; i++) void { [line.repeat(1 << 10).slice(0, 2000)]: true };
}

export function lackOfMemoryForSubstringAsKey() {
	const key = 'x'.repeat(1 << 10).repeat(4 << 10).slice(1), ballast = [];
	try { for (;;) ballast.push(new ArrayBuffer(1 << 20)); } catch { ballast.pop(); }
	expect(outcome(() => ({ [key]: true })), 'InternalError');
	expect(outcome(() => key in {}), 'InternalError');
}

export function appendToFormerKey() {
	const usedAsKey = (...parts) => {
		const key = parts.join('');
		return { [key]: true }[key] && key;
	};
	const longer = usedAsKey('user', '7') + ':';
	expect({ [longer]: 41 }[['user', '7:'].join('')], 41);
}

export function lackOfMemoryInNormalize() {
	const text = 'é'.repeat(1 << 20), ballast = [];
	try { for (;;) ballast.push(new ArrayBuffer(1 << 20)); } catch { ballast.length -= 6; } // room for the input only
	expect(outcome(() => text.normalize('NFD')), 'InternalError');
}

export function closureInParametersOfGenerator() {
	const kept = [];
	abandon(function* (state, _ = kept.push(() => state.n)) { yield; }, { n: 41 });
	collect();
	expect(kept[0](), 41);
}

export function evalInParametersWithoutVariables() {
	const run = new Function('n', 'return [(({} = n += eval("n")) => n)(), (({} = n += eval(...["1"])) => n)()]');
	expect(run(20).join(), '40,41');
}

export function newSuperCall() {
	const compile = (expression) => outcome(() => new Function(`(class extends Object { constructor() { 1, [2, ${expression}]; } })`));
	expect(compile('new super()'), 'SyntaxError');
	expect(compile('super(), new super.constructor(), new (super())()'), 'no error');
}

export function awaitUsingOutsideAsyncFunction() {
	const loop = 'for (await using item of []);';
	expect(outcome(() => new Function(`class C { static { ${loop} } }`)), 'SyntaxError');
	expect(outcome(() => new Function(`async () => { ${loop} }; (async function* () { ${loop} })`)), 'no error');
}

// The compiler numbers a function's variables with 16 bits.
export function tooManyVariables() {
	const names = (prefix, length) => Array.from({ length }, (_, i) => prefix + i).join();
	const compile = (parameters, variables, rest) =>
		outcome(() => new Function(names('p', parameters), `var ${names('v', variables)}; ${rest}`));
	expect(compile(0, 65535, 'return arguments'), 'SyntaxError');
	expect(compile(50, 65500, 'eval("")'), 'SyntaxError');
	expect(compile(0, 65534, ''), 'no error');
}

export function tooManyVariablesAroundEval() {
	const names = (prefix, length) => Array.from({ length }, (_, i) => prefix + i).join();
	const run = new Function(names('p', 100), `return function* () { var ${names('v', 65500)}; eval("p99"); }`)();
	expect(outcome(() => run().next()), 'SyntaxError'); // the frame of a plain function would not fit on the stack
}

// functionsOnStack returns what a stack trace tells about the functions that are running.
function functionsOnStack() {
	Error.prepareStackTrace = (_, sites) => sites.map((site) => site.getFunction());
	const { stack } = new Error();
	Error.prepareStackTrace = undefined;
	return stack.filter((f) => f !== undefined);
}

const functionsAtTopLevel = functionsOnStack();

export async function internalFunctionsInStackTrace() {
	expect(functionsAtTopLevel.map((f) => f.name).join(), 'functionsOnStack');
	async function* resumed() {
		await null;
		yield functionsOnStack();
	}
	expect((await resumed().next()).value.map((f) => f.name).join(), 'functionsOnStack,resumed');
}

export async function asyncGeneratorResumedWhileItYields() {
	const steps = (async function* () {
		yield 'first';
		yield await new Promise((resolve) => setTimeout(resolve, 0, 41));
	})();
	let second;
	Object.defineProperty(Object.prototype, 'then', { configurable: true, get() {
		delete Object.prototype.then;
		second = steps.next();
	} });
	await steps.next();
	expect((await second).value, 41);
}
