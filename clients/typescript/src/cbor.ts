// The subset of deterministic CBOR (RFC 8949, section 4.2) that Claviger's protocols use. The decoder also has a mode for AWS's
// attestation documents, which use more of CBOR.

import { concat, uint64, utf8, type Bytes } from './bytes.js';
import { malformedResponse } from './errors.js';

/** A value in Claviger's protocols. The keys of a Map are numbers, and are encoded in ascending order. */
export type Value = number | boolean | string | Uint8Array | Value[] | Map<number, Value>;

/** A value in an AWS document. Floats and unknown simple values are decoded as NaN, because no known field has such a type. */
export type Item = number | boolean | string | null | Bytes | Item[] | Map<number | string, Item>;

/** The major type, which is in the upper three bits of a value's first byte. */
const enum Major { Unsigned, Negative, Bytes, Text, Array, Map, Tag, Simple }

// The lower five bits are the additional information. Up to 23, it is the argument itself. From 24 to 27, the argument follows in
// 1, 2, 4 or 8 bytes. This value stands for an indefinite length.
const indefinite = 31;

/** First bytes of the major type Simple. */
const enum Simple {
	False = 0xf4,
	True = 0xf5,
	Null = 0xf6,
	Undefined = 0xf7,
	InNextByte = 0xf8,
	Break = 0xff,
}

/** Encodes a major type with its argument, in the shortest form. */
function encodeHead(type: Major, n: number): Bytes {
	// Any other number would be encoded as a different one.
	if (!Number.isSafeInteger(n) || n < 0) throw new TypeError('a number must be a non-negative integer');
	const typeBits = type << 5;
	if (n < 24) return Uint8Array.of(typeBits | n);
	if (n < 2 ** 8) return Uint8Array.of(typeBits | 24, n);
	if (n < 2 ** 16) return Uint8Array.of(typeBits | 25, n >> 8, n);
	if (n < 2 ** 32) return Uint8Array.of(typeBits | 26, n >>> 24, n >>> 16, n >>> 8, n);
	return Uint8Array.of(typeBits | 27, ...uint64(n));
}

export function encode(v: Value): Bytes {
	if (typeof v === 'number') return encodeHead(Major.Unsigned, v);
	if (typeof v === 'boolean') return Uint8Array.of(v ? Simple.True : Simple.False);
	if (typeof v === 'string') {
		const raw = utf8(v);
		return concat(encodeHead(Major.Text, raw.length), raw);
	}
	if (v instanceof Uint8Array) return concat(encodeHead(Major.Bytes, v.length), v);
	if (Array.isArray(v)) return concat(encodeHead(Major.Array, v.length), ...v.map(encode));
	const entries = [...v].sort(([a], [b]) => a - b);
	return concat(encodeHead(Major.Map, entries.length), ...entries.flatMap(([key, value]) => [encode(key), encode(value)]));
}

/** Decodes one value of Claviger's protocols, and refuses trailing bytes. */
export const decode = (raw: Uint8Array): Value => new Decoder(raw, false, malformedResponse).readAll() as Value;

/** Works like decode, but accepts any CBOR without tags whose map keys are integers or strings. makeError returns the error for a reason. */
export const decodeItem = (raw: Uint8Array, makeError: (why: string) => Error): Item => new Decoder(raw, true, makeError).readAll();

class Decoder {
	readonly #raw: Uint8Array;
	/** Whether the input is an AWS document, and not a message of Claviger's protocols. */
	readonly #isAWS: boolean;
	readonly #makeError: (why: string) => Error;
	#offset = 0;

	constructor(raw: Uint8Array, isAWS: boolean, makeError: (why: string) => Error) {
		this.#raw = raw;
		this.#isAWS = isAWS;
		this.#makeError = makeError;
	}

	readAll(): Item {
		const item = this.#readItem(0);
		if (this.#offset !== this.#raw.length) throw this.#makeError('it has trailing bytes');
		return item;
	}

	#readBytes(size: number): Bytes {
		const start = this.#offset;
		if (start + size > this.#raw.length) throw this.#makeError('it is truncated');
		this.#offset += size;
		return this.#raw.slice(start, this.#offset);
	}

	#readByte(): number { return this.#readBytes(1)[0] ?? 0; }

	#unknownType(): Error { return this.#makeError('it has a value of an unknown type'); }

	#readItem(depth: number): Item {
		const first = this.#readByte();
		const simple: Simple = first;
		if (simple === Simple.False) return false;
		if (simple === Simple.True) return true;

		const type: Major = first >> 5;
		const info = first & 31;
		const isOnlyForAWS = type === Major.Negative || type === Major.Simple || info === indefinite;
		if (type === Major.Tag || (isOnlyForAWS && !this.#isAWS)) throw this.#unknownType();
		if (type === Major.Bytes || type === Major.Text) return this.#readString(type, info);
		if (type === Major.Array || type === Major.Map) return this.#readContainer(type, info, depth);

		const argument = this.#readArgument(info);
		if (type === Major.Unsigned) return argument;
		if (type === Major.Negative) return -1 - argument;

		// A simple value below 32 must be encoded in the first byte.
		const isOverlong = simple === Simple.InNextByte && argument < 32;
		if (simple === Simple.Undefined || isOverlong) throw this.#unknownType();
		return simple === Simple.Null ? null : NaN;
	}

	#readArgument(info: number): number {
		if (info < 24) return info;
		if (info > 27) throw this.#unknownType();
		return this.#readBytes(2 ** (info - 24)).reduce((n, b) => n * 256 + b, 0);
	}

	/** Consumes the byte that ends a value of indefinite length, and reports whether it was there. */
	#acceptBreak(): boolean {
		if (this.#raw[this.#offset] !== Simple.Break) return false;
		this.#offset++;
		return true;
	}

	/** Reads a byte string or text string. One of indefinite length consists of chunks of the same type. */
	#readString(type: Major, info: number): Bytes | string {
		const chunks: Bytes[] = [];
		if (info === indefinite) {
			while (!this.#acceptBreak()) {
				const first = this.#readByte();
				const chunkType: Major = first >> 5;
				if (chunkType !== type) throw this.#unknownType();
				chunks.push(this.#readBytes(this.#readArgument(first & 31)));
			}
		} else {
			chunks.push(this.#readBytes(this.#readArgument(info)));
		}

		if (type === Major.Bytes) return concat(...chunks);
		try {
			return chunks.map((chunk) => new TextDecoder('utf-8', { fatal: true, ignoreBOM: this.#isAWS }).decode(chunk)).join('');
		} catch {
			throw this.#makeError('a text is not in UTF-8');
		}
	}

	/** Reads an array or a map. Every member consumes at least one byte, so the size of the input bounds the loop. */
	#readContainer(type: Major, info: number, depth: number): Item {
		const maxDepth = this.#isAWS ? 4 : 8;
		if (depth === maxDepth) throw this.#makeError('it is nested too deeply');

		const count = info === indefinite ? Infinity : this.#readArgument(info);
		const list: Item[] = [];
		const map = new Map<number | string, Item>();
		for (let i = 0; i < count; i++) {
			if (info === indefinite && this.#acceptBreak()) break;
			if (this.#isAWS && i === 64) throw this.#makeError('it is too large, with over 64 members in a list or map');
			if (type === Major.Array) list.push(this.#readItem(depth + 1));
			else this.#readEntryInto(map, depth + 1);
		}
		return type === Major.Array ? list : map;
	}

	#readEntryInto(map: Map<Item, Item>, depth: number): void {
		const key = this.#readItem(depth);
		const isValidKey = Number.isInteger(key) || (this.#isAWS && typeof key === 'string');
		if (!isValidKey) throw this.#unknownType();
		if (map.has(key)) throw this.#makeError('it has a repeated key');
		map.set(key, this.#readItem(depth));
	}
}
