// Verifies and parses the two signed JSON documents in Intel's collateral. The TCB info describes a family of machines, and the QE
// identity describes the quoting enclave (QE).

import { equal, toHex, utf8, type Bytes } from '../bytes.js';
import { isSignedBy } from './certificate.js';
import { Fault } from './errors.js';
import { parseJson, type JsonObject } from './json.js';

/** A TCB status as Intel spells it. */
export type Status = 'UpToDate' | 'SWHardeningNeeded' | 'ConfigurationNeeded' | 'ConfigurationAndSWHardeningNeeded' | 'OutOfDate'
	| 'OutOfDateConfigurationNeeded' | 'Revoked' | 'NotSupported' | 'TDRelaunchAdvised' | 'TDRelaunchAdvisedConfigurationNeeded';

/** Intel's assessment of one TCB level. The status can be any string, because Intel may add statuses. */
interface Level { status: string; date: number; advisories: string[] }

/** A TCB level of a QE or a TDX module, which has a single security version number (SVN). */
export interface SVNLevel extends Level { svn: number }

/** A TCB level of a machine. sgx and tdx hold the SVNs of 16 components each. */
export interface TCBLevel extends Level { sgx: Bytes; tdx: Bytes; pceSVN: number }

/** The identity of a genuine TDX module. */
interface Module { signer: Bytes; attributes: Bytes }

/** The fields that both documents have: issueDate and nextUpdate in milliseconds since 1970, and the TCB evaluation data number. */
interface Dated { from: number; to: number; evaluation: number }

export interface TCBInfo extends Dated {
	tee: 'SGX' | 'TDX';
	fmspc: Bytes;
	pceID: Bytes;
	/** The levels, with the highest first. */
	levels: TCBLevel[];
	/** The TDX module of major version 0. */
	module: Module | undefined;
	/** The TDX modules of higher major versions, by id. An id is TDX_ and the version in two upper-case hexadecimal digits. */
	modules: Map<string, Module & { levels: SVNLevel[] }>;
}

export interface QEIdentity extends Dated {
	tee: 'SGX' | 'TDX';
	/** MISCSELECT, in the byte order of a report. */
	misc: Masked;
	attributes: Masked;
	signer: Bytes;
	product: number;
	levels: SVNLevel[];
}

/** The value that a field must have after the mask is applied. */
interface Masked { mask: Bytes; want: Bytes }

export const matchesMasked = (got: Bytes, { mask, want }: Masked): boolean => equal(got.map((b, i) => b & (mask[i] ?? 0)), want);

const maxLevels = 64;
const maxModules = 64;
const maxAdvisories = 256;
const maxVersion = 65535;
const maxEvaluation = 2 ** 31 - 1;

/** Verifies the signature in an envelope over the exact bytes of the member with this key, and returns that member. */
async function verifyEnvelope(raw: Bytes, key: string, what: string, signer: CryptoKey): Promise<JsonObject> {
	const envelope = parseJson(raw, what);
	const content = envelope.object(key);
	const signature = envelope.hex('signature', 64);
	if (envelope.members.size !== 2) throw new Fault('malformed', `${what} has unsigned fields`);
	if (await isSignedBy(signer, utf8(content.text), signature)) return content;

	// Intel serves compact JSON. Any other form suggests that the document was reformatted on its way here.
	const wasReformatted = JSON.stringify(JSON.parse(content.text)) !== content.text;
	throw new Fault('forged', `the signature of ${what} does not verify`, wasReformatted ? 'ask the operator to send Intel’s collateral unchanged' : undefined);
}

function parseDates(document: JsonObject): Dated {
	return {
		from: document.time('issueDate'),
		to: document.time('nextUpdate'),
		evaluation: document.number('tcbEvaluationDataNumber', maxEvaluation),
	};
}

function parseLevel(from: JsonObject): Level {
	const status = from.string('tcbStatus');
	if (!/^[A-Za-z]{1,64}$/.test(status)) throw from.fault('tcbStatus');
	return { status, date: from.time('tcbDate'), advisories: from.strings('advisoryIDs', maxAdvisories) };
}

function parseSVNLevels(from: JsonObject, maxSVN: number): SVNLevel[] {
	return from.objects('tcbLevels', maxLevels).map((level) => ({ ...parseLevel(level), svn: level.object('tcb').number('isvsvn', maxSVN) }));
}

/** Verifies the signature of TCB info, and parses it. The caller must check its dates. */
export async function verifyTCBInfo(envelope: Bytes, signer: CryptoKey): Promise<TCBInfo> {
	const from = await verifyEnvelope(envelope, 'tcbInfo', 'the TCB info', signer);
	const version = from.number('version', maxVersion);
	const tee = version === 3 ? from.string('id') : 'SGX';
	const hasKnownVersion = version === 2 || version === 3;
	const hasKnownTEE = tee === 'SGX' || tee === 'TDX';
	if (!hasKnownVersion || !hasKnownTEE || from.number('tcbType', maxVersion) !== 0) {
		throw new Fault('unsupported', `unsupported TCB info version ${version} for ${tee}`);
	}

	const levels = from.objects('tcbLevels', maxLevels).map((level) => parseTCBLevel(level, tee, version));
	// The three parts of the sort key have fixed widths, so it orders by SGX components, then by PCE SVN, then by TDX components.
	const sortKey = (level: TCBLevel) => toHex(level.sgx) + level.pceSVN.toString(16).padStart(4, '0') + toHex(level.tdx);
	levels.sort((a, b) => sortKey(a) < sortKey(b) ? 1 : -1);
	if (new Set(levels.map(sortKey)).size !== levels.length) throw from.fault('one of two equal tcbLevels');

	return {
		tee,
		...parseDates(from),
		fmspc: from.hex('fmspc', 6),
		pceID: from.hex('pceId', 2),
		levels,
		...parseModules(from, tee, version),
	};
}

function parseTCBLevel(from: JsonObject, tee: string, version: number): TCBLevel {
	const tcb = from.object('tcb');
	return {
		...parseLevel(from),
		pceSVN: tcb.number('pcesvn', 65535),
		tdx: tee === 'TDX' ? parseComponents(tcb, 'tdxtcbcomponents') : new Uint8Array(16),
		sgx: version === 3 ? parseComponents(tcb, 'sgxtcbcomponents') : parseVersion2Components(tcb),
	};
}

function parseComponents(tcb: JsonObject, key: string): Bytes {
	const components = tcb.objects(key, 16);
	if (components.length !== 16) throw tcb.fault(key);
	return Uint8Array.from(components, (component) => component.number('svn', 255));
}

/** Version 2 of the TCB info has no list of components, but the members sgxtcbcomp01svn to sgxtcbcomp16svn. */
function parseVersion2Components(tcb: JsonObject): Bytes {
	return Uint8Array.from({ length: 16 }, (_, i) => tcb.number(`sgxtcbcomp${String(i + 1).padStart(2, '0')}svn`, 255));
}

function parseModules(from: JsonObject, tee: string, version: number): Pick<TCBInfo, 'module' | 'modules'> {
	const modules: TCBInfo['modules'] = new Map();
	if (tee === 'SGX') {
		if (version === 3 && (from.has('tdxModule') || from.has('tdxModuleIdentities'))) throw from.fault('tdxModule');
		return { module: undefined, modules };
	}

	const identities = from.has('tdxModuleIdentities') ? from.objects('tdxModuleIdentities', maxModules) : [];
	for (const identity of identities) {
		const id = identity.string('id').toUpperCase();
		const levels = parseSVNLevels(identity, 255).sort((a, b) => b.svn - a.svn);
		if (modules.has(id)) throw identity.fault('id');
		modules.set(id, { ...parseModule(identity), levels });
	}
	return { module: parseModule(from.object('tdxModule')), modules };
}

function parseModule(from: JsonObject): Module {
	// The mask must be present, but it is never applied: all attributes of a module must be zero.
	from.hex('attributesMask', 8);
	return { signer: from.hex('mrsigner', 48), attributes: from.hex('attributes', 8) };
}

/** Verifies the signature of a QE identity, and parses it. The caller must check its dates. */
export async function verifyQEIdentity(envelope: Bytes, signer: CryptoKey): Promise<QEIdentity> {
	const from = await verifyEnvelope(envelope, 'enclaveIdentity', 'the QE identity', signer);
	const id = from.string('id');
	const hasKnownID = id === 'QE' || id === 'TD_QE';
	if (from.number('version', maxVersion) !== 2 || !hasKnownID) throw new Fault('unsupported', `unsupported QE identity ${id} or version`);
	return {
		tee: id === 'QE' ? 'SGX' : 'TDX',
		...parseDates(from),
		signer: from.hex('mrsigner', 32),
		product: from.number('isvprodid', 65535),
		misc: { want: from.hex('miscselect', 4), mask: from.hex('miscselectMask', 4) },
		attributes: { want: from.hex('attributes', 16), mask: from.hex('attributesMask', 16) },
		levels: parseSVNLevels(from, 65535),
	};
}
