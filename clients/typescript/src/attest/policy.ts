// What a caller accepts of genuine evidence. What is left out is refused, or as strict as can be.

import type { Clock } from './certificate.js';
import { intelRoot } from './chain.js';
import type { Claims } from './claims.js';
import { checkCode, hex, number, onlyKeys, readCode, refuse, wrong, type Code } from './code.js';
import type { Status } from './documents.js';

export interface Policy {
	/** The code that may answer. One of these has to match. */
	code: Code | Code[];
	/** TCB states that will do. Default: UpToDate. */
	tcb?: Exclude<Status, 'Revoked' | 'NotSupported'>[];
	/** Where the machine is not up to date: the advisories that may be open, such as INTEL-SA-00615. Default: any. */
	advisories?: string[];
	/** The least TCB evaluation data number of Intel’s. It does not concern machines of AMD’s or AWS. */
	minEvaluation?: number;
	/** The oldest TCB info that will do, in days, or revocation list of AMD’s. Default: as old as its maker lets it become, some 30 days with Intel. AWS has none. */
	maxCollateralDays?: number;
	/** How far the clock of this device may be wrong. Default: 300. A document of AWS may always be 300 s ahead, and is never taken after its end. */
	clockToleranceSeconds?: number;
	/** Tells the time, if you know it better than this device. Never take it from the app’s host, which gains by old evidence. */
	now?: () => Date;
	/** The id of a simulator’s root of trust, for tests: whoever has the simulator can make any evidence. */
	simulatedRoot?: string;
}

const keys = ['code', 'tcb', 'advisories', 'minEvaluation', 'maxCollateralDays', 'clockToleranceSeconds', 'now', 'simulatedRoot'];

const statuses = [
	'UpToDate', 'SWHardeningNeeded', 'ConfigurationNeeded', 'ConfigurationAndSWHardeningNeeded', 'OutOfDate', 'OutOfDateConfigurationNeeded',
	'TDRelaunchAdvised', 'TDRelaunchAdvisedConfigurationNeeded',
];

/** A policy that can be applied: a slip of the pen must not let anybody in. */
export interface Rules { root: string; clock: () => Clock; check: (claims: Claims) => void }

/** Reads a policy, or says what is wrong with it. */
export function readPolicy(p: Policy): Rules {
	onlyKeys(p, keys, 'it');
	const codes = [p.code].flat().map(readCode), tcb = [p.tcb ?? 'UpToDate'].flat(), advisories = p.advisories && [p.advisories].flat();
	if (codes.length === 0) wrong('it names no code');
	if (!tcb.every((s) => statuses.includes(s))) wrong(`tcb must be among ${statuses.join(', ')}`);
	const least = number(p.minEvaluation ?? 0, 'minEvaluation'), days = p.maxCollateralDays === undefined ? Infinity : number(p.maxCollateralDays, 'maxCollateralDays');
	const tolerance = number(p.clockToleranceSeconds ?? 300, 'clockToleranceSeconds') * 1000, tell = p.now ?? (() => new Date());
	const clock = () => {
		const now = typeof tell === 'function' ? tell().getTime() : NaN;
		return { now: Number.isNaN(now) ? wrong('now must be a function that returns a Date') : now, tolerance };
	};
	clock();
	return {
		root: p.simulatedRoot === undefined ? intelRoot : hex(p.simulatedRoot, 32, 'simulatedRoot'), clock,
		check(claims) {
			if (claims.debug) refuse('debug', 'the host can read this enclave: it runs in debug mode');
			checkCode(claims, codes);
			checkTCB(claims, tcb, advisories);
			if (claims.nitro) return; // AWS has no collateral
			const { evaluation_number: evaluation } = claims.tcb, { tcb_info_issue_date: info, amd_crl_issue_date: issued = info } = claims.collateral;
			if (evaluation < least && !claims.snp) refuse('old_collateral', `the TCB evaluation data number ${evaluation} is lower than the required ${least}`);
			const { now } = clock();
			if (now - tolerance - Date.parse(issued) > days * 86_400_000) refuse('old_collateral', `the ${claims.snp ? 'revocation list' : 'TCB info'} is from ${issued}; the limit is ${days} days`);
		},
	};
}

function checkTCB({ tcb }: Claims, accepted: string[], advisories: string[] | undefined): void {
	const open = tcb.advisories.length === 0 ? '' : ` (${tcb.advisories.join(', ')})`;
	if (!accepted.includes(tcb.status)) refuse('tcb_status', `the machine is ${tcb.status}${open}, and the policy accepts ${accepted.join(', ')}`);
	const others = tcb.status === 'UpToDate' ? [] : tcb.advisories.filter((a) => !(advisories ?? tcb.advisories).includes(a));
	if (others.length > 0) refuse('tcb_status', `the machine is ${tcb.status}, with advisories that the policy does not accept: ${others.join(', ')}`);
}
