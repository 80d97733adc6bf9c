// QuickJS has several representations of strings and arrays, and a built-in function that assumes the wrong one reads
// foreign memory. These cases pass equal values in two representations to every built-in function that they can find.
const receivers = [
	() => 'a,b', () => ['b', 'a'], () => /x/g, () => new Map(), () => new Set(['x']), () => new Date(0), () => ({ a: 1 }),
	() => new Uint8Array(8), () => [1, 2].values(), () => new Error('e'), () => 1, () => 1n,
	() => new TextEncoder(), () => new URLSearchParams(), () => new Headers(),
];
const namespaces = [Object, Array, String, Number, BigInt, Symbol, RegExp, Map, JSON, Reflect, Uint8Array, Iterator, URL];
const constructors = [Object, Array, String, Number, RegExp, Set, Map, Date, Error, AggregateError, DOMException, Uint8Array];
const functions = [parseInt, parseFloat, escape, unescape, encodeURI, decodeURI, atob, btoa, structuredClone, BigInt, Symbol, Date.parse];
const operators = ['a < b', 'a <= b', 'a > b', 'a >= b', 'a == b', 'a === b', 'a + b', 'a - b', '!a', 'typeof a',
	'a < 10n ** 700n', '10n ** 700n > a', 'a == BigInt(b)',
	'a[b]', 'a in Object(b)', '[...a]', '({ ...a })', '({ [a]: b })', '`${a}`', 'Array.of(...a)', 'Object(a).length'];

const methodsOf = (object) => Reflect.ownKeys(object)
	.filter((key) => key !== 'constructor' && typeof Object.getOwnPropertyDescriptor(object, key).value === 'function');

// operations yields a name and a function, which takes the value under test and a list of arguments.
function* operations() {
	for (const receiver of receivers) {
		let prototype = Object.getPrototypeOf(receiver());
		if (!Object.hasOwn(prototype, 'constructor') || prototype === Uint8Array.prototype) prototype = Object.getPrototypeOf(prototype);
		for (const key of methodsOf(prototype)) {
			const name = `${prototype.constructor.name}.prototype.${String(key)}`;
			yield [name, (_, args) => receiver()[key](...args)];
			yield [`${name}.call`, (value, args) => [prototype[key].apply(value, args), value]];
		}
	}
	for (const namespace of namespaces) {
		for (const key of methodsOf(namespace)) yield [`${namespace.name}.${String(key)}`, (_, args) => namespace[key](...args)];
	}
	for (const f of constructors) yield [`new ${f.name}`, (_, args) => new f(...args)];
	for (const f of functions) yield [f.name, (_, args) => f(...args)];
	for (const code of operators) {
		const f = new Function('a', 'b', `return ${code}`);
		yield [code, (_, args) => f(...args)];
	}
}

function outcomeOf(run) {
	try {
		return JSON.stringify(run(), (_, v) => {
			if (Array.isArray(v)) return { ...v, length: v.length };
			if (v instanceof Iterator || v instanceof Set || v instanceof Map) return [...v];
			return typeof v === 'bigint' || typeof v === 'symbol' || v instanceof RegExp || v instanceof Error ? String(v) : v;
		});
	} catch (e) {
		return e.name;
	}
}

// Each use gets a new value, because QuickJS may convert one that it has read.
const argumentLists = [(v) => [v()], (v) => [v(), v()], (v) => [v(), 'z'], (v) => ['a', v()], (v) => [[1], null, v()], () => [1, 2], () => [(x) => x]];

function compare(special, plain) {
	const different = new Set();
	let count = 0;
	for (const [name, run] of operations()) {
		for (const args of argumentLists) {
			count++;
			if (outcomeOf(() => run(special(), args(special))) !== outcomeOf(() => run(plain(), args(plain)))) different.add(name);
		}
	}
	if (count < 4000) throw new Error(`only ${count} comparisons`);
	if (different.size > 0) throw new Error(`the representation changes the result of ${[...different].join('; ')}`);
}

const compareConcatenation = (head, tail) => compare(() => head + tail, () => [head, tail].join(''));

export const concatenatedText = () => compareConcatenation('#', 'x'.repeat(520));
export const concatenatedDigits = () => compareConcatenation('1', '2'.repeat(520));

export function arrayWithGrownLength() {
	compare(() => Object.assign(['b', 'a'], { length: 5 }), () => {
		const sparse = ['b', 'a', , , 'end'];
		delete sparse[4];
		return sparse;
	});
}
