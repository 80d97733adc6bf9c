// Bytes and the encodings that the protocol has.

// Bytes in an unshared buffer. TypeScript before 5.7 cannot read the type parameter that says so directly.
export type Bytes = ReturnType<typeof Uint8Array.of>;

const encoder = new TextEncoder();

export const utf8 = (text: string): Bytes => new Uint8Array(encoder.encode(text));

export function concat(...parts: Uint8Array[]): Bytes {
	const all = new Uint8Array(parts.reduce((n, p) => n + p.length, 0));
	let at = 0;
	for (const p of parts) {
		all.set(p, at);
		at += p.length;
	}
	return all;
}

export function equal(a: Uint8Array, b: Uint8Array): boolean {
	return a.length === b.length && a.every((v, i) => v === b[i]);
}

/** Reads the hexadecimal digits of so many bytes. */
export function fromHex(text: string, bytes: number, what: string): Bytes {
	if (text.length !== 2 * bytes || !/^[0-9a-f]*$/.test(text)) throw new TypeError(`${what} must be ${2 * bytes} lower-case hexadecimal digits`);
	return Uint8Array.from({ length: bytes }, (_, i) => parseInt(text.slice(2 * i, 2 * i + 2), 16));
}

export const toHex = (raw: Uint8Array): string => Array.from(raw, (b) => b.toString(16).padStart(2, '0')).join('');

/** Reads an id or a hash. */
export const hash = (text: string, what: string): Bytes => fromHex(text, 32, what);

export function fromBase64(text: unknown): Bytes {
	if (typeof text !== 'string') throw new TypeError('Base64 is missing');
	const binary = atob(text), out = new Uint8Array(binary.length);
	for (let i = 0; i < out.length; i++) out[i] = binary.charCodeAt(i);
	return out;
}

export function toBase64(raw: Uint8Array): string {
	let binary = '';
	for (let i = 0; i < raw.length; i += 8192) binary += String.fromCharCode(...raw.subarray(i, i + 8192));
	return btoa(binary);
}

const size = (n: number): Bytes => Uint8Array.of(n >>> 24, n >>> 16, n >>> 8, n);

/** A label and values, each with its length in front: no two lists share an encoding. */
export function framed(label: string, ...values: Uint8Array[]): Bytes {
	return concat(...[utf8(label), ...values].flatMap((v) => [size(v.length), v]));
}

export async function sha256(raw: Bytes): Promise<Bytes> {
	return new Uint8Array(await crypto.subtle.digest('SHA-256', raw));
}
