// The public functions that verify evidence and apply a policy to it. verifyQuote takes a quote. verifyAttestation takes an app's
// attestation document, which holds a quote, its collateral, and the public key that the quote binds.

import { equal, framed, sha256, toBytes, toHex, utf8, type Bytes } from '../bytes.js';
import { strictBase64 } from './certificate.js';
import type { Claims } from './claims.js';
import { expectHex, refusal } from './code.js';
import { parseCollateral, type AnyCollateral } from './collateral.js';
import { AttestationError, Fault, step } from './errors.js';
import { parseJson, type JsonObject } from './json.js';
import { isNitro } from './nitro.js';
import { compilePolicy, type Policy } from './policy.js';
import { unpadded } from './quote.js';
import { verifyEvidence } from './verify.js';

/** The maximum size of an attestation document, in bytes. */
export const maxDocumentSize = 512 << 10;
const maxCollateralSize = 256 << 10;

const challengeSize = 32;
const maxChallenges = 256;

function parseBoundedJson(raw: Bytes, limit: number, what: string): JsonObject {
	if (raw.length > limit) throw new Fault('malformed', `${what} has ${raw.length} bytes; the limit is ${limit}`);
	return parseJson(raw, what);
}

/**
 * Verifies an enclave's quote with collateral as 'claviger collateral' writes it, and checks that the policy accepts the quote.
 * A document of AWS needs no collateral, and has its report data in user_data.
 *
 * Anybody can copy a quote, so it must carry reportData: 64 bytes, such as the SHA-512 of a fixed label and your challenge.
 * Pass 'anyUnsafe' to examine stored evidence.
 */
export async function verifyQuote(
	quote: Uint8Array, collateral: string | Uint8Array | undefined, policy: Policy, reportData: Uint8Array | 'anyUnsafe',
): Promise<Claims> {
	const rules = compilePolicy(policy);
	if (reportData !== 'anyUnsafe' && !(reportData instanceof Uint8Array && reportData.length === 64)) {
		throw new AttestationError('policy', 'policy', 'without report data, a copied quote would pass', 'pass 64 bytes in a Uint8Array');
	}
	const raw = unpadded(toBytes(quote));
	// Every binary format of evidence has an unprintable byte near its start.
	const isText = /^[\s!-~]{200}/.test(new TextDecoder().decode(raw.subarray(0, 256)));
	if (isText) throw new AttestationError('malformed', 'parse', 'the evidence is text, such as Base64: decode it');

	let parsedCollateral: AnyCollateral | undefined;
	if (collateral !== undefined && !isNitro(raw)) {
		parsedCollateral = await step('parse', () => parseCollateral(parseBoundedJson(toBytes(collateral), maxCollateralSize, 'the collateral')));
	}
	const claims = await verifyEvidence(raw, parsedCollateral, rules.rootID, rules.clock());
	rules.check(claims);
	if (reportData !== 'anyUnsafe' && (claims.nitro ? claims.nitro.user_data : claims.report_data) !== toHex(reportData)) {
		throw new AttestationError('replayed', 'key', 'the evidence carries other report data');
	}
	return claims;
}

/** A parsed but unverified attestation document. DESIGN.md describes its format. */
interface AttestationDocument {
	quote: Bytes;
	collateral: AnyCollateral | undefined;
	keyType: string;
	key: Bytes;
	challenges: Bytes[];
}

function parseDocument(raw: Bytes): AttestationDocument {
	const from = parseBoundedJson(raw, maxDocumentSize, 'the attestation document');
	const version = from.number('claviger_attestation', 65535);
	if (version !== 1) throw new Fault('unsupported', `unsupported attestation document version ${version}`, 'update this client');
	const quote = strictBase64(from.string('quote'));
	return {
		quote,
		collateral: isNitro(quote) ? undefined : parseCollateral(from.object('collateral')),
		keyType: from.string('key_type'),
		key: strictBase64(from.string('public_key')),
		challenges: from.strings('challenges', maxChallenges).map(parseChallenge),
	};
}

function parseChallenge(base64: string): Bytes {
	const raw = strictBase64(base64);
	if (raw.length !== challengeSize) throw new Fault('malformed', `a challenge has ${raw.length} bytes, not ${challengeSize}`);
	return raw;
}

/** The claims and the public key of an enclave that satisfies a policy. */
export interface Attested {
	claims: Claims;
	keyType: string;
	key: Bytes;
	/** If this is true, use the key for at most a minute after you chose the challenge. */
	keyRotates: boolean;
}

/**
 * Verifies an app's response to GET /attestation. Pass the 32 random bytes that the request had as its challenge. Without them, the
 * evidence may be of any age.
 */
export async function verifyAttestation(document: string | Uint8Array, policy: Policy, challenge?: Uint8Array): Promise<Attested> {
	const rules = compilePolicy(policy);
	const { quote, collateral, keyType, key, challenges } = await step('parse', () => parseDocument(toBytes(document)));
	const claims = await verifyEvidence(quote, collateral, rules.rootID, rules.clock());
	rules.check(claims);

	if (claims.nitro) {
		const size = (claims.nitro.user_data ?? '').length / 2;
		if (size !== 64) throw new AttestationError('wrong_key', 'key', `user_data has ${size} bytes, not 64`);
	}

	const label = challenges.length === 0 ? 'claviger/attestation/v1' : 'claviger/attestation/challenges/v1';
	const wantReportData = await crypto.subtle.digest('SHA-512', framed(label, utf8(keyType), key, ...challenges));
	if (claims.report_data !== toHex(new Uint8Array(wantReportData))) {
		throw new AttestationError('wrong_key', 'key', 'the quote does not bind the document’s key');
	}
	const covers = (value: Uint8Array) => challenges.some((c) => equal(c, value));
	if (challenge !== undefined && !covers(challenge)) throw new AttestationError('replayed', 'key', 'the evidence was not made for this request');

	// With a mark among the challenges, the app says who else may know its key.
	const hasMark = async (name: string) => covers(await sha256(utf8(`claviger/attestation/${name}/v1`)));
	const pinsSigner = [policy.code].flat().some((code) => 'mrsigner' in code && expectHex(code.mrsigner, 32, 'mrsigner') === claims.sgx?.mrsigner);
	if (await hasMark('key-of-signer') && !pinsSigner) {
		throw refusal('wrong_code', 'the app’s key is bound to its signer, which can be the host', 'pin mrsigner, not mrenclave');
	}
	return { claims, keyType, key, keyRotates: await hasMark('key-rotates') };
}
