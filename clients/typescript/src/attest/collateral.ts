// The vendors' collateral as the host supplies it, before verification.

import { concat, sha256, toHex, uint64, utf8, type Bytes } from '../bytes.js';
import { strictBase64 } from './certificate.js';
import { Fault } from './errors.js';
import type { JsonObject } from './json.js';

/** Intel's collateral for a machine. It may come from an untrusted source, because Intel has signed each part. */
export interface IntelCollateral {
	/** The two JSON documents, byte for byte as Intel serves them. */
	tcbInfo: Bytes;
	qeIdentity: Bytes;
	/** The chain in PEM, with the leaf first. */
	tcbSigningChain: Bytes;
	/** The two CRLs, in DER or PEM. */
	pckCRL: Bytes;
	rootCRL: Bytes;
}

/** AMD's collateral for SEV-SNP machines: the CRL of the product's root key, in DER. */
export interface AMDCollateral { amdCRL: Bytes }

/** The collateral of one vendor. */
export type AnyCollateral = IntelCollateral | AMDCollateral;

/** The maximum size of each part, in bytes. Real parts have about a tenth of that. */
const maxSizes: Record<keyof IntelCollateral | keyof AMDCollateral, number> = {
	tcbInfo: 64 << 10,
	qeIdentity: 16 << 10,
	tcbSigningChain: 16 << 10,
	pckCRL: 64 << 10,
	rootCRL: 64 << 10,
	amdCRL: 64 << 10,
};

/** Parses the JSON form of collateral. Version 1 holds Intel's five parts, and version 2 holds AMD's CRL. */
export function parseCollateral(from: JsonObject): AnyCollateral {
	const version = from.number('claviger_collateral', 65535);
	const partCount = from.members.size - 1;
	const readPart = (key: string) => strictBase64(from.string(key));
	if (version === 2 && partCount === 1) return { amdCRL: readPart('amd_crl') };
	if (version !== 1 || partCount !== 5) throw new Fault('unsupported', 'the collateral has an unsupported version or unknown fields');
	return {
		tcbInfo: readPart('tcb_info'),
		qeIdentity: readPart('qe_identity'),
		tcbSigningChain: readPart('tcb_signing_chain'),
		pckCRL: readPart('pck_crl'),
		rootCRL: readPart('root_crl'),
	};
}

/** Throws if a part of the collateral is empty or too large. */
export function checkCollateralSizes(collateral: AnyCollateral): void {
	for (const [part, { length }] of Object.entries(collateral) as [keyof typeof maxSizes, Bytes][]) {
		const limit = maxSizes[part];
		if (length === 0 || length > limit) throw new Fault('malformed', `the collateral’s ${part} has ${length} bytes; the limit is ${limit}`);
	}
}

/** Returns the SHA-256 that identifies collateral, in hexadecimal. It covers a label, and each part after its length in eight bytes. */
export async function hashCollateral(c: AnyCollateral): Promise<string> {
	const isAMD = 'amdCRL' in c;
	const label = isAMD ? 'claviger/collateral/amd/v1' : 'claviger/collateral/v1';
	const parts = isAMD ? [c.amdCRL] : [c.tcbInfo, c.qeIdentity, c.tcbSigningChain, c.pckCRL, c.rootCRL];
	return toHex(await sha256(concat(utf8(label), ...parts.flatMap((part) => [uint64(part.length), part]))));
}
