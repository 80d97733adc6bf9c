// A worker's request and response, as the argument and the result of its function fetch.

import { fromBase64, toBase64 } from './bytes.js';

interface WorkerRequest { worker: 1; method: string; url: string; headers: [string, string][]; body: string }
interface WorkerResponse { worker?: unknown; status?: unknown; statusText?: unknown; headers?: unknown; body?: unknown }

/** Returns the argument for a request, and the request's signal. */
export async function workerRequest(input: RequestInfo | URL, init?: RequestInit): Promise<[WorkerRequest, AbortSignal]> {
	const request = new Request(typeof input === 'string' ? new URL(input, 'http://localhost') : input, init);
	const body = new Uint8Array(await request.arrayBuffer()), headers = new Headers(request.headers);
	// A browser drops headers such as Cookie from a Request. This one is sealed, and goes to no server that trusts the browser.
	new Headers(init?.headers).forEach((value, name) => { headers.set(name, value); });
	if (body.length > 0) headers.set('content-length', String(body.length));
	else headers.delete('content-length');
	return [{ worker: 1, method: request.method, url: request.url.replace(/#.*/, ''), headers: [...headers], body: toBase64(body) }, request.signal];
}

const isField = (field: unknown): field is [string, string] => Array.isArray(field) && field.length === 2 && field.every((part) => typeof part === 'string');

/** Returns the response in a result, or throws a TypeError. Response alone would fill in or convert what is wrong. */
export function workerResponse(result: unknown): Response {
	const r = result as WorkerResponse | null;
	if (r?.worker !== 1) throw new TypeError("the project is not a worker; its owner must set 'worker: true' in project.yaml");
	const { status, statusText = '', headers = [], body } = r, malformed = "the worker's response is malformed";
	if (typeof status !== 'number' || !Number.isInteger(status) || status < 200 || status > 599) throw new TypeError(`${malformed}: its status must be 200 to 599`);
	if (typeof statusText !== 'string' || !Array.isArray(headers) || !headers.every(isField)) throw new TypeError(`${malformed}: its status text and headers must be strings`);
	try {
		const response = new Response(body === undefined ? null : fromBase64(body), { status, statusText, headers });
		// A browser drops Set-Cookie from a Response.
		return Object.defineProperty(response, 'headers', { value: new Headers(headers) });
	} catch (cause) {
		throw new TypeError(`${malformed}: invalid status text, headers or body`, { cause });
	}
}
