// Verifies an app's key, with the marks by which the app says who else may know it. DESIGN.md describes them.

import { expectHex, refusal } from './attest/code.js';
import * as attest from './attest/document.js';
import { parseJson } from './attest/json.js';
import type { Policy } from './attest/policy.js';
import { sha256, toBase64, toBytes, utf8 } from './bytes.js';

/** An enclave that satisfies a policy. If keyRotates is true, use the key for at most a minute after you chose the challenge. */
export interface Attested extends attest.Attested { keyRotates: boolean }

/**
 * Verifies an app's response to GET /attestation. Pass the 32 random bytes that the request had as its challenge. Without them, the
 * evidence may be of any age.
 */
export async function verifyAttestation(document: string | Uint8Array, policy: Policy, challenge?: Uint8Array): Promise<Attested> {
	const raw = toBytes(document);
	const attested = await attest.verifyAttestation(raw, policy, challenge);
	const challenges = parseJson(raw, 'the attestation document').strings('challenges', Infinity);
	const hasMark = async (name: string) => challenges.includes(toBase64(await sha256(utf8(`claviger/attestation/${name}/v1`))));

	const signer = attested.claims.sgx?.mrsigner;
	const pinsSigner = [policy.code].flat().some((code) => 'mrsigner' in code && expectHex(code.mrsigner, 32, 'mrsigner') === signer);
	if (await hasMark('key-of-signer') && !pinsSigner) {
		throw refusal('wrong_code', 'the app’s key belongs to whoever has signed it, and a host can sign the same code', 'pin mrsigner, not mrenclave');
	}
	return { ...attested, keyRotates: await hasMark('key-rotates') };
}
