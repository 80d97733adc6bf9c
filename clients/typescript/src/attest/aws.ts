// The verdict on AWS's documents: AWS's "Nitro Enclaves Attestation Process", section 3. They need no collateral.

import { concat, equal, fromBase64, fromHex, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import { checkTimes, commonName, oid, p256, parseCertificate, rawSignature, usage, type Certificate, type Clock } from './certificate.js';
import { intelRoot } from './chain.js';
import type { Claims } from './claims.js';
import { Der, never, shown, tag } from './der.js';
import { Fault, step } from './errors.js';
import type { NitroDocument } from './nitro.js';

/** The key of AWS_NitroEnclaves_Root-G1, as a SubjectPublicKeyInfo in Base64. */
export const awsRoot = 'MHYwEAYHKoZIzj0CAQYFK4EEACIDYgAE/AJU66YIwfNocOKa2pC+RjgyknNuiUv/9nLZiURLUFHlNKSx9tvjwLxYGjK3sXYHDt4S1po/6iEbZudSz33R3QlfbxNw9BcIQ9ncEAEh5M9jASgJZkSHyXlihDBNxT/0';
const rootName = 'aws.nitro-enclaves', rootEnd = '2049-10-28T14:28:05Z';

const ecdsaWithSHA384 = '300a06082a8648ce3d040303';

/** A new leaf begins only seconds before its first document, so a clock may always be behind by this much. In milliseconds. */
const maxSkew = 300_000;

const untrusted = (what: string) => new Fault('untrusted', what);

const importEC = (keyInfo: Bytes, namedCurve = 'P-384'): Promise<CryptoKey | undefined> =>
	crypto.subtle.importKey('spki', keyInfo, { name: 'ECDSA', namedCurve }, false, ['verify']).catch(() => undefined);

const verifies = (key: CryptoKey, signed: Bytes, signature: Bytes) => crypto.subtle.verify({ name: 'ECDSA', hash: 'SHA-384' }, key, signature, signed);

const readCertificate = (der: Bytes) => parseCertificate(der, importEC, [ecdsaWithSHA384]);

/** Verifies a document below the pinned key, or below a simulator's root if trusted names one. */
export async function verifyNitro(document: NitroDocument, trusted: string, pinned: string, clock: Clock): Promise<Claims> {
	const checkBeginning = (what: string, from: number) => checkTimes(what, from, Infinity, { ...clock, tolerance: Math.max(clock.tolerance, maxSkew) });
	const { root, leaf, end } = await step('chain', async () => {
		const [top, ...below] = document.chain as [Bytes, ...Bytes[]];
		let leaf = await readCertificate(top);
		const root = await verifyTop(leaf, trusted, pinned), chain = [leaf];
		for (const [i, der] of below.entries()) chain.push(leaf = await verifyBelow(leaf, der, below.length - 1 - i));
		const { isCA, pathLength, may } = readUse(leaf);
		if (isCA || pathLength < Infinity || (may & usage.sign) === 0) throw untrusted(`the certificate “${leaf.name}” may not sign documents`);
		for (const { name, from, to } of chain) {
			// AWS revokes nothing, so the end has no tolerance.
			checkTimes(`the certificate “${name}”`, -Infinity, to, { ...clock, tolerance: 0 });
			checkBeginning(`the certificate “${name}”`, from);
		}
		return { root, leaf, end: Math.min(...chain.map(({ to }) => to)) };
	});
	await step('signature', async () => {
		if (!await verifies(leaf.key, document.signed, document.signature)) throw new Fault('forged', 'the signature of AWS’s document does not verify');
	});
	await step('chain', () => checkBeginning('the document', document.timestamp));
	return makeClaims(document, root, end);
}

/** Verifies the first certificate below the root. Only the hash of a simulator's key is known, so the certificate names the whole key. */
async function verifyTop({ extensions, issuer, signed, signature }: Certificate, trusted: string, pinned: string): Promise<Claims['root']> {
	const simulated = trusted !== intelRoot, authority = extensions.get(oid.authority);
	const keyInfo = simulated && authority ? concat(fromHex(p256, 26, 'a key'), new Der(authority).only(tag.sequence).read(0x80).body) : fromBase64(pinned);
	const id = toHex(await sha256(keyInfo)), key = await importEC(keyInfo, simulated ? 'P-256' : 'P-384');
	const named = simulated ? id === trusted : commonName(new Der(issuer).only(tag.sequence)) === rootName;
	if (key === undefined || !named || !await verifies(key, signed, rawSignature(signature, simulated ? 32 : 48))) {
		throw untrusted(`the document is not under the trusted root ${simulated ? trusted : 'of AWS'}`);
	}
	return { id, name: simulated ? 'simulated' : 'aws', simulated };
}

/** Returns the next certificate below a verified issuer. authorities counts those between the issuer and the leaf. */
async function verifyBelow(issuer: Certificate, der: Bytes, authorities: number): Promise<Certificate> {
	const { isCA, pathLength, may } = readUse(issuer);
	if (!isCA || !issuer.critical.includes(oid.constraints) || (may & usage.certificates) === 0 || pathLength < authorities) {
		throw untrusted(`the certificate “${issuer.name}” may not issue those below it`);
	}
	const next = await readCertificate(der);
	if (!equal(next.issuer, issuer.subject) || !await verifies(issuer.key, next.signed, rawSignature(next.signature, 48))) {
		throw untrusted(`“${issuer.name}” did not issue the certificate “${next.name}”`);
	}
	return next;
}

/** Reads the basic constraints and the first byte of the key usage. */
function readUse({ extensions }: Certificate): { isCA: boolean; pathLength: number; may: number } {
	const constraints = extensions.get(oid.constraints), keyUsage = extensions.get(oid.keyUsage);
	const basic = constraints ? new Der(constraints).only(tag.sequence) : new Der(new Uint8Array());
	const isCA = basic.next === tag.bool && basic.read(tag.bool).body[0] === 255, pathLength = basic.done ? Infinity : basic.number();
	basic.end();
	return { isCA, pathLength, may: (keyUsage && new Der(keyUsage).only(tag.bits).body[1]) ?? 0 };
}

async function makeClaims({ tee, moduleID, timestamp, pcrs, userData, nonce, publicKey }: NitroDocument, root: Claims['root'], end: number): Promise<Claims> {
	const instance = (/^(.+)-enc/s.exec(moduleID) ?? /^(.+)-tpm/s.exec(moduleID))?.[1] ?? moduleID;
	const part = { status: 'UpToDate' as const, advisories: [] }; // AWS publishes no status
	return {
		tee, quote_version: 1, root, debug: tee === 'nitro' && pcrs.get(0)?.some((b) => b !== 0) !== true,
		report_data: toHex(userData?.length === 64 ? userData : new Uint8Array(64)),
		nitro: {
			module_id: moduleID, timestamp: shown(timestamp).replace(/(\.\d+?)0+Z/, '$1Z'), not_after: shown(end),
			pcrs: Object.fromEntries([...pcrs].filter(([, value]) => value.length === 48).map(([n, value]) => [n, toHex(value)])),
			...userData && { user_data: toHex(userData) }, ...nonce && { nonce: toHex(nonce) }, ...publicKey && { public_key: toHex(publicKey) },
		},
		platform: { id: toHex(await sha256(utf8(`claviger/platform/aws/v1${instance}`))), instance_id: instance } as Claims['platform'],
		tcb: { ...part, evaluation_number: 0, platform: part, qe: { status: '', advisories: [] } },
		collateral: {
			earliest_expiry: rootEnd, latest_issue: never, tcb_info_issue_date: never, qe_identity_issue_date: never, tcb_evaluation: 0, qe_evaluation: 0,
			root_crl_issue_date: never, pck_crl_issue_date: never, root_crl_number: '', pck_crl_number: '', hash: '0'.repeat(64),
		},
	};
}
