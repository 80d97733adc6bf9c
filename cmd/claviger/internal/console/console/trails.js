// @ts-check
// The newest lines of the policies' audit trails.
import { el, expandable, fetchData, formatCount, link, list, shortID, updateSection } from './page.js';
import { eventList, eventTime } from './recent.js';

/**
 * @typedef {object} TrailEvent A key release, or a number of equal refusals.
 * @property {string} time
 * @property {string} policy
 * @property {string} request
 * @property {string} build
 * @property {string} machine
 * @property {number} [count]
 * @property {string} [code]
 * @property {string} [means] An explanation of the code.
 * @property {string} [clauses] The clauses of the policy that the request did not meet.
 */
/** @typedef {Record<string, string[]>} Remarks For each text, the policies that it concerns. */

const namedPolicies = 3;

/** @param {TrailEvent} event */
function trailItem({ time, policy, request, build, machine, count = 1, code, means, clauses }) {
	const subject = el('span', '', link(`policies/${policy}`, policy), ' ', el('strong', '', request), count > 1 ? ` (${count} times)` : '');
	const item = el('li', '', subject, eventTime(time));
	if (code) item.append(el('p', '', el('code', 'bad', code), means ? ` ${means}.` : '', clauses ? ` Failed clauses: ${clauses}.` : ''));
	item.append(el('p', 'quiet', 'build ', shortID(build), ' on machine ', shortID(machine)));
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
	/** @type {{readable: number, releases: TrailEvent[], refusals: TrailEvent[], gaps: Remarks, unread: Remarks}} */
	const { readable, releases, refusals, gaps, unread } = await fetchData('/data/trails');
	if (!readable) {
		updateSection('trails', el('p', 'quiet', 'To see the audit trail of a policy, start the console with the ', el('code', '', '--key'), ' of one of its approvers.'));
		return;
	}
	const notices = describeRemarks(unread).map((text) => el('p', 'care', text));
	const gapTexts = describeRemarks(gaps);
	if (gapTexts.length) notices.push(expandable('gaps', `${formatCount(gapTexts.length, 'gap', 'gaps')} in the audit trail`, list(gapTexts)));
	const textIfEmpty = notices.length ? 'None is known.' : 'None.';
	updateSection('trails',
		...notices,
		el('h2', '', 'Audit trail: newest refusals'),
		...eventList('trail-refusals', refusals.map(trailItem), textIfEmpty),
		el('h2', '', 'Audit trail: newest key releases'),
		...eventList('trail-releases', releases.map(trailItem), textIfEmpty),
		el('p', 'quiet',
			`These lists come from attested nodes, and cover ${formatCount(readable, 'policy', 'policies')}. `,
			el('code', '', 'claviger audit'), ' shows a whole trail, with the measurements of each build.'));
}
