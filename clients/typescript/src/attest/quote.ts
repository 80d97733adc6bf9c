// Parses Intel's DCAP quotes: version 3 for SGX, version 4 for TDX, and version 5 for both. Their numbers are little endian.

import { concat, isZero, littleEndian, toHex, type Bytes } from '../bytes.js';
import type { SGXClaims, TDXClaims } from './claims.js';
import { Fault } from './errors.js';

/** The maximum size of evidence, in bytes. */
export const maxEvidenceSize = 64 << 10;

// Values in the header of a quote.
const keyTypeP256 = 2;
const teeSGX = 0;
const teeTDX = 0x81;
const intelQEVendor = '939a7233f79c4ca9940a0db3957f0607';

// The types of body, and their sizes.
const bodySGX = 1;
const bodyTDX10 = 2;
const bodyTDX15 = 3;
const sgxReportSize = 384;
const bodySizes: Record<number, number> = { [bodySGX]: sgxReportSize, [bodyTDX10]: 584, [bodyTDX15]: 648 };

// The types of certification data.
const certificationPCKChain = 5;
const certificationQEReport = 6;

/** The report of an SGX enclave, which may be the quoting enclave (QE). */
export interface SGXReport {
	misc: Bytes;
	attributes: Bytes;
	signer: Bytes;
	reportData: Bytes;
	claims: SGXClaims;
}

/** The report of a TD. */
export interface TDReport {
	/** The SVNs at the launch of the TD. */
	tcbSVN: Bytes;
	seamSigner: Bytes;
	seamAttributes: Bytes;
	attributes: Bytes;
	reportData: Bytes;
	/** The current SVNs. Only TDX 1.5 reports them. */
	tcbSVN2: Bytes | undefined;
	claims: TDXClaims;
}

/** A parsed but unverified quote. */
export interface Quote {
	version: number;
	body: { sgx: SGXReport; tdx?: never } | { tdx: TDReport; sgx?: never };
	/** The bytes that the attestation key has signed, and their signature as r ‖ s. */
	signed: Bytes;
	signature: Bytes;
	/** The attestation key, as an uncompressed point. */
	key: Bytes;
	qeReport: Bytes;
	qeSignature: Bytes;
	/** The attestation key and the QE's authentication data. The QE's report data must begin with the SHA-256 of these bytes. */
	keyBinding: Bytes;
	/** The PCK certificate chain, in PEM. */
	chain: Bytes;
}

/** Reads consecutive fields. */
class FieldReader {
	#rest: Bytes;

	constructor(raw: Bytes) { this.#rest = raw; }

	get remaining(): number { return this.#rest.length; }

	bytes(size: number): Bytes {
		if (size > this.#rest.length) throw new Fault('malformed', 'the quote is truncated');
		const field = this.#rest.subarray(0, size);
		this.#rest = this.#rest.subarray(size);
		return field;
	}

	skip(size: number): void { this.bytes(size); }

	number(size: 2 | 4): number { return littleEndian(this.bytes(size)); }

	/** Reads a length field, which must equal the number of bytes that follow it. */
	expectSizeOfRest(): void {
		const size = this.number(4);
		if (size !== this.remaining) throw new Fault('malformed', `the quote has ${this.remaining} bytes left, not ${size}`);
	}
}

export function parseSGXReport(raw: Bytes): SGXReport {
	const bytesAt = (offset: number, size: number) => raw.subarray(offset, offset + size);
	const misc = bytesAt(16, 4);
	const attributes = bytesAt(48, 16);
	const signer = bytesAt(128, 32);
	const claims = {
		mrenclave: toHex(bytesAt(64, 32)),
		mrsigner: toHex(signer),
		isv_prod_id: littleEndian(bytesAt(256, 2)),
		isv_svn: littleEndian(bytesAt(258, 2)),
		attributes: toHex(attributes),
		misc_select: littleEndian(misc),
		cpu_svn: toHex(bytesAt(0, 16)),
		config_id: toHex(bytesAt(192, 64)),
		config_svn: littleEndian(bytesAt(260, 2)),
		isv_family_id: toHex(bytesAt(304, 16)),
		isv_ext_prod_id: toHex(bytesAt(32, 16)),
	};
	return { misc, attributes, signer, reportData: bytesAt(320, 64), claims };
}

function parseTDReport(r: FieldReader, isTDX15: boolean): TDReport {
	const readHash = () => toHex(r.bytes(48));
	const tcbSVN = r.bytes(16);
	const mrseam = readHash();
	const seamSigner = r.bytes(48);
	const seamAttributes = r.bytes(8);
	const attributes = r.bytes(8);
	const claims: TDXClaims = {
		tee_tcb_svn: toHex(tcbSVN),
		mrseam,
		mrsignerseam: toHex(seamSigner),
		seam_attributes: toHex(seamAttributes),
		td_attributes: toHex(attributes),
		xfam: toHex(r.bytes(8)),
		mrtd: readHash(),
		mrconfigid: readHash(),
		mrowner: readHash(),
		mrownerconfig: readHash(),
		rtmr: [0, 1, 2, 3].map(readHash),
	};
	const reportData = r.bytes(64);
	const tcbSVN2 = isTDX15 ? r.bytes(16) : undefined;
	if (tcbSVN2) {
		claims.tee_tcb_svn_2 = toHex(tcbSVN2);
		claims.mrservicetd = readHash();
	}
	return { tcbSVN, seamSigner, seamAttributes, attributes, reportData, tcbSVN2, claims };
}

/** Removes the zeros that many quote services append to a quote. Any other input is returned unchanged. */
export function unpadded(raw: Bytes): Bytes {
	const r = new FieldReader(raw);
	try {
		const version = r.number(2);
		if (version < 3 || version > 5) return raw;
		r.skip(2);
		const tee = r.number(4);
		r.skip(40); // the rest of the header
		parseBody(r, version, tee === teeSGX);
		r.skip(r.number(4)); // the signature data
	} catch (e) {
		if (e instanceof Fault) return raw; // parseQuote reports it
		throw e;
	}
	const size = raw.length - r.remaining;
	return isZero(raw.subarray(size)) ? raw.subarray(0, size) : raw;
}

/** Parses a whole quote. It refuses inconsistent lengths and trailing bytes. */
export function parseQuote(raw: Bytes): Quote {
	if (raw.length > maxEvidenceSize) throw new Fault('malformed', `a quote of ${raw.length} bytes is too large`);
	const r = new FieldReader(raw);
	const version = r.number(2);
	const keyType = r.number(2);
	const tee = r.number(4);
	r.skip(4);
	const vendor = toHex(r.bytes(16));
	r.skip(20);

	// Two common mistakes get their own advice.
	const isPrintable = raw.subarray(0, 16).every((b) => b >= 32 && b < 127);
	if (isPrintable) throw new Fault('malformed', 'the quote is text, not binary', 'decode the hexadecimal digits or Base64 first');
	if (version === 1 && keyType === 0) throw new Fault('malformed', 'this is an Open Enclave report', 'pass the quote in it, which begins after 16 bytes');

	const isSGXQuote = tee === teeSGX && (version === 3 || version === 5);
	const isTDXQuote = tee === teeTDX && (version === 4 || version === 5);
	if (!(isSGXQuote || isTDXQuote) || keyType !== keyTypeP256 || vendor !== intelQEVendor) {
		throw new Fault('unsupported', `unsupported quote version ${version}, TEE ${tee}, key type ${keyType} or QE vendor ${vendor}`);
	}

	const body = parseBody(r, version, isSGXQuote);
	const signed = raw.subarray(0, raw.length - r.remaining);
	r.expectSizeOfRest();
	return { version, body, signed, ...parseSignatureData(r, version) };
}

function parseBody(r: FieldReader, version: number, isSGX: boolean): Quote['body'] {
	let type = isSGX ? bodySGX : bodyTDX10;
	if (version === 5) {
		// Version 5 states the type and size of its body. Type 4 is refused: its additional fields say that the TD ran on another machine
		// before, and Intel has not published how to evaluate that.
		type = r.number(2);
		const supportedTypes = isSGX ? [bodySGX] : [bodyTDX10, bodyTDX15];
		if (!supportedTypes.includes(type) || r.number(4) !== bodySizes[type]) throw new Fault('unsupported', `unsupported quote body type ${type}`);
	}
	return isSGX ? { sgx: parseSGXReport(r.bytes(sgxReportSize)) } : { tdx: parseTDReport(r, type === bodyTDX15) };
}

function parseSignatureData(r: FieldReader, version: number): Omit<Quote, 'version' | 'body' | 'signed'> {
	const signature = r.bytes(64);
	const coordinates = r.bytes(64);
	if (version !== 3) {
		// Later versions wrap the rest in certification data.
		const outerType = r.number(2);
		if (outerType !== certificationQEReport) throw new Fault('malformed', `the quote has no QE report (certification data of type ${outerType})`);
		r.expectSizeOfRest();
	}

	const qeReport = r.bytes(sgxReportSize);
	const qeSignature = r.bytes(64);
	const authenticationData = r.bytes(r.number(2));
	const type = r.number(2);
	r.expectSizeOfRest();
	const chain = r.bytes(r.remaining);
	if (type !== certificationPCKChain) throw new Fault('no_pck_chain', `the quote has no PCK certificate (certification data of type ${type})`);

	const key = Uint8Array.of(4, ...coordinates);
	return { signature, key, qeReport, qeSignature, keyBinding: concat(coordinates, authenticationData), chain };
}
