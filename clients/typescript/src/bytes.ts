// Helpers for byte strings, and the encodings that the protocols use.

/** A Uint8Array whose buffer is not shared. A type argument would say the same, but TypeScript before 5.7 rejects it on Uint8Array. */
export type Bytes = ReturnType<typeof Uint8Array.of>;

const encoder = new TextEncoder();

export const utf8 = (text: string): Bytes => new Uint8Array(encoder.encode(text));

/** Encodes a string in UTF-8, or copies bytes. */
export const toBytes = (value: string | Uint8Array): Bytes => typeof value === 'string' ? utf8(value) : new Uint8Array(value);

export function concat(...parts: Uint8Array[]): Bytes {
	const result = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
	let offset = 0;
	for (const part of parts) {
		result.set(part, offset);
		offset += part.length;
	}
	return result;
}

export function equal(a: Uint8Array, b: Uint8Array): boolean {
	return a.length === b.length && a.every((v, i) => v === b[i]);
}

export const isZero = (raw: Uint8Array): boolean => raw.every((b) => b === 0);

export const viewOf = (raw: Uint8Array): DataView => new DataView(raw.buffer, raw.byteOffset, raw.length);

/** Decodes an unsigned little-endian number. */
export const littleEndian = (raw: Uint8Array): number => raw.reduceRight((n, b) => n * 256 + b, 0);

/** Encodes a number in four bytes, big endian. */
const uint32 = (n: number): Bytes => Uint8Array.of(n >>> 24, n >>> 16, n >>> 8, n);

/** Encodes a number in eight bytes, big endian. */
export function uint64(n: number): Bytes {
	const result = new Uint8Array(8);
	viewOf(result).setBigUint64(0, BigInt(n));
	return result;
}

/** Decodes lower-case hexadecimal digits of exactly size bytes. The error uses what as the name of the value. */
export function fromHex(text: string, size: number, what: string): Bytes {
	if (text.length !== 2 * size || !/^[0-9a-f]*$/.test(text)) throw new TypeError(`${what} must be ${2 * size} lower-case hexadecimal digits`);
	return Uint8Array.from({ length: size }, (_, i) => parseInt(text.slice(2 * i, 2 * i + 2), 16));
}

export const toHex = (raw: Uint8Array): string => Array.from(raw, (b) => b.toString(16).padStart(2, '0')).join('');

/** Decodes a hash or id of 32 bytes from hexadecimal. */
export const parseHash = (text: string, what: string): Bytes => fromHex(text, 32, what);

export function fromBase64(text: unknown): Bytes {
	if (typeof text !== 'string') throw new TypeError('Base64 is missing');
	const binary = atob(text);
	const result = new Uint8Array(binary.length);
	for (let i = 0; i < result.length; i++) result[i] = binary.charCodeAt(i);
	return result;
}

export function toBase64(raw: Uint8Array): string {
	const chunkSize = 8192; // a function call takes a limited number of arguments
	let binary = '';
	for (let i = 0; i < raw.length; i += chunkSize) binary += String.fromCharCode(...raw.subarray(i, i + chunkSize));
	return btoa(binary);
}

/** Concatenates a label and values, each after its length in four bytes, so that no two lists have the same encoding. */
export function framed(label: string, ...values: Uint8Array[]): Bytes {
	return concat(...[utf8(label), ...values].flatMap((value) => [uint32(value.length), value]));
}

export async function sha256(raw: Bytes): Promise<Bytes> {
	return new Uint8Array(await crypto.subtle.digest('SHA-256', raw));
}
