// Converts between the web's Request and Response, and the JSON argument and result of a worker's function "fetch".

import { fromBase64, toBase64 } from './bytes.js';

interface WorkerRequest { worker: 1; method: string; url: string; headers: [string, string][]; body: string }
interface WorkerResponse { worker?: unknown; status?: unknown; statusText?: unknown; headers?: unknown; body?: unknown }

/** Converts the arguments of fetch to the worker's argument. It also returns the request's abort signal. */
export async function workerRequest(input: RequestInfo | URL, init?: RequestInit): Promise<[WorkerRequest, AbortSignal]> {
	const request = new Request(typeof input === 'string' ? new URL(input, 'http://localhost') : input, init);
	const body = new Uint8Array(await request.arrayBuffer());

	// A browser drops headers such as Cookie from a Request, so they are copied from init. That is safe, because the request is encrypted
	// to the worker, and reaches no server that relies on the browser's restrictions.
	const headers = new Headers(request.headers);
	new Headers(init?.headers).forEach((value, name) => { headers.set(name, value); });
	if (body.length > 0) headers.set('content-length', String(body.length));
	else headers.delete('content-length');

	const argument: WorkerRequest = {
		worker: 1,
		method: request.method,
		url: request.url.replace(/#.*/, ''),
		headers: [...headers],
		body: toBase64(body),
	};
	return [argument, request.signal];
}

function isHeader(header: unknown): header is [string, string] {
	return Array.isArray(header) && header.length === 2 && header.every((part) => typeof part === 'string');
}

/**
 * Converts a worker's result to a Response, or throws a TypeError. It validates the fields itself, because the constructor of Response
 * would silently convert invalid values or replace them with defaults.
 */
export function workerResponse(result: unknown): Response {
	const fields = result as WorkerResponse | null;
	if (fields?.worker !== 1) throw new TypeError("the project is not a worker; its owner must set 'worker: true' in project.yaml");

	const { status, statusText = '', headers = [], body } = fields;
	const malformed = "the worker's response is malformed";
	const hasValidStatus = typeof status === 'number' && Number.isInteger(status) && status >= 200 && status <= 599;
	if (!hasValidStatus) throw new TypeError(`${malformed}: its status must be 200 to 599`);
	if (typeof statusText !== 'string' || !Array.isArray(headers) || !headers.every(isHeader)) {
		throw new TypeError(`${malformed}: its status text and headers must be strings`);
	}

	try {
		const response = new Response(body === undefined ? null : fromBase64(body), { status, statusText, headers });
		// A browser drops Set-Cookie from a Response, so the headers are replaced with a complete copy.
		return Object.defineProperty(response, 'headers', { value: new Headers(headers) });
	} catch (cause) {
		throw new TypeError(`${malformed}: invalid status text, headers or body`, { cause });
	}
}
