// Verifies AWS's attestation documents, following section 3 of AWS's "Nitro Enclaves Attestation Process". They need no collateral.

import { equal, fromBase64, isZero, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import {
	checkValidity, commonName, importP384, importSPKI, isSignedWithSHA384By, KeyUsage, OID, parseCertificate, parseUsage, rawSignature,
	simulatedRootKeyInfo, type Certificate, type Clock,
} from './certificate.js';
import { intelRoot } from './chain.js';
import { noIntelCollateral, type Claims } from './claims.js';
import { formatTime, zeroTime } from './der.js';
import { Fault, step } from './errors.js';
import type { NitroDocument } from './nitro.js';

/** The key of AWS_NitroEnclaves_Root-G1, as a SubjectPublicKeyInfo in Base64. */
export const awsRoot = 'MHYwEAYHKoZIzj0CAQYFK4EEACIDYgAE/AJU66YIwfNocOKa2pC+RjgyknNuiUv/9nLZiURLUFHlNKSx9tvjwLxYGjK3sXYHDt4S1po/6iEbZudSz33R3QlfbxNw9BcIQ9ncEAEh5M9jASgJZkSHyXlihDBNxT/0';
const rootName = 'aws.nitro-enclaves';
const rootExpiry = '2049-10-28T14:28:05Z';

const ecdsaWithSHA384 = '300a06082a8648ce3d040303';

/** A new leaf certificate becomes valid only seconds before its first document, so the clock may always be behind by this much. */
const minToleranceMs = 300_000;

const untrusted = (what: string) => new Fault('untrusted', what);

const parseAWSCertificate = (der: Bytes) => parseCertificate(der, importP384, [ecdsaWithSHA384]);

function checkNotBefore(what: string, from: number, clock: Clock): void {
	checkValidity(what, from, Infinity, { ...clock, tolerance: Math.max(clock.tolerance, minToleranceMs) });
}

/** Verifies a document, and returns its claims. The root is pinnedKey, unless rootID names the root of a simulator. */
export async function verifyNitro(document: NitroDocument, rootID: string, pinnedKey: string, clock: Clock): Promise<Claims> {
	const { root, leaf, notAfter } = await step('chain', () => verifyChain(document, rootID, pinnedKey, clock));
	await step('signature', async () => {
		const isValid = await isSignedWithSHA384By(leaf.key, document.signed, document.signature);
		if (!isValid) throw new Fault('forged', 'the signature of AWS’s document does not verify');
	});
	await step('chain', () => checkNotBefore('the document', document.timestamp, clock));
	return awsClaims(document, root, notAfter);
}

/** A verified chain. notAfter is the earliest expiry of its certificates. */
interface Chain { root: Claims['root']; leaf: Certificate; notAfter: number }

async function verifyChain(document: NitroDocument, rootID: string, pinnedKey: string, clock: Clock): Promise<Chain> {
	const [first, ...rest] = document.chain as [Bytes, ...Bytes[]];
	let last = await parseAWSCertificate(first);
	const root = await verifyIssuedByRoot(last, rootID, pinnedKey);
	const chain = [last];
	for (const [i, der] of rest.entries()) {
		last = await verifyNextCertificate(last, der, rest.length - 1 - i);
		chain.push(last);
	}

	const { isCA, pathLength, keyUsage } = parseUsage(last.extensions);
	const maySign = (keyUsage & KeyUsage.DigitalSignature) !== 0;
	if (isCA || pathLength < Infinity || !maySign) throw untrusted(`the certificate “${last.name}” may not sign documents`);

	for (const { name, from, to } of chain) {
		// AWS revokes no certificates, so their expiry is checked without any tolerance.
		checkValidity(`the certificate “${name}”`, -Infinity, to, { ...clock, tolerance: 0 });
		checkNotBefore(`the certificate “${name}”`, from, clock);
	}
	return { root, leaf: last, notAfter: Math.min(...chain.map(({ to }) => to)) };
}

/** Verifies that the trusted root has issued the certificate, and returns the claim that describes that root. */
async function verifyIssuedByRoot({ extensions, issuer, signed, signature }: Certificate, rootID: string, pinnedKey: string): Promise<Claims['root']> {
	const simulated = rootID !== intelRoot;
	const authorityKeyID = extensions.get(OID.AuthorityKeyID);
	const keyInfo = simulated && authorityKeyID ? simulatedRootKeyInfo(authorityKeyID) : fromBase64(pinnedKey);
	const id = toHex(await sha256(keyInfo));
	const key = await importSPKI(keyInfo, { name: 'ECDSA', namedCurve: simulated ? 'P-256' : 'P-384' });
	const scalarSize = simulated ? 32 : 48;

	const namesRoot = simulated ? id === rootID : commonName(issuer) === rootName;
	if (key === undefined || !namesRoot || !await isSignedWithSHA384By(key, signed, rawSignature(signature, scalarSize))) {
		throw untrusted(`the document is not under the trusted root ${simulated ? rootID : 'of AWS'}`);
	}
	return { id, name: simulated ? 'simulated' : 'aws', simulated };
}

/** Verifies and returns the certificate that follows a verified issuer. casBelow is the number of CAs between the issuer and the leaf. */
async function verifyNextCertificate(issuer: Certificate, der: Bytes, casBelow: number): Promise<Certificate> {
	const { isCA, pathLength, keyUsage } = parseUsage(issuer.extensions);
	const mayIssue = isCA && issuer.critical.includes(OID.BasicConstraints) && (keyUsage & KeyUsage.CertificateSign) !== 0;
	if (!mayIssue || pathLength < casBelow) throw untrusted(`the certificate “${issuer.name}” may not issue those below it`);

	const next = await parseAWSCertificate(der);
	if (!equal(next.issuer, issuer.subject) || !await isSignedWithSHA384By(issuer.key, next.signed, rawSignature(next.signature, 48))) {
		throw untrusted(`“${issuer.name}” did not issue the certificate “${next.name}”`);
	}
	return next;
}

async function awsClaims(document: NitroDocument, root: Claims['root'], notAfter: number): Promise<Claims> {
	const { tee, moduleID, timestamp, pcrs, userData, nonce, publicKey } = document;
	// A module id is the id of the instance, followed by a suffix for the enclave or the TPM.
	const match = /^(.+)-enc/s.exec(moduleID) ?? /^(.+)-tpm/s.exec(moduleID);
	const instanceID = match?.[1] ?? moduleID;
	const platformID = toHex(await sha256(utf8(`claviger/platform/aws/v1${instanceID}`)));
	const platformTCB = { status: 'UpToDate' as const, advisories: [] }; // AWS publishes no TCB status
	const sha384PCRs = [...pcrs].filter(([, value]) => value.length === 48);
	return {
		tee,
		quote_version: 1,
		root,
		debug: tee === 'nitro' && isZero(pcrs.get(0) ?? new Uint8Array()), // an enclave in debug mode has zeros in PCR 0
		report_data: toHex(userData?.length === 64 ? userData : new Uint8Array(64)),
		nitro: {
			module_id: moduleID,
			timestamp: formatTime(timestamp).replace(/(\.\d+?)0+Z/, '$1Z'), // without trailing zeros in the fraction, as in Go
			not_after: formatTime(notAfter),
			pcrs: Object.fromEntries(sha384PCRs.map(([n, value]) => [n, toHex(value)])),
			...userData && { user_data: toHex(userData) },
			...nonce && { nonce: toHex(nonce) },
			...publicKey && { public_key: toHex(publicKey) },
		},
		platform: { id: platformID, instance_id: instanceID } as Claims['platform'],
		tcb: { ...platformTCB, evaluation_number: 0, platform: platformTCB, qe: { status: '', advisories: [] } },
		collateral: { earliest_expiry: rootExpiry, latest_issue: zeroTime, ...noIntelCollateral, hash: '0'.repeat(64) },
	};
}
