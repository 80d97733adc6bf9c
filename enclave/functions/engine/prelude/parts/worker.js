// Workers. Package bundle puts two calls around a worker's code: bind before it, and exports behind it. A request and its response are
// the argument and the result of the function fetch; client/fetch.go has their form.
const { call, joined, envOf, setTimeout } = lib;
const { Request, Response } = lib.part('fetch'), { KVNamespace } = lib.part('namespace');
lib.part('url'); // every request needs it
const WORKER = 66; // as in worker.go
let env;

// bind makes env of pairs of name and value, and of the names of KV namespaces.
const bind = (values, namespaces) => {
	// Libraries look here to learn that variables are in env. Hono's env() would be empty otherwise.
	Object.defineProperty(globalThis, 'navigator', { value: { userAgent: 'Cloudflare-Workers' } });
	return globalThis.env = env = envOf(Object.fromEntries([...values, ...namespaces.map((name) => [name, new KVNamespace(name)])]));
};

// withContext runs a handler, and then all that it has given to waitUntil, because nothing runs after a call.
const withContext = async (handle) => {
	const pending = [];
	const result = await handle({
		waitUntil(work) { pending.push(Promise.resolve(work).catch((e) => console.error('waitUntil:', e))); },
		passThroughOnException() {},
		props: {},
	});
	while (pending.length > 0) await pending.pop();
	return result;
};

const requestOf = (sent) => {
	if (sent?.worker !== 1) throw new TypeError("this project is a worker: call it with client.fetch() or 'claviger fn fetch'");
	// Workers trust headers such as CF-Connecting-IP, because Cloudflare sets them. Here they would come from the caller.
	const headers = (sent.headers ?? []).filter(([name]) => !/^cf-/i.test(name));
	return new Request(sent.url, { method: sent.method, headers, body: sent.body ? call(WORKER, sent.body) : null });
};

// bodyOf reads a body to its end, or until no result can hold it.
const bodyOf = async (response) => {
	const limit = call(WORKER), most = Math.floor(limit / 4) * 3, stream = lib.part('fetch').streamIn(response);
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
	for await (const piece of stream) {
		if (!(piece instanceof Uint8Array)) throw new TypeError('a body has chunks of Uint8Array only');
		check(size += piece.length);
		pieces.push(piece.slice()); // the writer may use its buffer again
	}
	return joined(pieces);
};

// isPlain reports whether a body lacks the coding that its header names. fetch decompresses, and leaves the header.
const isPlain = (body, coding) => /^(x-)?gzip$/i.test(coding) && !(body[0] === 0x1f && body[1] === 0x8b) ||
	/^deflate$/i.test(coding) && !((body[0] & 15) === 8 && (body[0] << 8 | body[1]) % 31 === 0);

const resultOf = async (response, method) => {
	if (!(response instanceof Response) || response.type === 'error') throw new TypeError("the worker's fetch must return a Response");
	const { status, statusText, headers } = response, result = { worker: 1, status, statusText, headers: [...headers] };
	if (method === 'HEAD') return result;
	const body = await bodyOf(response), plain = body.length > 0 && isPlain(body, headers.get('content-encoding'));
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

// exports gives the functions of the project. forTests lets callers run scheduled.
const exports = async (handler, forTests = false) => {
	if (typeof handler?.fetch !== 'function' && typeof handler?.scheduled !== 'function') {
		throw new TypeError('a worker exports an object with the method fetch: export default { fetch(request, env, ctx) { … } }');
	}
	await buildRouter(handler);
	const callable = {
		fetch: (sent) => withContext(async (ctx) => resultOf(await handler.fetch(requestOf(sent), env, ctx), sent.method)),
		scheduled: () => withContext(async (ctx) => {
			if (caller.schedule === null && !forTests) throw new TypeError("only a schedule runs scheduled; try it with 'claviger fn test scheduled'");
			await handler.scheduled({ cron: caller.schedule ?? '', scheduledTime: Date.now(), noRetry() {} }, env, ctx);
		}),
	};
	return Object.fromEntries(Object.entries(callable).filter(([name]) => typeof handler[name] === 'function'));
};

return { ClavigerWorker: { bind, exports } };
