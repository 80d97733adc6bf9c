// Compares policies for AWS with Go's constraints, and calls apps on simulated AWS. It runs in Node and in browsers, started by
// integration/typescript/aws_policy_test.go.

import { App, AttestationError, Client, verifyAttestation, verifyQuote, type Code, type Policy } from '../src/index.js';
import { fromBase64, toHex, utf8 } from '../src/bytes.js';
import { sealRequest } from '../src/mail.js';

export interface Setting {
	now: number;
	root: string;
	/** Attestation documents and code, by their names. */
	documents: Record<string, { quote: string }>;
	codes: Record<string, Code>;
	/** The verdicts of the Go verifier: accepted, or the code of a refusal. */
	verdicts: { document: string; code: string; want: string }[];
}

const minute = 60_000;

const outcome = (work: Promise<unknown>) => work.then(() => 'accepted', (e: unknown) => e instanceof AttestationError ? `${e.code}: ${e.message}` : String(e));

export async function run({ now, root, documents, codes, verdicts }: Setting, site: string): Promise<{ checks: number; failed: string[] }> {
	const failed: string[] = [];
	let checks = 0;
	const check = (name: string, got: unknown, want: string, says = '') => {
		checks++;
		if (!String(got).startsWith(want) || !String(got).includes(says)) failed.push(`${name}: got ${String(got)}, want ${want} ${says}`);
	};
	const policy = (code: unknown, change: Partial<Policy> = {}): Policy => ({ code: code as Code, simulatedRoot: root, now: () => new Date(now), ...change });
	const judge = (document: string, p: Policy, change = {}) => outcome(verifyAttestation(JSON.stringify({ ...documents[document], ...change }), p));

	for (const { document, code, want } of verdicts) check(`${document} against ${code}`, await judge(document, policy(codes[code])), want);

	const { 'nitro-tpm': instance, nitro: enclave } = codes, after = (minutes: number) => ({ now: () => new Date(now + minutes * minute) });
	check('an enclave for an instance', await judge('nitro', policy(instance)), 'wrong_code', 'tee is nitro,');
	check('an instance for an enclave', await judge('nitro-tpm', policy(enclave)), 'wrong_code', 'tee is nitro-tpm');
	check('short user_data', await judge('nitro with 63 bytes', policy(enclave)), 'wrong_key', 'user_data has 63 bytes');
	check('two kinds in one', await judge('nitro', policy({ ...instance, ...enclave })), 'policy', 'nitroTPM');
	check('a key of Azure', await judge('nitro-tpm', policy({ ...instance, statelessTPM: true })), 'policy', 'statelessTPM');
	check('no registers', await judge('nitro', policy({ nitro: undefined })), 'policy');
	for (const kind of ['nitro', 'nitro-tpm']) {
		const either = (change?: Partial<Policy>) => policy([instance, enclave], change);
		check(`${kind} with rules for collateral`, await judge(kind, either({ minEvaluation: 99, maxCollateralDays: 0 })), 'accepted');
		check(`${kind} with the host's collateral`, await judge(kind, either(), { collateral: 7 }), 'accepted');
		check(`${kind} with the host's key`, await judge(kind, either(), { public_key: btoa('k'.repeat(32)) }), 'wrong_key');
		check(`${kind} before it expires`, await judge(kind, either(after(179))), 'accepted');
		check(`${kind} after it expires`, await judge(kind, either({ ...after(181), clockToleranceSeconds: 3600 })), 'expired');
		check(`${kind} by a slow clock`, await judge(kind, either(after(-6))), 'clock_behind');
		check(`${kind} by a tolerated clock`, await judge(kind, either({ ...after(-6), clockToleranceSeconds: 600 })), 'accepted');
		check(`${kind} of a simulator`, await judge(kind, { code: codes[kind] as Code, ...after(0) }), 'untrusted', 'root of AWS');
		const verifyFor = (reportData: Uint8Array | 'anyUnsafe') => verifyQuote(fromBase64(documents[kind]?.quote), undefined, either(), reportData);
		const { report_data: carried } = await verifyFor('anyUnsafe');
		check(`${kind} alone`, await outcome(verifyFor(Uint8Array.from(carried.match(/../g) ?? [], (byte) => parseInt(byte, 16)))), 'accepted');
		check(`${kind} copied`, await outcome(verifyFor(new Uint8Array(64))), 'replayed');
		await callApp(`${site}/app`, kind, either(), check);
	}
	check('SGX without collateral', await outcome(verifyQuote(fromBase64(documents.sgx?.quote), undefined, policy(codes.sgx), 'anyUnsafe')), 'malformed', 'no collateral');
	for (const kind of ['nitro', 'sgx']) {
		const text = documents[kind]?.quote ?? '';
		for (const form of [text, `\ufeff${text}\r\n`, toHex(fromBase64(text))]) check(`${kind} as text`, await outcome(verifyQuote(utf8(form), undefined, policy(codes[kind]), 'anyUnsafe')), 'malformed', 'decode it');
	}
	const unrecognized = () => Promise.reject(new DOMException('Algorithm: Unrecognized name', 'NotSupportedError'));
	Object.defineProperty(crypto.subtle, 'generateKey', { value: unrecognized, configurable: true });
	check('a browser without X25519', await outcome(sealRequest(new Uint8Array(32), utf8('info'), utf8('request'))), '', 'cannot use X25519');
	Reflect.deleteProperty(crypto.subtle, 'generateKey');
	Object.defineProperty(crypto, 'subtle', { value: undefined, configurable: true });
	const client = new Client({ host: site, cluster: '', deployment: { project_id: '', code_hash: '', runtime: '' } });
	const entries = [client.call('f'), client.fetch('/'), App.at(site, policy(enclave)), verifyQuote(new Uint8Array(), undefined, policy(enclave), 'anyUnsafe')];
	for (const got of await Promise.all(entries.map(outcome))) check('a page without WebCrypto', got, '', 'HTTPS');
	Reflect.deleteProperty(crypto, 'subtle');
	return { checks, failed };
}

/** Calls an app before and after its first document expires. The sender's state has a high Intel TCB evaluation number. */
async function callApp(site: string, kind: string, policy: Policy, check: (name: string, got: unknown, want: string) => void): Promise<void> {
	const pass = async (minutes: number) => Number(await (await fetch(`${site}/clock?minutes=${minutes}`)).text());
	let time = await pass(0), asked = 0, state: string | undefined, withheld = false;
	const sender = await crypto.subtle.generateKey({ name: 'ECDSA', namedCurve: 'P-256' }, false, ['sign', 'verify']);
	const open = () => App.at(`${site}/${kind}`, { ...policy, now: () => new Date(time) }, {
		sender, memory: { load: () => state, save: (text) => { state = text; } },
		fetch: (to, init) => (to as string).includes('/attestation') && ++asked && withheld ? Promise.resolve(new Response('', { status: 404 })) : fetch(to, init),
	});
	const echo = (app: App) => app.call('echo', 'héllo').then((answer) => new TextDecoder().decode(answer), String);
	check(`a call on ${kind}`, await echo(await open()), 'héllo');
	state = state?.replace('"evaluation":0', '"evaluation":99');
	asked = 0;
	const app = await open();
	check(`the claims of ${kind}`, `${app.claims.tee}.`, `${kind}.`);
	time = await pass(179);
	check(`a call before expiry on ${kind}`, [await echo(app), asked, state?.includes('"evaluation":99')], 'héllo,1,true');
	time = await pass(2);
	check(`a call after expiry on ${kind}`, [await echo(app), asked, '.'], 'héllo,2,.');
	time = await pass(181);
	withheld = true;
	check(`a host that withholds new evidence on ${kind}`, await echo(app), 'HostError');
}
