// Evaluates the TCB status of an Intel machine. It makes the same comparisons as Intel's quote verification library, in the same order.

import { equal, isZero, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';
import type { TDReport } from './quote.js';
import type { QEIdentity, Status, SVNLevel, TCBInfo } from './tcbinfo.js';

/** The security version numbers (SVNs) that are compared with the TCB info and the QE identity. td is undefined on SGX. */
export interface Platform {
	components: Bytes;
	pceSVN: number;
	qeSVN: number;
	td: TDReport | undefined;
}

/** The result for one component: the platform, the QE or the TDX module. The date is undefined if no level matches. */
export interface ComponentTCB { status: string; date: number | undefined; advisories: string[] }

/** The combined result, with the results of the components. */
export interface Evaluation extends ComponentTCB {
	status: Status;
	platform: ComponentTCB;
	qe: ComponentTCB;
	module: ComponentTCB | undefined;
}

const noMatchingLevel: ComponentTCB = { status: 'NotSupported', date: undefined, advisories: [] };

/** Evaluates a platform. A bad status is a result and not an error: this throws only if the TDX module is not Intel's. */
export function evaluateTCB(info: TCBInfo, identity: QEIdentity, svns: Platform): Evaluation {
	const { td } = svns;
	const qe = findSVNLevel(identity.levels, svns.qeSVN);
	if (td !== undefined) checkModuleIdentity(info, td);

	// The result is that of a TD's TCB at its launch. Newer quotes also have the current TCB, which affects only the status.
	const { status, platform, module } = evaluateWith(info, svns, qe, td?.tcbSVN);
	const currentStatus = td?.tcbSVN2 && evaluateWith(info, svns, qe, td.tcbSVN2).status;

	const components = module === undefined ? [platform, qe] : [platform, qe, module];
	const dates = components.flatMap((c) => c.date ?? []);
	const advisories = new Set(components.flatMap((c) => c.advisories));
	return {
		status: currentStatus === undefined ? status : mergeLaunchAndCurrent(status, currentStatus),
		date: dates.length === 0 ? undefined : Math.min(...dates),
		advisories: [...advisories].sort(),
		platform,
		qe,
		module,
	};
}

/** Evaluates the platform with one of a TD's two sets of SVNs. tdSVNs is undefined on SGX. */
function evaluateWith(info: TCBInfo, svns: Platform, qe: ComponentTCB, tdSVNs: Bytes | undefined): Pick<Evaluation, 'status' | 'platform' | 'module'> {
	const platform = findPlatformLevel(info, svns, tdSVNs);
	const module = tdSVNs && findModuleLevel(info, tdSVNs);
	let status = knownStatus(platform.status, 'SWHardeningNeeded', 'ConfigurationNeeded', 'ConfigurationAndSWHardeningNeeded', 'OutOfDateConfigurationNeeded');
	if (module) status = mergeStatus(status, knownStatus(module.status));
	status = mergeStatus(status, knownStatus(qe.status));
	return { status, platform, module };
}

/**
 * Returns the status of a level if it is one that any component can have, or one of alsoKnown. Any other status could be worse than all
 * known ones, so it becomes NotSupported.
 */
function knownStatus(status: string, ...alsoKnown: Status[]): Status {
	const known: Status[] = ['UpToDate', 'OutOfDate', 'Revoked', ...alsoKnown];
	return known.find((s) => s === status) ?? 'NotSupported';
}

const isPatched = (status: Status) => status === 'UpToDate' || status === 'SWHardeningNeeded';

const isPatchedButMisconfigured = (status: Status) => status === 'ConfigurationNeeded' || status === 'ConfigurationAndSWHardeningNeeded';

/** Combines the status of the platform with that of the QE or the TDX module. */
function mergeStatus(platform: Status, component: Status): Status {
	if (component === 'NotSupported' || platform === 'NotSupported') return 'NotSupported';
	if (component === 'Revoked') return 'Revoked';
	if (component !== 'OutOfDate') return platform;
	if (isPatched(platform)) return 'OutOfDate';
	if (isPatchedButMisconfigured(platform)) return 'OutOfDateConfigurationNeeded';
	return platform;
}

/** Combines a TD's status at its launch with its current one. A TD that was out of date only at its launch needs a relaunch. */
function mergeLaunchAndCurrent(launch: Status, current: Status): Status {
	if (current === 'NotSupported') return current;
	if (launch !== 'OutOfDate' && launch !== 'OutOfDateConfigurationNeeded') return launch;
	if (isPatchedButMisconfigured(current)) return 'TDRelaunchAdvisedConfigurationNeeded';
	if (!isPatched(current)) return launch;
	return launch === 'OutOfDate' ? 'TDRelaunchAdvised' : 'TDRelaunchAdvisedConfigurationNeeded';
}

/** Reports whether each SVN from the index start on is at least the required one. */
const meetsSVNs = (got: Bytes, required: Bytes, start = 0): boolean => got.every((svn, i) => i < start || svn >= (required[i] ?? 256));

/** Returns the first level that the SVN meets. */
const findSVNLevel = (levels: SVNLevel[], svn: number): ComponentTCB => levels.find((level) => level.svn <= svn) ?? noMatchingLevel;

/** The first of a TD's SVNs is that of the TDX module, and the second is the module's major version. */
const moduleVersion = (tdSVNs: Bytes): number => tdSVNs[1] ?? 0;

/** Returns the highest level whose SVNs the platform all meets, including those of the TD if there is one. */
function findPlatformLevel(info: TCBInfo, { components, pceSVN }: Platform, tdSVNs: Bytes | undefined): ComponentTCB {
	const found = info.levels.find((level) => {
		if (level.pceSVN > pceSVN || !meetsSVNs(components, level.sgx)) return false;
		if (tdSVNs === undefined) return true;
		// From major version 1 on, findModuleLevel evaluates the first two SVNs.
		return meetsSVNs(tdSVNs, level.tdx, moduleVersion(tdSVNs) > 0 ? 2 : 0);
	});
	return found ?? noMatchingLevel;
}

const moduleID = (version: number): string => `TDX_${version.toString(16).toUpperCase().padStart(2, '0')}`;

function checkModuleIdentity(info: TCBInfo, { tcbSVN, seamSigner, seamAttributes }: TDReport): void {
	const version = moduleVersion(tcbSVN);
	const want = version > 0 ? info.modules.get(moduleID(version)) : info.module;
	if (version > 0 && want === undefined) throw new Fault('not_genuine', `unknown TDX module ${moduleID(version)}`);
	const matches = want !== undefined && equal(seamAttributes, want.attributes) && equal(seamSigner, want.signer);
	if (!matches || !isZero(seamAttributes)) throw new Fault('not_genuine', 'the TDX module does not match Intel’s collateral');
}

/** Returns the level of the TDX module. A module of major version 0 has no levels of its own, because the platform's level covers it. */
function findModuleLevel(info: TCBInfo, tdSVNs: Bytes): ComponentTCB {
	const version = moduleVersion(tdSVNs);
	if (version === 0) return { ...noMatchingLevel, status: 'UpToDate' };
	const levels = info.modules.get(moduleID(version))?.levels ?? [];
	return findSVNLevel(levels, tdSVNs[0] ?? 0);
}
