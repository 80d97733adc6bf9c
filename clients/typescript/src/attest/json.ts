// Strict JSON: what is signed has one meaning. JSON.parse lets the last of repeated keys win, and forgets how a value was written.

import { fromHex, type Bytes } from '../bytes.js';
import { instant } from './der.js';
import { Fault } from './errors.js';

/** A number that is no whole one without sign is NaN: no document has another. */
export type Json = string | number | boolean | null | Json[] | JsonObject;

const most = { depth: 16, values: 1 << 14, keys: 64 };

/** Reads one object and nothing else. what names it in errors. */
export function parseJson(raw: Bytes, what: string): JsonObject {
	let text: string;
	try {
		text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(raw);
	} catch {
		throw new Fault('malformed', `${what} is malformed: it is not in UTF-8`);
	}
	const parser = new Parser(text, what), document = parser.value(0);
	parser.end();
	if (!(document instanceof JsonObject)) throw parser.fault('expected an object');
	return document;
}

class Parser {
	#at = 0;
	#values = 0;

	constructor(readonly text: string, readonly what: string) {}

	fault(why: string): Fault { return new Fault('malformed', `${this.what} is malformed: ${why}, at ${this.#at}`); }

	/** Skips white space, and then consumes what the pattern matches. */
	#next(pattern: RegExp): string | undefined {
		while (' \t\r\n'.includes(this.text[this.#at] ?? '.')) this.#at++;
		pattern.lastIndex = this.#at;
		const found = pattern.exec(this.text)?.[0];
		this.#at += found?.length ?? 0;
		return found;
	}

	end(): void {
		if (this.#next(/[^]/y) !== undefined) throw this.fault('it has trailing bytes');
	}

	value(depth: number): Json {
		if (++this.#values > most.values || depth > most.depth) throw this.fault('it has too many or too deeply nested values');
		const token = this.#next(/[{["]|true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y);
		switch (token) {
		case undefined: throw this.fault('a value is missing');
		case '"': return this.#string();
		case '{': return this.#object(depth);
		case 'true': return true;
		case 'false': return false;
		case 'null': return null;
		case '[': {
			const members: Json[] = [];
			this.#members(/\]/y, () => members.push(this.value(depth + 1)));
			return members;
		}
		default: return /^\d+$/.test(token) ? Number(token) : NaN;
		}
	}

	#members(end: RegExp, member: () => void): void {
		if (this.#next(end) !== undefined) return;
		do member(); while (this.#next(/,/y) !== undefined);
		if (this.#next(end) === undefined) throw this.fault('something is missing');
	}

	#object(depth: number): JsonObject {
		const start = this.#at - 1, members = new Map<string, Json>();
		this.#members(/\}/y, () => {
			if (this.#next(/"/y) === undefined) throw this.fault('a key is missing');
			const key = this.#string();
			if (members.has(key) || members.size === most.keys) throw this.fault(`repeated key ${JSON.stringify(key.slice(0, 40))}, or too many keys`);
			if (this.#next(/:/y) === undefined) throw this.fault('a colon is missing');
			members.set(key, this.value(depth + 1));
		});
		return new JsonObject(this.what, this.text.slice(start, this.#at), members);
	}

	/** Reads a string whose opening quotation mark has been read. */
	#string(): string {
		const start = this.#at - 1, { text } = this;
		for (; text[this.#at] !== '"'; this.#at++) {
			if (text[this.#at] === '\\') this.#at++;
			if (this.#at >= text.length) throw this.fault('a string is truncated');
		}
		try {
			return JSON.parse(text.slice(start, ++this.#at)) as string;
		} catch {
			throw this.fault('a string has an invalid escape or a control character');
		}
	}
}

/** An object, and how it was written. Its members are read by type. */
export class JsonObject {
	constructor(readonly what: string, readonly text: string, readonly members: ReadonlyMap<string, Json>) {}

	has(key: string): boolean { return this.members.has(key); }

	fault(key: string): Fault { return new Fault('malformed', `${this.what} is malformed: ${key} is missing or invalid`); }

	#read<T extends Json>(key: string, fits: (v: Json | undefined) => v is T): T {
		const v = this.members.get(key);
		if (!fits(v)) throw this.fault(key);
		return v;
	}

	object(key: string): JsonObject { return this.#read(key, (v) => v instanceof JsonObject); }

	string(key: string): string { return this.#read(key, (v) => typeof v === 'string'); }

	/** Reads a whole number from 0 to limit. */
	number(key: string, limit: number): number { return this.#read(key, (v): v is number => typeof v === 'number' && v <= limit); }

	/** Reads so many bytes in hexadecimal. */
	hex(key: string, bytes: number): Bytes {
		try {
			return fromHex(this.string(key).toLowerCase(), bytes, key);
		} catch {
			throw this.fault(key);
		}
	}

	/** Reads a time, in milliseconds since 1970. */
	time(key: string): number {
		const at = instant(this.string(key));
		if (at === undefined) throw this.fault(key);
		return at;
	}

	/** Reads objects, at least one. */
	objects(key: string, limit: number): JsonObject[] {
		const v = this.#read(key, (v) => Array.isArray(v));
		if (v.length === 0 || v.length > limit || !v.every((m) => m instanceof JsonObject)) throw this.fault(key);
		return v;
	}

	/** Reads strings, none where the key is missing. */
	strings(key: string, limit: number): string[] {
		const v = this.members.get(key) ?? [];
		if (!Array.isArray(v) || v.length > limit || !v.every((m) => typeof m === 'string' && m !== '')) throw this.fault(key);
		return v as string[];
	}
}
