// The worker of TestWorker.
import { env as imported } from 'cloudflare:workers';

const early = imported.GREETING;
const pause = () => new Promise((resolve) => setTimeout(resolve, 1000));
const streamed = (pull) => new Response(new ReadableStream({ pull }));

const routes = {
	env: (_, env) => Response.json([early, env.GREETING, env.TEXT, env.N, env.LIST, env.TOKEN, env === imported]),
	url: (request) => new Response(request.url),
	headers: (request) => Response.json([...request.headers.keys()]),
	echo: (request) => new Response(request.body, {
		status: 418, statusText: 'Tea',
		headers: [['set-cookie', 'a=1, b'], ['set-cookie', 'c=2'], ['x-raw', request.headers.get('x-raw')], ['content-encoding', 'gzip']],
	}),
	forged(request) {
		const { statusText = '', name = 'a', value = 'b' } = Object.fromEntries(new URL(request.url).searchParams);
		return Object.defineProperties(new Response(), { statusText: { value: statusText }, headers: { value: new Map([[name, value]]) } });
	},
	stream() {
		const piece = Uint8Array.of(47);
		return streamed(async (controller) => {
			await pause();
			if (++piece[0] > 50) controller.close(); else controller.enqueue(piece);
		});
	},
	later(_, env, ctx) {
		ctx.waitUntil(Promise.reject(new Error('only logged')));
		ctx.waitUntil(pause().then(() => ctx.waitUntil(pause().then(() => env.A.put('k', 'later')))));
		return new Response('now');
	},
	get: async (_, env) => Response.json([await env.A.get('k'), await env.B.get('k')]),
	async types(_, { A }) {
		await A.put('t', new Response('{"a":1}').body, { metadata: { m: 1 } });
		return Response.json([
			await A.get('t'), await A.get('t', 'json'), (await A.get('t', { type: 'arrayBuffer' })).byteLength, await new Response(await A.get('t', 'stream')).text(),
			await A.getWithMetadata('t', 'json'), (await A.getWithMetadata('none')).value, [...await A.get(['t', 'none'])],
		]);
	},
	async list(_, { A }) {
		for (const [metadata, key] of ['p/0', 'p/1', 'p/é', 'p/😀', 'q'].entries()) await A.put(key, '', { metadata, expirationTtl: 60 });
		await A.delete('p/0');
		const shown = (page) => [page.keys.map((k) => [k.name, k.metadata, Math.abs(k.expiration - Date.now() / 1000 - 60) < 5]), page.list_complete];
		const first = await A.list({ prefix: 'p/', limit: 2 });
		return Response.json([...shown(first), ...shown(await A.list({ prefix: 'p/', cursor: first.cursor }))]);
	},
	async refused(_, { B }) {
		const tries = [B.put('', 'v'), B.put('k'.repeat(513), 'v'), B.put('k', 'v', { metadata: 'm'.repeat(1024) }), B.put('k', 'v', { expiration: 1 }),
			B.put('k', {}), B.get('k', 'blob'), B.put('k', new Uint8Array(2 << 20))];
		return Response.json([...await Promise.all(tries.map((p) => p.catch((e) => e.name))), (await B.list()).keys.length]);
	},
	throw() { throw new Error('changed my mind'); },
	text: () => 'text',
	never: () => new Promise(() => {}),
	pending(_, env, ctx) {
		ctx.waitUntil(new Promise(() => {}));
		return new Response('now');
	},
	stalled: () => streamed(() => {}),
	spin() { for (;;); },
	endless: () => streamed((controller) => controller.enqueue(new Uint8Array(1 << 16))),
	large: () => new Response(new Uint8Array(800_000)),
};

export function named() {}
export default {
	async fetch(request, env, ctx) {
		if (request.method === 'DELETE') await env.A.delete('k');
		return routes[this.helper(request)](request, env, ctx);
	},
	scheduled(controller, env, ctx) { ctx.waitUntil(env.B.put('k', `scheduled${controller.cron}`)); },
	helper: (request) => new URL(request.url).pathname.slice(1),
};
