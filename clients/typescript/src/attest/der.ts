// A DER reader for the subset that the vendors' certificates and revocation lists use. It accepts only the shortest form of a length.

import { toHex, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';

export const enum Tag {
	Boolean = 1,
	Integer = 2,
	BitString = 3,
	OctetString = 4,
	OID = 6,
	Enumerated = 10,
	UTF8String = 12,
	PrintableString = 19,
	IA5String = 22,
	UTCTime = 23,
	GeneralizedTime = 24,
	Sequence = 48,
	Set = 49,
	// The context-specific tags [0] and [3].
	Implicit0 = 0x80,
	Explicit0 = 0xa0,
	Explicit3 = 0xa3,
}

const malformed = () => new Fault('malformed', 'a certificate or revocation list is malformed');

/** Reads the values inside a DER value, one after the other. */
export class Der {
	#offset = 0;

	/** body is the content of the value, and whole includes its tag and length. */
	constructor(readonly body: Bytes, readonly whole: Bytes = body) {}

	get done(): boolean { return this.#offset === this.body.length; }

	/** The tag of the next value, or undefined at the end. */
	get nextTag(): Tag | undefined { return this.body[this.#offset]; }

	/** Reads the next value, which must have this tag. */
	read(tag: Tag | undefined): Der {
		const { body } = this;
		const start = this.#offset;
		let offset = start + 2;

		// A missing or invalid length becomes NaN, which fails the bounds check below.
		let size = body[start + 1] ?? NaN;
		if (size > 127) {
			// In the long form, the first byte says how many bytes of length follow.
			const digits = size - 128;
			const end = offset + digits;
			size = digits > 0 && digits < 4 ? 0 : NaN;
			for (; offset < end; offset++) size = size * 256 + (body[offset] ?? NaN);
			const hasShorterForm = size < 128 || size < 256 ** (digits - 1);
			if (hasShorterForm) throw malformed();
		}

		const inBounds = offset + size <= body.length;
		if (this.nextTag !== tag || !inBounds) throw malformed();
		this.#offset = offset + size;
		return new Der(body.subarray(offset, offset + size), body.subarray(start, offset + size));
	}

	/** Reads the next value, which must be the last one. */
	readLast(tag: Tag): Der {
		const value = this.read(tag);
		this.end();
		return value;
	}

	/** Throws if a value remains. */
	end(): void {
		if (!this.done) throw malformed();
	}

	/** Reads all remaining values, which must have this tag. */
	readAll(tag: Tag): Der[] {
		const values: Der[] = [];
		while (!this.done) values.push(this.read(tag));
		return values;
	}

	/** Reads a non-negative integer, and returns its bytes in hexadecimal, without a leading zero byte. */
	unsigned(tag = Tag.Integer): string {
		const { body } = this.read(tag);
		const first = body[0] ?? 255; // an empty integer is refused like a negative one
		const isNegative = first > 127;
		const hasLeadingZero = first === 0 && body.length > 1;
		const zeroIsRedundant = hasLeadingZero && (body[1] ?? 0) < 128;
		if (isNegative || zeroIsRedundant) throw malformed();
		return toHex(hasLeadingZero ? body.subarray(1) : body);
	}

	/** Reads a non-negative integer of at most two bytes. */
	number(tag?: Tag): number {
		const hex = this.unsigned(tag);
		if (hex.length > 4) throw malformed();
		return parseInt(hex, 16);
	}

	/** Reads an object identifier, and returns its encoding in hexadecimal. */
	oid(): string { return toHex(this.read(Tag.OID).body); }

	/** Reads a UTCTime or GeneralizedTime, and returns it in milliseconds since 1970. */
	time(): number {
		const isGeneralized = this.nextTag === Tag.GeneralizedTime;
		const { body } = this.read(isGeneralized ? Tag.GeneralizedTime : Tag.UTCTime);
		let text = String.fromCharCode(...body.subarray(0, 16));
		// A UTCTime has a year of two digits, from 1950 to 2049.
		if (!isGeneralized) text = (text < '5' ? '20' : '19') + text;
		const time = parseTime(text.replace(/^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\dZ)$/, '$1-$2-$3T$4:$5:$6'));
		if (time === undefined) throw malformed();
		return time;
	}
}

/** Returns a reader for the members of raw, which must be exactly one SEQUENCE. */
export const parseSequence = (raw: Bytes): Der => new Der(raw).readLast(Tag.Sequence);

/** Parses a time such as 2026-01-31T12:00:00Z, the only form that Intel uses. It returns milliseconds since 1970, or undefined. */
export function parseTime(text: string): number | undefined {
	const time = Date.parse(text);
	return Number.isNaN(time) || formatTime(time) !== text ? undefined : time;
}

/** The inverse of parseTime. */
export const formatTime = (time: number): string => new Date(time).toISOString().replace('.000Z', 'Z');

/** Go's zero time, which the claims contain where a date does not apply. */
export const zeroTime = '0001-01-01T00:00:00Z';
