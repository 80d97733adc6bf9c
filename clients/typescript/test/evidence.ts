// Compares the client's verifier with the Go package attest on the same evidence. It runs in Node and in browsers, started by
// integration/typescript/evidence_test.go.

import type { AMDRoots } from '../src/attest/amdroots.js';
import { verifyEvidence, type AnyCollateral } from '../src/attest/verify.js';
import { AttestationError, type Claims } from '../src/index.js';
import { fromBase64, toBase64 } from '../src/bytes.js';

interface Question {
	name: string;
	/** Parts of the evidence, as indexes into Questions.contents. */
	quote: number;
	collateral?: Record<string, number>;
	/** The moduli of root keys to trust instead of AMD's. */
	roots?: Record<string, number>;
	/** The time of verification, in milliseconds since 1970. */
	at: number;
	root: string;
	/** Go's result: the claims, or the stage that refused, and the code where it is certain. */
	claims?: unknown;
	/** Go accepted the evidence, but there are no claims to compare. */
	accepted?: boolean;
	stage?: string;
	code?: string;
	/** Text that the error message must contain. */
	says?: string;
	/** A key to trust instead of that of AWS. */
	awsRoot?: string;
	/** What a reference case of AWS expects, if the claims must meet its demand. */
	valid?: boolean;
	demand?: { allow_debug?: boolean; pcrs?: Record<string, string>; nonce?: string; user_data?: string; public_key?: string };
}

function meetsDemand({ debug, nitro }: Claims, { allow_debug: allowDebug, pcrs = {}, ...fields }: Question['demand'] = {}): boolean {
	return nitro !== undefined && (!debug || allowDebug === true) && Object.entries(pcrs).every(([n, want]) => nitro.pcrs[Number(n)] === want)
		&& Object.entries(fields).every(([name, want]) => nitro[name as keyof typeof fields] === want);
}

export interface Questions { contents: string[]; questions: Question[] }

export interface Answers { checks: number; failed: string[]; accepted: number; refused: number; milliseconds: number }

/** Encodes JSON with sorted keys, so that values can be compared as text. */
const text = (v: unknown): string => JSON.stringify(v, (_, member: unknown) => typeof member === 'object' && member !== null && !Array.isArray(member)
	? Object.fromEntries(Object.entries(member).sort(([a], [b]) => a < b ? -1 : 1)) : member);

export async function run({ contents, questions }: Questions): Promise<Answers> {
	const content = contents.map(fromBase64), part = (i: number) => content[i] ?? new Uint8Array(), failed: string[] = [];
	const ask = (q: Question): Promise<unknown> => {
		const parts = <T>(of: Record<string, number>, value: (i: number) => T) => Object.fromEntries(Object.entries(of).map(([name, i]) => [name, value(i)]));
		const roots = q.roots && parts(q.roots, (i) => toBase64(part(i))) as AMDRoots;
		const collateral = q.collateral && parts(q.collateral, part) as unknown as AnyCollateral;
		return verifyEvidence(part(q.quote), collateral, q.root, { now: q.at, tolerance: 0 }, roots, q.awsRoot).catch((e: unknown) => e);
	};
	const check = async (q: Question) => {
		const got = await ask(q);
		if (q.valid !== undefined && q.valid !== (!(got instanceof Error) && meetsDemand(got as Claims, q.demand))) failed.push(`${q.name}: the case expects valid: ${q.valid}`);
		if (q.accepted) {
			if (got instanceof Error) failed.push(`${q.name}: got ${String(got)}, Go accepts`);
		} else if (q.claims !== undefined) {
			if (got instanceof Error || text(got) !== text(q.claims)) failed.push(`${q.name}: got ${got instanceof Error ? String(got) : text(got)}, Go says ${text(q.claims)}`);
		} else if (!(got instanceof AttestationError) || q.stage !== undefined && got.stage !== q.stage || q.code !== undefined && got.code !== q.code || !got.message.replaceAll('’', '\'').includes(q.says ?? '') || !/; \S/.test(got.message)) {
			failed.push(`${q.name}: got ${got instanceof AttestationError ? `${got.stage} ${got.code} ${String(got)}` : text(got)}, Go refuses at ${q.stage} ${q.code ?? ''}`);
		}
	};
	for (let i = 0; i < questions.length; i += 32) await Promise.all(questions.slice(i, i + 32).map(check));
	const good = questions.filter((q) => q.claims !== undefined || q.accepted), times: number[] = [];
	for (const q of good.slice(-20)) {
		const start = performance.now();
		await ask(q);
		times.push(performance.now() - start);
	}
	times.sort((a, b) => a - b);
	return { checks: questions.length, failed, accepted: good.length, refused: questions.length - good.length, milliseconds: times[times.length >> 1] ?? 0 };
}
