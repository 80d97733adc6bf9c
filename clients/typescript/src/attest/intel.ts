// Verifies the quotes of SGX enclaves and of TDs against Intel's collateral.

import { concat, equal, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import { checkValidity, importP256Point, isSignedBy, parseCRL, type Clock, type CRL } from './certificate.js';
import {
	checkCRL, checkNotRevoked, checkSignerNotRevoked, intelRoot, verifyPCKChain, verifySigningChain, type PCKChain, type SigningChain,
} from './chain.js';
import type { Claims, TCBPart } from './claims.js';
import { hashCollateral, type IntelCollateral } from './collateral.js';
import { formatTime } from './der.js';
import { Fault, step } from './errors.js';
import { evaluateTCB, type ComponentTCB, type Evaluation } from './evaluate.js';
import { parseSGXReport, type Quote, type SGXReport } from './quote.js';
import { matchesMasked, verifyQEIdentity, verifyTCBInfo, type QEIdentity, type TCBInfo } from './tcbinfo.js';

/** Collateral whose signatures have been verified. */
interface VerifiedCollateral {
	info: TCBInfo;
	identity: QEIdentity;
	rootCRL: CRL;
	pckCRL: CRL;
	signer: SigningChain;
	hash: string;
}

/** Verifies a quote, and returns its claims. */
export async function verifyIntelQuote(quote: Quote, collateral: IntelCollateral, rootID: string, clock: Clock): Promise<Claims> {
	// Independent checks start now and run concurrently. They are awaited below in the order of the stages, so the error does not depend
	// on which check finishes first.
	const pendingSigner = awaitLater(step('collateral', () => verifySigningChain(collateral.tcbSigningChain, rootID, clock)));
	const startWithSigningKey = <T>(verify: (document: Bytes, key: CryptoKey) => Promise<T>, document: Bytes) =>
		awaitLater(pendingSigner.then(({ leaf }) => step('collateral', () => verify(document, leaf.key))));
	const pendingInfo = startWithSigningKey(verifyTCBInfo, collateral.tcbInfo);
	const pendingIdentity = startWithSigningKey(verifyQEIdentity, collateral.qeIdentity);
	const pendingSignature = awaitLater(step('signature', () => checkQuoteSignature(quote)));
	const pendingHash = awaitLater(hashCollateral(collateral));

	const chain = await step('chain', () => verifyPCKChain(quote.chain, rootID, clock));
	const pendingQEReport = awaitLater(step('qe', () => verifyQEReport(quote, chain)));
	const crls = await step('revocation', () => verifyCRLs(collateral, chain, clock));
	const verified = {
		...crls,
		signer: await pendingSigner,
		info: await pendingInfo,
		identity: await pendingIdentity,
		hash: await pendingHash,
	};
	await step('collateral', () => checkCollateral(quote, chain, verified, clock));

	const qeReport = await pendingQEReport;
	await step('qe', () => checkQEIdentity(qeReport, verified.identity));
	await pendingSignature;

	const { components, pceSVN } = chain.machine;
	const platform = { components, pceSVN, qeSVN: qeReport.claims.isv_svn, td: quote.body.tdx };
	const evaluation = await step('tcb', () => evaluateTCB(verified.info, verified.identity, platform));
	return intelClaims(quote, chain, verified, evaluation, rootID);
}

/** Returns the same promise, but keeps its failure from being an unhandled rejection if an earlier error means that it is never awaited. */
function awaitLater<T>(work: Promise<T>): Promise<T> {
	work.catch(() => undefined);
	return work;
}

/** Verifies both CRLs, and checks that they revoke neither the PCK certificate nor its CA. */
async function verifyCRLs(collateral: IntelCollateral, chain: PCKChain, clock: Clock): Promise<{ rootCRL: CRL; pckCRL: CRL }> {
	const rootCRL = parseCRL(collateral.rootCRL);
	const pckCRL = parseCRL(collateral.pckCRL);
	await checkCRL('the root’s revocation list', rootCRL, chain.root, clock);
	await checkCRL('the revocation list for this machine', pckCRL, chain.ca, clock);
	checkNotRevoked(rootCRL, chain.ca);
	checkNotRevoked(pckCRL, chain.leaf);
	return { rootCRL, pckCRL };
}

/** Checks that the signer of the TCB info and QE identity is not revoked, and that both are valid now and apply to the quote's machine. */
function checkCollateral({ body }: Quote, { machine }: PCKChain, { rootCRL, signer, info, identity }: VerifiedCollateral, clock: Clock): void {
	checkSignerNotRevoked(rootCRL, signer);
	if (info.tee !== identity.tee) throw new Fault('wrong_collateral', `the TCB info is for ${info.tee}, but the QE identity is for ${identity.tee}`);
	checkValidity('the TCB info', info.from, info.to, clock);
	checkValidity('the QE identity', identity.from, identity.to, clock);
	const tee = body.tdx ? 'TDX' : 'SGX';
	if (info.tee !== tee || !equal(info.fmspc, machine.fmspc) || !equal(info.pceID, machine.pceID)) {
		throw new Fault('wrong_collateral', `the TCB info is for ${info.tee} on ${toHex(info.fmspc)}, but the quote is from ${tee} on ${toHex(machine.fmspc)}`);
	}
}

/** Verifies that the PCK has signed the report of the quoting enclave (QE), and that this report binds the attestation key. */
async function verifyQEReport(quote: Quote, chain: PCKChain): Promise<SGXReport> {
	if (!await isSignedBy(chain.leaf.key, quote.qeReport, quote.qeSignature)) throw new Fault('forged', 'the signature of the QE report does not verify');
	const report = parseSGXReport(quote.qeReport);
	const want = await sha256(quote.keyBinding);
	if (!equal(want, report.reportData.subarray(0, 32))) throw new Fault('not_genuine', 'the QE report does not bind the attestation key');
	return report;
}

function checkQEIdentity(report: SGXReport, identity: QEIdentity): void {
	const hasSameFlags = matchesMasked(report.misc, identity.misc) && matchesMasked(report.attributes, identity.attributes);
	const isSameProduct = equal(report.signer, identity.signer) && report.claims.isv_prod_id === identity.product;
	if (!hasSameFlags || !isSameProduct) throw new Fault('not_genuine', 'the quoting enclave does not match Intel’s collateral');
}

async function checkQuoteSignature({ key: point, signed, signature }: Quote): Promise<void> {
	const key = await importP256Point(point);
	if (key === undefined || !await isSignedBy(key, signed, signature)) throw new Fault('forged', 'the signature of the quote does not verify');
}

// The DEBUG bit in the first byte of the attributes.
const sgxDebugBit = 2;
const tdDebugBit = 1;

const isDebug = (attributes: Bytes, debugBit: number): boolean => ((attributes[0] ?? debugBit) & debugBit) !== 0;

async function intelClaims({ version, body }: Quote, chain: PCKChain, collateral: VerifiedCollateral, tcb: Evaluation, rootID: string): Promise<Claims> {
	const { machine, caType } = chain;
	const simulated = rootID !== intelRoot;
	const teeClaims = body.sgx
		? { debug: isDebug(body.sgx.attributes, sgxDebugBit), sgx: body.sgx.claims }
		: { debug: isDebug(body.tdx.attributes, tdDebugBit), tdx: body.tdx.claims };
	return {
		tee: body.sgx ? 'sgx' : 'tdx',
		quote_version: version,
		root: { id: rootID, name: simulated ? 'simulated' : 'intel', simulated },
		...teeClaims,
		report_data: toHex((body.sgx ?? body.tdx).reportData),
		platform: {
			id: toHex(await sha256(concat(utf8('claviger/platform/v1'), machine.ppid))),
			fmspc: toHex(machine.fmspc),
			pce_id: toHex(machine.pceID),
			cpu_svn: toHex(machine.cpuSVN),
			pce_svn: machine.pceSVN,
			ppid: toHex(machine.ppid),
			ca: caType,
		},
		tcb: {
			status: tcb.status,
			advisories: tcb.advisories,
			...optionalDate(tcb.date),
			evaluation_number: collateral.info.evaluation,
			platform: componentClaims(tcb.platform),
			qe: componentClaims(tcb.qe),
			...tcb.module && { module: componentClaims(tcb.module) },
		},
		collateral: collateralClaims(chain, collateral),
	};
}

const optionalDate = (time: number | undefined): { date?: string } => time === undefined ? {} : { date: formatTime(time) };

const componentClaims = (c: ComponentTCB): TCBPart => ({ status: c.status, ...optionalDate(c.date), advisories: c.advisories });

function collateralClaims(chain: PCKChain, { info, identity, rootCRL, pckCRL, signer, hash }: VerifiedCollateral): Claims['collateral'] {
	const documents = [info, identity, rootCRL, pckCRL];
	const certificates = [signer.leaf, signer.root, chain.leaf, chain.ca, chain.root];
	return {
		earliest_expiry: formatTime(Math.min(...[...documents, ...certificates].map(({ to }) => to))),
		latest_issue: formatTime(Math.max(...documents.map(({ from }) => from))),
		tcb_info_issue_date: formatTime(info.from),
		qe_identity_issue_date: formatTime(identity.from),
		tcb_evaluation: info.evaluation,
		qe_evaluation: identity.evaluation,
		root_crl_issue_date: formatTime(rootCRL.from),
		pck_crl_issue_date: formatTime(pckCRL.from),
		root_crl_number: rootCRL.number,
		pck_crl_number: pckCRL.number,
		hash,
	};
}
