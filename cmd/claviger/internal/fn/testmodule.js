// What test files import as 'claviger:test'.

// A worker's tests have the worker's API, also for the modules that they import.
if (IS_WORKER) ClavigerWorker.bind([], []);

// call calls a function of the project as a caller does, sealed and in a transaction of its own.
export async function call(name, ...args) {
	return send(name, args);
}

// callAs is like call, for a caller that project.yaml lists. The function sees that name as caller.name.
export async function callAs(who, name, ...args) {
	return send(withCaller(name, who), args);
}

function withCaller(name, who) {
	if (typeof who !== 'string' || who === '') throw new TypeError('the first argument must be the name of a caller in project.yaml');
	return `${name}@${who}`;
}

async function send(name, args) {
	const { stack } = new Error(); // names the test, which is not to be seen behind an await
	const response = await fetch(FUNCTIONS + encodeURIComponent(name), { method: 'POST', body: JSON.stringify(args) });
	const { value, error, logs } = await response.json();
	for (const { level, text } of logs ?? []) console[level](`${name}: ${text}`);
	if (error === undefined) return value;
	console.info(`${name} failed with ${error.text}`);
	throw Object.assign(new Error(error.message), { name: error.name || 'CallError', code: error.code, stack });
}

// In a message, a code point of a header stands for one byte of its UTF-8.
const codesOf = (bytes) => Array.from(bytes, (b) => String.fromCharCode(b)).join(''), bytesOf = (codes) => Uint8Array.from(codes, (c) => c.charCodeAt(0));
const toWire = (text) => codesOf(new TextEncoder().encode(text)), fromWire = (codes) => new TextDecoder().decode(bytesOf(codes));

// request sends a request to a worker as client.fetch() does, and returns its Response.
export async function request(input, init) {
	return sendRequest('fetch', input, init);
}

// requestAs is like request, for a caller that project.yaml lists.
export async function requestAs(who, input, init) {
	return sendRequest(withCaller('fetch', who), input, init);
}

async function sendRequest(name, input, init) {
	const r = new Request(typeof input === 'string' ? new URL(input, 'http://localhost') : input, init);
	const headers = Array.from(r.headers, (field) => field.map(toWire)), body = btoa(codesOf(await r.bytes()));
	const answer = await call(name, { worker: 1, method: r.method, url: r.url, headers, body });
	if (answer?.worker !== 1) throw new TypeError("the project is not a worker: write 'worker: true' into project.yaml");
	return new Response(answer.body === undefined ? null : bytesOf(atob(answer.body)),
		{ status: answer.status, statusText: fromWire(answer.statusText), headers: answer.headers.map((field) => field.map(fromWire)) });
}

const show = (v) => v instanceof Error ? String(v) : JSON.stringify(v) ?? String(v);

function same(a, b) {
	if (Object.is(a, b)) return true;
	if (typeof a !== 'object' || typeof b !== 'object' || a === null || b === null || Object.getPrototypeOf(a) !== Object.getPrototypeOf(b)) return false;
	if (a instanceof Date) return Object.is(a.getTime(), b.getTime());
	if (a instanceof Map || a instanceof Set) return same([...a], [...b]);
	const names = Object.keys(a);
	return names.length === Object.keys(b).length && names.every((k) => Object.hasOwn(b, k) && same(a[k], b[k]));
}

// equal throws unless two values are the same, members and all.
export function equal(got, want) {
	if (!same(got, want)) throw new Error(`got ${show(got)}, want ${show(want)}`);
}

// ok throws unless the value is true, or anything that passes for it.
export function ok(value, message = `got ${show(value)}`) {
	if (!value) throw new Error(message);
}

// rejects throws unless the promise, or what the function returns, fails with such a message.
export async function rejects(promise, message = '') {
	const { stack } = new Error();
	const fail = (text) => Object.assign(new Error(text), { stack });
	let value;
	try {
		value = await (typeof promise === 'function' ? promise() : promise);
	} catch (e) {
		const text = String(e);
		if (message instanceof RegExp ? message.test(text) : text.includes(message)) return e;
		throw fail(`failed with ${show(text)}, want ${message instanceof RegExp ? message : show(message)}`);
	}
	throw fail(`got ${show(value)}, want a failure`);
}
