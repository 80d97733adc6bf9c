// Parses Claviger's envelope for evidence that is not a plain DCAP quote. The envelope consists of a label, one byte for the kind of
// evidence, and parts that each begin with their length.

import { equal, utf8, viewOf, type Bytes } from '../bytes.js';
import type { SNPEvidence } from './amd.js';
import { parseVMEvidence, type VMEvidence } from './azure.js';
import { Fault } from './errors.js';
import { maxEvidenceSize, parseQuote, type Quote } from './quote.js';
import { parseGuestReport } from './snp.js';

/** Parsed but unverified evidence. The hardware's part is in quote or snp. On Azure, vm holds the evidence of the VM above it. */
export type Evidence = ({ quote: Quote; snp?: never } | { snp: SNPEvidence; quote?: never }) & { vm?: VMEvidence };

const label = utf8('claviger/evidence/v1\0');
const labelWithoutVersion = label.subarray(0, 18);

const kindSNP = 1;
const kindAzure = 2;
const maxParts = 8;

const startsWith = (raw: Bytes, prefix: Bytes) => equal(raw.subarray(0, prefix.length), prefix);

/** Parses an envelope, or a DCAP quote if the label is absent. */
export function parseEvidence(raw: Bytes): Evidence {
	if (!startsWith(raw, labelWithoutVersion)) return { quote: parseQuote(raw) };
	if (!startsWith(raw, label)) throw new Fault('unsupported', 'unsupported evidence version');
	if (raw.length > maxEvidenceSize) throw new Fault('malformed', `evidence of ${raw.length} bytes is too large`);

	const kind = raw[label.length];
	const parts = splitParts(raw.subarray(label.length + 1));
	if (kind === kindSNP && parts.length === 3) {
		const [report, leaf, issuer] = parts as [Bytes, Bytes, Bytes];
		return { snp: { report: parseGuestReport(report), leaf, issuer } };
	}
	if (kind === kindAzure && (parts.length === 6 || parts.length === 7)) return parseAzureEvidence(parts);
	throw new Fault('unsupported', `unsupported evidence kind ${kind} with ${parts.length} parts`);
}

/** Parses the five parts of the VM, followed by two certificates on SEV-SNP, or by a quote on TDX. */
function parseAzureEvidence(parts: Bytes[]): Evidence {
	const vm = parseVMEvidence(parts.slice(0, 5));
	const { report } = vm.paravisor;
	const hardwareParts = parts.slice(5);
	if (hardwareParts.length !== (report ? 2 : 1)) throw new Fault('malformed', 'the hardware evidence does not match the report’s vendor');
	if (report) {
		const [leaf, issuer] = hardwareParts as [Bytes, Bytes];
		return { vm, snp: { report, leaf, issuer } };
	}

	const quote = parseQuote(hardwareParts[0] as Bytes);
	if (!quote.body.tdx) throw new Fault('malformed', 'expected a TDX quote');
	return { vm, quote };
}

/** Splits parts that each begin with their length in four bytes, big endian. */
function splitParts(raw: Bytes): Bytes[] {
	const parts: Bytes[] = [];
	let offset = 0;
	while (offset < raw.length) {
		const start = offset + 4;
		const end = start > raw.length ? Infinity : start + viewOf(raw).getUint32(offset);
		if (end > raw.length || parts.length === maxParts) throw new Fault('malformed', 'the evidence is truncated, or has too many parts');
		parts.push(raw.subarray(start, end));
		offset = end;
	}
	return parts;
}
