// Parses the attestation reports of SEV-SNP guests, in versions 2 to 6. Their numbers are little endian.

import { concat, isZero, toHex, viewOf, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';
import { parseFirmware, productOf, type CPU, type Firmware, type Fixes, type Product } from './firmware.js';

export const reportSize = 0x4a0;

/** The offsets of the fields in a report. */
const enum Offset {
	Version = 0,
	GuestSVN = 4,
	Policy = 8,
	FamilyID = 0x10,
	ImageID = 0x20,
	VMPL = 0x30,
	SignatureAlgorithm = 0x34,
	CurrentTCB = 0x38,
	PlatformInfo = 0x40,
	KeyInfo = 0x48,
	ReportData = 0x50,
	Measurement = 0x90,
	HostData = 0xc0,
	IDKeyDigest = 0xe0,
	AuthorKeyDigest = 0x110,
	ReportID = 0x140,
	ReportIDMA = 0x160,
	ReportedTCB = 0x180,
	CPUID = 0x188,
	ChipID = 0x1a0,
	CommittedTCB = 0x1e0,
	CurrentVersion = 0x1e8,
	CommittedVersion = 0x1ec,
	LaunchTCB = 0x1f0,
	LaunchMitigations = 0x1f8,
	CurrentMitigations = 0x200,
	SignatureR = 0x2a0,
	SignatureS = 0x2e8,
}

/** Positions of single bits in the guest policy, the key information and the platform information. */
const enum Bit {
	PolicySMT = 16,
	PolicyAlwaysSet = 17,
	PolicyDebug = 19,
	KeyAuthorEnabled = 0,
	KeyChipMasked = 1,
	PlatformAliasChecked = 5,
}

/** A parsed but unverified report. */
export interface GuestReport {
	raw: Bytes;
	version: number;
	policy: bigint;
	vmpl: number;
	/** The kind of key that has signed the report: VCEK, VLEK or none. */
	keyKind: string;
	/** The processor, or undefined before version 3. */
	cpu: CPU | undefined;
	reportData: Bytes;
	/** The firmware versions from which the signing key was derived. */
	reportedTCB: Bytes;
	chip: Bytes;
	/** The signed bytes, and their signature as r ‖ s. */
	signed: Bytes;
	signature: Bytes;
}

/** The claims of an SEV-SNP report, with the names of AMD's specification. */
export interface SNPClaims {
	version: number;
	product: Product;
	/** The measurement of the guest's memory at launch. It covers the firmware, and the kernel only if QEMU was told to add its hashes. */
	measurement: string;
	/** The digest of the key that signed the launch, or zeros if no key did. */
	id_key_digest: string;
	guest_svn: number;
	/** Data that the host supplied at launch. */
	host_data: string;
	/** The privilege level that requested the report. 0 is the most privileged. */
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
	policy: { raw: string; abi_major: number; abi_minor: number } & Record<typeof policyFlags[number], boolean>;
	platform_info: { raw: string } & Record<typeof platformFlags[number], boolean>;
	cpuid?: CPU;
	launch_mit_vector?: string;
	current_mit_vector?: string;
	/** The cloud provider, if its key (a VLEK) has signed the report instead of the chip's key. */
	provider?: string;
}

/** The flags of the guest policy. The first is bit 16, and the others follow from bit 18 on, because bit 17 is always set. */
const policyFlags = [
	'smt', 'migrate_ma', 'debug', 'single_socket', 'cxl_allow', 'mem_aes_256_xts', 'rapl_dis', 'ciphertext_hiding_dram', 'page_swap_disable',
] as const;

/** The flags of the platform information, from bit 0 on. */
const platformFlags = ['smt_en', 'tsme_en', 'ecc_en', 'rapl_dis', 'ciphertext_hiding_dram_en', 'alias_check_complete', 'iommu_write_safe', 'tio_en'] as const;

const uint32At = (raw: Bytes, offset: number) => viewOf(raw).getUint32(offset, true);
const uint64At = (raw: Bytes, offset: number) => viewOf(raw).getBigUint64(offset, true);
const bytesAt = (raw: Bytes, offset: number, size: number) => raw.subarray(offset, offset + size);

const hasBit = (bits: bigint, n: number): boolean => ((bits >> BigInt(n)) & 1n) === 1n;

/** Parses a report, and refuses trailing bytes. */
export function parseGuestReport(raw: Bytes): GuestReport {
	if (raw.length !== reportSize) throw new Fault('malformed', `the SEV-SNP report has ${raw.length} bytes, not ${reportSize}`);
	const version = uint32At(raw, Offset.Version);
	const algorithm = uint32At(raw, Offset.SignatureAlgorithm);
	if (version < 2 || version > 6 || algorithm !== 1) throw new Fault('unsupported', `unsupported SEV-SNP report version ${version} or algorithm ${algorithm}`);

	// The policy defines 26 bits, and the key information 5.
	const policy = uint64At(raw, Offset.Policy);
	const keyInfo = uint32At(raw, Offset.KeyInfo);
	const usesReservedBits = !hasBit(policy, Bit.PolicyAlwaysSet) || policy >> 26n !== 0n || keyInfo >>> 5 !== 0;
	if (usesReservedBits || usesReservedBytes(raw, version)) throw new Fault('unsupported', 'the SEV-SNP report has data in a reserved field');

	const [family = 0, model = 0, stepping = 0] = raw.subarray(Offset.CPUID);
	const bigEndianScalarAt = (offset: number) => raw.slice(offset, offset + 48).reverse();
	return {
		raw,
		version,
		policy,
		vmpl: uint32At(raw, Offset.VMPL),
		keyKind: ['VCEK', 'VLEK'][keyInfo >> 2] ?? 'none',
		cpu: version < 3 ? undefined : { family, model, stepping },
		reportData: bytesAt(raw, Offset.ReportData, 64),
		reportedTCB: bytesAt(raw, Offset.ReportedTCB, 8),
		chip: bytesAt(raw, Offset.ChipID, 64),
		signed: raw.subarray(0, Offset.SignatureR),
		signature: concat(bigEndianScalarAt(Offset.SignatureR), bigEndianScalarAt(Offset.SignatureS)),
	};
}

/**
 * Reports whether a reserved byte is not zero. Version 3 added the CPUID fields, and version 5 the mitigation vectors. The fields that
 * version 6 added are zero on all known processors, so they count as reserved.
 */
function usesReservedBytes(raw: Bytes, version: number): boolean {
	const reservedRanges = [
		[Offset.KeyInfo + 4, Offset.ReportData],
		[version < 3 ? Offset.CPUID : Offset.CPUID + 3, Offset.ChipID],
		[Offset.CurrentVersion + 3, Offset.CommittedVersion],
		[Offset.CommittedVersion + 3, Offset.LaunchTCB],
		[version < 5 ? Offset.LaunchMitigations : Offset.CurrentMitigations + 8, Offset.SignatureR],
		[Offset.SignatureR + 48, Offset.SignatureS],
		[Offset.SignatureS + 48, reportSize],
	];
	return reservedRanges.some(([start, end]) => !isZero(raw.subarray(start, end)));
}

/** Reports whether the host can read the guest's memory. */
export const isDebug = ({ policy }: GuestReport): boolean => hasBit(policy, Bit.PolicyDebug);

/**
 * Returns the fields that show which fixes the machine has. A fix must be in three firmware versions: the reported one, from which the
 * signing key is derived; the committed one, to which the host can roll back; and the one that launched and measured the guest.
 */
export function fixesOf({ raw, cpu }: GuestReport, product: Product): Fixes {
	const tcbOffsets = [Offset.ReportedTCB, Offset.CommittedTCB, Offset.LaunchTCB];
	return {
		product,
		cpu,
		versions: tcbOffsets.map((offset) => parseFirmware(bytesAt(raw, offset, 8), product)),
		mitigated: uint64At(raw, Offset.LaunchMitigations) & uint64At(raw, Offset.CurrentMitigations), // zero before version 5
		aliasChecked: hasBit(uint64At(raw, Offset.PlatformInfo), Bit.PlatformAliasChecked),
	};
}

/** Returns an object with one boolean for each name. isSet receives the index of the name. */
function namedFlags<T extends string>(names: readonly T[], isSet: (index: number) => boolean): Record<T, boolean> {
	return Object.fromEntries(names.map((name, index) => [name, isSet(index)])) as Record<T, boolean>;
}

export function snpClaims(report: GuestReport, product: Product, provider: string | undefined): SNPClaims {
	const { raw, version, policy, cpu } = report;
	const hexAt = (offset: number, size: number) => toHex(bytesAt(raw, offset, size));
	const hexUint64At = (offset: number) => uint64At(raw, offset).toString(16).padStart(16, '0');
	const firmwareAt = (offset: number) => parseFirmware(bytesAt(raw, offset, 8), product);
	const versionAt = (offset: number) => `${raw[offset + 2]}.${raw[offset + 1]}.${raw[offset]}`; // major.minor.build
	const keyInfo = BigInt(uint32At(raw, Offset.KeyInfo));
	const platformInfo = uint64At(raw, Offset.PlatformInfo);
	return {
		version,
		product: cpu ? productOf(cpu) : product,
		guest_svn: uint32At(raw, Offset.GuestSVN),
		vmpl: report.vmpl,
		signature_algo: 1,
		family_id: hexAt(Offset.FamilyID, 16),
		image_id: hexAt(Offset.ImageID, 16),
		report_data: toHex(report.reportData),
		measurement: hexAt(Offset.Measurement, 48),
		host_data: hexAt(Offset.HostData, 32),
		id_key_digest: hexAt(Offset.IDKeyDigest, 48),
		author_key_digest: hexAt(Offset.AuthorKeyDigest, 48),
		report_id: hexAt(Offset.ReportID, 32),
		report_id_ma: hexAt(Offset.ReportIDMA, 32),
		chip_id: toHex(report.chip),
		author_key_en: hasBit(keyInfo, Bit.KeyAuthorEnabled),
		mask_chip_key: hasBit(keyInfo, Bit.KeyChipMasked),
		signing_key: report.keyKind,
		current_version: versionAt(Offset.CurrentVersion),
		committed_version: versionAt(Offset.CommittedVersion),
		current_tcb: firmwareAt(Offset.CurrentTCB),
		reported_tcb: firmwareAt(Offset.ReportedTCB),
		committed_tcb: firmwareAt(Offset.CommittedTCB),
		launch_tcb: firmwareAt(Offset.LaunchTCB),
		policy: {
			raw: hexUint64At(Offset.Policy),
			abi_major: raw[Offset.Policy + 1] ?? 0,
			abi_minor: raw[Offset.Policy] ?? 0,
			...namedFlags(policyFlags, (i) => hasBit(policy, i === 0 ? Bit.PolicySMT : Bit.PolicyAlwaysSet + i)),
		},
		platform_info: { raw: hexUint64At(Offset.PlatformInfo), ...namedFlags(platformFlags, (i) => hasBit(platformInfo, i)) },
		...cpu && { cpuid: cpu },
		...version >= 5 && { launch_mit_vector: hexUint64At(Offset.LaunchMitigations), current_mit_vector: hexUint64At(Offset.CurrentMitigations) },
		...provider !== undefined && { provider },
	};
}
