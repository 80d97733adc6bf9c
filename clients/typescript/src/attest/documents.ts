// TCB info and QE identity: what Intel says about machines and quoting enclaves.

import { equal, toHex, utf8, type Bytes } from '../bytes.js';
import { checkTimes, verifies, type Clock } from './certificate.js';
import { Fault } from './errors.js';
import { parseJson, type JsonObject } from './json.js';

/** A TCB status as Intel spells it. */
export type Status = 'UpToDate' | 'SWHardeningNeeded' | 'ConfigurationNeeded' | 'ConfigurationAndSWHardeningNeeded' | 'OutOfDate'
	| 'OutOfDateConfigurationNeeded' | 'Revoked' | 'NotSupported' | 'TDRelaunchAdvised' | 'TDRelaunchAdvisedConfigurationNeeded';

/** What is known of one TCB level. Intel may invent statuses. */
interface Level { status: string; date: number; advisories: string[] }

/** A level of an enclave or module, which has a single security version. */
export interface SVNLevel extends Level { svn: number }

/** A level of a machine. */
export interface TCBLevel extends Level { sgx: Bytes; tdx: Bytes; pceSVN: number }

/** How a genuine TDX module identifies itself. */
interface Module { signer: Bytes; attributes: Bytes }

interface Document { issued: number; next: number; evaluation: number }

export interface TCBInfo extends Document {
	tee: 'SGX' | 'TDX';
	fmspc: Bytes;
	pceID: Bytes;
	/** Highest first. */
	levels: TCBLevel[];
	/** The module of major version 0. */
	module: Module | undefined;
	/** Those of higher versions, by TDX_ and two upper-case hexadecimal digits. */
	modules: Map<string, Module & { levels: SVNLevel[] }>;
}

export interface QEIdentity extends Document {
	tee: 'SGX' | 'TDX';
	/** In the byte order of a report. */
	misc: Masked;
	attributes: Masked;
	signer: Bytes;
	product: number;
	levels: SVNLevel[];
}

interface Masked { mask: Bytes; want: Bytes }

const most = { levels: 64, modules: 64, advisories: 256, version: 65535, evaluation: 2 ** 31 - 1 };

/** Verifies the signature over the very bytes of the object in an envelope, and returns that object. */
async function open(envelope: Bytes, name: string, what: string, signer: CryptoKey): Promise<JsonObject> {
	const outer = parseJson(envelope, what), inner = outer.object(name), signature = outer.hex('signature', 64);
	if (outer.members.size !== 2) throw new Fault('malformed', `${what} has unsigned fields`);
	if (await verifies(signer, utf8(inner.text), signature)) return inner;
	const rewritten = JSON.stringify(JSON.parse(inner.text)) !== inner.text;
	throw new Fault('forged', `the signature of ${what} does not verify`, rewritten ? 'ask the operator to send Intel’s collateral unchanged' : undefined);
}

const dates = (from: JsonObject): Document => ({
	issued: from.time('issueDate'), next: from.time('nextUpdate'), evaluation: from.number('tcbEvaluationDataNumber', most.evaluation),
});

function level(from: JsonObject): Level {
	const status = from.string('tcbStatus');
	if (!/^[A-Za-z]{1,64}$/.test(status)) throw from.fault('tcbStatus');
	return { status, date: from.time('tcbDate'), advisories: from.strings('advisoryIDs', most.advisories) };
}

const svnLevels = (from: JsonObject, limit: number): SVNLevel[] =>
	from.objects('tcbLevels', most.levels).map((l) => ({ ...level(l), svn: l.object('tcb').number('isvsvn', limit) }));

/** Verifies and reads TCB info, but for its dates. */
export async function tcbInfo(envelope: Bytes, signer: CryptoKey): Promise<TCBInfo> {
	const from = await open(envelope, 'tcbInfo', 'the TCB info', signer), version = from.number('version', most.version);
	const tee = version === 3 ? from.string('id') : 'SGX';
	if (version !== 2 && version !== 3 || tee !== 'SGX' && tee !== 'TDX' || from.number('tcbType', most.version) !== 0) {
		throw new Fault('unsupported', `unsupported TCB info version ${version} for ${tee}`);
	}
	const levels = from.objects('tcbLevels', most.levels).map((l) => tcbLevel(l, tee, version));
	// Fixed widths: the order of these texts is that of the three, one after the other.
	const order = (l: TCBLevel) => toHex(l.sgx) + l.pceSVN.toString(16).padStart(4, '0') + toHex(l.tdx);
	levels.sort((a, b) => order(a) < order(b) ? 1 : -1);
	if (new Set(levels.map(order)).size !== levels.length) throw from.fault('one of two equal tcbLevels');
	return { tee, ...dates(from), fmspc: from.hex('fmspc', 6), pceID: from.hex('pceId', 2), levels, ...modules(from, tee, version) };
}

function tcbLevel(from: JsonObject, tee: string, version: number): TCBLevel {
	const tcb = from.object('tcb'), components = (key: string) => {
		const all = tcb.objects(key, 16);
		if (all.length !== 16) throw tcb.fault(key);
		return Uint8Array.from(all, (c) => c.number('svn', 255));
	};
	return {
		...level(from), pceSVN: tcb.number('pcesvn', 65535), tdx: tee === 'TDX' ? components('tdxtcbcomponents') : new Uint8Array(16),
		sgx: version === 3 ? components('sgxtcbcomponents')
			: Uint8Array.from({ length: 16 }, (_, i) => tcb.number(`sgxtcbcomp${String(i + 1).padStart(2, '0')}svn`, 255)),
	};
}

function modules(from: JsonObject, tee: string, version: number): Pick<TCBInfo, 'module' | 'modules'> {
	const all: TCBInfo['modules'] = new Map(), read = (m: JsonObject): Module => {
		m.hex('attributesMask', 8); // has to be there; the attributes have to be zero without it
		return { signer: m.hex('mrsigner', 48), attributes: m.hex('attributes', 8) };
	};
	if (tee === 'SGX') {
		if (version === 3 && (from.has('tdxModule') || from.has('tdxModuleIdentities'))) throw from.fault('tdxModule');
		return { module: undefined, modules: all };
	}
	for (const m of from.has('tdxModuleIdentities') ? from.objects('tdxModuleIdentities', most.modules) : []) {
		const id = m.string('id').toUpperCase(), levels = svnLevels(m, 255).sort((a, b) => b.svn - a.svn);
		if (all.has(id)) throw m.fault('id');
		all.set(id, { ...read(m), levels });
	}
	return { module: read(from.object('tdxModule')), modules: all };
}

/** Verifies and reads a QE identity, but for its dates. */
export async function qeIdentity(envelope: Bytes, signer: CryptoKey): Promise<QEIdentity> {
	const from = await open(envelope, 'enclaveIdentity', 'the QE identity', signer), id = from.string('id');
	if (from.number('version', most.version) !== 2 || id !== 'QE' && id !== 'TD_QE') throw new Fault('unsupported', `unsupported QE identity ${id} or version`);
	return {
		tee: id === 'QE' ? 'SGX' : 'TDX', ...dates(from), signer: from.hex('mrsigner', 32), product: from.number('isvprodid', 65535),
		misc: { want: from.hex('miscselect', 4), mask: from.hex('miscselectMask', 4) },
		attributes: { want: from.hex('attributes', 16), mask: from.hex('attributesMask', 16) }, levels: svnLevels(from, 65535),
	};
}

export function checkDates(what: string, document: Document, clock: Clock): void {
	checkTimes(what, document.issued, document.next, clock);
}

export const matches = (got: Bytes, { mask, want }: Masked): boolean => equal(got.map((b, i) => b & (mask[i] ?? 0)), want);
