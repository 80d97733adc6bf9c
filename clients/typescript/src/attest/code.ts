// Which code may answer. The rules are those of the Go package policy.

import type { Claims } from './claims.js';
import { AttestationError, type AttestationCode } from './errors.js';
import { below, type Firmware, type Least } from './firmware.js';
import { codePCRs } from './nitro.js';

/** One build for SGX. */
export interface Build { mrenclave: string }

/** All builds of a product that a signer has signed for SGX, from a security version on. */
export interface Signer { mrsigner: string; product: number; minSVN: number }

/**
 * One image for TDX. mrtd measures firmware only, under which a host boots what it likes: so the registers that measure kernel
 * and system have to be there, unless firmwareOnlyUnsafe says that nothing but firmware runs.
 */
export type Image = TDFields & ({ rtmr1: string; rtmr2: string } | { firmwareOnlyUnsafe: true; rtmr1?: string; rtmr2?: string });

interface TDFields {
	mrtd: string;
	rtmr0?: string;
	rtmr3?: string;
	mrconfigid?: string;
	mrowner?: string;
	mrownerconfig?: string;
	/** The service TD that may move this one. Without it a TD that can be moved is refused. */
	mrservicetd?: string;
}

/**
 * One image for SEV-SNP. The launch measurement covers firmware, and a kernel only if QEMU was told to add its hashes (kernel-hashes=on). The
 * evidence does not show that, so you say it; or firmwareOnlyUnsafe says that nothing but firmware runs.
 */
export type Guest = Launch & { hostData?: string; /** Default: 0. */ vmpl?: number } & ({ kernelHashes: true } | { firmwareOnlyUnsafe: true });

/** Who has started on SEV-SNP: a measurement, or all that the owner of a key has signed (ID_KEY_DIGEST), from a version on. */
type Launch = ({ measurement: string } | { idKey: string }) & {
	minGuestSVN?: number;
	/** Default: all. */
	processors?: ('milan' | 'genoa' | 'turin')[];
	/** The least firmware, such as genoa-snp23-microcode84, one for each product. */
	minTCB?: string[];
};

/**
 * One image for confidential VMs on Azure. The hardware measures the paravisor of Microsoft’s only, so registers of the virtual TPM have to cover
 * boot loader, kernel and command line: 4, 8, 9, 11 and 12, in hexadecimal. Zeros say that nothing was measured there.
 */
export type AzureImage = (Launch | Omit<TDFields, `rtmr${0 | 1 | 2 | 3}`>) & {
	pcrs: Record<4 | 8 | 9 | 11 | 12, string> & Record<number, string>;
	/** Demands a virtual TPM without state from the host. */
	statelessTPM?: true;
	/** Demands a report of the hardware that was made for this evidence. */
	boundReport?: true;
};

/** One image for EC2 instances with NitroTPM: the registers that 'claviger measure' prints, of 48 bytes each. */
export interface NitroInstance { nitroTPM: Record<2 | 4 | 8 | 9 | 11 | 12, string> }

/** One image for Nitro Enclaves: the registers that nitro-cli prints. Register 3 names the role of the parent instance. */
export interface NitroEnclave { nitro: Record<0 | 1 | 2, string> & { 3?: string } }

/** Measurements, in hexadecimal. */
export type Code = Build | Signer | Image | Guest | AzureImage | NitroInstance | NitroEnclave;

export const wrong = (what: string): never => { throw new AttestationError('policy', 'policy', `invalid policy: ${what}`); };

export function refuse(code: AttestationCode, what: string, todo?: string): never { throw new AttestationError(code, 'policy', what, todo); }

/** In JavaScript nobody else notices a key that is misspelled, and so has no effect. */
export function onlyKeys(o: unknown, known: string[], what: string): void {
	if (typeof o !== 'object' || o === null) return wrong(`${what} must be an object`);
	const unknown = Object.keys(o).find((key) => !known.includes(key));
	if (unknown !== undefined) wrong(`${what} has an unknown key “${unknown}”; use ${known.join(', ')}`);
}

export function number(n: unknown, what: string): number {
	return typeof n === 'number' && n >= 0 && n < Infinity ? n : wrong(`${what} must be a non-negative integer`);
}

export function hex(text: unknown, bytes: number, what: string, zeros = false): string {
	const digits = typeof text === 'string' ? text.trim().replace(/^0x/i, '').toLowerCase() : '';
	return digits.length === 2 * bytes && /^[0-9a-f]+$/.test(digits) && (zeros || /[1-9a-f]/.test(digits)) ? digits
		: wrong(`${what} must be ${2 * bytes} hexadecimal digits${zeros ? '' : ', not all zeros'}`);
}

/** What evidence shows, by the names of the policy. */
type Shown = Record<string, string | number>;

/** What code demands of it, by the same names. */
export type Demands = Map<string, (got: string | number | undefined, claims: Claims) => boolean>;

const registers = ['rtmr0', 'rtmr1', 'rtmr2', 'rtmr3'], tdFields = ['mrconfigid', 'mrowner', 'mrownerconfig', 'mrservicetd'];
const launch = ['measurement', 'idKey', 'minGuestSVN', 'processors', 'minTCB'], kernelPCRs = [4, 8, 9, 11, 12], products = ['milan', 'genoa', 'turin'];

const assurances = ['statelessTPM', 'boundReport'];

/** In bytes. */
const sizes: Record<string, number> = {
	mrenclave: 32, mrsigner: 32, mrtd: 48, ...Object.fromEntries([...registers, ...tdFields].map((name) => [name, 48])), measurement: 48, idKey: 48, hostData: 32,
};

/** Which keys code of this kind can have, and which it needs. */
function keysOf(code: Code): { known: string[]; needed: string[] } {
	const has = (key: string) => key in code, vm = has('pcrs'), waived = 'firmwareOnlyUnsafe' in code && (code.firmwareOnlyUnsafe as unknown) !== undefined;
	if (has('mrtd')) {
		if (vm) return { known: ['mrtd', ...tdFields, 'pcrs', ...assurances], needed: ['mrtd', 'pcrs'] };
		return { known: ['mrtd', ...registers, ...tdFields, 'firmwareOnlyUnsafe'], needed: ['mrtd', ...waived ? [] : ['rtmr1', 'rtmr2']] };
	}
	if (has('measurement') || has('idKey') || vm) {
		const one = has('idKey') ? 'idKey' : 'measurement', known = launch.filter((key) => key === one || !['measurement', 'idKey'].includes(key));
		if (vm) return { known: [...known, 'pcrs', ...assurances], needed: [one, 'pcrs'] };
		const kernel = waived ? 'firmwareOnlyUnsafe' : 'kernelHashes';
		return { known: [...known, 'hostData', 'vmpl', kernel], needed: [one, kernel] };
	}
	const needed = has('mrsigner') ? ['mrsigner', 'product', 'minSVN'] : ['mrenclave'];
	return { known: needed, needed };
}

export function readCode(code: Code): Demands {
	if (typeof code !== 'object' || code === null) wrong('code must be an object');
	if ('nitro' in code || 'nitroTPM' in code) return readAWSCode(code);
	const { known, needed } = keysOf(code), demands: Demands = new Map(), there = Object.entries(code).filter(([, value]) => value !== undefined) as [string, unknown][];
	onlyKeys(code, known, 'its code');
	if (!needed.every((key) => there.some(([k]) => k === key))) wrong(`code needs ${needed.join(', ')}`);
	const equals = (key: string, want: string | number) => demands.set(key, (got) => got === want), atLeast = (key: string, want: number) => demands.set(key, (got) => Number(got) >= want);
	// A paravisor's measurement alone would let in every VM on Azure, and PCRs are there only.
	demands.set('tee', (_, { azure }) => (azure !== undefined) === ('pcrs' in code));
	if (known.includes('vmpl')) equals('vmpl', 0);
	for (const [key, value] of there) {
		const size = sizes[key];
		if (size !== undefined) equals(key, hex(value, size, key, key === 'hostData'));
		else if (key === 'minSVN') atLeast('svn', number(value, key));
		else if (key === 'minGuestSVN') atLeast('guestSVN', number(value, key));
		else if (key === 'vmpl') equals(key, [0, 1, 2, 3].includes(value as number) ? value as number : wrong('vmpl must be 0 to 3'));
		else if (key === 'processors') demands.set('processor', oneOf([value].flat()));
		else if (key === 'minTCB') demands.set('firmware', recent([value].flat()));
		else if (key === 'pcrs') for (const [n, want] of readPCRs(value)) equals(`pcr${n}`, want);
		else if (key === 'product') equals(key, number(value, key));
		else if (value !== true) wrong(`${key} must be true or omitted`);
		else if (assurances.includes(key)) equals(key, 'true');
	}
	return demands;
}

/** Each kind of AWS has its own key, because a register means different things in each. */
function readAWSCode(code: NitroInstance | NitroEnclave): Demands {
	const [key, tee, value, optional] = 'nitro' in code ? ['nitro', 'nitro', code.nitro, [3]] as const : ['nitroTPM', 'nitro-tpm', code.nitroTPM, []] as const;
	onlyKeys(code, [key], 'its code');
	const all = readRegisters(value, key, [...codePCRs[tee], ...optional], 48);
	if (!codePCRs[tee].every((n) => all.has(n))) wrong(`${key} needs all of ${codePCRs[tee].join(', ')}, or the owner of the account could run other code`);
	if (tee === 'nitro-tpm') checkKernelMeasured(all);
	else if (isZero(all.get(0))) wrong('PCR 0 of nitro is zero, as in debug mode, and names no code');
	const demands: Demands = new Map([['tee', (got) => got === tee]]);
	for (const [n, want] of all) demands.set(`pcr${n}`, (got) => got === want);
	return demands;
}

function oneOf(names: unknown[]): (got: unknown) => boolean {
	if (names.length === 0 || !names.every((name) => products.includes(name as string))) wrong(`processors must be among ${products.join(', ')}`);
	return (got) => names.includes(got);
}

/** Reads the least firmware, one text for each product. It does not concern others. */
function recent(texts: unknown[]): (got: unknown, claims: Claims) => boolean {
	const all = new Map(texts.map((text) => {
		const [product = '', ...parts] = String(text).split('-'), least: Record<string, number> = {};
		for (const part of parts) {
			const [, name = '', version] = /^(fmc|bootloader|tee|snp|microcode)([1-9]\d{0,2})$/.exec(part) ?? [], key = name === 'bootloader' ? 'boot_loader' : name;
			if (name === '' || key in least || Number(version) > 255 || key === 'fmc' && product !== 'turin') wrong(`invalid minTCB “${String(text)}”; use the form genoa-snp23-microcode84`);
			least[key] = Number(version);
		}
		return products.includes(product) && parts.length > 0 ? [product, least as Least] : wrong('invalid minTCB; use the form genoa-snp23-microcode84');
	}));
	if (all.size === 0 || all.size !== texts.length) wrong('minTCB must have one entry per product');
	return (_, { snp, platform }) => {
		const least = all.get((platform.product ?? '').toLowerCase());
		return snp !== undefined && (least === undefined || [snp.reported_tcb, snp.committed_tcb, snp.launch_tcb].every((got) => below(got, least).length === 0));
	};
}

/**
 * The first bytes of registers that hold separators alone, one to eight of them. Some systems put them into registers that they do not use, and they
 * are the same everywhere. The first line is of the SHA-256 bank, the second of SHA-384.
 */
const separators = [
	'3d458cfe55cc03ea', 'f1a142c53586e7e2', '2e96597d9eae7351', 'a19b9974fdbb78d7', '89491d4f269ab383', '123c8ae09300636e', 'e533d789608875f1', 'e97ee969e4b2a93c',
	'518923b0f955d08d', 'e6f241dba90f2fbe', 'a98650a6f2cce08a', 'efc6f4ce8492262f', '09e94adc0733b15b', '438fda0feb4d1520', '11e754c5542e80b3', 'f28c51c308ebde6f',
];

function readRegisters(value: unknown, what: string, known: number[], bytes: number): Map<number, string> {
	onlyKeys(value, known.map(String), what);
	return new Map(Object.entries(value as object).filter(([, want]) => want !== undefined).map(([n, want]) => [Number(n), hex(want, bytes, `register ${n} in ${what}`, true)]));
}

const isZero = (register = '') => /^0*$/.test(register);

function checkKernelMeasured(all: Map<number, string>): void {
	const empty = (n: number) => isZero(all.get(n)) || separators.includes((all.get(n) ?? '').slice(0, 16));
	if (empty(4) || empty(9) && empty(11)) wrong('pcrs do not measure the kernel or command line, so the host could boot any: use Linux 6.1 or later, or a unified kernel image');
}

function readPCRs(value: unknown): Map<number, string> {
	const all = readRegisters(value, 'pcrs', Array.from({ length: 24 }, (_, n) => n), 32);
	if (!kernelPCRs.every((n) => all.has(n))) wrong(`pcrs needs all of ${kernelPCRs.join(', ')}, not all zeros, or the host could boot any kernel or command line`);
	checkKernelMeasured(all);
	return all;
}

function shownBy({ tee, sgx, tdx, snp, azure, nitro, platform }: Claims): Shown {
	if (sgx) return { tee, mrenclave: sgx.mrenclave, mrsigner: sgx.mrsigner, product: sgx.isv_prod_id, svn: sgx.isv_svn };
	const { rtmr, ...fields } = tdx ?? { rtmr: [] }, versions = (all: Firmware) => Object.entries(all).filter(([name]) => name !== 'raw').map(([name, n]) => `${name} ${n}`).join(' ');
	return {
		tee, ...fields, ...Object.fromEntries(rtmr.map((value, i) => [`rtmr${i}`, value])),
		...snp && {
			measurement: snp.measurement, idKey: snp.id_key_digest, guestSVN: snp.guest_svn, hostData: snp.host_data, vmpl: snp.vmpl,
			processor: (platform.product ?? '').toLowerCase(), firmware: versions(snp.reported_tcb),
		},
		...azure && { statelessTPM: String(azure.stateless_tpm === true), boundReport: String(azure.bound_report === true) },
		...Object.fromEntries(Object.entries((azure ?? nitro)?.pcrs ?? {}).map(([n, value]) => [`pcr${n}`, value])),
	};
}

export function checkCode(claims: Claims, codes: Demands[]): void {
	const got = shownBy(claims), differs = (code: Demands) => [...code].filter(([key, fits]) => !fits(got[key], claims)).map(([key]) => key);
	const all = codes.map(differs), matching = codes.find((_, i) => all[i]?.length === 0);
	if (matching === undefined) {
		const keys = [...new Set(all.flat())].filter((key) => key in got);
		refuse('wrong_code', `unexpected code: ${keys.map((key) => `${key} is ${got[key]}`).join(', ') || `it runs on ${claims.tee}`}`);
	}
	if (claims.tdx) checkAttributes(claims.tdx.td_attributes, matching.has('mrservicetd'));
	if (claims.snp?.policy.migrate_ma) refuse('td_attributes', 'this guest can be moved to another machine by a migration agent', 'ask the operator to start the guest without it');
}

/** Bits of TDATTRIBUTES (Intel TDX Module ABI specification, TD_PARAMS). */
const td = { separation: 27n, noInterrupts: 28n, migratable: 29n, protectionKeys: 30n, keyLocker: 31n, monitoring: 63n };

function checkAttributes(littleEndian: string, named: boolean): void {
	const bits = BigInt(`0x${(littleEndian.match(/../g) ?? []).reverse().join('')}`), has = (bit: bigint) => (bits >> bit & 1n) === 1n;
	const known = Object.values(td).reduce((all, bit) => all | 1n << bit, 0n);
	if (!has(td.noInterrupts)) refuse('td_attributes', 'the host can interrupt this TD at any memory access: SEPT_VE_DISABLE is not set');
	if ((bits & ~known) !== 0n) refuse('td_attributes', `this TD has unknown attributes: ${(bits & ~known).toString(16)}`);
	if (has(td.migratable) && !named) refuse('td_attributes', 'this TD can be moved to another machine by a service TD that the policy does not name as mrservicetd');
}
