// Cases for TestGroupBy. Each export throws if Map.groupBy or Object.groupBy differs from GroupBy in ECMA-262.
function expect(got, want) {
	if (!Object.is(got, want)) throw new Error(`got ${String(got)}, want ${String(want)}`);
}

const both = (check) => () => { check(Map.groupBy); check(Object.groupBy); };
const listsOf = (groups) => JSON.stringify(groups instanceof Map ? [...groups.values()] : Object.values(groups));
const fail = () => { throw 'failed'; };

function thrownBy(f) {
	try { f(); } catch (e) { return e.name ?? e; }
	return 'nothing';
}

// source returns an iterator over 1 and 2 that counts how often it is closed.
function source(changes) {
	let n = 0;
	return { closed: 0, [Symbol.iterator]() { return this; }, next: () => ({ value: ++n, done: n > 2 }),
		return() { this.closed++; return {}; }, ...changes };
}

export const callbackGetsNoThis = both((groupBy) => {
	const seen = [];
	groupBy('ab', function (...args) { seen.push([typeof this, ...args]); });
	expect(JSON.stringify(seen), '[["undefined","a",0],["undefined","b",1]]');
});

export const failedCallbackClosesTheIterator = both((groupBy) => {
	for (const items of [source(), source({ return() { this.closed++; throw 'the second error'; } })]) {
		expect(thrownBy(() => groupBy(items, fail)), 'failed');
		expect(items.closed, 1);
	}
});

export function failedConversionClosesTheIterator() {
	const items = source();
	expect(thrownBy(() => Object.groupBy(items, () => ({ toString: fail }))), 'failed');
	expect(items.closed, 1);
}

export const otherEndsDoNotCloseTheIterator = both((groupBy) => {
	for (const [changes, want] of [[{}, 'nothing'], [{ next: fail }, 'failed'], [{ next: () => 1 }, 'TypeError'],
		[{ next: () => ({ get done() { fail(); } }) }, 'failed'], [{ next: () => ({ get value() { fail(); } }) }, 'failed']]) {
		const items = source(changes);
		expect(thrownBy(() => groupBy(items, String)), want);
		expect(items.closed, 0);
	}
});

export function keyIsConvertedOnce() {
	const names = ['a', 'b', 'a'], key = { toString: () => names.shift() };
	expect(JSON.stringify(Object.groupBy([1, 2, 3], () => key)), '{"a":[1,3],"b":[2]}');
}

export const inheritedSetterGetsNoItem = both((groupBy) => {
	for (const proto of [Array.prototype, Object.prototype]) {
		Object.defineProperty(proto, 1, { set() {}, configurable: true });
		const groups = groupBy([1, 2, 3], () => 'all');
		delete proto[1];
		expect(listsOf(groups), '[[1,2,3]]');
	}
});

export const changedBuiltinsAreNotCalled = both((groupBy) => {
	const methods = [[Map.prototype, 'get'], [Map.prototype, 'set'], [Map.prototype, 'forEach'], [Array.prototype, 'push'],
		[Array.prototype, Symbol.iterator], [Object, 'setPrototypeOf'], [globalThis, 'Map']]
		.map(([owner, name]) => ({ owner, name, original: owner[name] }));
	methods.forEach((m) => { m.owner[m.name] = fail; });
	const groups = groupBy('aba', String);
	methods.forEach((m) => { m.owner[m.name] = m.original; });
	expect(listsOf(groups), '[["a","a"],["b"]]');
});

export function keysOfAMap() {
	const groups = Map.groupBy([-0, 0, NaN, 0 / 0, '0', 0n, undefined, null, {}, {}], (x) => x);
	expect(groups.keys().next().value, 0);
	expect([...groups.values()].map((list) => list.length).join(), '2,2,1,1,1,1,1,1');
}

export function keysOfAnObject() {
	const groups = Object.groupBy(['__proto__', 'toString', Symbol.iterator, 1, '1', -0, null], (x) => x);
	expect(Reflect.ownKeys(groups).map(String).join(), '0,1,__proto__,toString,null,Symbol(Symbol.iterator)');
	expect(Reflect.ownKeys(groups).map((key) => groups[key].flat().length).join(), '1,2,1,1,1,1');
}

export function prototypesOfTheResult() {
	const map = (class extends Map {}).groupBy('a', String), object = (class extends Object {}).groupBy('a', String);
	expect(Object.getPrototypeOf(map), Map.prototype);
	expect(Object.getPrototypeOf(object), null);
	for (const list of [map.get('a'), object.a]) expect(Object.getPrototypeOf(list), Array.prototype);
}

export const acceptedArguments = both((groupBy) => {
	expect(listsOf(groupBy('a\u{1f600}', (c) => c.length)), '[["a"],["\u{1f600}"]]');
	expect(listsOf(groupBy([, 'a'], String)), '[[null],["a"]]');
	for (const items of [undefined, null, 1, true, { length: 0 }]) expect(thrownBy(() => groupBy(items, String)), 'TypeError');
	for (const callback of [undefined, null, {}]) expect(thrownBy(() => groupBy(source({ [Symbol.iterator]: fail }), callback)), 'TypeError');
	expect(thrownBy(() => new groupBy([], String)), 'TypeError');
	expect(`${groupBy.name} ${groupBy.length}`, 'groupBy 2');
});
