// The field "code" of a policy, which says what an enclave may run. The rules are those of the Go package policy.

import type { Claims } from './claims.js';
import { AttestationError, type AttestationCode } from './errors.js';
import { meetsMinimum, type Firmware, type MinFirmware } from './firmware.js';
import { codePCRs } from './nitro.js';

/** One build for SGX. */
export interface Build { mrenclave: string }

/** All SGX builds of one signer's product that have at least the security version minSVN. */
export interface Signer { mrsigner: string; product: number; minSVN: number }

/**
 * One image for TDX. mrtd measures only the firmware, on which the host can boot any system. So rtmr1 and rtmr2, which measure the kernel
 * and the system, are required unless firmwareOnlyUnsafe declares that only firmware runs. So is rtmr0, which measures the ACPI tables,
 * because the host can run code through them.
 */
export type Image = TDFields & ({ rtmr0: string; rtmr1: string; rtmr2: string } | { firmwareOnlyUnsafe: true; rtmr0?: string; rtmr1?: string; rtmr2?: string });

interface TDFields {
	mrtd: string;
	rtmr3?: string;
	mrconfigid?: string;
	mrowner?: string;
	mrownerconfig?: string;
	/** The service TD that may migrate this TD. Without this field, a migratable TD is refused. */
	mrservicetd?: string;
}

/**
 * One image for SEV-SNP. The launch measurement covers the firmware, and covers the kernel only if QEMU was told to add its hashes
 * (kernel-hashes=on). The evidence does not show whether it was. So you must either assert that with kernelHashes, or declare with
 * firmwareOnlyUnsafe that only firmware runs.
 */
export type Guest = Launch & { hostData?: string; /** Default: 0. */ vmpl?: number } & ({ kernelHashes: true } | { firmwareOnlyUnsafe: true });

/** An SEV-SNP launch: either one measurement, or every launch that one ID key has signed (ID_KEY_DIGEST), from minGuestSVN on. */
type Launch = ({ measurement: string } | { idKey: string }) & {
	minGuestSVN?: number;
	/** The accepted processors. Default: Genoa and Turin, because the owner of a Milan can forge reports of any code. */
	processors?: ('milan' | 'genoa' | 'turin')[];
	/** The minimum firmware versions, such as genoa-snp23-microcode84, with one entry for each accepted processor. */
	minTCB?: string[];
};

/**
 * One image for confidential VMs on Azure. The hardware measures only Microsoft’s paravisor, so PCRs of the virtual TPM must cover the boot
 * loader, kernel and command line. Give PCRs 2, 4, 8, 9, 11 and 12 in hexadecimal. PCR 2 covers UEFI drivers, which could imitate the
 * others. A PCR of zeros means that nothing was measured into it.
 */
export type AzureImage = (Launch | Omit<TDFields, `rtmr${0 | 1 | 2 | 3}`>) & {
	pcrs: Record<2 | 4 | 8 | 9 | 11 | 12, string> & Record<number, string>;
	/** Requires a virtual TPM that has no state from the host. */
	statelessTPM?: true;
	/** Requires a hardware report that was made for this evidence. */
	boundReport?: true;
};

/** One image for EC2 instances with NitroTPM: the PCRs that 'claviger measure' prints, of 48 bytes each. */
export interface NitroInstance { nitroTPM: Record<2 | 4 | 8 | 9 | 11 | 12, string> }

/** One image for Nitro Enclaves: the PCRs that nitro-cli prints. PCR 3 pins the role of the parent instance. */
export interface NitroEnclave { nitro: Record<0 | 1 | 2, string> & { 3?: string } }

/** The code that a policy accepts. All measurements are in hexadecimal. */
export type Code = Build | Signer | Image | Guest | AzureImage | NitroInstance | NitroEnclave;

/** Returns the error for evidence that the policy does not accept. */
export const refusal = (code: AttestationCode, what: string, todo?: string): AttestationError => new AttestationError(code, 'policy', what, todo);

export const invalidPolicy = (what: string): AttestationError => refusal('policy', `invalid policy: ${what}`);

/** Refuses unknown keys. A caller in plain JavaScript has no type check, so a misspelled key would otherwise be ignored silently. */
export function checkKeys(object: unknown, known: string[], what: string): void {
	if (typeof object !== 'object' || object === null) throw invalidPolicy(`${what} must be an object`);
	const unknown = Object.keys(object).find((key) => !known.includes(key));
	if (unknown !== undefined) throw invalidPolicy(`${what} has an unknown key “${unknown}”; use ${known.join(', ')}`);
}

export function expectNumber(value: unknown, what: string): number {
	if (typeof value === 'number' && value >= 0 && value < Infinity) return value;
	throw invalidPolicy(`${what} must be a non-negative integer`);
}

/** Validates a hexadecimal value of size bytes, and returns it in lower case and without 0x. */
export function expectHex(value: unknown, size: number, what: string, mayBeZero = false): string {
	const digits = typeof value === 'string' ? value.trim().replace(/^0x/i, '').toLowerCase() : '';
	const isWellFormed = digits.length === 2 * size && /^[0-9a-f]+$/.test(digits);
	if (isWellFormed && (mayBeZero || !isZeroHex(digits))) return digits;
	throw invalidPolicy(`${what} must be ${2 * size} hexadecimal digits${mayBeZero ? '' : ', not all zeros'}`);
}

const isZeroHex = (digits = '') => /^0*$/.test(digits);

/** The values in a set of claims that a policy can constrain, by the names that error messages use. */
type Facts = Record<string, string | number>;

/** Reports whether the value of one fact is acceptable. */
type Condition = (got: string | number | undefined, claims: Claims) => boolean;

/** A compiled Code: its conditions, by the name of the fact that each one tests. */
export type Conditions = Map<string, Condition>;

const equalTo = (want: string | number): Condition => (got) => got === want;
const atLeast = (min: number): Condition => (got) => Number(got) >= min;

const rtmrKeys = ['rtmr0', 'rtmr1', 'rtmr2', 'rtmr3'];
const tdKeys = ['mrconfigid', 'mrowner', 'mrownerconfig', 'mrservicetd'];
const azureFlagKeys = ['statelessTPM', 'boundReport'];
const products = ['milan', 'genoa', 'turin'];
const defaultProcessors = ['genoa', 'turin'];

/** The PCRs that cover the UEFI drivers, boot loader, kernel and command line on Azure. */
const kernelPCRs = [2, 4, 8, 9, 11, 12];

/** The size in bytes of each key that holds a measurement. */
const measurementSizes: Record<string, number> = {
	mrenclave: 32,
	mrsigner: 32,
	mrtd: 48,
	...Object.fromEntries([...rtmrKeys, ...tdKeys].map((key) => [key, 48])),
	measurement: 48,
	idKey: 48,
	hostData: 32,
};

/** Infers the platform from the keys of a Code, and returns the keys that are allowed and required on that platform. */
function keysOf(code: Code): { allowed: string[]; required: string[] } {
	const has = (key: string) => key in code;
	const isAzure = has('pcrs');
	const isFirmwareOnly = 'firmwareOnlyUnsafe' in code && (code.firmwareOnlyUnsafe as unknown) !== undefined;

	// TDX
	if (has('mrtd')) {
		if (isAzure) return { allowed: ['mrtd', ...tdKeys, 'pcrs', ...azureFlagKeys], required: ['mrtd', 'pcrs'] };
		return { allowed: ['mrtd', ...rtmrKeys, ...tdKeys, 'firmwareOnlyUnsafe'], required: isFirmwareOnly ? ['mrtd'] : ['mrtd', 'rtmr0', 'rtmr1', 'rtmr2'] };
	}

	// SEV-SNP
	if (has('measurement') || has('idKey') || isAzure) {
		const identityKey = has('idKey') ? 'idKey' : 'measurement';
		const launchKeys = [identityKey, 'minGuestSVN', 'processors', 'minTCB'];
		if (isAzure) return { allowed: [...launchKeys, 'pcrs', ...azureFlagKeys], required: [identityKey, 'pcrs'] };
		const kernelKey = isFirmwareOnly ? 'firmwareOnlyUnsafe' : 'kernelHashes';
		return { allowed: [...launchKeys, 'hostData', 'vmpl', kernelKey], required: [identityKey, kernelKey] };
	}

	// SGX
	const required = has('mrsigner') ? ['mrsigner', 'product', 'minSVN'] : ['mrenclave'];
	return { allowed: required, required };
}

/** Validates a Code, and returns the conditions that evidence must meet to match it. */
export function compileCode(code: Code): Conditions {
	if (typeof code !== 'object' || code === null) throw invalidPolicy('code must be an object');
	if ('nitro' in code || 'nitroTPM' in code) return compileAWSCode(code);

	const { allowed, required } = keysOf(code);
	const fields = new Map<string, unknown>(definedEntries(code));
	checkKeys(code, allowed, 'its code');
	if (!required.every((key) => fields.has(key))) throw invalidPolicy(`code needs ${required.join(', ')}`);

	const conditions: Conditions = new Map();
	// Evidence from Azure matches only code with PCRs, because the paravisor's measurement alone would accept every VM on Azure.
	// Conversely, only evidence from Azure has such PCRs.
	conditions.set('tee', (_, { azure }) => (azure !== undefined) === ('pcrs' in code));
	if (allowed.includes('vmpl')) conditions.set('vmpl', equalTo(0)); // the default, which the field vmpl replaces
	if (allowed.includes('processors') && !fields.has('processors')) fields.set('processors', defaultProcessors);
	for (const [key, value] of fields) addCondition(conditions, key, value);
	if (fields.has('minTCB')) checkEveryProcessorHasMinimum([fields.get('processors')].flat(), [fields.get('minTCB')].flat());
	return conditions;
}

const definedEntries = (object: object): [string, unknown][] => Object.entries(object).filter(([, value]) => value !== undefined);

/** Validates one field of a Code, and adds its conditions. */
function addCondition(conditions: Conditions, key: string, value: unknown): void {
	const size = measurementSizes[key];
	if (size !== undefined) {
		conditions.set(key, equalTo(expectHex(value, size, key, key === 'hostData')));
		return;
	}
	switch (key) {
	case 'product':
		conditions.set(key, equalTo(expectNumber(value, key)));
		break;
	case 'minSVN':
		conditions.set('svn', atLeast(expectNumber(value, key)));
		break;
	case 'minGuestSVN':
		conditions.set('guestSVN', atLeast(expectNumber(value, key)));
		break;
	case 'vmpl':
		if (![0, 1, 2, 3].includes(value as number)) throw invalidPolicy('vmpl must be 0 to 3');
		conditions.set(key, equalTo(value as number));
		break;
	case 'processors':
		conditions.set('processor', processorCondition([value].flat()));
		break;
	case 'minTCB':
		conditions.set('firmware', firmwareCondition([value].flat()));
		break;
	case 'pcrs':
		addPCRConditions(conditions, parseAzurePCRs(value));
		break;
	default:
		// The remaining keys are flags. kernelHashes and firmwareOnlyUnsafe are the caller's own assertions, and add no condition.
		if (value !== true) throw invalidPolicy(`${key} must be true or omitted`);
		if (azureFlagKeys.includes(key)) conditions.set(key, equalTo('true'));
	}
}

function addPCRConditions(conditions: Conditions, pcrs: Map<number, string>): void {
	for (const [n, want] of pcrs) conditions.set(`pcr${n}`, equalTo(want));
}

/** Compiles a Code for AWS. Enclaves and instances use different keys, because the same PCR means different things in each. */
function compileAWSCode(code: NitroInstance | NitroEnclave): Conditions {
	const isEnclave = 'nitro' in code;
	const key = isEnclave ? 'nitro' : 'nitroTPM';
	const tee = isEnclave ? 'nitro' : 'nitro-tpm';
	checkKeys(code, [key], 'its code');

	const required = codePCRs[tee];
	const pcrs = isEnclave ? parsePCRs(code.nitro, key, [...required, 3], 48) : parsePCRs(code.nitroTPM, key, required, 48);
	if (!required.every((n) => pcrs.has(n))) throw invalidPolicy(`${key} needs all of ${required.join(', ')}, or the owner of the account could run other code`);
	if (!isEnclave) checkKernelMeasured(pcrs);
	if (isEnclave && isZeroHex(pcrs.get(0))) throw invalidPolicy('PCR 0 of nitro is zero, as in debug mode, and names no code');

	const conditions: Conditions = new Map([['tee', equalTo(tee)]]);
	addPCRConditions(conditions, pcrs);
	return conditions;
}

function processorCondition(names: unknown[]): Condition {
	if (names.length === 0 || !names.every((name) => products.includes(name as string))) throw invalidPolicy(`processors must be among ${products.join(', ')}`);
	return (got) => names.includes(got);
}

function checkEveryProcessorHasMinimum(processors: unknown[], entries: unknown[]): void {
	const covered: unknown[] = entries.map((entry) => parseMinTCB(String(entry))[0]);
	const omitted = processors.filter((name) => !covered.includes(name));
	if (omitted.length > 0) throw invalidPolicy(`minTCB omits ${omitted.join(', ')}, which would pass with any firmware; add an entry, or set processors`);
}

/** Returns the condition for minTCB. Each entry applies to one product. */
function firmwareCondition(entries: unknown[]): Condition {
	const minima = new Map(entries.map((entry) => parseMinTCB(String(entry))));
	if (minima.size === 0 || minima.size !== entries.length) throw invalidPolicy('minTCB must have one entry per product');
	return (_, { snp, platform }) => {
		if (snp === undefined) return false;
		const min = minima.get((platform.product ?? '').toLowerCase());
		return min === undefined || [snp.reported_tcb, snp.committed_tcb, snp.launch_tcb].every((got) => meetsMinimum(got, min));
	};
}

/** Parses an entry such as genoa-snp23-microcode84 into its product and its minimum versions. */
function parseMinTCB(entry: string): [string, MinFirmware] {
	const [product = '', ...parts] = entry.split('-');
	const min: Record<string, number> = {};
	for (const part of parts) {
		const [, name = '', digits] = /^(fmc|bootloader|tee|snp|microcode)([1-9]\d{0,2})$/.exec(part) ?? [];
		const component = name === 'bootloader' ? 'boot_loader' : name;
		const version = Number(digits);
		const productHasComponent = component !== 'fmc' || product === 'turin';
		const isValid = name !== '' && version <= 255 && productHasComponent;
		if (!isValid || component in min) throw invalidPolicy(`invalid minTCB “${entry}”; use the form genoa-snp23-microcode84`);
		min[component] = version;
	}
	if (!products.includes(product) || parts.length === 0) throw invalidPolicy('invalid minTCB; use the form genoa-snp23-microcode84');
	return [product, min];
}

/**
 * The first 8 bytes of a PCR into which only separator events were measured, from one to eight of them. Some systems do that to PCRs that
 * they do not use, and the values are the same on every machine. The first line is for the SHA-256 bank, and the second for SHA-384.
 */
const separatorOnlyPrefixes = [
	'3d458cfe55cc03ea', 'f1a142c53586e7e2', '2e96597d9eae7351', 'a19b9974fdbb78d7', '89491d4f269ab383', '123c8ae09300636e', 'e533d789608875f1', 'e97ee969e4b2a93c',
	'518923b0f955d08d', 'e6f241dba90f2fbe', 'a98650a6f2cce08a', 'efc6f4ce8492262f', '09e94adc0733b15b', '438fda0feb4d1520', '11e754c5542e80b3', 'f28c51c308ebde6f',
];

/** Parses an object that maps the allowed PCR numbers to hexadecimal values of size bytes. */
function parsePCRs(value: unknown, what: string, allowed: number[], size: number): Map<number, string> {
	checkKeys(value, allowed.map(String), what);
	return new Map(definedEntries(value as object).map(([n, want]) => [Number(n), expectHex(want, size, `register ${n} in ${what}`, true)]));
}

/** Refuses PCRs that would let the host boot any kernel. PCR 4 must hold a real measurement, and so must PCR 9 or PCR 11. */
function checkKernelMeasured(pcrs: Map<number, string>): void {
	const isUnused = (n: number) => {
		const value = pcrs.get(n) ?? '';
		return isZeroHex(value) || separatorOnlyPrefixes.includes(value.slice(0, 16));
	};
	if (isUnused(4) || (isUnused(9) && isUnused(11))) {
		throw invalidPolicy('pcrs do not measure the kernel or command line, so the host could boot any: use Linux 6.1 or later, or a unified kernel image');
	}
}

function parseAzurePCRs(value: unknown): Map<number, string> {
	const allPCRs = Array.from({ length: 24 }, (_, n) => n);
	const pcrs = parsePCRs(value, 'pcrs', allPCRs, 32);
	if (!kernelPCRs.every((n) => pcrs.has(n))) {
		throw invalidPolicy(`pcrs needs all of ${kernelPCRs.join(', ')}, not all zeros, or the host could boot any driver, kernel or command line`);
	}
	checkKernelMeasured(pcrs);
	return pcrs;
}

function describeFirmware(firmware: Firmware): string {
	const versions = Object.entries(firmware).filter(([name]) => name !== 'raw');
	return versions.map(([name, version]) => `${name} ${version}`).join(' ');
}

function factsOf({ tee, sgx, tdx, snp, azure, nitro, platform }: Claims): Facts {
	if (sgx) return { tee, mrenclave: sgx.mrenclave, mrsigner: sgx.mrsigner, product: sgx.isv_prod_id, svn: sgx.isv_svn };
	const { rtmr, ...tdFields } = tdx ?? { rtmr: [] };
	const pcrs = (azure ?? nitro)?.pcrs ?? {};
	return {
		tee,
		...tdFields,
		...Object.fromEntries(rtmr.map((value, i) => [`rtmr${i}`, value])),
		...snp && {
			measurement: snp.measurement,
			idKey: snp.id_key_digest,
			guestSVN: snp.guest_svn,
			hostData: snp.host_data,
			vmpl: snp.vmpl,
			processor: (platform.product ?? '').toLowerCase(),
			firmware: describeFirmware(snp.reported_tcb),
		},
		...azure && { statelessTPM: String(azure.stateless_tpm === true), boundReport: String(azure.bound_report === true) },
		...Object.fromEntries(Object.entries(pcrs).map(([n, value]) => [`pcr${n}`, value])),
	};
}

/** Throws unless the claims match one of the codes, and the guest's attributes protect it from the host. */
export function checkCode(claims: Claims, codes: Conditions[]): void {
	const facts = factsOf(claims);
	const mismatchesOf = (code: Conditions) => [...code].filter(([name, isMet]) => !isMet(facts[name], claims)).map(([name]) => name);
	const matchingCode = codes.find((code) => mismatchesOf(code).length === 0);
	if (matchingCode === undefined) {
		// If the evidence has none of the facts that the policy tests, it is from another kind of TEE.
		const names = [...new Set(codes.flatMap(mismatchesOf))].filter((name) => name in facts);
		const details = names.map((name) => `${name} is ${facts[name]}`).join(', ');
		throw refusal('wrong_code', `unexpected code: ${details || `it runs on ${claims.tee}`}`);
	}

	if (claims.tdx) checkTDAttributes(claims.tdx.td_attributes, matchingCode.has('mrservicetd'));
	if (claims.snp?.policy.migrate_ma) {
		throw refusal('td_attributes', 'this guest can be moved to another machine by a migration agent', 'ask the operator to start the guest without it');
	}
}

// Bits of TDATTRIBUTES as in the Go package internal/tdattributes. The other known bits are ICSSD, LASS, PKS, KL and PERFMON.
const septVEDisable = 1n << 28n;
const migratable = 1n << 29n;
const profiling = (1n << 4n) | (1n << 5n) | (1n << 6n);
const knownTDAttributes = septVEDisable | migratable | (1n << 16n) | (1n << 27n) | (1n << 30n) | (1n << 31n) | (1n << 63n);

function checkTDAttributes(littleEndianHex: string, policyNamesServiceTD: boolean): void {
	const hexBytes = littleEndianHex.match(/../g) ?? [];
	const attributes = BigInt(`0x${hexBytes.reverse().join('')}`);
	if ((attributes & septVEDisable) === 0n) throw refusal('td_attributes', 'the host can interrupt this TD at any memory access: SEPT_VE_DISABLE is not set');
	if ((attributes & profiling) !== 0n) throw refusal('td_attributes', 'the host can profile this TD: HGS_PLUS_PROF, PERF_PROF or PMT_PROF is set');
	const unknown = attributes & ~knownTDAttributes;
	if (unknown !== 0n) throw refusal('td_attributes', `this TD has unknown attributes: ${unknown.toString(16)}`);
	if ((attributes & migratable) !== 0n && !policyNamesServiceTD) {
		throw refusal('td_attributes', 'this TD can be moved to another machine by a service TD that the policy does not name as mrservicetd');
	}
}
