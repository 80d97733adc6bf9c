// QuickJS has several representations of strings and arrays. Code that assumes the wrong one gives a wrong result, or reads
// foreign memory. These cases pass equal values to every operator and built-in, in every combination of representations.
// The built-ins are found by reflection, so a new one is covered without a change here.

// A sample makes one value in its plain and in its special representation.
const textSample = (...parts) => ({ plain: () => parts.join(''), special: () => parts.reduce((left, right) => left + right) });
const textSamples = {
	text: textSample('#', 'x'.repeat(520)),
	digits: textSample('1', '2'.repeat(520)),
	'a finite number': textSample('1.', '2'.repeat(520)),
	'a URL with wide characters, in three parts': textSample('https://a.example/世', 'é'.repeat(520), 'x'.repeat(520)),
};
const samples = {
	...textSamples,
	'an array whose length has grown': {
		plain() {
			const sparse = ['b', 'a', , , 'end'];
			delete sparse[4];
			return sparse;
		},
		special: () => Object.assign(['b', 'a'], { length: 5 }),
	},
};

// Everywhere below, v is a function that makes the sample. Each use gets a new value, because QuickJS may convert one that it
// has read.
const argumentLists = [
	(v) => [v()], (v) => [v(), v()], (v) => [v(), 'z'], (v) => ['a', v()], (v) => [[1], null, v()], (v) => [[v(), v()]],
	() => [1, 2], () => [(x) => x],
];

function controllerOf(Stream) {
	let controller;
	new Stream({ start(c) { controller = c; } });
	return controller;
}

// receivers has the instances that 'new' cannot make without arguments, and those that should contain the sample.
const receivers = {
	AbortSignal: (v) => AbortSignal.abort(v()),
	Array: (v) => ['b', v()],
	ArrayBuffer: () => new ArrayBuffer(8),
	BigInt: () => 1n,
	Blob: (v) => new Blob([v()]),
	CompressionStream: () => new CompressionStream('gzip'),
	CustomEvent: (v) => new CustomEvent(v()),
	DataView: () => new DataView(new ArrayBuffer(8)),
	Date: () => new Date(0),
	DecompressionStream: () => new DecompressionStream('gzip'),
	Error: (v) => new Error(v()),
	Event: (v) => new Event(v()),
	File: (v) => new File([], v(), { lastModified: 0 }),
	FinalizationRegistry: () => new FinalizationRegistry(() => {}),
	Function: () => (...args) => args,
	Headers: (v) => new Headers([['a', v()]]),
	Iterator: (v) => [1, v()].values(),
	Map: (v) => new Map([[v(), 1]]),
	Object: (v) => ({ a: 1, [v()]: 2 }),
	Promise: (v) => Promise.resolve(v()),
	ReadableStreamDefaultController: () => controllerOf(ReadableStream),
	ReadableStreamDefaultReader: () => new ReadableStream().getReader(),
	RegExp: () => /x/g,
	Request: (v) => new Request('https://a.example/', { method: 'POST', body: v() }),
	Response: (v) => new Response(v()),
	Set: (v) => new Set([v()]),
	String: () => 'a,b',
	Symbol: (v) => Symbol(v()),
	TransformStreamDefaultController: () => controllerOf(TransformStream),
	TypedArray: () => new Uint8Array(8),
	Uint8Array: () => new Uint8Array(8),
	URL: () => new URL('https://a.example/'),
	URLSearchParams: (v) => new URLSearchParams([[v(), 'z']]),
	WeakRef: (v) => new WeakRef([v()]),
	WritableStreamDefaultController: () => controllerOf(WritableStream),
	WritableStreamDefaultWriter: () => new WritableStream().getWriter(),
};

const arithmetic = ['+', '-', '*', '/', '%', '**', '&', '|', '^', '<<', '>>', '>>>', '&&', '||', '??'];
const relations = ['==', '!=', '===', '!==', '<', '<=', '>', '>=', 'in', 'instanceof'];
const binaryCode = [
	...[...arithmetic, ...relations].map((operator) => `return a ${operator} b`),
	...arithmetic.map((operator) => `let local = a; local ${operator}= b; return local`),
	'return a[b]', 'return a?.[b]', 'return delete Object(a)[b]', 'return a in Object(b)', 'return `${a}${b}`',
	'return { [a]: 1 }[b]', 'const o = {}; o[a] = b; return o', 'const { [a]: x } = { [b]: 1 }; return x',
	'switch (a) { case b: return true; }', 'return Symbol.for(a) === Symbol.for(b)',
];
const unaryCode = [
	...['+', '-', '~', '!', 'typeof ', 'void ', '++', '--'].map((operator) => `return ${operator}a`),
	'return [a++, a]', 'return [a--, a]', 'return a ? 1 : 2', 'return a.length', 'return a[0] + a[400]', 'return `${a}`',
	'return [...a]', 'return { ...a }', 'return Array.of(...a)', 'const [first, ...rest] = a; return [first, rest]',
	'let n = 0; for (const _ of a) n++; return n', 'let n = 0; for (const _ in a) n++; return n',
	'return { [a]() {} }[a].name', 'return (async () => await a)()', 'return [...(function* () { yield* a; })()]', 'throw a',
];
// A binary operator gets the sample on one side, and each of these on the other. They can be equal to it, or nearly so.
const hugeNumber = 10n ** 700n, valueOfDigits = BigInt(textSamples.digits.plain());
const operands = [
	(v) => v(), (v) => [v()], (v) => ({ toString: v }), (v) => `${v()}`.slice(1), (v) => '!' + v(), () => 'z',
	() => 1, () => Infinity, () => 1n, () => hugeNumber, () => valueOfDigits, () => true, () => null, () => undefined,
];

// An operation is a name, and a function that takes v.
function* operatorOperations() {
	for (const code of unaryCode) {
		const f = new Function('a', code);
		yield [code, (v) => f(v())];
	}
	for (const code of binaryCode) {
		const f = new Function('a', 'b', code);
		for (const operand of operands) {
			yield [code, (v) => f(v(), operand(v))];
			yield [code, (v) => f(operand(v), v())];
		}
	}
}

const membersOf = (object) => Reflect.ownKeys(object)
	.filter((key) => key !== 'constructor')
	.map((key) => [String(key), Object.getOwnPropertyDescriptor(object, key)]);

// methodOperations calls the methods and accessors of a prototype. The result includes the receiver, which they may change.
function* methodOperations(owner, prototype, receiver) {
	const invoke = async (f, self, args) => [await Reflect.apply(f, self, args), self];
	for (const [key, { value, get, set }] of membersOf(prototype)) {
		const name = `${owner}.${key}`;
		if (get) yield [`get ${name}`, (v) => invoke(get, receiver(v), [])];
		if (set) yield [`set ${name}`, (v) => invoke(set, receiver(v), [v()])];
		if (typeof value !== 'function') continue;
		for (const args of argumentLists) yield [name, (v) => invoke(value, receiver(v), args(v))];
	}
}

function* classOperations(name, constructor) {
	for (const args of argumentLists) {
		yield [name, (v) => constructor(...args(v))];
		yield [`new ${name}`, (v) => new constructor(...args(v))];
	}
	for (const [key, { value }] of membersOf(constructor)) {
		if (typeof value !== 'function' || key === 'prototype') continue;
		for (const args of argumentLists) yield [`${name}.${key}`, (v) => Reflect.apply(value, constructor, args(v))];
	}
	if (!constructor.prototype) return;
	// Some methods are generic, and the others must refuse the sample as their receiver.
	yield* methodOperations(`${name}.prototype (on the sample)`, constructor.prototype, (v) => v());
	yield* methodOperations(`${name}.prototype`, constructor.prototype, receiverOf(name, constructor));
}

function receiverOf(name, constructor) {
	const receiver = receivers[name] ?? (() => new constructor());
	if (membersOf(constructor.prototype).some(([, member]) => typeof member.value === 'function' || member.set)) {
		try {
			receiver(() => 'a');
		} catch (e) {
			throw new Error(`add an instance of ${name} to receivers: ${e}`);
		}
	}
	return receiver;
}

function* namespaceOperations(name, namespace) {
	for (let object = namespace; object && object !== Object.prototype; object = Object.getPrototypeOf(object)) {
		yield* methodOperations(name, object, () => namespace);
	}
}

// subjects has every global, and the built-ins that are no globals.
const subjects = () => ({
	...Object.fromEntries(Object.getOwnPropertyNames(globalThis).map((name) => [name, () => globalThis[name]])),
	'crypto.subtle': () => crypto.subtle,
	TypedArray: () => Object.getPrototypeOf(Uint8Array),
});

function operationsOf(name) {
	if (name === 'operators') return operatorOperations();
	const subject = subjects()[name]();
	if (typeof subject === 'function') return classOperations(name, subject);
	return Object(subject) === subject && subject !== globalThis ? namespaceOperations(name, subject) : [];
}

function showValue(_, value) {
	if (['number', 'bigint', 'symbol'].includes(typeof value)) return `${typeof value} ${String(value)}`; // JSON lacks NaN and Infinity
	if (typeof value !== 'object' || value === null) return value;
	if (value instanceof RegExp || value instanceof Error) return String(value);
	if (value instanceof ArrayBuffer) return new Uint8Array(value).join();
	if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength).join();
	if (Array.isArray(value)) return value.length < 20 ? { ...value, length: value.length } : value.join(); // with its holes
	return Symbol.iterator in value ? { items: [...value] } : value;
}

// outcomeOf returns the result as text. A promise may never settle, and a timer fires only when nothing else is left to do.
async function outcomeOf(run, v) {
	let timer;
	try {
		let result = run(v);
		if (result instanceof Promise) {
			result = await Promise.race([result, new Promise((resolve) => { timer = setTimeout(resolve, 0, 'pending'); })]);
		}
		return JSON.stringify(result, showValue);
	} catch (e) {
		return String(e);
	} finally {
		clearTimeout(timer);
	}
}

// maker returns a v whose nth value is special if bit n of mask is set. It counts its values.
function maker(sample, mask) {
	const v = () => (mask >> v.count++ & 1 ? sample.special() : sample.plain());
	v.count = 0;
	return v;
}

export const listSubjects = () => ['operators', ...Object.keys(subjects())];

export async function compare(subject) {
	const different = new Set();
	let comparisons = 0;
	for (const [name, run] of operationsOf(subject)) {
		for (const [sampleName, sample] of Object.entries(samples)) {
			const plain = maker(sample, 0), want = await outcomeOf(run, plain);
			for (let mask = 1; mask < 1 << plain.count; mask++) {
				comparisons++;
				if (await outcomeOf(run, maker(sample, mask)) === want) continue;
				const isRepeatable = await outcomeOf(run, maker(sample, 0)) === want; // random numbers and the time are not
				if (isRepeatable) different.add(`${name}, for ${sampleName}`);
			}
		}
	}
	return { comparisons, different: [...different] };
}

// If the engine copied the text of the special samples, they would be flat, and these would exceed its memory limit.
export function checkThatConcatenationsShareText() {
	for (const sample of Object.values(textSamples)) Array.from({ length: 100_000 }, sample.special);
}
