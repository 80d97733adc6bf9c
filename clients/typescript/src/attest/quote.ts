// Quotes: SGX version 3, TDX version 4, and version 5 of either. Little endian.

import { toHex, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';

/** The most bytes of evidence. */
export const maxQuote = 64 << 10;

const reportSize = 384, qeVendor = '939a7233f79c4ca9940a0db3957f0607';

/** What an SGX enclave or a quoting enclave says of itself. */
export interface Report {
	cpuSVN: Bytes;
	misc: Bytes;
	extProductID: Bytes;
	attributes: Bytes;
	enclave: Bytes;
	signer: Bytes;
	configID: Bytes;
	product: number;
	svn: number;
	configSVN: number;
	familyID: Bytes;
	reportData: Bytes;
}

/** What a TD says of itself. */
export interface TDReport {
	tcbSVN: Bytes;
	seam: Bytes;
	seamSigner: Bytes;
	seamAttributes: Bytes;
	attributes: Bytes;
	xfam: Bytes;
	td: Bytes;
	configID: Bytes;
	owner: Bytes;
	ownerConfig: Bytes;
	registers: Bytes[];
	reportData: Bytes;
	/** Of TDX 1.5. */
	tcbSVN2: Bytes | undefined;
	serviceTD: Bytes | undefined;
}

/** A quote of which nothing is verified. */
export interface Quote {
	version: number;
	body: { sgx: Report; tdx?: never } | { tdx: TDReport; sgx?: never };
	/** What the attestation key has signed, and its signature r ‖ s. */
	signed: Bytes;
	signature: Bytes;
	/** An uncompressed point. */
	key: Bytes;
	qeReport: Bytes;
	qeSignature: Bytes;
	/** What the QE vouches for: SHA-256 of these bytes. */
	vouched: Bytes;
	chain: Bytes;
}

/** Takes a sequence of fields. */
class Fields {
	constructor(private rest: Bytes) {}

	get left(): number { return this.rest.length; }

	bytes(n: number): Bytes {
		if (n > this.rest.length) throw new Fault('malformed', 'the quote is truncated');
		const part = this.rest.subarray(0, n);
		this.rest = this.rest.subarray(n);
		return part;
	}

	number(bytes: 2 | 4): number { return this.bytes(bytes).reduceRight((n, b) => n * 256 + b, 0); }

	/** Takes what has its length in front, and has to be all that is left. */
	rested(): Fields {
		const size = this.number(4);
		if (size !== this.left) throw new Fault('malformed', `the quote has ${this.left} bytes left, not ${size}`);
		return this;
	}
}

export function parseReport(raw: Bytes): Report {
	const f = new Fields(raw), skip = (n: number) => f.bytes(n);
	const cpuSVN = f.bytes(16), misc = f.bytes(4);
	skip(12);
	const extProductID = f.bytes(16), attributes = f.bytes(16), enclave = f.bytes(32);
	skip(32);
	const signer = f.bytes(32);
	skip(32);
	const configID = f.bytes(64), product = f.number(2), svn = f.number(2), configSVN = f.number(2);
	skip(42);
	return { cpuSVN, misc, extProductID, attributes, enclave, signer, configID, product, svn, configSVN, familyID: f.bytes(16), reportData: f.bytes(64) };
}

function parseTD(f: Fields, newer: boolean): TDReport {
	return {
		tcbSVN: f.bytes(16), seam: f.bytes(48), seamSigner: f.bytes(48), seamAttributes: f.bytes(8), attributes: f.bytes(8), xfam: f.bytes(8), td: f.bytes(48),
		configID: f.bytes(48), owner: f.bytes(48), ownerConfig: f.bytes(48), registers: [0, 1, 2, 3].map(() => f.bytes(48)), reportData: f.bytes(64),
		tcbSVN2: newer ? f.bytes(16) : undefined, serviceTD: newer ? f.bytes(48) : undefined,
	};
}

/** Reads a whole quote: a length that does not fit, or a byte behind it, is refused. */
export function parseQuote(raw: Bytes): Quote {
	if (raw.length > maxQuote) throw new Fault('malformed', `a quote of ${raw.length} bytes is too large`);
	const f = new Fields(raw), version = f.number(2), keyType = f.number(2), tee = f.number(4);
	f.bytes(4);
	const vendor = toHex(f.bytes(16));
	f.bytes(20);
	if (raw.subarray(0, 16).every((b) => b >= 32 && b < 127)) throw new Fault('malformed', 'the quote is text, not binary', 'decode the hexadecimal digits or Base64 first');
	if (version === 1 && keyType === 0) throw new Fault('malformed', 'this is an Open Enclave report', 'pass the quote in it, which begins after 16 bytes');
	if (![3, 4, 5].includes(version) || keyType !== 2 || vendor !== qeVendor || !(tee === 0 && version !== 4 || tee === 0x81 && version !== 3)) {
		throw new Fault('unsupported', `unsupported quote version ${version}, TEE ${tee}, key type ${keyType} or QE vendor ${vendor}`);
	}
	const body = parseBody(f, version, tee), signed = raw.subarray(0, raw.length - f.left);
	return { version, body, signed, ...parseSignature(f.rested(), version) };
}

function parseBody(f: Fields, version: number, tee: number): Quote['body'] {
	const type = version === 5 ? f.number(2) : tee === 0 ? 1 : 2, sizes: Record<number, number> = tee === 0 ? { 1: reportSize } : { 2: 584, 3: 648 };
	// What type 4 adds says that the TD was elsewhere before, and how that counts is not published.
	if (sizes[type] === undefined || version === 5 && f.number(4) !== sizes[type]) throw new Fault('unsupported', `unsupported quote body type ${type}`);
	return tee === 0 ? { sgx: parseReport(f.bytes(reportSize)) } : { tdx: parseTD(f, type === 3) };
}

function parseSignature(f: Fields, version: number): Omit<Quote, 'version' | 'body' | 'signed'> {
	const signature = f.bytes(64), key = f.bytes(64);
	if (version !== 3) {
		const kind = f.number(2);
		if (kind !== 6) throw new Fault('malformed', `the quote has no QE report (certification data of type ${kind})`);
		f.rested();
	}
	const qeReport = f.bytes(reportSize), qeSignature = f.bytes(64), authentication = f.bytes(f.number(2)), kind = f.number(2), chain = f.rested().bytes(f.left);
	if (kind !== 5) throw new Fault('no_pck_chain', `the quote has no PCK certificate (certification data of type ${kind})`);
	const vouched = new Uint8Array(64 + authentication.length);
	vouched.set(key);
	vouched.set(authentication, 64);
	return { signature, key: Uint8Array.of(4, ...key), qeReport, qeSignature, vouched, chain };
}
