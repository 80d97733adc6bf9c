// Parses AWS's attestation document for a Nitro Enclave, or for an instance with NitroTPM. It is a COSE_Sign1 structure (RFC 9052,
// section 4.2) around the payload that section 2.2 of AWS's "Nitro Enclaves Attestation Process" defines.

import { toHex, type Bytes } from '../bytes.js';
import { decodeItem, encode, type Item } from '../cbor.js';
import { Fault } from './errors.js';

/** A parsed but unverified document. */
export interface NitroDocument {
	tee: 'nitro' | 'nitro-tpm';
	moduleID: string;
	/** The time of the document, in milliseconds since 1970. */
	timestamp: number;
	pcrs: Map<number, Bytes>;
	/** The certificates below the root, in DER. The root has issued the first one, and the last one is the leaf. */
	chain: Bytes[];
	userData: Bytes | undefined;
	nonce: Bytes | undefined;
	publicKey: Bytes | undefined;
	/** The bytes that the leaf's key has signed, and their signature as r ‖ s. */
	signed: Bytes;
	signature: Bytes;
}

/** The PCRs that identify the code. The others change with AWS's firmware, or from instance to instance. */
export const codePCRs = { 'nitro': [0, 1, 2], 'nitro-tpm': [2, 4, 8, 9, 11, 12] };

// Limits, in bytes. Genuine documents have about 5 KiB.
const maxPayloadSize = 16 << 10;
const maxDocumentSize = maxPayloadSize + 256;
const maxFieldSize = 1024;

/** The encoding of the protected header { alg: ES384 }, in hexadecimal. */
const es384Header = 'a1013822';

/** Removes CBOR tag 18 (the byte 0xd2), which may precede a COSE_Sign1 structure. */
const withoutTag = (raw: Bytes) => raw.subarray(raw[0] === 0xd2 ? 1 : 0);

/** Reports whether evidence is from AWS. Only such evidence begins with an array of four members (0x84) or of indefinite length (0x9f). */
export const isNitro = (raw: Bytes): boolean => [0x84, 0x9f].includes(withoutTag(raw)[0] ?? 0);

const malformed = (why: string) => new Fault('malformed', `AWS’s document is malformed: ${why}`, 'ask the operator to send the document unchanged');

function expectBytes(item: Item | undefined, what: string, minSize: number, maxSize: number): Bytes {
	if (item instanceof Uint8Array && item.length >= minSize && item.length <= maxSize) return item;
	throw malformed(`${what} must have ${minSize} to ${maxSize} bytes`);
}

/** Parses a document for which isNitro is true. */
export function parseNitro(raw: Bytes): NitroDocument {
	if (raw.length > maxDocumentSize) throw malformed(`it is too large: it has ${raw.length} bytes; the limit is ${maxDocumentSize}`);
	const [header, unprotected, payload, signature, ...extra] = decodeItem(withoutTag(raw), malformed) as Item[];
	if (extra.length > 0) throw malformed('it is not a COSE_Sign1 structure');
	if (!(header instanceof Uint8Array) || toHex(header) !== es384Header) throw malformed('its protected header is not ES384');
	if (!(unprotected instanceof Map) || unprotected.size > 0) throw malformed('it has an unprotected header');
	if (!(signature instanceof Uint8Array) || signature.length !== 96) throw malformed('its signature must have 96 bytes');

	// The signature covers the payload exactly as it was received, so the payload's encoding need not be canonical.
	const rawPayload = expectBytes(payload, 'the payload', 1, maxPayloadSize);
	const signed = encode(['Signature1', header, new Uint8Array(), rawPayload]);
	return { ...parsePayload(rawPayload), signed, signature };
}

function parsePayload(raw: Bytes): Omit<NitroDocument, 'signed' | 'signature'> {
	const fields = decodeItem(raw, malformed);
	if (!(fields instanceof Map)) throw malformed('its payload is not a map');

	const moduleID = fields.get('module_id');
	if (typeof moduleID !== 'string' || moduleID === '') throw malformed('it has no module_id');
	if (fields.get('digest') !== 'SHA384') throw malformed('its digest is not SHA384');
	const timestamp = fields.get('timestamp');
	const hasTimestamp = typeof timestamp === 'number' && timestamp > 0 && timestamp < Date.UTC(10_000, 0);
	if (!hasTimestamp) throw malformed('it has no timestamp in milliseconds');
	const bundle = fields.get('cabundle');
	if (!Array.isArray(bundle) || bundle.length === 0) throw malformed('it has no cabundle');

	// The same PCR means different things in an enclave and in an instance. The name of the field says which of the two this is.
	if (fields.has('pcrs') === fields.has('nitrotpm_pcrs')) throw malformed('it must have either pcrs or nitrotpm_pcrs');
	const tee = fields.has('pcrs') ? 'nitro' : 'nitro-tpm';
	const pcrs = expectPCRs(fields.get('pcrs') ?? fields.get('nitrotpm_pcrs'));
	const missingPCR = codePCRs[tee].find((n) => pcrs.get(n)?.length !== 48);
	if (missingPCR !== undefined) throw malformed(`it lacks a PCR${missingPCR} of 48 bytes`);

	const certificates = [...bundle, fields.get('certificate')].map((der) => expectBytes(der, 'a certificate', 1, maxFieldSize));
	const optionalBytes = (name: string, minSize: number) => {
		const item = fields.get(name) ?? null;
		return item === null ? undefined : expectBytes(item, name, minSize, maxFieldSize);
	};
	return {
		tee,
		moduleID,
		timestamp,
		pcrs,
		chain: certificates.slice(1), // the verifier uses the pinned key instead of the document's own copy of the root
		userData: optionalBytes('user_data', 0),
		nonce: optionalBytes('nonce', 0),
		publicKey: optionalBytes('public_key', 1),
	};
}

function isPCR([n, value]: [number | string, Item]): boolean {
	const hasValidNumber = typeof n === 'number' && n >= 0 && n < 32;
	return hasValidNumber && value instanceof Uint8Array && [32, 48, 64].includes(value.length);
}

function expectPCRs(item: Item | undefined): Map<number, Bytes> {
	if (item instanceof Map && [...item].every(isPCR)) return item as Map<number, Bytes>;
	throw malformed('its registers must have the numbers 0 to 31, and 32, 48 or 64 bytes');
}
