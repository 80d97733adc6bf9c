// Reads the bodies of HTTP responses. The host is not trusted, so every body has a size limit.

import { concat, type Bytes } from './bytes.js';
import { HostError } from './errors.js';

/** Reads a body, and throws as soon as it exceeds limit bytes. */
export async function readBody({ body, status }: Response, limit: number): Promise<Bytes> {
	const reader = body?.getReader();
	if (reader === undefined) return new Uint8Array();

	const parts: Uint8Array[] = [];
	let size = 0;
	for (;;) {
		const { done, value } = await reader.read();
		if (done) return concat(...parts);
		parts.push(value);
		size += value.length;
		if (size > limit) {
			await reader.cancel();
			throw new HostError('too_large', `the response has more than ${limit} bytes: check the URL`, status);
		}
	}
}

/** Reads a body as a JSON object. The caller must validate its members. */
export async function readJSON(response: Response, limit: number): Promise<Record<string, unknown>> {
	const text = new TextDecoder().decode(await readBody(response, limit));
	const value = JSON.parse(text) as unknown;
	if (typeof value !== 'object' || value === null) throw new TypeError('the response is not a JSON object');
	return value as Record<string, unknown>;
}
