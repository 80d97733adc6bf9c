// @ts-check
// The newest lines of the policies' audit trails.
import { buildName } from './builds.js';
import { el, expandable, fetchData, formatCount, link, list, shortID, updateSection, withKey } from './page.js';
import { eventQuery, filterValue } from './filter.js';
import { eventList, eventTime, leaveOutPolicies, offerBuild } from './recent.js';

/**
 * @typedef {object} TrailLine A key release, or a number of equal refusals.
 * @property {string} time
 * @property {string} policy
 * @property {string} policy_id
 * @property {string} request
 * @property {string} build Its id.
 * @property {string} machine
 * @property {number} [count]
 * @property {string} [code]
 * @property {string} [means] An explanation of the code.
 * @property {string} [clauses] What the clauses of the policy that the request did not meet are about.
 * @property {string} [command] The command that proposes the refused build.
 */
/** @typedef {TrailLine & import('./builds.js').NamedBuild} TrailEvent */
/** @typedef {Record<string, string[]>} Remarks For each text, the policies that it concerns. */

const namedPolicies = 3;

/** @param {TrailEvent} event */
function trailItem(event) {
	const { time, policy, policy_id: policyID, request, build, standing, revoked, machine, count = 1, code, means, clauses, command } = event;
	const subject = el('span', '', buildName(event), ` ${request}`, count > 1 ? ` (${count} times)` : '');
	const item = el('li', '', subject, eventTime(time));
	if (revoked || code === 'policy_denied') item.append(el('p', revoked ? 'bad' : '', `${standing}.`));
	if (code) item.append(el('p', '', el('code', 'bad', code), means ? ` ${means}.` : '', clauses ? ` It fails the rules about ${clauses}.` : ''));
	if (command) item.append(...offerBuild(command));
	item.append(el('p', 'quiet', link(`policies/${policyID}`, policy), ', on machine ', shortID(machine)));
	return withKey([policyID, build, machine, request, code ?? time].join(), item); // equal refusals share a line, whose time changes
}

/** @param {Remarks} remarks */
function describeRemarks(remarks) {
	return Object.entries(remarks).map(([text, policies]) => {
		const others = policies.length > namedPolicies ? ` and ${policies.length - namedPolicies} more` : '';
		return `${policies.slice(0, namedPolicies).join(', ')}${others}: ${text}.`;
	});
}

export async function showTrails() {
	const query = eventQuery();
	/** @type {{readable: number, complete: string[], releases: TrailEvent[], refusals: TrailEvent[], gaps: Remarks, unread: Remarks}} */
	const { readable, complete, releases, refusals, gaps, unread } = await fetchData(`/data/trails?${query}`);
	if (query !== eventQuery()) return; // the user has typed on
	leaveOutPolicies(complete);
	if (!readable) {
		updateSection('trails', el('p', 'quiet', 'To see the audit trail of a policy, start the console with the ', el('code', '', '--key'), ' of one of its approvers.'));
		return;
	}
	const notices = describeRemarks(unread).map((text) => el('p', 'care', text));
	const gapTexts = describeRemarks(gaps);
	if (gapTexts.length) notices.push(expandable('gaps', `${formatCount(gapTexts.length, 'gap', 'gaps')} in the audit trail`, list(gapTexts)));
	let textIfEmpty = notices.length ? 'None is known.' : 'None.';
	if (filterValue('policy') || filterValue('build')) textIfEmpty = 'None matches the filter. A name must be complete, but the start of an id or measurement is enough.';
	updateSection('trails',
		...notices,
		...eventList('refused', 'Audit trail: newest refusals', refusals.map(trailItem), textIfEmpty),
		...eventList('released', 'Audit trail: newest key releases', releases.map(trailItem), textIfEmpty),
		el('p', 'quiet',
			`These lists come from attested nodes, and cover ${formatCount(readable, 'policy', 'policies')}. ` +
			'The filter searches the newest 1,000 releases and refusals of each. ',
			el('code', '', 'claviger audit'), ' shows a whole trail, with the measurements of each build.'));
}
