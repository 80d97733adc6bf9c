// Workers. Package bundle puts two calls around a worker's code: bind before it, and exports behind it. A request and its response are
// the argument and the result of the function fetch; client/fetch.go has their form.
const { call, joined, envOf, hide, setTimeout } = lib;
const { Headers, Request, Response, streamIn, pieceOf, toWire, appendRaw, rawHeadersOf, knownLengthOf, isEncoded } = lib.part('fetch');
const { KVNamespace } = lib.part('namespace');
const { URL } = lib.part('url');
const WORKER = 66; // as in worker.go
let env;

const scheduler = {
	wait: (ms, options = {}) => new Promise((resolve, reject) => {
		const signal = options?.signal;
		signal?.throwIfAborted();
		const timer = setTimeout(resolve, ms);
		signal?.addEventListener('abort', () => { clearTimeout(timer); reject(signal.reason); });
	}),
};
const classOfOne = (instanceOf) => class { static [Symbol.hasInstance](v) { return v === instanceOf(); } };

// followWorkerd adds what workerd has beyond the standards.
const followWorkerd = () => {
	lib.isWorker = true;
	if (lib.built('subtle')) lib.part('subtle').extendForWorkers();
	hide(Headers.prototype, { getAll(name) {
		if (`${name}`.toLowerCase() !== 'set-cookie') throw new TypeError('getAll is for Set-Cookie; use get for other headers');
		return this.getSetCookie();
	} });
	hide(globalThis, { scheduler, Crypto: classOfOne(() => crypto), SubtleCrypto: classOfOne(() => crypto.subtle) });
	for (const name of ['IdentityTransformStream', 'FixedLengthStream', 'ReadableStreamBYOBReader', 'DigestStream']) {
		const owner = name === 'DigestStream' ? crypto : globalThis;
		Object.defineProperty(owner, name, { get: () => lib.part('workerstream')[name], set: (v) => hide(owner, { [name]: v }), configurable: true });
	}
};

// bind makes env of pairs of name and value, and of the names of KV namespaces.
const bind = (values, namespaces) => {
	followWorkerd();
	// Libraries look here to learn that variables are in env. Hono's env() would be empty otherwise.
	Object.defineProperty(globalThis, 'navigator', { value: { userAgent: 'Cloudflare-Workers' } });
	return globalThis.env = env = envOf(Object.fromEntries([...values, ...namespaces.map((name) => [name, new KVNamespace(name)])]));
};

const pending = [];
const waitUntil = (work) => { pending.push(Promise.resolve(work).catch((e) => console.error('waitUntil:', e))); };

// withContext runs a handler, and then all that it has given to waitUntil, because nothing runs after a call.
const withContext = async (handle) => {
	const result = await handle({ waitUntil, passThroughOnException() {}, props: {} });
	while (pending.length > 0) await pending.pop();
	return result;
};

const requestOf = (sent) => {
	if (sent?.worker !== 1) throw new TypeError("this project is a worker: call it with client.fetch() or 'claviger fn fetch'");
	// HTTP clients send an empty body with these methods.
	const body = sent.body ? call(WORKER, sent.body) : /^(POST|PUT|PATCH)$/.test(sent.method) ? new Uint8Array(0) : null;
	// A worker that passes this request on must pass a redirect back.
	const request = new Request(sent.url, { method: sent.method, body, redirect: 'manual' }), { headers, url } = request;
	// Workers trust headers such as CF-Connecting-IP, because Cloudflare sets them. Here they would come from the caller.
	for (const [name, value] of sent.headers ?? []) if (!/^(cf-|host$|content-length$)/i.test(name)) appendRaw(headers, name, value);
	headers.append('host', url.match(/^https?:\/\/([^/@]*)\//)?.[1] ?? new URL(url).host); // the pattern is faster
	if (body !== null) headers.append('content-length', body.length);
	return request;
};

// bodyOf reads a body to its end, or until no result can hold it.
const bodyOf = async (response) => {
	const limit = call(WORKER), most = Math.floor(limit / 4) * 3, stream = streamIn(response);
	const check = (size) => {
		if (size > most) throw new RangeError(`the response has more than ${most} bytes, which is all that fits limits.result; send it in parts, or raise that limit`);
	};
	if (stream === null) {
		const all = await response.bytes();
		check(all.length);
		return all;
	}
	const pieces = [];
	let size = 0;
	if (response.bodyUsed) throw new TypeError('the body was read already');
	await lib.part('stream').eachChunk(stream, (chunk) => {
		const piece = pieceOf(chunk, true);
		check(size += piece.length);
		pieces.push(piece.slice()); // the writer may use its buffer again
	});
	return joined(pieces);
};

// isPlain reports whether a body lacks the coding that its header names. fetch decompresses, and leaves the header. With gzip and br, a
// worker asks workerd to compress. We do not, because the host would learn the compressed length.
const isPlain = (body, coding) => /^br$/i.test(coding) || /^(x-)?gzip$/i.test(coding) && !(body[0] === 0x1f && body[1] === 0x8b) ||
	/^deflate$/i.test(coding) && !((body[0] & 15) === 8 && (body[0] << 8 | body[1]) % 31 === 0);

const resultOf = async (response, method) => {
	if (!(response instanceof Response) || response.type === 'error') throw new TypeError("the worker's fetch must return a Response");
	const { status, statusText, headers } = response, result = { worker: 1, status, statusText: toWire(statusText), headers: rawHeadersOf(headers) };
	if (method === 'HEAD') {
		const length = knownLengthOf(response);
		if (length > 0 && !headers.has('content-length')) result.headers = [...result.headers, ['content-length', `${length}`]];
		return result;
	}
	const body = await bodyOf(response), plain = body.length > 0 && !isEncoded(response) && isPlain(body, headers.get('content-encoding'));
	result.headers = result.headers.filter(([name]) => name !== 'content-length' && name !== 'transfer-encoding' && !(plain && name === 'content-encoding'));
	if (body.length > 0) result.body = call(WORKER, body);
	return result;
};

// buildRouter makes a Hono app build its router now, and not in every call. No handler runs. The timer lets all other work end first,
// because a router that is built takes no more routes.
const buildRouter = async (app) => {
	if (!Array.isArray(app.routes) || typeof app.router?.match !== 'function' || typeof app.request !== 'function') return;
	await new Promise((resolve) => setTimeout(resolve));
	app.router.match('GET', '/');
};

class WorkerEntrypoint {
	constructor(ctx, env) { Object.assign(this, { ctx, env }); }
}

// exports gives the functions of the project. forTests lets callers run scheduled.
const exports = async (exported, forTests = false) => {
	const isClass = exported?.prototype instanceof WorkerEntrypoint, handler = isClass ? exported.prototype : exported;
	const run = (name, event, ctx) => isClass ? new exported(ctx, env)[name](event) : handler[name](event, env, ctx);
	if (typeof handler?.fetch !== 'function' && typeof handler?.scheduled !== 'function') {
		throw new TypeError('a worker exports an object with the method fetch: export default { fetch(request, env, ctx) { … } }');
	}
	await buildRouter(handler);
	const callable = {
		fetch: (sent) => withContext(async (ctx) => resultOf(await run('fetch', requestOf(sent), ctx), sent.method)),
		scheduled: () => withContext(async (ctx) => {
			if (caller.schedule === null && !forTests) throw new TypeError("only a schedule runs scheduled; try it with 'claviger fn test scheduled'");
			await run('scheduled', { cron: caller.schedule ?? '', scheduledTime: Date.now(), noRetry() {} }, ctx);
		}),
	};
	return Object.fromEntries(Object.entries(callable).filter(([name]) => typeof handler[name] === 'function'));
};

return { ClavigerWorker: { bind, exports, waitUntil, WorkerEntrypoint } };
