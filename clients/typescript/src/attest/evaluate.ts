// How good a machine's trusted computing base is: the comparisons of Intel's verification library, in their order.

import { equal, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';
import type { QEIdentity, Status, SVNLevel, TCBInfo } from './documents.js';

/** What is compared with TCB info and QE identity. */
export interface Platform {
	components: Bytes;
	pceSVN: number;
	qeSVN: number;
	td: TD | undefined;
}

/** What counts of a TD's report. svn is the TCB at its launch, svn2 the one in force, which only newer quotes have. */
export interface TD { svn: Bytes; svn2: Bytes | undefined; signer: Bytes; attributes: Bytes }

/** One part's evaluation. Without a level that matches there is no date. */
export interface Part { status: string; date: number | undefined; advisories: string[] }

export interface Evaluation { status: Status; date: number | undefined; advisories: string[]; platform: Part; qe: Part; module: Part | undefined }

const none: Part = { status: 'NotSupported', date: undefined, advisories: [] };

/** Evaluates. It throws only where the TDX module is not Intel's: a bad state is an answer. */
export function evaluate(info: TCBInfo, identity: QEIdentity, platform: Platform): Evaluation {
	const { td } = platform, qe = firstLevel(identity.levels, platform.qeSVN);
	if (td !== undefined) checkModule(info, td);
	const judge = (svn: Bytes | undefined): { status: Status; part: Part; module: Part | undefined } => {
		const part = matchLevel(info, platform, svn), module = svn && matchModule(info, svn);
		const own = settled(part.status, 'SWHardeningNeeded', 'ConfigurationNeeded', 'ConfigurationAndSWHardeningNeeded', 'OutOfDateConfigurationNeeded');
		return { status: merge(module ? merge(own, settled(module.status)) : own, settled(qe.status)), part, module };
	};
	const { status, part, module } = judge(td?.svn), parts = module === undefined ? [part, qe] : [part, qe, module], known = parts.flatMap((p) => p.date ?? []);
	return {
		status: td?.svn2 === undefined ? status : relaunch(status, judge(td.svn2).status),
		date: known.length === 0 ? undefined : Math.min(...known), advisories: [...new Set(parts.flatMap((p) => p.advisories))].sort(),
		platform: part, qe, module,
	};
}

/** What a status of a level counts as. One that this version does not know may be worse than all that it knows. */
function settled(status: string, ...more: Status[]): Status {
	return (['UpToDate', 'OutOfDate', 'Revoked', ...more] as Status[]).find((s) => s === status) ?? 'NotSupported';
}

/** Puts the status of the QE or the TDX module to that of the machine. */
function merge(platform: Status, component: Status): Status {
	if (component === 'NotSupported' || platform === 'NotSupported') return 'NotSupported';
	if (component === 'Revoked') return 'Revoked';
	if (component !== 'OutOfDate') return platform;
	if (platform === 'UpToDate' || platform === 'SWHardeningNeeded') return 'OutOfDate';
	return platform === 'ConfigurationNeeded' || platform === 'ConfigurationAndSWHardeningNeeded' ? 'OutOfDateConfigurationNeeded' : platform;
}

const reaches = (have: Bytes, need: Bytes, from = 0): boolean => have.every((svn, i) => i < from || svn >= (need[i] ?? 256));

const firstLevel = (levels: SVNLevel[], svn: number): Part => levels.find((l) => l.svn <= svn) ?? none;

/** Finds the highest level whose every SVN is reached, those of a TD included if there is one. */
function matchLevel(info: TCBInfo, { components, pceSVN }: Platform, td: Bytes | undefined): Part {
	// From major version 1 on, the first two SVNs are the module's and evaluated with its identity.
	const from = (td?.[1] ?? 0) > 0 ? 2 : 0;
	return info.levels.find((l) => l.pceSVN <= pceSVN && reaches(components, l.sgx) && (td === undefined || reaches(td, l.tdx, from))) ?? none;
}

const nameOf = (version: number): string => `TDX_${version.toString(16).toUpperCase().padStart(2, '0')}`;

function checkModule(info: TCBInfo, td: TD): void {
	const version = td.svn[1] ?? 0, want = version > 0 ? info.modules.get(nameOf(version)) : info.module;
	if (version > 0 && want === undefined) throw new Fault('not_genuine', `unknown TDX module ${nameOf(version)}`);
	if (want === undefined || !equal(td.attributes, want.attributes) || td.attributes.some((b) => b !== 0) || !equal(td.signer, want.signer)) {
		throw new Fault('not_genuine', 'the TDX module does not match Intel’s collateral');
	}
}

/** The machine's level covers a module of major version 0. */
function matchModule(info: TCBInfo, svn: Bytes): Part {
	const version = svn[1] ?? 0;
	return version === 0 ? { ...none, status: 'UpToDate' } : firstLevel(info.modules.get(nameOf(version))?.levels ?? [], svn[0] ?? 0);
}

/** Puts together what the TCB was worth at the launch and what that in force is worth. Who is out of date by the launch alone needs a new start. */
function relaunch(launch: Status, now: Status): Status {
	if (now === 'NotSupported') return now;
	if (launch !== 'OutOfDate' && launch !== 'OutOfDateConfigurationNeeded') return launch;
	if (now === 'ConfigurationNeeded' || now === 'ConfigurationAndSWHardeningNeeded') return 'TDRelaunchAdvisedConfigurationNeeded';
	if (now !== 'UpToDate' && now !== 'SWHardeningNeeded') return launch;
	return launch === 'OutOfDate' ? 'TDRelaunchAdvised' : 'TDRelaunchAdvisedConfigurationNeeded';
}
