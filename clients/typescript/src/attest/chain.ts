// The chains of Intel's PKI: that of a machine (PCK), and that of whoever signs collateral.

import { equal, sha256, toHex, type Bytes } from '../bytes.js';
import { checkIssued, checkTimes, parseChain, verifies, type Certificate, type Clock, type List } from './certificate.js';
import { Der, tag } from './der.js';
import { Fault } from './errors.js';

const names = {
	root: 'Intel SGX Root CA', processor: 'Intel SGX PCK Processor CA', platform: 'Intel SGX PCK Platform CA', leaf: 'Intel SGX PCK Certificate',
	signing: 'Intel SGX TCB Signing',
};

/** Intel’s root, by the SHA-256 of its key. */
export const intelRoot = 'a0af031289f5d5d4132f9186068a7fc13628633ba235777472e29b6b6c67a49e';

/** The SGX extension of a PCK certificate. */
const sgx = '2a864886f84d010d01';

/** Which machine, at which TCB, a PCK certificate was issued for. */
export interface Machine {
	ppid: Bytes;
	components: Bytes;
	pceSVN: number;
	cpuSVN: Bytes;
	pceID: Bytes;
	fmspc: Bytes;
}

/** A verified chain, from the leaf to the root. */
export interface Chain { leaf: Certificate; ca: Certificate; root: Certificate; machine: Machine; authority: 'platform' | 'processor' }

/** Verifies the chain of a quote, but for revocation. root is the SHA-256 of the trusted key. */
export async function pckChain(pem: Bytes, root: string, clock: Clock): Promise<Chain> {
	const all = await parseChain(pem, 3), find = (...wanted: string[]) => {
		const [only, ...others] = all.filter(({ name }) => wanted.includes(name));
		if (only === undefined || others.length > 0) throw new Fault('untrusted', `the quote does not carry one “${wanted.join('” or “')}”`);
		return only;
	};
	const chain = { leaf: find(names.leaf), ca: find(names.platform, names.processor), root: find(names.root) };
	const machine = parseMachine(chain.leaf.extensions.get(sgx));
	await checkRoot(chain.root, root);
	await checkIssued('the certificate of the PCK CA', chain.root, chain.ca);
	checkUse(chain.ca, true);
	await checkIssued('the PCK certificate', chain.ca, chain.leaf);
	checkUse(chain.leaf, false);
	for (const certificate of [chain.root, chain.ca, chain.leaf]) checkCertificateTimes(certificate, clock);
	return { ...chain, machine, authority: chain.ca.name === names.platform ? 'platform' : 'processor' };
}

/** The chain of whoever signs collateral. */
export interface SigningChain { leaf: Certificate; root: Certificate }

/** Verifies the chain of whoever signs collateral, but for revocation: see checkSigner. */
export async function signingChain(pem: Bytes, root: string, clock: Clock): Promise<SigningChain> {
	const [leaf, top] = await parseChain(pem, 2) as [Certificate, Certificate];
	if (leaf.name !== names.signing) throw new Fault('untrusted', `collateral is signed by “${leaf.name}”`);
	await checkRoot(top, root);
	await checkIssued('the certificate that signs collateral', top, leaf);
	checkUse(leaf, false);
	for (const certificate of [top, leaf]) checkCertificateTimes(certificate, clock);
	return { leaf, root: top };
}

/** Looks for the signer of collateral in the root's list, whose signature was verified under the key in which both chains end. */
export function checkSigner(rootList: List, { leaf, root }: SigningChain): void {
	checkIssuer('the root’s revocation list', rootList, root);
	checkRevoked(rootList, leaf);
}

/** The key is pinned and no certificate, because Intel has issued two under one key. */
async function checkRoot(certificate: Certificate, root: string): Promise<void> {
	const { key, keyInfo, name, issuer, subject, signed, signature } = certificate, id = toHex(await sha256(keyInfo));
	if (id !== root) throw new Fault('untrusted', `the evidence is under the root ${id}, not under the trusted root ${root}`);
	if (name !== names.root || !equal(issuer, subject)) throw new Fault('untrusted', `unexpected root certificate “${name}”`);
	if (!await verifies(key, signed, signature)) throw new Fault('forged', 'the signature of the root certificate does not verify');
	checkUse(certificate, true);
}

function checkUse({ authority, name }: Certificate, want: boolean): void {
	if (authority !== want) throw new Fault('untrusted', `the certificate “${name}” may not be used for this`);
}

function checkCertificateTimes({ name, from, to }: Certificate, clock: Clock): void {
	checkTimes(`the certificate “${name}”`, from, to, clock);
}

/** Verifies that a list is the issuer's and in force. */
export async function checkList(what: string, list: List, issuer: Certificate, clock: Clock): Promise<void> {
	checkIssuer(what, list, issuer);
	await checkIssued(what, issuer, list);
	checkTimes(what, list.from, list.to, clock);
}

function checkIssuer(what: string, list: List, issuer: Certificate): void {
	if (!equal(list.issuer, issuer.subject)) throw new Fault('wrong_collateral', `${what} is not issued by “${issuer.name}”`);
}

export function checkRevoked(list: List, { serial, name }: Certificate): void {
	if (list.revoked.has(serial)) throw new Fault('revoked', `the certificate “${name}” is revoked`);
}

const malformed = () => new Fault('malformed', 'the SGX extension of the PCK certificate is malformed');

/** Reads SEQUENCE { object identifier, value } where the identifier is the parent's with one number more. */
function parts(list: Der, parent: string): Map<number, Der> {
	const found = new Map<number, Der>();
	for (const part of list.all(tag.sequence)) {
		const id = part.oid(), number = parseInt(id.slice(parent.length), 16);
		if (!id.startsWith(parent) || id.length !== parent.length + 2 || number > 127 || found.has(number)) throw malformed();
		found.set(number, part);
	}
	return found;
}

/** Each part has to be there once, and none may be unknown: it could change the meaning of the others. */
function parseMachine(extension: Bytes | undefined): Machine {
	if (extension === undefined) throw malformed();
	const found = parts(new Der(extension).only(tag.sequence), sgx);
	const take = (from: Map<number, Der>, number: number) => {
		const part = from.get(number);
		if (part === undefined || !from.delete(number)) throw malformed();
		return part;
	};
	const octets = (part: Der, size: number) => {
		const { body } = part.only(tag.octets);
		if (body.length !== size) throw malformed();
		return body;
	};
	const number = (part: Der, most: number, kind?: number) => {
		const n = part.number(kind);
		part.end();
		if (n > most) throw malformed();
		return n;
	};
	const tcb = parts(take(found, 2).only(tag.sequence), `${sgx}02`);
	const machine = {
		ppid: octets(take(found, 1), 16), components: Uint8Array.from({ length: 16 }, (_, i) => number(take(tcb, i + 1), 255)),
		pceSVN: number(take(tcb, 17), 65535), cpuSVN: octets(take(tcb, 18), 16), pceID: octets(take(found, 3), 2), fmspc: octets(take(found, 4), 6),
	};
	number(take(found, 5), 2, tag.enumerated); // how memory is protected
	if (found.has(6)) octets(take(found, 6), 16); // instance
	if (found.has(7)) take(found, 7).only(tag.sequence); // configuration
	if (found.size + tcb.size > 0) throw malformed();
	return machine;
}
