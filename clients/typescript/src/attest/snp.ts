// Reports of SEV-SNP guests, versions 2 to 6. Little endian.

import { toHex, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';
import { firmware, productOf, type CPU, type Firmware, type Product } from './firmware.js';

export const reportSize = 0x4a0;
const signedSize = 0x2a0;

/** A report of which nothing is verified. */
export interface GuestReport {
	raw: Bytes;
	version: number;
	policy: bigint;
	vmpl: number;
	/** Which kind of key has signed it. */
	key: string;
	/** Undefined before version 3. */
	cpu: CPU | undefined;
	reportData: Bytes;
	/** The firmware that the key belongs to. */
	reportedTCB: Bytes;
	chip: Bytes;
	signed: Bytes;
	/** r ‖ s. */
	signature: Bytes;
}

/** What an SEV-SNP report says, with the names of AMD's specification. */
export interface SNPClaims {
	version: number;
	product: Product;
	/** Of the guest's memory at launch: of its firmware, and of the kernel only if QEMU was told to add its hashes. */
	measurement: string;
	/** Of the key that signed the launch; zeros without one. */
	id_key_digest: string;
	guest_svn: number;
	/** Given by the host at launch. */
	host_data: string;
	/** The privilege level that asked for the report; 0 is the highest. */
	vmpl: number;
	report_data: string;
	family_id: string;
	image_id: string;
	author_key_digest: string;
	author_key_en: boolean;
	report_id: string;
	report_id_ma: string;
	chip_id: string;
	mask_chip_key: boolean;
	signing_key: string;
	signature_algo: 1;
	current_version: string;
	committed_version: string;
	current_tcb: Firmware;
	reported_tcb: Firmware;
	committed_tcb: Firmware;
	launch_tcb: Firmware;
	policy: { raw: string; abi_major: number; abi_minor: number } & Record<typeof demands[number], boolean>;
	platform_info: { raw: string } & Record<typeof settings[number], boolean>;
	cpuid?: CPU;
	launch_mit_vector?: string;
	current_mit_vector?: string;
	/** The cloud provider, if its key has signed the report and not the chip's. */
	provider?: string;
}

/** Bits 16 and on of the guest's policy, without 17, which is always set; and those of the platform's information. */
const demands = ['smt', 'migrate_ma', 'debug', 'single_socket', 'cxl_allow', 'mem_aes_256_xts', 'rapl_dis', 'ciphertext_hiding_dram', 'page_swap_disable'] as const;
const settings = ['smt_en', 'tsme_en', 'ecc_en', 'rapl_dis', 'ciphertext_hiding_dram_en', 'alias_check_complete', 'iommu_write_safe', 'tio_en'] as const;

const view = (raw: Bytes) => new DataView(raw.buffer, raw.byteOffset, raw.length);

const bit = (bits: bigint, n: number): boolean => (bits >> BigInt(n) & 1n) === 1n;

/** Reads a report; all bytes have to belong to it. */
export function parseGuestReport(raw: Bytes): GuestReport {
	if (raw.length !== reportSize) throw new Fault('malformed', `the SEV-SNP report has ${raw.length} bytes, not ${reportSize}`);
	const v = view(raw), version = v.getUint32(0, true), algorithm = v.getUint32(0x34, true), policy = v.getBigUint64(8, true), flags = v.getUint32(0x48, true);
	if (version < 2 || version > 6 || algorithm !== 1) throw new Fault('unsupported', `unsupported SEV-SNP report version ${version} or algorithm ${algorithm}`);
	// CPUID came with version 3, and the vectors of mitigations with version 5. The new fields of version 6 are zeros on all known processors.
	const reserved = [[0x4c, 0x50], [version < 3 ? 0x188 : 0x18b, 0x1a0], [0x1eb, 0x1ec], [0x1ef, 0x1f0], [version < 5 ? 0x1f8 : 0x208, signedSize], [0x2d0, 0x2e8], [0x318, reportSize]];
	if (!bit(policy, 17) || policy >> 26n !== 0n || flags > 31 || reserved.some(([from, to]) => raw.subarray(from, to).some((b) => b !== 0))) {
		throw new Fault('unsupported', 'the SEV-SNP report has data in a reserved field');
	}
	const [family = 0, model = 0, stepping = 0] = raw.subarray(0x188), signature = new Uint8Array(96);
	signature.set(raw.slice(0x2a0, 0x2d0).reverse());
	signature.set(raw.slice(0x2e8, 0x318).reverse(), 48);
	return {
		raw, version, policy, vmpl: v.getUint32(0x30, true), key: ['VCEK', 'VLEK'][flags >> 2] ?? 'none', cpu: version < 3 ? undefined : { family, model, stepping },
		reportData: raw.subarray(0x50, 0x90), reportedTCB: raw.subarray(0x180, 0x188), chip: raw.subarray(0x1a0, 0x1e0), signed: raw.subarray(0, signedSize), signature,
	};
}

/** Whether the host can read the guest's memory. */
export const isDebug = ({ policy }: GuestReport): boolean => bit(policy, 19);

export function snpClaims(r: GuestReport, product: Product, provider: string | undefined): SNPClaims {
	const { raw, version, policy, cpu } = r, v = view(raw), hex = (at: number, size: number) => toHex(raw.subarray(at, at + size)), tcb = (at: number) => firmware(raw.subarray(at, at + 8), product);
	const number = (at: number) => v.getBigUint64(at, true).toString(16).padStart(16, '0'), platform = v.getBigUint64(0x40, true), release = (at: number) => `${raw[at + 2]}.${raw[at + 1]}.${raw[at]}`;
	const named = <T extends string>(names: readonly T[], set: (n: number) => boolean) => Object.fromEntries(names.map((name, n) => [name, set(n)])) as Record<T, boolean>;
	return {
		version, product: cpu ? productOf(cpu) : product, guest_svn: v.getUint32(4, true), vmpl: r.vmpl, signature_algo: 1, family_id: hex(0x10, 16), image_id: hex(0x20, 16),
		report_data: toHex(r.reportData), measurement: hex(0x90, 48), host_data: hex(0xc0, 32), id_key_digest: hex(0xe0, 48), author_key_digest: hex(0x110, 48),
		report_id: hex(0x140, 32), report_id_ma: hex(0x160, 32), chip_id: toHex(r.chip), author_key_en: bit(BigInt(raw[0x48] ?? 0), 0), mask_chip_key: bit(BigInt(raw[0x48] ?? 0), 1),
		signing_key: r.key, current_version: release(0x1e8), committed_version: release(0x1ec),
		current_tcb: tcb(0x38), reported_tcb: tcb(0x180), committed_tcb: tcb(0x1e0), launch_tcb: tcb(0x1f0),
		policy: { raw: number(8), abi_major: raw[9] ?? 0, abi_minor: raw[8] ?? 0, ...named(demands, (n) => bit(policy, n === 0 ? 16 : n + 17)) },
		platform_info: { raw: number(0x40), ...named(settings, (n) => bit(platform, n)) },
		...cpu && { cpuid: cpu }, ...version >= 5 && { launch_mit_vector: number(0x1f8), current_mit_vector: number(0x200) }, ...provider !== undefined && { provider },
	};
}
