// What an app shows of itself: a quote, the collateral to verify it with, and the public key that the quote vouches for.

import { equal, framed, toHex, utf8, type Bytes } from '../bytes.js';
import { strictBase64 } from './certificate.js';
import type { Claims } from './claims.js';
import { AttestationError, Fault, step } from './errors.js';
import { parseJson, type JsonObject } from './json.js';
import { isNitro } from './nitro.js';
import { readPolicy, type Policy } from './policy.js';
import { verifyEvidence, type AnyCollateral } from './verify.js';

/** The most bytes of a document, and of collateral alone. */
export const maxDocument = 512 << 10;
const maxCollateral = 256 << 10;

/** What a quote binds begins with one of these, depending on whether it covers challenges. */
const label = 'claviger/attestation/v1', challengeLabel = 'claviger/attestation/challenges/v1';

const challengeSize = 32;

function readCollateral(from: JsonObject): AnyCollateral {
	const version = from.number('claviger_collateral', 65535), part = (key: string) => strictBase64(from.string(key));
	if (version === 2 && from.members.size === 2) return { amdCRL: part('amd_crl') };
	if (version !== 1 || from.members.size !== 6) throw new Fault('unsupported', 'the collateral has an unsupported version or unknown fields');
	return { tcbInfo: part('tcb_info'), qeIdentity: part('qe_identity'), tcbSigningChain: part('tcb_signing_chain'), pckCRL: part('pck_crl'), rootCRL: part('root_crl') };
}

function open(raw: Bytes, limit: number, what: string): JsonObject {
	if (raw.length > limit) throw new Fault('malformed', `${what} has ${raw.length} bytes; the limit is ${limit}`);
	return parseJson(raw, what);
}

const bytes = (v: string | Uint8Array): Bytes => typeof v === 'string' ? utf8(v) : new Uint8Array(v);

/**
 * Verifies a quote of an enclave, with a bundle of collateral as 'claviger collateral' writes it, and that the policy accepts it.
 * What the enclave has bound to the quote is in report_data, and its meaning is for you to check.
 * A document of AWS needs no collateral. Its report_data is zero unless nitro.user_data has exactly 64 bytes.
 */
export async function verifyQuote(quote: Uint8Array, collateral: string | Uint8Array | undefined, policy: Policy): Promise<Claims> {
	const rules = readPolicy(policy), raw = bytes(quote);
	// Every binary format of evidence has an unprintable byte near its start.
	if (/^[\s!-~]{200}/.test(new TextDecoder().decode(raw.subarray(0, 256)))) throw new AttestationError('malformed', 'parse', 'the evidence is text, such as Base64: decode it');
	const parts = collateral === undefined || isNitro(raw) ? undefined : await step('parse', () => readCollateral(open(bytes(collateral), maxCollateral, 'the collateral')));
	const claims = await verifyEvidence(raw, parts, rules.root, rules.clock());
	rules.check(claims);
	return claims;
}

function sized(raw: Bytes, size: number): Bytes {
	if (raw.length !== size) throw new Fault('malformed', `a challenge has ${raw.length} bytes, not ${size}`);
	return raw;
}

/** An enclave that satisfies a policy, and its public key. */
export interface Attested { claims: Claims; keyType: string; key: Bytes }

/**
 * Verifies what GET /attestation of an app has answered. Without the challenge that it was asked with, 32 random bytes, the evidence
 * may be of any age.
 */
export async function verifyAttestation(document: string | Uint8Array, policy: Policy, challenge?: Uint8Array): Promise<Attested> {
	const rules = readPolicy(policy), { quote, collateral, keyType, key, challenges } = await step('parse', () => {
		const from = open(bytes(document), maxDocument, 'the attestation document'), version = from.number('claviger_attestation', 65535);
		if (version !== 1) throw new Fault('unsupported', `unsupported attestation document version ${version}`, 'update this client');
		const quote = strictBase64(from.string('quote'));
		return {
			quote, collateral: isNitro(quote) ? undefined : readCollateral(from.object('collateral')), keyType: from.string('key_type'),
			key: strictBase64(from.string('public_key')), challenges: from.strings('challenges', 256).map((c) => sized(strictBase64(c), challengeSize)),
		};
	});
	const claims = await verifyEvidence(quote, collateral, rules.root, rules.clock());
	rules.check(claims);
	const size = (claims.nitro?.user_data ?? '').length / 2;
	if (claims.nitro && size !== 64) throw new AttestationError('wrong_key', 'key', `user_data has ${size} bytes, not 64`);
	const bound = framed(challenges.length === 0 ? label : challengeLabel, utf8(keyType), key, ...challenges);
	if (claims.report_data !== toHex(new Uint8Array(await crypto.subtle.digest('SHA-512', bound)))) {
		throw new AttestationError('wrong_key', 'key', 'the quote does not bind the document’s key');
	}
	if (challenge !== undefined && !challenges.some((c) => equal(c, challenge))) {
		throw new AttestationError('replayed', 'key', 'the evidence was not made for this request');
	}
	return { claims, keyType, key };
}
