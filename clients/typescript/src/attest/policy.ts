// The policy with which a caller decides whether to accept genuine evidence.

import type { Clock } from './certificate.js';
import { intelRoot } from './chain.js';
import type { Claims } from './claims.js';
import { checkCode, checkKeys, compileCode, expectHex, expectNumber, invalidPolicy, refusal, type Code } from './code.js';
import type { Status } from './tcbinfo.js';

export interface Policy {
	/** The accepted code. If this is a list, one entry must match. */
	code: Code | Code[];
	/** The accepted TCB statuses. Default: UpToDate. */
	tcb?: Exclude<Status, 'Revoked' | 'NotSupported'>[];
	/** The advisories that may affect a machine that is not up to date, such as INTEL-SA-00615. Default: any. */
	advisories?: string[];
	/** The minimum of Intel’s TCB evaluation data number. It does not apply to AMD or AWS. */
	minEvaluation?: number;
	/**
	 * The maximum age of Intel’s TCB info or AMD’s revocation list, in days. By default, collateral is accepted until it expires, which
	 * takes about 30 days with Intel. AWS has no collateral.
	 */
	maxCollateralDays?: number;
	/**
	 * By how much the clock of this device may be wrong. Default: 300. A document of AWS may always be dated up to 300 seconds ahead, and
	 * is never accepted after it expires.
	 */
	clockToleranceSeconds?: number;
	/** A clock to use instead of the device’s. Never take the time from the app’s host, which could then replay old evidence. */
	now?: () => Date;
	/** The id of a simulator’s root of trust. Use it only in tests, because anyone with the simulator can forge any evidence. */
	simulatedRoot?: string;
}

const policyKeys = ['code', 'tcb', 'advisories', 'minEvaluation', 'maxCollateralDays', 'clockToleranceSeconds', 'now', 'simulatedRoot'];

const acceptableStatuses = [
	'UpToDate', 'SWHardeningNeeded', 'ConfigurationNeeded', 'ConfigurationAndSWHardeningNeeded', 'OutOfDate', 'OutOfDateConfigurationNeeded',
	'TDRelaunchAdvised', 'TDRelaunchAdvisedConfigurationNeeded',
];

const dayMs = 86_400_000;

/** A validated policy. check throws unless the policy accepts the claims. */
export interface Rules { rootID: string; clock: () => Clock; check: (claims: Claims) => void }

/** Validates a policy, and throws if it is invalid. It is strict, so that a typing error cannot make the policy accept more. */
export function compilePolicy(policy: Policy): Rules {
	checkKeys(policy, policyKeys, 'it');
	const codes = [policy.code].flat().map(compileCode);
	const statuses = [policy.tcb ?? 'UpToDate'].flat();
	const advisories = policy.advisories && [policy.advisories].flat();
	if (codes.length === 0) throw invalidPolicy('it names no code');
	if (!statuses.every((status) => acceptableStatuses.includes(status))) throw invalidPolicy(`tcb must be among ${acceptableStatuses.join(', ')}`);
	const minEvaluation = expectNumber(policy.minEvaluation ?? 0, 'minEvaluation');
	const maxDays = policy.maxCollateralDays === undefined ? Infinity : expectNumber(policy.maxCollateralDays, 'maxCollateralDays');

	const tolerance = expectNumber(policy.clockToleranceSeconds ?? 300, 'clockToleranceSeconds') * 1000;
	const getDate = policy.now ?? (() => new Date());
	const clock = () => {
		const now = typeof getDate === 'function' ? getDate().getTime() : NaN;
		if (Number.isNaN(now)) throw invalidPolicy('now must be a function that returns a Date');
		return { now, tolerance };
	};
	clock(); // reports an invalid clock at once

	return {
		rootID: policy.simulatedRoot === undefined ? intelRoot : expectHex(policy.simulatedRoot, 32, 'simulatedRoot'),
		clock,
		check(claims) {
			if (claims.debug) throw refusal('debug', 'the host can read this enclave: it runs in debug mode');
			checkCode(claims, codes);
			checkTCB(claims, statuses, advisories);
			if (claims.nitro) return; // AWS has no collateral
			if (!claims.snp) checkEvaluationNumber(claims, minEvaluation);
			checkCollateralAge(claims, maxDays, clock());
		},
	};
}

function checkTCB({ tcb }: Claims, acceptedStatuses: string[], acceptedAdvisories: string[] | undefined): void {
	const { status, advisories } = tcb;
	if (!acceptedStatuses.includes(status)) {
		const advisoryList = advisories.length === 0 ? '' : ` (${advisories.join(', ')})`;
		throw refusal('tcb_status', `the machine is ${status}${advisoryList}, and the policy accepts ${acceptedStatuses.join(', ')}`);
	}
	if (status === 'UpToDate' || acceptedAdvisories === undefined) return; // without a list, the policy accepts all
	const others = advisories.filter((advisory) => !acceptedAdvisories.includes(advisory));
	if (others.length > 0) throw refusal('tcb_status', `the machine is ${status}, with advisories that the policy does not accept: ${others.join(', ')}`);

	// Intel lists no advisories in TCB info of version 2, and none for some levels of quoting enclaves, TDX modules and TDX platforms.
	const parts = [tcb.platform, tcb.qe, ...(tcb.module ? [tcb.module] : [])];
	const hasUnexplainedPart = parts.some((part) => part.status !== '' && part.status !== 'UpToDate' && part.advisories.length === 0);
	if (advisories.length === 0 || hasUnexplainedPart) throw refusal('tcb_status', `the machine is ${status}, and the collateral does not name all missing fixes`);
}

function checkEvaluationNumber({ tcb }: Claims, min: number): void {
	const evaluation = tcb.evaluation_number;
	if (evaluation < min) throw refusal('old_collateral', `the TCB evaluation data number ${evaluation} is lower than the required ${min}`);
}

function checkCollateralAge({ collateral, snp }: Claims, maxDays: number, { now, tolerance }: Clock): void {
	const issued = collateral.amd_crl_issue_date ?? collateral.tcb_info_issue_date;
	const age = now - tolerance - Date.parse(issued);
	if (age > maxDays * dayMs) throw refusal('old_collateral', `the ${snp ? 'revocation list' : 'TCB info'} is from ${issued}; the limit is ${maxDays} days`);
}
