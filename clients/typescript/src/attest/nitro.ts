// AWS's document of a Nitro Enclave, or of an instance with NitroTPM: a COSE_Sign1 structure (RFC 9052, 4.2) around the payload
// of AWS's "Nitro Enclaves Attestation Process", 2.2.

import { toHex, type Bytes } from '../bytes.js';
import { decodeItem, encode, type Item } from '../cbor.js';
import { Fault } from './errors.js';

/** A document of which nothing is verified. */
export interface NitroDocument {
	tee: 'nitro' | 'nitro-tpm';
	moduleID: string;
	/** In milliseconds. */
	timestamp: number;
	pcrs: Map<number, Bytes>;
	/** The issuers below the root, from the top down, and then the leaf. In DER. */
	chain: Bytes[];
	userData: Bytes | undefined;
	nonce: Bytes | undefined;
	publicKey: Bytes | undefined;
	/** What the leaf's key has signed, and its signature r ‖ s. */
	signed: Bytes;
	signature: Bytes;
}

/** The registers that name the code. Others change with AWS's firmware, or from instance to instance. */
export const codePCRs = { 'nitro': [0, 1, 2], 'nitro-tpm': [2, 4, 8, 9, 11, 12] };

/** In bytes. Genuine documents have about 5 KiB. */
const maxPayload = 16 << 10, maxDocument = maxPayload + 256;

/** The protected header { alg: ES384 }. */
const es384 = 'a1013822';

/** COSE's tag 18 is optional. */
const withoutTag = (raw: Bytes) => raw.subarray(raw[0] === 0xd2 ? 1 : 0);

/** A document begins with an array of four members, or of indefinite length. No other evidence does. */
export const isNitro = (raw: Bytes): boolean => [0x84, 0x9f].includes(withoutTag(raw)[0] ?? 0);

const malformed = (why: string) => new Fault('malformed', `AWS’s document is malformed: ${why}`, 'ask the operator to send the document unchanged');

function readBytes(item: Item | undefined, what: string, least: number, most: number): Bytes {
	if (item instanceof Uint8Array && item.length >= least && item.length <= most) return item;
	throw malformed(`${what} must have ${least} to ${most} bytes`);
}

/** Reads a document for which isNitro is true. */
export function parseNitro(raw: Bytes): NitroDocument {
	if (raw.length > maxDocument) throw malformed(`it is too large: it has ${raw.length} bytes; the limit is ${maxDocument}`);
	const [header, unprotected, payload, signature, ...more] = decodeItem(withoutTag(raw), malformed) as Item[];
	if (more.length > 0) throw malformed('it is not a COSE_Sign1 structure');
	if (!(header instanceof Uint8Array) || toHex(header) !== es384) throw malformed('its protected header is not ES384');
	if (!(unprotected instanceof Map) || unprotected.size > 0) throw malformed('it has an unprotected header');
	if (!(signature instanceof Uint8Array) || signature.length !== 96) throw malformed('its signature must have 96 bytes');
	// The signature covers the payload as it was received, in whichever encoding.
	const content = readBytes(payload, 'the payload', 1, maxPayload);
	return { ...parsePayload(content), signed: encode(['Signature1', header, new Uint8Array(), content]), signature };
}

function parsePayload(raw: Bytes): Omit<NitroDocument, 'signed' | 'signature'> {
	const fields = decodeItem(raw, malformed);
	if (!(fields instanceof Map)) throw malformed('its payload is not a map');
	const moduleID = fields.get('module_id'), timestamp = fields.get('timestamp'), bundle = fields.get('cabundle');
	if (typeof moduleID !== 'string' || moduleID === '') throw malformed('it has no module_id');
	if (fields.get('digest') !== 'SHA384') throw malformed('its digest is not SHA384');
	if (typeof timestamp !== 'number' || !(timestamp > 0 && timestamp < Date.UTC(10_000, 0))) throw malformed('it has no timestamp in milliseconds');
	if (!Array.isArray(bundle) || bundle.length === 0) throw malformed('it has no cabundle');
	// The same register means different things in the two kinds, so the field decides the kind.
	if (fields.has('pcrs') === fields.has('nitrotpm_pcrs')) throw malformed('it must have either pcrs or nitrotpm_pcrs');
	const tee = fields.has('pcrs') ? 'nitro' : 'nitro-tpm', pcrs = readPCRs(fields.get('pcrs') ?? fields.get('nitrotpm_pcrs'));
	const missing = codePCRs[tee].find((n) => pcrs.get(n)?.length !== 48);
	if (missing !== undefined) throw malformed(`it lacks a PCR${missing} of 48 bytes`);
	const optional = (name: string, least: number, most: number) => (fields.get(name) ?? null) === null ? undefined : readBytes(fields.get(name), name, least, most);
	return {
		tee, moduleID, timestamp, pcrs,
		// The first member is the document's own copy of the root. The pinned key stands in its place.
		chain: [...bundle, fields.get('certificate')].map((der) => readBytes(der, 'a certificate', 1, 1024)).slice(1),
		userData: optional('user_data', 0, 1024), nonce: optional('nonce', 0, 1024), publicKey: optional('public_key', 1, 1024),
	};
}

function readPCRs(item: Item | undefined): Map<number, Bytes> {
	const isPCR = ([n, value]: [number | string, Item]) => typeof n === 'number' && n >= 0 && n < 32 && value instanceof Uint8Array && [32, 48, 64].includes(value.length);
	if (item instanceof Map && [...item].every(isPCR)) return item as Map<number, Bytes>;
	throw malformed('its registers must have the numbers 0 to 31, and 32, 48 or 64 bytes');
}
