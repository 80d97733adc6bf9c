// Requests to the Hono app of integration/typescript/worker_test.go, in Node and in browsers.

import { CallError, Client, type Options } from '../src/index.js';
import { workerResponse } from '../src/worker.js';

/** Returns the malformed results that are not refused. */
function acceptedResults(): unknown[] {
	const heads = [{}, { status: '200' }, { status: 200.5 }, { status: 101 }, { status: 65736 }];
	const rests = [{ statusText: 1 }, { statusText: 'a\nb' }, { headers: { a: 'b' } }, { headers: [['a', 1]] }, { headers: [['a', 'b\nc']] }, { body: 1 }, { body: '!' }];
	return [...heads, ...rests.map((rest) => ({ status: 200, ...rest }))].filter((result) => {
		try {
			workerResponse({ worker: 1, ...result });
			return true;
		} catch (e) {
			return !(e instanceof TypeError && e.message.includes('malformed'));
		}
	});
}

/** Returns what the worker has answered. */
export async function run(options: Options): Promise<unknown[]> {
	const client = new Client(options), headers = { authorization: 'Bearer hunter2', 'content-type': 'image/png' }, body = Uint8Array.of(0, 255, 195);
	const stored = await client.fetch(new Request('https://shop.example/files/raw', { method: 'PUT', headers, body }));
	const file = await client.fetch('/files/raw', { headers });
	const form = new FormData();
	form.set('user', 'adä');
	const login = await client.fetch('/login', { method: 'POST', body: form }), cookies = login.headers.getSetCookie();
	const me = await client.fetch('/me', { headers: { cookie: cookies.map((c) => c.split(';')[0]).join('; ') } });
	const other = new Client({ ...options, deployment: { ...options.deployment, code_hash: '1'.repeat(64) } });
	return [
		stored.status, [...new Uint8Array(await file.arrayBuffer())], login.status, cookies.length, await me.text(), (await client.fetch('/files/raw')).status,
		await other.fetch('/last').catch((e: unknown) => e instanceof CallError && e.code),
		await client.fetch('/last', { signal: AbortSignal.abort('given up') }).catch((e: unknown) => e),
		acceptedResults(),
	];
}
