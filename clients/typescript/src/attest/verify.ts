// Verifies evidence of every kind. The steps are those of the Go package attest, in the same order, and each step uses only data that
// earlier steps have authenticated.

import type { Bytes } from '../bytes.js';
import { verifySNP } from './amd.js';
import { amdRoots, type AMDRoots } from './amdroots.js';
import { awsRoot, verifyNitro } from './aws.js';
import { verifyVM } from './azure.js';
import type { Clock } from './certificate.js';
import type { Claims } from './claims.js';
import { checkCollateralSizes, hashCollateral, type AnyCollateral } from './collateral.js';
import { parseEvidence } from './envelope.js';
import { AttestationError, requireWebCrypto, step } from './errors.js';
import { verifyIntelQuote } from './intel.js';
import { isNitro, parseNitro } from './nitro.js';

export type { AnyCollateral };

/**
 * Verifies that evidence is genuine, and returns its claims. Genuine evidence is not yet a reason to trust the enclave, which may run any
 * code, even in debug mode. policy.ts makes that decision.
 *
 * If rootID is Intel's root, the caller trusts genuine hardware of every vendor, so the pinned keys amd and aws apply too. Any other
 * rootID names a simulator. A document of AWS needs no collateral, and any collateral that comes with it is ignored.
 */
export async function verifyEvidence(
	raw: Bytes, collateral: AnyCollateral | undefined, rootID: string, clock: Clock, amd: AMDRoots = amdRoots, aws = awsRoot,
): Promise<Claims> {
	requireWebCrypto();
	if (isNitro(raw)) {
		const document = await step('parse', () => parseNitro(raw));
		return verifyNitro(document, rootID, aws, clock);
	}

	if (collateral === undefined) throw new AttestationError('malformed', 'parse', 'there is no collateral');
	const { quote, snp, vm } = await step('parse', () => {
		checkCollateralSizes(collateral);
		return parseEvidence(raw);
	});

	let hardware: Claims;
	if (snp && 'amdCRL' in collateral) {
		hardware = await verifySNP(snp, collateral.amdCRL, await hashCollateral(collateral), rootID, amd, clock);
	} else if (quote && !('amdCRL' in collateral)) {
		hardware = await verifyIntelQuote(quote, collateral, rootID, clock);
	} else {
		const stage = snp ? 'collateral' : 'revocation';
		throw new AttestationError('wrong_collateral', stage, `the evidence is from ${snp ? 'AMD' : 'Intel'}, but the collateral is not`);
	}
	return vm === undefined ? hardware : verifyVM(vm, hardware);
}
