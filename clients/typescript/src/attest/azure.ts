// Verifies evidence from confidential VMs on Azure. The hardware attests Microsoft's paravisor. The paravisor's report binds the
// attestation key of a virtual TPM, and that key signs a quote of the PCRs, which measure what the VM has booted.

import { concat, equal, isZero, sha256, toHex, utf8, viewOf, type Bytes } from '../bytes.js';
import { strictBase64 } from './certificate.js';
import type { Claims } from './claims.js';
import { Fault, step } from './errors.js';
import { parseJson, type JsonObject } from './json.js';
import { parseGuestReport, reportSize, type GuestReport } from './snp.js';

const pcrCount = 24;
const pcrSize = 32;

// Limits, in bytes.
const maxReportSize = 16 << 10;
const maxTPMQuoteSize = 1 << 10;
const maxSignatureSize = 512;

/** A parsed but unverified report of the paravisor. */
interface ParavisorReport {
	version: number;
	/** The SEV-SNP report. It is undefined on TDX, where a separate TD quote has this role. */
	report: GuestReport | undefined;
	/** The name of the hash function with which the hardware's report data binds the runtime data. */
	hash: string;
	/** The runtime data, in JSON. The remaining fields are parsed from it. */
	runtime: Bytes;
	/** The modulus of the attestation key, in URL-safe Base64. */
	modulus: string;
	userData: Bytes | undefined;
	configuration: Record<string, unknown> | null;
}

/** The evidence that a VM presents in addition to that of the hardware. The signature is over tpmQuote. */
export interface VMEvidence { paravisor: ParavisorReport; tpmQuote: Bytes; signature: Bytes; pcrs: Bytes; reportData: Bytes }

/** Parses the five parts of the evidence that are the same on SEV-SNP and TDX. */
export function parseVMEvidence(parts: Bytes[]): VMEvidence {
	const [report, tpmQuote, signature, pcrs, reportData] = parts as [Bytes, Bytes, Bytes, Bytes, Bytes];
	if (pcrs.length !== pcrSize * pcrCount || reportData.length !== 64) {
		throw new Fault('malformed', `the evidence has ${pcrs.length} bytes of PCRs and ${reportData.length} of report data`);
	}
	return { paravisor: parseParavisorReport(report), tpmQuote, signature, pcrs, reportData };
}

// The paravisor's report consists of a header, the hardware's report, the header of the runtime data, and the runtime data.
const hardwareOffset = 32;
const runtimeHeaderOffset = hardwareOffset + reportSize;
const runtimeHeaderSize = 20;
const runtimeOffset = runtimeHeaderOffset + runtimeHeaderSize;

// The types of hardware in the header of the runtime data.
const hardwareSNP = 2;
const hardwareTDX = 4;

/** Parses the paravisor's report as the TPM returns it. The TPM's buffer may be larger than the report, so zeros may follow. */
function parseParavisorReport(raw: Bytes): ParavisorReport {
	if (raw.length < runtimeOffset || raw.length > maxReportSize) throw new Fault('malformed', `the paravisor’s report has ${raw.length} bytes`);
	const magic = toHex(raw.subarray(0, 4));
	if (magic !== '48434c41') throw new Fault('malformed', 'invalid Azure paravisor report'); // "HCLA"

	const uint32At = (offset: number) => viewOf(raw).getUint32(offset, true);
	const version = uint32At(4);
	const sizeWithHeader = uint32At(runtimeHeaderOffset);
	const runtimeVersion = uint32At(runtimeHeaderOffset + 4);
	const hardware = uint32At(runtimeHeaderOffset + 8);
	const hashType = uint32At(runtimeHeaderOffset + 12);
	const runtimeSize = uint32At(runtimeHeaderOffset + 16);

	const hash = ['', 'SHA-256', 'SHA-384', 'SHA-512'][hashType];
	const hasKnownVersions = (version === 1 || version === 2) && runtimeVersion === 1;
	const hasKnownHardware = hardware === hardwareSNP || hardware === hardwareTDX;
	if (!hasKnownVersions || !hash || !hasKnownHardware) {
		throw new Fault('unsupported',
			`unsupported paravisor report: version ${version}, runtime data version ${runtimeVersion}, hash ${hashType}, hardware ${hardware}`);
	}

	const end = runtimeOffset + runtimeSize;
	if (sizeWithHeader !== runtimeSize + runtimeHeaderSize || end > raw.length || !isZero(raw.subarray(end))) {
		throw new Fault('malformed', 'the paravisor’s report has an invalid length');
	}

	const runtime = raw.subarray(runtimeOffset, end);
	const report = hardware === hardwareSNP ? parseGuestReport(raw.subarray(hardwareOffset, runtimeHeaderOffset)) : undefined;
	return { version, hash, runtime, report, ...parseRuntimeData(parseJson(runtime, 'the runtime data')) };
}

function parseRuntimeData(from: JsonObject): Pick<ParavisorReport, 'modulus' | 'userData' | 'configuration'> {
	const [key, ...others] = from.objects('keys', 16).filter((key) => key.members.get('kid') === 'HCLAkPub');
	if (key === undefined || others.length > 0) throw new Fault('malformed', 'the runtime data must have one attestation key');

	const modulus = key.string('n');
	const rawModulus = fromBase64URL(modulus);
	const isRSA = key.string('kty') === 'RSA' && key.string('e') === 'AQAB';
	const hasValidSize = rawModulus.length >= 256 && rawModulus.length <= 512 && (rawModulus[0] ?? 0) >= 128;
	if (!isRSA || !hasValidSize) throw new Fault('unsupported', 'the attestation key is not RSA with 2048 to 4096 bits');

	const configuration = from.has('vm-configuration') ? JSON.parse(from.object('vm-configuration').text) as Record<string, unknown> : null;
	const userData = from.has('user-data') ? from.hex('user-data', 64) : undefined;
	return { modulus, configuration, userData };
}

function fromBase64URL(text: string): Bytes {
	const paddedLength = Math.ceil(text.length / 4) * 4;
	return strictBase64(text.replace(/-/g, '+').replace(/_/g, '/').padEnd(paddedLength, '='));
}

/** The numbers of the PCRs that a quote covers in one bank. */
interface PCRSelection { bank: number; pcrs: number[] }

/** The fields that the verifier needs from the structure that a TPM signs (TPMS_ATTEST). */
interface TPMQuote { challenge: Bytes; selections: PCRSelection[]; digest: Bytes }

// Constants of the TPM 2.0 specification.
const tpmGeneratedValue = 0xff544347;
const tpmAttestQuote = 0x8018;
const sha256Bank = 11;
const otherBanks = [4, 12, 13]; // SHA-1, SHA-384 and SHA-512

/** Parses a TPMS_ATTEST, which is big endian, and refuses trailing bytes. */
function parseTPMQuote(raw: Bytes): TPMQuote {
	let offset = 0;
	const readBytes = (size: number) => {
		if (offset + size > raw.length) throw new Fault('malformed', 'the TPM’s quote is truncated');
		offset += size;
		return raw.subarray(offset - size, offset);
	};
	const readNumber = (size: number) => readBytes(size).reduce((n, b) => n * 256 + b, 0);
	const readSizedBytes = () => readBytes(readNumber(2));

	if (raw.length > maxTPMQuoteSize) throw new Fault('malformed', `the TPM’s quote has ${raw.length} bytes; the limit is ${maxTPMQuoteSize}`);
	const isQuote = readNumber(4) === tpmGeneratedValue && readNumber(2) === tpmAttestQuote;
	if (!isQuote) throw new Fault('malformed', 'this is not a TPM quote of PCRs');
	readSizedBytes(); // the name of the key
	const challenge = readSizedBytes();
	readBytes(8 + 4 + 4 + 1 + 8); // the clock and the firmware version

	const selections: PCRSelection[] = [];
	const selectionCount = Math.min(readNumber(4), 16);
	for (let i = 0; i < selectionCount; i++) {
		const bank = readNumber(2);
		const bitmap = readBytes(readNumber(1));
		const isSelected = (n: number) => ((bitmap[n >> 3] ?? 0) & (1 << (n & 7))) !== 0;
		selections.push({ bank, pcrs: Array.from({ length: 8 * bitmap.length }, (_, n) => n).filter(isSelected) });
	}

	const digest = readSizedBytes();
	if (offset !== raw.length) throw new Fault('malformed', 'the TPM’s quote has trailing bytes');
	return { challenge, selections, digest };
}

const forgedTPM = (what: string) => new Fault('not_genuine', what, 'do not trust the evidence: the virtual TPM may be forged');

/** Checks that the verified claims of the hardware bind the runtime data, and therefore the attestation key. */
async function checkAttestationKey({ report, hash, runtime }: ParavisorReport, hardware: Claims): Promise<void> {
	// The guest's operating system can request a report too, with any report data. But only the paravisor runs at VMPL 0.
	if (report !== undefined && report.vmpl !== 0) throw forgedTPM(`the report is from VMPL ${report.vmpl}, not from the paravisor`);
	const want = toHex(new Uint8Array(await crypto.subtle.digest(hash, runtime)));
	if (hardware.report_data !== want.padEnd(128, '0')) throw forgedTPM('the hardware report does not bind the attestation key of the virtual TPM');
}

/** Returns the challenge with which a TPM quote binds the report data. */
const challengeOf = (reportData: Bytes) => sha256(concat(utf8('claviger/azure/v1'), reportData));

/**
 * Reports whether the virtual TPM has no state from the host. A paravisor that omits tpm-persisted has such a state. One with a sealing
 * policy reports that nothing is persisted, and still loads a state.
 */
function isStateless(configuration: ParavisorReport['configuration']): boolean {
	if (configuration?.['tpm-persisted'] !== false) return false;
	const sealingPolicy = configuration['hardware-sealing-policy'];
	return sealingPolicy === undefined || sealingPolicy === 'none';
}

/** The evidence contains only the SHA-256 bank. A quote may name the other banks, but must select no PCR in them. */
function isSupportedSelection({ bank, pcrs }: PCRSelection): boolean {
	if (bank === sha256Bank) return pcrs.every((n) => n < pcrCount);
	return otherBanks.includes(bank) && pcrs.length === 0;
}

/** Verifies the quote of the virtual TPM, and returns the values of the PCRs that it covers. */
async function verifyTPMQuote({ paravisor, tpmQuote, signature, pcrs, reportData }: VMEvidence): Promise<Record<number, string>> {
	const { challenge, selections, digest } = parseTPMQuote(tpmQuote);
	const jwk = { kty: 'RSA', n: paravisor.modulus, e: 'AQAB' };
	const key = await crypto.subtle.importKey('jwk', jwk, { name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-256' }, false, ['verify']);
	if (signature.length > maxSignatureSize || !await crypto.subtle.verify('RSASSA-PKCS1-v1_5', key, signature, tpmQuote)) {
		throw new Fault('forged', 'the signature of the TPM’s quote does not verify');
	}

	const repeatsBank = new Set(selections.map(({ bank }) => bank)).size !== selections.length;
	if (repeatsBank || !selections.every(isSupportedSelection)) throw new Fault('forged', 'the TPM’s quote does not match the PCR selection');

	const covered = selections.flatMap((selection) => selection.pcrs);
	const valueOf = (n: number) => pcrs.subarray(pcrSize * n, pcrSize * (n + 1));
	if (!equal(await sha256(concat(...covered.map(valueOf))), digest)) throw new Fault('forged', 'the TPM’s quote does not match the PCR values');
	if (!equal(challenge, await challengeOf(reportData))) throw new Fault('forged', 'the TPM’s quote does not bind the report data');
	return Object.fromEntries(covered.map((n) => [n, toHex(valueOf(n))]));
}

/** Verifies the evidence of a VM against the verified claims of its hardware, and returns the combined claims. */
export async function verifyVM(vm: VMEvidence, hardware: Claims): Promise<Claims> {
	const { paravisor, reportData } = vm;
	const { userData, version, configuration } = paravisor;
	await step('qe', () => checkAttestationKey(paravisor, hardware));
	const pcrs = await step('signature', () => verifyTPMQuote(vm));
	const isBound = userData !== undefined && equal(userData, concat(await challengeOf(reportData), new Uint8Array(32)));
	return {
		...hardware,
		tee: hardware.snp ? 'azure-snp' : 'azure-tdx',
		quote_version: version,
		report_data: toHex(reportData),
		azure: {
			pcrs,
			...userData && { user_data: toHex(userData) },
			vm_configuration: configuration,
			...isStateless(configuration) && { stateless_tpm: true },
			...isBound && { bound_report: true },
		},
	};
}
