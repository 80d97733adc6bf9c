// A strict JSON parser, so that signed JSON has only one meaning. JSON.parse is not enough: it accepts repeated keys, and it does not keep
// the original text of a value, over which a signature must be verified.

import { fromHex, type Bytes } from '../bytes.js';
import { parseTime } from './der.js';
import { Fault } from './errors.js';

/** A JSON value. The documents use only unsigned integers, so any other number is parsed as NaN. */
export type Json = string | number | boolean | null | Json[] | JsonObject;

const maxDepth = 16;
const maxValues = 1 << 14;
const maxKeys = 64;

/** Parses exactly one object. Error messages use what as the name of the input. */
export function parseJson(raw: Bytes, what: string): JsonObject {
	let text: string;
	try {
		text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(raw);
	} catch {
		throw new Fault('malformed', `${what} is malformed: it is not in UTF-8`);
	}
	const parser = new Parser(text, what);
	const document = parser.readValue(0);
	parser.end();
	if (!(document instanceof JsonObject)) throw parser.fault('expected an object');
	return document;
}

class Parser {
	#offset = 0;
	#valueCount = 0;

	constructor(readonly text: string, readonly what: string) {}

	fault(why: string): Fault { return new Fault('malformed', `${this.what} is malformed: ${why}, at ${this.#offset}`); }

	/** Skips white space. If the sticky pattern matches there, it consumes and returns the match. */
	#accept(pattern: RegExp): string | undefined {
		while (/[ \t\r\n]/.test(this.text.charAt(this.#offset))) this.#offset++;
		pattern.lastIndex = this.#offset;
		const match = pattern.exec(this.text)?.[0];
		this.#offset += match?.length ?? 0;
		return match;
	}

	/** Throws if anything but white space remains. */
	end(): void {
		const anyCharacter = /[^]/y;
		if (this.#accept(anyCharacter) !== undefined) throw this.fault('it has trailing bytes');
	}

	readValue(depth: number): Json {
		this.#valueCount++;
		if (this.#valueCount > maxValues || depth > maxDepth) throw this.fault('it has too many or too deeply nested values');
		// The token is the first character of an object, array or string, or else a whole literal or number.
		const token = this.#accept(/[{["]|true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y);
		switch (token) {
		case undefined: throw this.fault('a value is missing');
		case '"': return this.#readString();
		case '{': return this.#readObject(depth);
		case '[': return this.#readArray(depth);
		case 'true': return true;
		case 'false': return false;
		case 'null': return null;
		default: return /^\d+$/.test(token) ? Number(token) : NaN;
		}
	}

	/** Calls readMember for each member of a list with commas, and consumes the closing bracket. */
	#readMembers(closingBracket: RegExp, readMember: () => void): void {
		if (this.#accept(closingBracket) !== undefined) return;
		do {
			readMember();
		} while (this.#accept(/,/y) !== undefined);
		if (this.#accept(closingBracket) === undefined) throw this.fault('something is missing');
	}

	// The next three methods begin after the opening bracket or quotation mark.

	#readArray(depth: number): Json[] {
		const members: Json[] = [];
		this.#readMembers(/\]/y, () => members.push(this.readValue(depth + 1)));
		return members;
	}

	#readObject(depth: number): JsonObject {
		const start = this.#offset - 1;
		const members = new Map<string, Json>();
		this.#readMembers(/\}/y, () => {
			if (this.#accept(/"/y) === undefined) throw this.fault('a key is missing');
			const key = this.#readString();
			if (members.has(key) || members.size === maxKeys) throw this.fault(`repeated key ${JSON.stringify(key.slice(0, 40))}, or too many keys`);
			if (this.#accept(/:/y) === undefined) throw this.fault('a colon is missing');
			members.set(key, this.readValue(depth + 1));
		});
		return new JsonObject(this.what, this.text.slice(start, this.#offset), members);
	}

	#readString(): string {
		const { text } = this;
		const start = this.#offset - 1;
		while (text[this.#offset] !== '"') {
			if (text[this.#offset] === '\\') this.#offset++;
			if (this.#offset >= text.length) throw this.fault('a string is truncated');
			this.#offset++;
		}
		this.#offset++; // the closing quotation mark
		try {
			return JSON.parse(text.slice(start, this.#offset)) as string;
		} catch {
			throw this.fault('a string has an invalid escape or a control character');
		}
	}
}

/** A parsed object with its original text. Each method that is named after a type returns a member, and throws unless it has that type. */
export class JsonObject {
	constructor(readonly what: string, readonly text: string, readonly members: ReadonlyMap<string, Json>) {}

	has(key: string): boolean { return this.members.has(key); }

	/** Returns the error for a missing or invalid member. */
	fault(key: string): Fault { return new Fault('malformed', `${this.what} is malformed: ${key} is missing or invalid`); }

	#get<T extends Json>(key: string, isValid: (value: Json | undefined) => value is T): T {
		const value = this.members.get(key);
		if (!isValid(value)) throw this.fault(key);
		return value;
	}

	object(key: string): JsonObject { return this.#get(key, (value) => value instanceof JsonObject); }

	string(key: string): string { return this.#get(key, (value) => typeof value === 'string'); }

	/** Returns an integer from 0 to max. */
	number(key: string, max: number): number { return this.#get(key, (value): value is number => typeof value === 'number' && value <= max); }

	/** Decodes a hexadecimal string of exactly size bytes. */
	hex(key: string, size: number): Bytes {
		try {
			return fromHex(this.string(key).toLowerCase(), size, key);
		} catch {
			throw this.fault(key);
		}
	}

	/** Returns a time, in milliseconds since 1970. */
	time(key: string): number {
		const time = parseTime(this.string(key));
		if (time === undefined) throw this.fault(key);
		return time;
	}

	/** Returns an array of 1 to maxCount objects. */
	objects(key: string, maxCount: number): JsonObject[] {
		const list = this.#get(key, (value) => Array.isArray(value));
		if (list.length === 0 || list.length > maxCount || !list.every((member) => member instanceof JsonObject)) throw this.fault(key);
		return list;
	}

	/** Returns an array of up to maxCount non-empty strings. A missing member counts as an empty array. */
	strings(key: string, maxCount: number): string[] {
		const list = this.members.get(key) ?? [];
		const isNonEmptyString = (member: Json) => typeof member === 'string' && member !== '';
		if (!Array.isArray(list) || list.length > maxCount || !list.every(isNonEmptyString)) throw this.fault(key);
		return list as string[];
	}
}
