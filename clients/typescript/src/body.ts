// What a host answers. It is not trusted, and bounded in what it sends.

import { concat, type Bytes } from './bytes.js';
import { HostError } from './errors.js';

/** Reads a body no further than its bound. */
export async function read({ body, status }: Response, limit: number): Promise<Bytes> {
	const parts: Uint8Array[] = [], reader = body?.getReader();
	for (let size = 0; reader !== undefined;) {
		const { done, value } = await reader.read();
		if (done) break;
		parts.push(value);
		if ((size += value.length) <= limit) continue;
		await reader.cancel();
		throw new HostError('too_large', `the response has more than ${limit} bytes: check the URL`, status);
	}
	return concat(...parts);
}

/** Reads a body as JSON, of which nothing is known. */
export async function readJSON(response: Response, limit: number): Promise<Record<string, unknown>> {
	const value = JSON.parse(new TextDecoder().decode(await read(response, limit))) as unknown;
	if (typeof value !== 'object' || value === null) throw new TypeError('the response is not a JSON object');
	return value as Record<string, unknown>;
}
