// The verdict on a quote: the steps of the Go package attest, in its order. Each uses only what earlier ones have authenticated.

import { concat, equal, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import { verifyGuest } from './amd.js';
import { amdRoots, type AMDRoots } from './amdroots.js';
import { awsRoot, verifyNitro } from './aws.js';
import { verifyVM } from './azure.js';
import { importKey, parseList, verifies, type Clock, type List } from './certificate.js';
import { checkList, checkRevoked, checkSigner, pckChain, signingChain, type Chain } from './chain.js';
import { claims, type Claims, type Verified } from './claims.js';
import { checkDates, matches, qeIdentity, tcbInfo, type QEIdentity } from './documents.js';
import { AttestationError, Fault, requireWebCrypto, step } from './errors.js';
import { parseEvidence } from './envelope.js';
import { evaluate } from './evaluate.js';
import { isNitro, parseNitro } from './nitro.js';
import { parseReport, type Quote, type Report } from './quote.js';

/** What Intel serves about a machine. It is not trusted: Intel has signed each part. */
export interface Collateral {
	/** The two documents, byte for byte as served. */
	tcbInfo: Bytes;
	qeIdentity: Bytes;
	/** PEM, leaf first. */
	tcbSigningChain: Bytes;
	/** DER or PEM. */
	pckCRL: Bytes;
	rootCRL: Bytes;
}

/** What AMD serves about machines with SEV-SNP: the revocation list of its root key for the product, in DER. */
export interface AMDCollateral { amdCRL: Bytes }

/** A set is for one maker. */
export type AnyCollateral = Collateral | AMDCollateral;

/** The most bytes of each part. Real ones are a tenth of that. */
export const limits: Record<keyof Collateral | keyof AMDCollateral, number> = {
	tcbInfo: 64 << 10, qeIdentity: 16 << 10, tcbSigningChain: 16 << 10, pckCRL: 64 << 10, rootCRL: 64 << 10, amdCRL: 64 << 10,
};

/**
 * Verifies that evidence is genuine, and says what it proves. That is no leave to trust the code in the enclave, which may even
 * be open to its host: see policy.ts. Intel's root stands for genuine hardware of every maker, so AMD's and AWS's keys go with it.
 * A document of AWS needs no collateral, and none is read for it.
 */
export async function verifyEvidence(raw: Bytes, collateral: AnyCollateral | undefined, root: string, clock: Clock, amd: AMDRoots = amdRoots, aws = awsRoot): Promise<Claims> {
	requireWebCrypto();
	if (isNitro(raw)) return verifyNitro(await step('parse', () => parseNitro(raw)), root, aws, clock);
	if (collateral === undefined) throw new AttestationError('malformed', 'parse', 'there is no collateral');
	const { quote, guest, vm } = await step('parse', () => {
		for (const [part, { length }] of Object.entries(collateral) as [keyof typeof limits, Bytes][]) {
			if (length === 0 || length > limits[part]) throw new Fault('malformed', `the collateral’s ${part} has ${length} bytes; the limit is ${limits[part]}`);
		}
		return parseEvidence(raw);
	});
	if ((guest !== undefined) !== ('amdCRL' in collateral)) {
		throw new AttestationError('wrong_collateral', guest ? 'collateral' : 'revocation', `the evidence is from ${guest ? 'AMD' : 'Intel'}, but the collateral is not`);
	}
	const hardware = guest ? await verifyGuest(guest, (collateral as AMDCollateral).amdCRL, toHex(await hash(collateral)), root, amd, clock)
		: await verifyQuoted(quote, collateral as Collateral, root, clock);
	return vm === undefined ? hardware : verifyVM(vm, hardware);
}

/** Verifies a quote of Intel's. */
async function verifyQuoted(quote: Quote, collateral: Collateral, root: string, clock: Clock): Promise<Claims> {
	// These do not wait for each other. What they refuse counts in the order of the steps.
	const signer = soon(step('collateral', () => signingChain(collateral.tcbSigningChain, root, clock)));
	const info = soon(signer.then(({ leaf }) => step('collateral', () => tcbInfo(collateral.tcbInfo, leaf.key))));
	const identity = soon(signer.then(({ leaf }) => step('collateral', () => qeIdentity(collateral.qeIdentity, leaf.key))));
	const signature = soon(step('signature', () => checkSignature(quote))), name = soon(hash(collateral));

	const chain = await step('chain', () => pckChain(quote.chain, root, clock)), report = soon(step('qe', () => openQE(quote, chain)));
	const lists = await step('revocation', () => verifyLists(collateral, chain, clock)), verified = { ...lists, signer: await signer, info: await info, identity: await identity, hash: toHex(await name) };
	await step('collateral', () => checkCollateral(quote, chain, verified, clock));
	const qe = await report;
	await step('qe', () => checkQE(qe, verified.identity));
	await signature;
	const { body: { tdx } } = quote, { components, pceSVN } = chain.machine;
	const evaluation = await step('tcb', () => evaluate(verified.info, verified.identity, {
		components, pceSVN, qeSVN: qe.svn, td: tdx && { svn: tdx.tcbSVN, svn2: tdx.tcbSVN2, signer: tdx.seamSigner, attributes: tdx.seamAttributes },
	}));
	return claims(quote, chain, verified, evaluation, root);
}

/** Begins work that is waited for later, if nothing else fails before. */
function soon<T>(work: Promise<T>): Promise<T> {
	work.catch(() => undefined);
	return work;
}

async function verifyLists(c: Collateral, chain: Chain, clock: Clock): Promise<{ rootList: List; pckList: List }> {
	const rootList = parseList(c.rootCRL), pckList = parseList(c.pckCRL);
	await checkList('the root’s revocation list', rootList, chain.root, clock);
	await checkList('the revocation list for this machine', pckList, chain.ca, clock);
	checkRevoked(rootList, chain.ca);
	checkRevoked(pckList, chain.leaf);
	return { rootList, pckList };
}

/** Verifies that the signer is not revoked, and that the documents are in force and for the machine of the quote. */
function checkCollateral({ body }: Quote, { machine }: Chain, { rootList, signer, info, identity }: Verified, clock: Clock): void {
	checkSigner(rootList, signer);
	if (info.tee !== identity.tee) throw new Fault('wrong_collateral', `the TCB info is for ${info.tee}, but the QE identity is for ${identity.tee}`);
	checkDates('the TCB info', info, clock);
	checkDates('the QE identity', identity, clock);
	const tee = body.tdx ? 'TDX' : 'SGX';
	if (info.tee !== tee || !equal(info.fmspc, machine.fmspc) || !equal(info.pceID, machine.pceID)) {
		throw new Fault('wrong_collateral', `the TCB info is for ${info.tee} on ${toHex(info.fmspc)}, but the quote is from ${tee} on ${toHex(machine.fmspc)}`);
	}
}

/** The machine vouches for its quoting enclave, and that for the attestation key. */
async function openQE(quote: Quote, chain: Chain): Promise<Report> {
	if (!await verifies(chain.leaf.key, quote.qeReport, quote.qeSignature)) throw new Fault('forged', 'the signature of the QE report does not verify');
	const report = parseReport(quote.qeReport);
	if (!equal(await sha256(quote.vouched), report.reportData.subarray(0, 32))) throw new Fault('not_genuine', 'the QE report does not bind the attestation key');
	return report;
}

function checkQE(report: Report, identity: QEIdentity): void {
	if (!matches(report.misc, identity.misc) || !matches(report.attributes, identity.attributes) || !equal(report.signer, identity.signer) || report.product !== identity.product) {
		throw new Fault('not_genuine', 'the quoting enclave does not match Intel’s collateral');
	}
}

async function checkSignature({ key: point, signed, signature }: Quote): Promise<void> {
	const key = await importKey(point);
	if (key === undefined || !await verifies(key, signed, signature)) throw new Fault('forged', 'the signature of the quote does not verify');
}

/** Names a set of collateral: SHA-256 of a label and the parts, each after its length in eight bytes. */
function hash(c: AnyCollateral): Promise<Bytes> {
	const amd = 'amdCRL' in c, parts = (amd ? [c.amdCRL] : [c.tcbInfo, c.qeIdentity, c.tcbSigningChain, c.pckCRL, c.rootCRL]).flatMap((part) => {
		const size = new Uint8Array(8);
		new DataView(size.buffer).setUint32(4, part.length);
		return [size, part];
	});
	return sha256(concat(utf8(amd ? 'claviger/collateral/amd/v1' : 'claviger/collateral/v1'), ...parts));
}
