// Deterministic CBOR (RFC 8949, 4.2), as far as the protocol has it. The reader also takes what AWS's documents need.

import { concat, utf8, type Bytes } from './bytes.js';

/** What can be written. A Map has numbers as keys, and is written in their order. */
export type Value = number | boolean | string | Uint8Array | Value[] | Map<number, Value>;

function head(type: number, n: number): Bytes {
	if (!Number.isSafeInteger(n) || n < 0) throw new TypeError('a number must be a non-negative integer'); // it would pass for another one
	if (n < 24) return Uint8Array.of(type << 5 | n);
	if (n < 2 ** 8) return Uint8Array.of(type << 5 | 24, n);
	if (n < 2 ** 16) return Uint8Array.of(type << 5 | 25, n >> 8, n);
	if (n < 2 ** 32) return Uint8Array.of(type << 5 | 26, n >>> 24, n >>> 16, n >>> 8, n);
	const out = new Uint8Array(9);
	out[0] = type << 5 | 27;
	new DataView(out.buffer).setBigUint64(1, BigInt(n));
	return out;
}

export function encode(v: Value): Bytes {
	if (typeof v === 'number') return head(0, v);
	if (typeof v === 'boolean') return Uint8Array.of(v ? 0xf5 : 0xf4);
	if (typeof v === 'string') {
		const raw = utf8(v);
		return concat(head(3, raw.length), raw);
	}
	if (v instanceof Uint8Array) return concat(head(2, v.length), v);
	if (Array.isArray(v)) return concat(head(4, v.length), ...v.map(encode));
	const entries = [...v].sort(([a], [b]) => a - b);
	return concat(head(5, entries.length), ...entries.flatMap(([key, value]) => [encode(key), encode(value)]));
}

/** What can be read from AWS's documents. NaN stands for a float or a simple value, which no known field has. */
export type Item = number | boolean | string | null | Bytes | Item[] | Map<number | string, Item>;

/** Reads one value and nothing behind it. */
export const decode = (raw: Uint8Array): Value => new Reader(raw, false, () => new TypeError('the response is malformed')).readAll() as Value;

/** Is like decode for any CBOR without tags, whose keys are integers or texts. bad makes the error for a reason. */
export const decodeItem = (raw: Uint8Array, bad: (why: string) => Error): Item => new Reader(raw, true, bad).readAll();

const major = { unsigned: 0, negative: 1, bytes: 2, text: 3, array: 4, map: 5, tag: 6, simple: 7 }, indefinite = 31, stop = 0xff;

class Reader {
	#at = 0;

	constructor(readonly raw: Uint8Array, readonly foreign: boolean, readonly bad: (why: string) => Error) {}

	readAll(): Item {
		const item = this.#read(0);
		if (this.#at !== this.raw.length) throw this.bad('it has trailing bytes');
		return item;
	}

	#take(n: number): Bytes {
		if (this.#at + n > this.raw.length) throw this.bad('it is truncated');
		return this.raw.slice(this.#at, this.#at += n);
	}

	#unknown(): Error { return this.bad('it has a value of an unknown type'); }

	#read(depth: number): Item {
		const [first = 0] = this.#take(1), type = first >> 5, low = first & 31;
		if (first === 0xf4 || first === 0xf5) return first === 0xf5;
		if (type === major.tag || !this.foreign && (type === major.negative || type === major.simple || low === indefinite)) throw this.#unknown();
		if (type === major.bytes || type === major.text) return this.#readString(type, low);
		if (type === major.array || type === major.map) return this.#readContainer(type, low, depth);
		const n = this.#readArgument(low);
		if (type !== major.simple) return type === major.unsigned ? n : -1 - n;
		if (first === 0xf7 || first === 0xf8 && n < 32) throw this.#unknown(); // undefined, and a second form of a short value
		return first === 0xf6 ? null : NaN;
	}

	#readArgument(low: number): number {
		if (low > 27) throw this.#unknown();
		return low < 24 ? low : this.#take(2 ** (low - 24)).reduce((n, b) => n * 256 + b, 0);
	}

	/** Consumes the end of a value of indefinite length, if it comes next. */
	#takeStop(): boolean { return this.raw[this.#at] === stop && this.#take(1).length > 0; }

	#readString(type: number, low: number): Bytes | string {
		const chunks = low === indefinite ? [] : [this.#take(this.#readArgument(low))];
		while (low === indefinite && !this.#takeStop()) {
			const [first = 0] = this.#take(1);
			if (first >> 5 !== type) throw this.#unknown();
			chunks.push(this.#take(this.#readArgument(first & 31)));
		}
		if (type === major.bytes) return concat(...chunks);
		try {
			return chunks.map((chunk) => new TextDecoder('utf-8', { fatal: true, ignoreBOM: this.foreign }).decode(chunk)).join('');
		} catch {
			throw this.bad('a text is not in UTF-8');
		}
	}

	/** Every member takes a byte, so the input bounds the loop. */
	#readContainer(type: number, low: number, depth: number): Item {
		if (depth === (this.foreign ? 4 : 8)) throw this.bad('it is nested too deeply');
		const count = low === indefinite ? Infinity : this.#readArgument(low), list: Item[] = [], map = new Map<number | string, Item>();
		for (let i = 0; i < count && !(low === indefinite && this.#takeStop()); i++) {
			if (this.foreign && i === 64) throw this.bad('it is too large, with over 64 members in a list or map');
			const item = this.#read(depth + 1);
			if (type === major.array) list.push(item);
			else if (!Number.isInteger(item) && !(this.foreign && typeof item === 'string')) throw this.#unknown();
			else if (map.has(item as number | string)) throw this.bad('it has a repeated key');
			else map.set(item as number | string, this.#read(depth + 1));
		}
		return type === major.array ? list : map;
	}
}
