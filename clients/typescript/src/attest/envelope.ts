// Evidence of machines that have no DCAP quote of their own: a label, a byte for the kind, and parts with their length in front.

import { utf8, type Bytes } from '../bytes.js';
import type { Guest } from './amd.js';
import { parseVM, type VM } from './azure.js';
import { Fault } from './errors.js';
import { maxQuote, parseQuote, type Quote } from './quote.js';
import { parseGuestReport } from './snp.js';

/** The word of the hardware, and on Azure what hangs on it. Nothing is verified. */
export type Evidence = ({ quote: Quote; guest?: never } | { guest: Guest; quote?: never }) & { vm?: VM };

const label = utf8('claviger/evidence/v1\0'), family = label.subarray(0, 18);

const begins = (raw: Bytes, with_: Bytes) => with_.every((b, i) => raw[i] === b);

/** Reads evidence of every kind. */
export function parseEvidence(raw: Bytes): Evidence {
	if (!begins(raw, family)) return { quote: parseQuote(raw) };
	if (!begins(raw, label)) throw new Fault('unsupported', 'unsupported evidence version');
	if (raw.length > maxQuote) throw new Fault('malformed', `evidence of ${raw.length} bytes is too large`);
	const kind = raw[label.length], parts = split(raw.subarray(label.length + 1)), [first, second, third, fourth, fifth, sixth, seventh] = parts;
	if (kind === 1 && parts.length === 3 && first && second && third) return { guest: { report: parseGuestReport(first), leaf: second, issuer: third } };
	if (kind !== 2 || parts.length > 7 || !first || !second || !third || !fourth || !fifth || !sixth) throw new Fault('unsupported', `unsupported evidence kind ${kind} with ${parts.length} parts`);
	const vm = parseVM([first, second, third, fourth, fifth]), { report } = vm.paravisor;
	if ((report === undefined) !== (seventh === undefined)) throw new Fault('malformed', 'the hardware evidence does not match the report’s vendor');
	if (report !== undefined && seventh !== undefined) return { vm, guest: { report, leaf: sixth, issuer: seventh } };
	const quote = parseQuote(sixth);
	if (!quote.body.tdx) throw new Fault('malformed', 'expected a TDX quote');
	return { vm, quote };
}

function split(raw: Bytes): Bytes[] {
	const parts: Bytes[] = [], v = new DataView(raw.buffer, raw.byteOffset, raw.length);
	for (let at = 0; at < raw.length;) {
		const size = at + 4 > raw.length ? Infinity : v.getUint32(at), end = at + 4 + size;
		if (end > raw.length || parts.length === 8) throw new Fault('malformed', 'the evidence is truncated, or has too many parts');
		parts.push(raw.subarray(at + 4, end));
		at = end;
	}
	return parts;
}
