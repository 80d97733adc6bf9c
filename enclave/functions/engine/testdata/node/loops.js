// How loops close their iterators: each kind of loop, left in each way, over each kind of iterator.
const fail = (message) => { throw new Error(message); };
const rejected = async (message) => { await null; fail(message); };

// Each source has two elements. It logs what is done to it.
const manual = (log, methods, key = Symbol.asyncIterator) => {
	let n = 0;
	const step = () => (log('next'), { done: n++ >= 2, get value() { log('value'); return n; } });
	return { [key]: () => Object.defineProperties({ next: key === Symbol.iterator ? step : async () => step() }, Object.getOwnPropertyDescriptors(methods)) };
};
const closedBy = (close, key) => (log) => manual(log, { return(...args) { log(`return ${args.length}`); return close(log); } }, key);
const failingWith = (next) => (log) => manual(log, { next, return() { log('return'); return {}; } });
const asyncSources = {
	'slow return': closedBy(async (log) => { await null; await null; log('returned'); return {}; }),
	'plain return': closedBy(() => ({})),
	'thenable return': closedBy((log) => ({ then(resolve) { log('then'); resolve({}); } })),
	'rejected return': closedBy(() => rejected('return')),
	'throwing return': closedBy(() => fail('return')),
	'return of a number': closedBy(() => 1),
	'return of a promised number': closedBy(async () => 1),
	'no return': (log) => manual(log, {}),
	'null as return': (log) => manual(log, { return: null }),
	'uncallable return': (log) => manual(log, { return: 1 }),
	'throwing getter of return': (log) => manual(log, { get return() { return fail('getter'); } }),
	'throwing next': failingWith(() => fail('next')),
	'rejected next': failingWith(() => rejected('next')),
	'next of a number': failingWith(async () => 1),
	'throwing done': failingWith(() => ({ get done() { return fail('done'); } })),
	'throwing value': failingWith(() => ({ get value() { return fail('value'); } })),
	'async generator': async function* (log) { try { yield 1; yield 2; } finally { await null; log('clean'); } },
	'failing async generator': async function* () { try { yield 1; yield 2; } finally { await rejected('clean-up'); } },
	'delegating generator': async function* (log) { try { yield* asyncSources['failing async generator'](); } finally { log('clean'); } },
	'looping generator': async function* (log) { for await (const x of asyncSources['async generator'](log)) yield x; },
};
const syncSources = {
	'generator': function* (log) { try { yield 1; yield Promise.resolve(2); } finally { log('clean'); } },
	'failing generator': function* () { try { yield 1; yield 2; } finally { fail('clean-up'); } },
	'synchronous return': closedBy((log) => ({ get then() { log('then'); } }), Symbol.iterator),
	'synchronous return of a number': closedBy(() => 1, Symbol.iterator),
};

// FOR stands for the loop's keywords, and "it" makes the source.
const statements = {
	end: 'FOR (const x of it()) log("body");',
	continue: 'FOR (const x of it()) { continue; }',
	break: 'FOR (const x of it()) break;',
	return: 'FOR (const x of it()) return "result";',
	'bare return': 'FOR (var x of it()) return;',
	throw: 'FOR (const x of it()) fail("body");',
	rejection: 'FOR (const x of it()) await rejected("body");',
	binding: 'FOR (const { a = fail("binding") } of it());',
	'outer break': 'a: { FOR (const x of it()) FOR (const y of it()) break a; log("skipped"); }',
	'outer continue': 'a: FOR (const x of it()) FOR (const y of it()) continue a;',
	'mixed loops': 'a: for (const k in { k: 1 }) for (const x of [1]) FOR (const y of it()) for (const z of [1]) switch (z) { case 1: break a; }',
	'nested return': 'FOR (const x of it()) FOR (const y of it()) return "result";',
	'nested throw': 'FOR (const x of it()) FOR (const y of it()) fail("body");',
	finally: 'try { FOR (const x of it()) try { return "result"; } finally { log("inner"); } } finally { log("outer"); }',
	'break in finally': 'FOR (const x of it()) try { fail("body"); } finally { break; }',
	'caught outside': 'try { FOR (const x of it()) try { break; } catch { log("inner"); } } catch (e) { log(e.name); }',
	'in finally': 'try { return "result"; } finally { FOR (const x of it()) break; }',
	closures: 'const f = []; FOR (let x of it()) { f.push(() => typeof x); if (f.length > 1) break; } log(f.map((g) => g()));',
};
const generatorStatements = {
	yield: 'FOR (const x of it()) log([1, yield 1]);',
	'yield in the iterable': 'try { FOR (const x of (yield 1, it())); } finally { log("outer"); }',
	'yield in the binding': 'try { FOR (const { a = yield 1 } of it()); } finally { log("outer"); }',
	'first of several yields in the binding': 'FOR (const x of it()) FOR (const { a = yield 1, b: [c = yield 2] = [] } of it());',
	'last of several yields in the binding': 'FOR (const { a = 0 && (yield 1), b: [c = yield 2] = [] } of it());',
	'yield in the target': 'FOR (({})[yield 1] of it());',
	'yield in the binding of for-in': 'FOR (const x of it()) for (var { a = yield 1, b = yield 2 } in (0 && (yield 3), { k: 1 }));',
	'yield in the body of for-in': 'FOR (const x of it()) for (const { a = 0 && (yield 1) } in { k: 1 }) yield 2;',
};

// trace gives the log and the outcome, with the number of turns of the microtask queue that each entry took.
const trace = async (run) => {
	const entries = [];
	let turn = 0, over = false;
	(async () => { while (!over && turn < 500) { await null; turn++; } })();
	const log = (entry) => { entries.push(`${entry}@${turn}`); };
	await run(log).then((v) => log(show(v)), (e) => log(e.name === 'Error' ? `!${e.message}` : `!${e.name}`));
	over = true;
	return entries.join();
};
const AsyncFunction = (async () => {}).constructor;
const containers = {
	function: (body) => new AsyncFunction('it', 'log', 'fail', 'rejected', body),
	generator: (body) => {
		const make = (0, eval)(`(async function* (it, log, fail, rejected) { ${body} })`);
		return async (...args) => { const g = make(...args); return [await g.next(), await g.return('closed')]; };
	},
};
const loops = { 'for await': { ...asyncSources, ...syncSources }, for: syncSources };
for (const [container, compile] of Object.entries(containers)) {
	for (const [loop, sources] of Object.entries(loops)) {
		for (const [name, text] of Object.entries({ ...statements, ...container === 'generator' && generatorStatements })) {
			const f = compile(`${text.replaceAll('FOR', loop)} log("after");`);
			for (const [kind, source] of Object.entries(sources)) {
				later(`${container}, ${loop}, ${name}, ${kind}`, () => trace((log) => f(() => source(log), log, fail, rejected)));
			}
		}
	}
}

// The same in a synchronous generator, which is ended at its first yield, at its second, and so on.
for (const [name, text] of Object.entries({ ...generatorStatements, delegation: 'FOR (const { a = yield* it() } of it());' })) {
	const make = (0, eval)(`(function* (it, log) { ${text.replaceAll('FOR', 'for')} log("after"); })`);
	each(`synchronous generator, ${name}`, (steps) => {
		const entries = [], log = (entry) => { entries.push(entry); };
		const g = make(() => syncSources['synchronous return'](log), log);
		for (let i = 0; i < steps; i++) log(g.next().value);
		return [g.return('closed'), entries];
	}, [1, 2, 3]);
}
