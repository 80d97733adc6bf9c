// Evidence of confidential VMs on Azure. The hardware vouches for Microsoft's paravisor, that for the attestation key of a virtual TPM, and
// this for the registers that measure what the VM has booted.

import { concat, equal, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import { strictBase64 } from './certificate.js';
import type { Claims } from './claims.js';
import { Fault, step } from './errors.js';
import { parseJson, type JsonObject } from './json.js';
import { parseGuestReport, reportSize, type GuestReport } from './snp.js';

const registers = 24, most = { report: 16 << 10, message: 1 << 10, signature: 512 };

/** A report of the paravisor. Nothing in it is verified. */
interface Paravisor {
	version: number;
	/** Undefined on TDX, where a TD quote proves the same. */
	report: GuestReport | undefined;
	hash: string;
	runtime: Bytes;
	/** The modulus of the attestation key, in Base64 for URLs. */
	modulus: string;
	userData: Bytes | undefined;
	vm: Record<string, unknown> | null;
}

/** What a VM shows besides the word of the hardware. */
export interface VM { paravisor: Paravisor; message: Bytes; signature: Bytes; pcrs: Bytes; reportData: Bytes }

/** Reads the parts that evidence on SEV-SNP and TDX have in common. */
export function parseVM([report, message, signature, pcrs, reportData]: [Bytes, Bytes, Bytes, Bytes, Bytes]): VM {
	if (pcrs.length !== 32 * registers || reportData.length !== 64) throw new Fault('malformed', `the evidence has ${pcrs.length} bytes of PCRs and ${reportData.length} of report data`);
	return { paravisor: parseParavisor(report), message, signature, pcrs, reportData };
}

const hardwareAt = 32, runtimeAt = hardwareAt + reportSize, jsonAt = runtimeAt + 20;

/** Reads a report as the TPM returns it: its buffer may be larger, and zeros follow. */
function parseParavisor(raw: Bytes): Paravisor {
	if (raw.length < jsonAt || raw.length > most.report) throw new Fault('malformed', `the paravisor’s report has ${raw.length} bytes`);
	const v = new DataView(raw.buffer, raw.byteOffset, raw.length), version = v.getUint32(4, true);
	const [size = 0, format, kind = 0, algorithm = 0, length = 0] = [0, 1, 2, 3, 4].map((n) => v.getUint32(runtimeAt + 4 * n, true)), hash = ['', 'SHA-256', 'SHA-384', 'SHA-512'][algorithm];
	if (toHex(raw.subarray(0, 4)) !== '48434c41') throw new Fault('malformed', 'invalid Azure paravisor report');
	if (version !== 1 && version !== 2 || format !== 1 || !hash || kind !== 2 && kind !== 4) throw new Fault('unsupported', `unsupported paravisor report: version ${version}, runtime data version ${format}, hash ${algorithm}, hardware ${kind}`);
	if (size !== length + 20 || length > raw.length - jsonAt || raw.subarray(jsonAt + length).some((b) => b !== 0)) throw new Fault('malformed', 'the paravisor’s report has an invalid length');
	const runtime = raw.subarray(jsonAt, jsonAt + length), hardware = raw.subarray(hardwareAt, runtimeAt);
	return { version, hash, runtime, report: kind === 2 ? parseGuestReport(hardware) : undefined, ...parseRuntime(parseJson(runtime, 'the runtime data')) };
}

function parseRuntime(from: JsonObject): Pick<Paravisor, 'modulus' | 'userData' | 'vm'> {
	const keys = from.objects('keys', 16).filter((key) => key.members.get('kid') === 'HCLAkPub'), [key] = keys;
	if (key === undefined || keys.length > 1) throw new Fault('malformed', 'the runtime data must have one attestation key');
	const modulus = key.string('n'), raw = strictBase64(modulus.replace(/-/g, '+').replace(/_/g, '/').padEnd(Math.ceil(modulus.length / 4) * 4, '='));
	if (key.string('kty') !== 'RSA' || key.string('e') !== 'AQAB' || raw.length < 256 || raw.length > 512 || (raw[0] ?? 0) < 128) throw new Fault('unsupported', 'the attestation key is not RSA with 2048 to 4096 bits');
	const vm = from.has('vm-configuration') ? JSON.parse(from.object('vm-configuration').text) as Record<string, unknown> : null;
	return { modulus, vm, userData: from.has('user-data') ? from.hex('user-data', 64) : undefined };
}

/** The message that a TPM signs (TPMS_ATTEST), as far as it counts. */
interface TPMQuote { challenge: Bytes; selections: { bank: number; registers: number[] }[]; digest: Bytes }

/** Reads the message; all bytes have to belong to it. Big endian. */
function parseMessage(raw: Bytes): TPMQuote {
	let at = 0;
	const take = (n: number) => {
		if (at + n > raw.length) throw new Fault('malformed', 'the TPM’s quote is truncated');
		return raw.subarray(at, at += n);
	};
	const number = (bytes: number) => take(bytes).reduce((n, b) => n * 256 + b, 0), sized = () => take(number(2));
	if (raw.length > most.message) throw new Fault('malformed', `the TPM’s quote has ${raw.length} bytes; the limit is ${most.message}`);
	if (number(4) !== 0xff544347 || number(2) !== 0x8018) throw new Fault('malformed', 'this is not a TPM quote of PCRs');
	sized(); // the name of the key
	const challenge = sized();
	take(8 + 4 + 4 + 1 + 8); // clock and firmware
	const selections: TPMQuote['selections'] = [];
	for (let left = Math.min(number(4), 16); left > 0; left--) {
		const bank = number(2), bits = take(number(1));
		selections.push({ bank, registers: Array.from({ length: 8 * bits.length }, (_, n) => n).filter((n) => ((bits[n >> 3] ?? 0) >> (n & 7) & 1) === 1) });
	}
	const digest = sized();
	if (at !== raw.length) throw new Fault('malformed', 'the TPM’s quote has trailing bytes');
	return { challenge, selections, digest };
}

const otherTPM = 'do not trust the evidence: the virtual TPM may be forged';

/** Verifies that the hardware vouches for the attestation key. hardware is what it has been proved to say. */
async function checkVouched({ report, hash, runtime }: Paravisor, hardware: Claims): Promise<void> {
	// The guest's own system can ask for a report, too, and put what it likes into it. It has a lower level.
	if (report !== undefined && report.vmpl !== 0) throw new Fault('not_genuine', `the report is from VMPL ${report.vmpl}, not from the paravisor`, otherTPM);
	const want = toHex(new Uint8Array(await crypto.subtle.digest(hash, runtime)));
	if (hardware.report_data !== want.padEnd(128, '0')) throw new Fault('not_genuine', 'the hardware report does not bind the attestation key of the virtual TPM', otherTPM);
}

const challengeOf = (reportData: Bytes) => sha256(concat(utf8('claviger/azure/v1'), reportData));

/** With a sealing policy, the paravisor says that nothing is persisted and still loads a state. One that says nothing has a state. */
const isStateless = (vm: Paravisor['vm']) => vm?.['tpm-persisted'] === false && (!('hardware-sealing-policy' in vm) || vm['hardware-sealing-policy'] === 'none');

/** Verifies the quote of the virtual TPM, and returns the registers that it covers. */
async function quoted({ paravisor, message, signature, pcrs, reportData }: VM): Promise<Record<number, string>> {
	const { challenge, selections, digest } = parseMessage(message), key = await crypto.subtle.importKey('jwk', { kty: 'RSA', n: paravisor.modulus, e: 'AQAB' }, { name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-256' }, false, ['verify']);
	if (signature.length > most.signature || !await crypto.subtle.verify('RSASSA-PKCS1-v1_5', key, signature, message)) throw new Fault('forged', 'the signature of the TPM’s quote does not verify');
	const covered = selections.flatMap(({ registers }) => registers), banks = selections.map(({ bank }) => bank);
	// Only the bank of SHA-256 (11) comes with the evidence. Others can be named, with no register in them.
	if (new Set(banks).size !== banks.length || selections.some(({ bank, registers: some }) => ![4, 11, 12, 13].includes(bank) || bank !== 11 && some.length > 0 || some.some((n) => n >= registers))) {
		throw new Fault('forged', 'the TPM’s quote does not match the PCR selection');
	}
	const value = (n: number) => pcrs.subarray(32 * n, 32 * n + 32);
	if (!equal(await sha256(concat(...covered.map(value))), digest)) throw new Fault('forged', 'the TPM’s quote does not match the PCR values');
	if (!equal(challenge, await challengeOf(reportData))) throw new Fault('forged', 'the TPM’s quote does not bind the report data');
	return Object.fromEntries(covered.map((n) => [n, toHex(value(n))]));
}

/** Verifies what hangs on the hardware's word, and joins both. */
export async function verifyVM(vm: VM, hardware: Claims): Promise<Claims> {
	const { paravisor, reportData } = vm, { userData, version } = paravisor;
	await step('qe', () => checkVouched(paravisor, hardware));
	const pcrs = await step('signature', () => quoted(vm));
	const bound = userData !== undefined && equal(userData, concat(await challengeOf(reportData), new Uint8Array(32)));
	return {
		...hardware, tee: hardware.snp ? 'azure-snp' : 'azure-tdx', quote_version: version, report_data: toHex(reportData),
		azure: {
			pcrs, ...userData && { user_data: toHex(userData) }, vm_configuration: paravisor.vm,
			...isStateless(paravisor.vm) && { stateless_tpm: true }, ...bound && { bound_report: true },
		},
	};
}
