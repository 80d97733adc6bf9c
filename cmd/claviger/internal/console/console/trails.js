// @ts-check
// The newest lines of the policies' audit trails.
import { el, expandable, fetchData, formatCount, link, list, shortID, updateSection } from './page.js';
import { currentFilter } from './filter.js';
import { eventList, eventTime, leaveOutPolicies } from './recent.js';

/**
 * @typedef {object} TrailEvent A key release, or a number of equal refusals.
 * @property {string} time
 * @property {string} policy
 * @property {string} request
 * @property {string} label The name or id of the build.
 * @property {string} standing What the policy says of the build now.
 * @property {number} [entry] The number of the policy's entry for the build.
 * @property {boolean} [revoked]
 * @property {string} machine
 * @property {number} [count]
 * @property {string} [code]
 * @property {string} [means] An explanation of the code.
 * @property {string} [clauses] The clauses of the policy that the request did not meet.
 */
/** @typedef {Record<string, string[]>} Remarks For each text, the policies that it concerns. */

const namedPolicies = 3;

/** @param {TrailEvent} event */
function trailItem({ time, policy, request, label, standing, entry, revoked, machine, count = 1, code, means, clauses }) {
	const build = entry ? link(`policies/${policy}/${entry}`, label) : label;
	const subject = el('span', '', el('strong', '', build), ` ${request}`, count > 1 ? ` (${count} times)` : '');
	const item = el('li', '', subject, eventTime(time));
	if (revoked || code === 'policy_denied') item.append(el('p', revoked ? 'bad' : '', `${standing}.`));
	if (code) item.append(el('p', '', el('code', 'bad', code), means ? ` ${means}.` : '', clauses ? ` Failed clauses: ${clauses}.` : ''));
	item.append(el('p', 'quiet', link(`policies/${policy}`, policy), ', on machine ', shortID(machine)));
	return item;
}

/** @param {Remarks} remarks */
function describeRemarks(remarks) {
	return Object.entries(remarks).map(([text, policies]) => {
		const others = policies.length > namedPolicies ? ` and ${policies.length - namedPolicies} more` : '';
		return `${policies.slice(0, namedPolicies).join(', ')}${others}: ${text}.`;
	});
}

export async function showTrails() {
	const { policy, build } = currentFilter();
	const query = new URLSearchParams({ policy, build });
	/** @type {{readable: number, complete: string[], releases: TrailEvent[], refusals: TrailEvent[], gaps: Remarks, unread: Remarks}} */
	const { readable, complete, releases, refusals, gaps, unread } = await fetchData(`/data/trails?${query.toString()}`);
	if (policy !== currentFilter().policy || build !== currentFilter().build) return; // the user has typed on
	leaveOutPolicies(complete);
	if (!readable) {
		updateSection('trails', el('p', 'quiet', 'To see the audit trail of a policy, start the console with the ', el('code', '', '--key'), ' of one of its approvers.'));
		return;
	}
	const notices = describeRemarks(unread).map((text) => el('p', 'care', text));
	const gapTexts = describeRemarks(gaps);
	if (gapTexts.length) notices.push(expandable('gaps', `${formatCount(gapTexts.length, 'gap', 'gaps')} in the audit trail`, list(gapTexts)));
	const textIfEmpty = notices.length || policy || build ? 'None is known.' : 'None.';
	updateSection('trails',
		...notices,
		...eventList('refused', 'Audit trail: newest refusals', refusals.map(trailItem), textIfEmpty),
		...eventList('released', 'Audit trail: newest key releases', releases.map(trailItem), textIfEmpty),
		el('p', 'quiet',
			`These lists come from attested nodes, and cover ${formatCount(readable, 'policy', 'policies')}. ` +
			'The filter searches the newest 1,000 releases and refusals of each. ',
			el('code', '', 'claviger audit'), ' shows a whole trail, with the measurements of each build.'));
}
