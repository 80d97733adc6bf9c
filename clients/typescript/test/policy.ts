// Tests which genuine evidence a policy accepts, and the errors for the rest. It runs in Node and in browsers, started by
// integration/typescript/policy_test.go.

import { App, AttestationError, HostError, verifyAttestation, verifyQuote, type AttestationCode, type Code, type Policy } from '../src/index.js';
import { compilePolicy } from '../src/attest/policy.js';

/** Attestation documents of apps, by their descriptions. */
export interface Setting { now: number; root: string; documents: Record<string, Record<string, unknown>> }

const day = 86_400_000, fill = (byte: string, bytes: number) => byte.padEnd(2 * bytes, '0');

const build: Code = { mrenclave: fill('01', 32) }, signer: Code = { mrsigner: fill('02', 32), product: 7, minSVN: 3 };
const image: Code = { mrtd: fill('04', 48), rtmr0: fill('07', 48), rtmr1: fill('05', 48), rtmr2: fill('06', 48) };

const launch = { measurement: fill('0b', 48) }, guest: Code = { ...launch, kernelHashes: true }, owner = { idKey: fill('0c', 48), minGuestSVN: 4 };
const none = fill('', 32), pcrs = { 2: none, 4: fill('04', 32), 8: none, 9: fill('09', 32), 11: fill('0b', 32), 12: none };
/** A register into which systemd has put a separator, and nothing else. */
const separated = '3d458cfe55cc03ea1f443f1562beec8df51c75e14a9fcf9a7234a13f198e7969';

/** Cases for SEV-SNP and Azure: label, document, allowed code, expected result, and text of the error. */
const amdAndAzureCases: [string, string, Code | Code[], 'accepted' | AttestationCode, string?][] = [
	['a guest', 'snp', guest, 'accepted'], ['a guest by its owner', 'snp', { ...owner, kernelHashes: true }, 'accepted'], ['any kernel', 'snp', { ...launch, firmwareOnlyUnsafe: true }, 'accepted'],
	['all of a guest', 'snp', { ...guest, hostData: fill('0d', 32), vmpl: 0, processors: ['turin', 'genoa'], minTCB: ['genoa-snp23-microcode84', 'turin-fmc1'] }, 'accepted'],
	['another guest', 'snp', { measurement: fill('ff', 48), kernelHashes: true }, 'wrong_code', `measurement is ${fill('0b', 48)}`], ['another owner of a guest', 'snp', { idKey: fill('ff', 48), kernelHashes: true }, 'wrong_code', 'idKey is'],
	['an old guest', 'snp', { ...owner, minGuestSVN: 5, kernelHashes: true }, 'wrong_code', 'guestSVN is 4'], ['other host data', 'snp', { ...guest, hostData: none }, 'wrong_code', 'hostData is'],
	['Milan by default', 'snp on Milan', guest, 'wrong_code', 'processor is milan'], ['Milan by name', 'snp on Milan', { ...guest, processors: ['milan'] }, 'accepted'],
	['another processor', 'snp', { ...guest, processors: ['turin'] }, 'wrong_code', 'processor is genoa'], ['newer firmware', 'snp', { ...guest, processors: ['genoa'], minTCB: ['genoa-snp255'] }, 'wrong_code', 'firmware is boot_loader 10'],
	['another VMPL', 'snp at another level', guest, 'wrong_code', 'vmpl is 2'], ['the named VMPL', 'snp at another level', { ...guest, vmpl: 2 }, 'accepted'],
	['a guest in debug mode', 'snp in debug mode', guest, 'debug'], ['a movable guest', 'snp that can be moved', guest, 'td_attributes', 'migration agent'],
	['SGX for SNP', 'sgx', guest, 'wrong_code'], ['SNP for SGX', 'snp', build, 'wrong_code', 'snp'], ['SNP for TDX', 'snp', image, 'wrong_code'], ['TDX for SNP', 'tdx', guest, 'wrong_code'], ['one of many', 'snp', [build, image, guest], 'accepted'],
	['a VM', 'azure-snp', { ...launch, pcrs }, 'accepted'], ['a VM on TDX', 'azure-tdx', { mrtd: fill('04', 48), pcrs }, 'accepted'], ['a VM by the paravisor’s owner', 'azure-snp', { ...owner, pcrs }, 'accepted'],
	['another kernel of a VM', 'azure-snp', { ...launch, pcrs: { ...pcrs, 4: fill('ff', 32) } }, 'wrong_code', 'pcr4 is'], ['a command line from outside', 'azure-tdx', { mrtd: fill('04', 48), pcrs: { ...pcrs, 12: fill('ff', 32) } }, 'wrong_code', 'pcr12 is'],
	['another paravisor', 'azure-tdx', { mrtd: fill('ff', 48), pcrs }, 'wrong_code', 'mrtd is'], ['a paravisor alone', 'azure-snp', guest, 'wrong_code', 'tee is azure-snp'], ['a paravisor’s TD alone', 'azure-tdx', image, 'wrong_code', 'tee is azure-tdx'],
	['any kernel on Azure', 'azure-tdx', { mrtd: fill('04', 48), firmwareOnlyUnsafe: true }, 'wrong_code', 'tee is azure-tdx'], ['a VM for a guest', 'snp', { ...launch, pcrs }, 'wrong_code', 'tee is snp'], ['a VM for a TD', 'tdx', { mrtd: fill('04', 48), pcrs }, 'wrong_code', 'tee is tdx'],
	['a stateless TPM', 'azure-snp with a stateless TPM', { ...launch, pcrs, statelessTPM: true }, 'accepted'], ['a TPM with a state', 'azure-tdx with a bound report', { mrtd: fill('04', 48), pcrs, statelessTPM: true }, 'wrong_code', 'statelessTPM is false'],
	['a bound report', 'azure-tdx with a bound report', { mrtd: fill('04', 48), pcrs, boundReport: true }, 'accepted'], ['an old report', 'azure-snp with a stateless TPM', { ...launch, pcrs, boundReport: true }, 'wrong_code', 'boundReport is false'],
	['a VM in debug mode', 'azure-snp in debug mode', { ...launch, pcrs }, 'debug'], ['an interruptible VM', 'azure-tdx that can be interrupted', { mrtd: fill('04', 48), pcrs }, 'td_attributes', 'SEPT_VE_DISABLE'],
];

/** Invalid values of Policy.code. */
const badCode: [string, unknown][] = [
	['a guest without a kernel', launch], ['both kernelHashes and firmwareOnlyUnsafe', { ...guest, firmwareOnlyUnsafe: true }], ['false for hashes', { ...launch, kernelHashes: false }], ['two guests in one', { ...guest, ...owner }], ['an owner of zeros', { idKey: fill('', 48), kernelHashes: true }],
	['a VMPL that does not exist', { ...guest, vmpl: 4 }], ['no processors', { ...guest, processors: [] }], ['an unknown processor', { ...guest, processors: ['rome'] }], ['a guest with registers of a TD', { ...guest, rtmr1: fill('05', 48) }],
	['firmware without versions', { ...guest, minTCB: ['genoa'] }], ['an unknown part', { ...guest, minTCB: ['genoa-bios3'] }], ['a part twice', { ...guest, minTCB: ['genoa-snp3-snp4'] }], ['FMC before Turin', { ...guest, minTCB: ['genoa-fmc3'] }],
	['no RTMR0', { ...image, rtmr0: undefined }], ['a processor without a minimum', { ...guest, minTCB: ['genoa-snp3'] }],
	['a product twice', { ...guest, minTCB: ['genoa-snp3', 'genoa-tee4'] }], ['no firmware', { ...guest, minTCB: [] }], ['a large version', { ...guest, minTCB: ['genoa-snp256'] }],
	['PCRs alone', { pcrs }], ['no PCRs', { ...launch, pcrs: {} }], ['undefined PCRs', { ...launch, pcrs: undefined }], ['PCRs beside a kernel', { ...guest, pcrs }], ['PCRs beside RTMRs', { ...image, pcrs }], ['PCRs beside host data', { ...launch, hostData: none, pcrs }], ['PCRs beside a VMPL', { ...launch, vmpl: 0, pcrs }],
	...[2, 4, 8, 9, 11, 12].map((n): [string, unknown] => [`no PCR${n}`, { ...launch, pcrs: { ...pcrs, [n]: undefined } }]), ['a PCR that does not exist', { ...launch, pcrs: { ...pcrs, 24: none } }], ['a short PCR', { ...launch, pcrs: { ...pcrs, 7: '00' } }],
	['no boot loader', { ...launch, pcrs: { ...pcrs, 4: none } }], ['no command line', { ...launch, pcrs: { ...pcrs, 9: none, 11: none } }], ['separators for a command line', { ...launch, pcrs: { ...pcrs, 9: separated, 11: none } }],
	['a TPM outside Azure', { ...guest, statelessTPM: true }], ['false for boundReport', { ...launch, pcrs, boundReport: false }],
	['any kernel beside PCRs', { ...launch, firmwareOnlyUnsafe: true, pcrs }],
];

export async function run({ now, root, documents }: Setting, site: string): Promise<{ checks: number; failed: string[] }> {
	const failed: string[] = [];
	let checks = 0;
	const check = (name: string, ok: boolean, got: unknown) => {
		checks++;
		if (!ok) failed.push(`${name}: ${got instanceof Error ? `${got.name}: ${got.message}` : JSON.stringify(got)}`);
	};
	const document = (name: string, change: Record<string, unknown> = {}) => JSON.stringify({ ...documents[name], ...change });
	const policy = (code: Code | Code[], change: Partial<Policy> = {}): Policy => ({ code, simulatedRoot: root, now: () => new Date(now), ...change });
	const outcome = (work: Promise<unknown>) => work.then(() => 'accepted', (e: unknown) => e);
	/** Every refusal has a code, and gives a remedy after a semicolon. */
	const expect = async (name: string, want: 'accepted' | AttestationCode, work: Promise<unknown>, says = '') => {
		const got = await outcome(work);
		check(name, want === 'accepted' ? got === want : got instanceof AttestationError && got.code === want && /\S; \S/.test(got.message) && got.message.includes(says), got);
	};
	const judge = (name: string, p: Policy, change?: Record<string, unknown>) => verifyAttestation(document(name, change), p);

	const { claims, key, keyType } = await judge('sgx', policy(build));
	check('claims', claims.sgx?.isv_svn === 4 && claims.root.simulated && key.every((b) => b === 9) && key.length === 32 && keyType === 'x25519', claims);

	const codes: [string, string, Code | Code[], 'accepted' | AttestationCode, string?][] = [
		['the signer', 'sgx', signer, 'accepted'], ['one of two', 'sgx', [image, build], 'accepted'], ['an image', 'tdx', image, 'accepted'],
		['a pasted measurement with a prefix and white space', 'sgx', { mrenclave: ` 0x${fill('01', 32).toUpperCase()}\n` }, 'accepted'],
		['another build', 'sgx', { mrenclave: fill('ff', 32) }, 'wrong_code', `mrenclave is ${fill('01', 32)}`], ['another product', 'sgx', { ...signer, product: 8 }, 'wrong_code', 'product is 7'],
		['an old version', 'sgx', { ...signer, minSVN: 5 }, 'wrong_code', 'svn is 4'], ['SGX for TDX', 'sgx', image, 'wrong_code', 'sgx'], ['TDX for SGX', 'tdx', build, 'wrong_code', 'tdx'],
		['another kernel', 'tdx', { ...image, rtmr1: fill('ff', 48) }, 'wrong_code', 'rtmr1 is'], ['firmware only', 'tdx', { mrtd: fill('04', 48), firmwareOnlyUnsafe: true }, 'accepted'],
		['another owner', 'tdx', { ...image, mrowner: fill('ff', 48) }, 'wrong_code', 'mrowner is'], ['no service TD', 'tdx', { ...image, mrservicetd: fill('ff', 48) }, 'wrong_code'],
		['debug', 'sgx in debug mode', build, 'debug'], ['debug', 'tdx in debug mode', image, 'debug'],
		['interruptible', 'tdx that can be interrupted', image, 'td_attributes', 'SEPT_VE_DISABLE'], ['unknown attributes', 'tdx with an unknown attribute', image, 'td_attributes', '1000'],
		['a defence against single-stepping', 'tdx with ICSSD', image, 'accepted'], ['profiling', 'tdx under profiling', image, 'td_attributes', 'profile'],
		['movable', 'tdx that can be moved', image, 'td_attributes', 'mrservicetd'], ['movable by a named service TD', 'tdx that can be moved', { ...image, mrservicetd: fill('08', 48) }, 'accepted'],
	];
	for (const [name, which, code, want, says] of codes) await expect(name, want, judge(which, policy(code)), says);

	for (const [name, which, code, want, says] of amdAndAzureCases) await expect(name, want, judge(which, policy(code)), says);

	const old = 'sgx on an old machine';
	await expect('an old machine', 'tcb_status', judge(old, policy(build)), 'OutOfDate (INTEL-SA-');
	await expect('an old machine whose status is allowed', 'accepted', judge(old, policy(build, { tcb: ['UpToDate', 'OutOfDate'] })));
	await expect('other advisories', 'tcb_status', judge(old, policy(build, { tcb: ['OutOfDate'], advisories: ['INTEL-SA-00828'] })), 'INTEL-SA-01153');
	await expect('these advisories', 'accepted', judge(old, policy(build, { tcb: ['OutOfDate'], advisories: ['INTEL-SA-00828', 'INTEL-SA-01153'] })));
	const limited = compilePolicy(policy(build, { tcb: ['OutOfDate'], advisories: ['INTEL-SA-00615'] }));
	const unexplained = { status: 'OutOfDate', advisories: [] };
	for (const advisories of [[], ['INTEL-SA-00615']]) {
		const tcb = { ...claims.tcb, status: 'OutOfDate' as const, advisories, platform: unexplained };
		await expect('unnamed missing fixes', 'tcb_status', Promise.resolve({ ...claims, tcb }).then(limited.check), 'does not name all missing fixes');
	}
	await expect('an old machine of AMD’s', 'tcb_status', judge('snp on an old machine', policy(guest)), 'OutOfDate (AMD-SB-');
	await expect('an old AMD machine whose status is allowed', 'accepted', judge('snp on an old machine', policy(guest, { tcb: ['OutOfDate'], minEvaluation: 1000 })));
	await expect('an old AMD revocation list', 'old_collateral', judge('snp', policy(guest, { maxCollateralDays: 4, now: () => new Date(now + 5 * day) })), 'revocation list');
	await expect('a revoked machine', 'tcb_status', judge('sgx on a revoked machine', policy(build, { tcb: ['OutOfDate', 'TDRelaunchAdvised'] })));
	await expect('an early evaluation', 'old_collateral', judge('sgx', policy(build, { minEvaluation: 1000 })), '1000');

	// The clock of the device. Collateral is from the start of the day, and valid for 30 days.
	const at = (days: number, change: Partial<Policy> = {}) => judge('sgx', policy(build, { now: () => new Date(now + days * day), ...change }));
	await expect('a clock that is a day behind', 'clock_behind', at(-1), 'the clock of this device is behind');
	await expect('a day of tolerance', 'accepted', at(-1, { clockToleranceSeconds: 86_400 }));
	await expect('a clock that is a month ahead', 'expired', at(31), 'the clock of this device is ahead');
	await expect('collateral of four days', 'accepted', at(3, { maxCollateralDays: 4 }));
	await expect('older collateral', 'old_collateral', at(5, { maxCollateralDays: 4 }), 'the clock of this device is ahead');
	await expect('this device’s clock', 'expired', verifyAttestation(document('of long ago'), { code: build, simulatedRoot: root }), 'the clock of this device says 20');

	// The host tampers with the document.
	const own = btoa('k'.repeat(32)), changes: [string, Record<string, unknown>, AttestationCode][] = [
		['a key of its own', { public_key: own }, 'wrong_key'], ['another type of key', { key_type: 'p256' }, 'wrong_key'], ['added challenges', { challenges: [own] }, 'wrong_key'],
		['a short challenge', { challenges: ['AAAA'] }, 'malformed'], ['another version', { claviger_attestation: 2 }, 'unsupported'], ['no key', { public_key: undefined }, 'malformed'],
		['no quote', { quote: '' }, 'malformed'], ['Base64 of another form', { quote: 'AAB=' }, 'malformed'], ['another’s evidence', { quote: documents.tdx?.quote }, 'wrong_collateral'],
		['no collateral', { collateral: null }, 'malformed'], ['another’s collateral', { collateral: documents.tdx?.collateral }, 'wrong_collateral'],
		['more collateral', { collateral: { ...documents.sgx?.collateral as object, x: 1 } }, 'unsupported'],
	];
	for (const [name, change, want] of changes) await expect(`the host shows ${name}`, want, judge('sgx', policy(build), change));
	await expect('a member of a later version', 'accepted', judge('sgx', policy(build), { later: [1.5, -1, null] }));
	await expect('an HTML page', 'malformed', verifyAttestation('<!doctype html>', policy(build)));
	await expect('an oversized document', 'malformed', verifyAttestation(document('sgx') + ' '.repeat(512 << 10), policy(build)), 'the limit is');
	await expect('a repeated key', 'malformed', verifyAttestation(document('sgx').replace('{', `{"public_key":"${own}",`), policy(build)), 'repeated');
	await expect('without a challenge', 'replayed', verifyAttestation(document('sgx'), policy(build), new Uint8Array(32)));
	await expect('for another challenge', 'replayed', verifyAttestation(document('for a challenge'), policy(build), new Uint8Array(32).fill(1)));
	await expect('for this challenge', 'accepted', verifyAttestation(document('for a challenge'), policy(build), new Uint8Array(32).fill(6)));
	await expect('of a simulator', 'untrusted', verifyAttestation(document('sgx'), { code: build, now: () => new Date(now) }), 'simulatedRoot');

	const { quote, collateral } = documents.sgx as { quote: string; collateral: object }, raw = Uint8Array.from(atob(quote), (c) => c.charCodeAt(0));
	const verifyFor = (reportData: unknown) => verifyQuote(raw, JSON.stringify(collateral), policy(build), reportData as Uint8Array);
	const { report_data: carried } = await verifyFor('anyUnsafe');
	await expect('a quote alone', 'accepted', verifyFor(Uint8Array.from(carried.match(/../g) ?? [], (byte) => parseInt(byte, 16))));
	await expect('a copied quote', 'replayed', verifyFor(new Uint8Array(64)), 'other report data');
	for (const slip of [undefined, carried, new Uint8Array(32)]) await expect('no report data', 'policy', verifyFor(slip), 'a copied quote');
	await expect('a quote in Base64', 'malformed', verifyQuote(new TextEncoder().encode(quote), JSON.stringify(collateral), policy(build), 'anyUnsafe'), 'Base64');
	for (const [kind, code] of [['sgx', build], ['tdx', image]] as const) {
		const evidence = documents[kind] as { quote: string; collateral: object };
		const verifyWithTail = (tail: string) =>
			verifyQuote(Uint8Array.from(atob(evidence.quote) + tail, (c) => c.charCodeAt(0)), JSON.stringify(evidence.collateral), policy(code), 'anyUnsafe');
		for (const zeros of [70, 3065]) await expect(`${kind} with ${zeros} zeros`, 'accepted', verifyWithTail('\0'.repeat(zeros)));
		await expect(`${kind} with other trailing bytes`, 'malformed', verifyWithTail('\0x\0'));
	}

	// Invalid policies, which a JavaScript caller can pass because it has no type checks.
	const slips: [string, unknown][] = [
		['nothing', undefined], ['no code', {}], ['an empty list', { code: [] }], ['code that is null', { code: [null] }], ['no measurement', { code: {} }], ['zeros', { code: { mrenclave: '0'.repeat(64) } }],
		['a short measurement', { code: { mrenclave: '01' } }], ['a misspelled key', { code: build, maxCollateralDay: 1 }], ['a misspelled register', { code: { ...image, rtmr_0: fill('01', 48) } }],
		['no kernel', { code: { mrtd: fill('04', 48) } }], ['an undefined kernel', { code: { ...image, rtmr1: undefined } }], ['undefined for true', { code: { mrtd: fill('04', 48), firmwareOnlyUnsafe: undefined } }], ['false for true', { code: { mrtd: fill('04', 48), firmwareOnlyUnsafe: false } }],
		['no version', { code: { mrsigner: fill('02', 32), product: 7 } }], ['two kinds', { code: { ...build, ...signer } }], ['a revoked state', { code: build, tcb: ['Revoked'] }],
		['an invalid date', { code: build, now: () => new Date('x') }], ['a date instead of a clock function', { code: build, now: new Date(now) }], ['NaN as the tolerance', { code: build, clockToleranceSeconds: NaN }], ['a negative age', { code: build, maxCollateralDays: -1 }], ['no root', { code: build, simulatedRoot: '' }],
	];
	for (const [what, code] of badCode) slips.push([what, { code }]);
	for (const [name, slip] of slips) await expect(`a policy with ${name}`, 'policy', verifyAttestation(document('sgx'), slip as Policy));

	// Over HTTP.
	check('an app', (await App.at(`${site}/app/`, policy(build))).claims.tee === 'sgx', '');
	await expect('old evidence', 'replayed', App.at(`${site}/app`, policy(build), { fetch: () => Promise.resolve(new Response(document('sgx'))) }));
	const endless = await outcome(App.at(site, policy(build), { fetch: () => Promise.resolve(new Response(new ReadableStream({ pull: (c) => c.enqueue(new Uint8Array(1 << 16)) }))) }));
	check('an endless answer', endless instanceof HostError && endless.code === 'too_large', endless);
	const nobody = await outcome(App.at(`${site}/nobody`, policy(build)));
	check('a URL without an app', nobody instanceof HostError && nobody.status === 404 && nobody.message.includes('check the URL'), nobody);
	return { checks, failed };
}
