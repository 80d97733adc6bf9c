// The register of cases. A case is a request, and what the worker does with it.
import { env } from 'cloudflare:workers';

export const cases = new Map(), generators = new Map();
export const utf8 = (text) => new TextEncoder().encode(text);
export const hex = (data) => Array.from(ArrayBuffer.isView(data) ? new Uint8Array(data.buffer, data.byteOffset, data.byteLength) : new Uint8Array(data),
	(b) => b.toString(16).padStart(2, '0')).join('');

// show writes a value as one line of ASCII. An error has only its name, because messages differ between runtimes.
export const show = (v) => {
	if (typeof v === 'string') return JSON.stringify(v).replace(/[^ -~]/g, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, '0')}`);
	if (typeof v === 'function') return 'function';
	if (typeof v !== 'object' || v === null) return String(v);
	if (v instanceof Error || v instanceof DOMException) return `!${v.name}`;
	if (v instanceof ArrayBuffer || ArrayBuffer.isView(v)) return `${v.constructor.name}(${hex(v)})`;
	if (typeof v[Symbol.iterator] === 'function') return `[${Array.from(v, show).join()}]`;
	return `{${Object.keys(v).sort().filter((k) => v[k] !== undefined).map((k) => `${k}:${show(v[k])}`).join()}}`;
};
export const attempt = async (f) => { try { return await f(); } catch (e) { return e; } };
export const valueResponse = async (f) => new Response(show(await attempt(f)), { headers: { 'x-value': '1' } });

// response adds a case whose whole response is compared. The request has method, path, headers and body.
export const response = (name, handle, request = {}) => {
	if (cases.has(name)) throw new Error(`two cases are called ${name}`);
	cases.set(name, { request, handle });
};
// value adds a case whose result or exception is compared.
export const value = (name, f, request) => response(name, (...args) => valueResponse(() => f(...args)), request);
export const values = (group, all) => { for (const [name, f] of Object.entries(all)) value(`${group}: ${name}`, f); };
export const each = (name, inputs, f) => { for (const input of inputs) value(`${name} ${show(input)}`, () => f(input)); };

// origin returns a URL of the other server. startOrigin in workerd_test.go explains the query.
export const origin = (query = '', path = '/') => `${env.ORIGIN}${path}${query && '?'}${query}`;
export const streamOf = (...chunks) => new ReadableStream({ pull(c) { if (chunks.length > 0) c.enqueue(chunks.shift()); else c.close(); } });
export const chunksOf = async (stream) => {
	const chunks = [];
	for await (const chunk of stream) chunks.push(chunk);
	return chunks;
};
