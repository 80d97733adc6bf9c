// @ts-check
// The lists of the newest key releases and refusals.
import { eventQuery, showsOutcome } from './filter.js';
import { codeBlock, el, expandable, fetchData, formatRelativeTime, link, shortID, updateSection, withKey, withShortIDs } from './page.js';

/**
 * @typedef {object} Event A key release or a refusal.
 * @property {string} time
 * @property {string} by The node or function host that reported the event.
 * @property {string} [from] The client's address.
 * @property {string} [kind]
 * @property {number} [calls]
 * @property {string} [key]
 * @property {string} [constraint]
 * @property {string} [project]
 * @property {string} [code]
 * @property {string} [stage]
 * @property {string} [means] An explanation of the code.
 * @property {string} [reason]
 * @property {string} [build] The refused build.
 * @property {string} [policy] The name of the policy that the constraint refers to.
 * @property {string} [standing] What that policy says of the refused build.
 * @property {string} [command] The command that proposes the refused build for that policy.
 * @property {boolean} [filtered] The filter hides the event.
 * @property {number} [repeats] The number of older, equal events, which mergeRepeats sets.
 */

// How many events the activity view shows before the user expands a list, and how many refusals the overview shows.
const visibleEvents = 5;
const refusalsInOverview = 3;

/** Matches the standard introduction of a policy denial, which the list omits. */
const denialIntroduction = /^policy denied: the evidence is genuine(.*? says what to do;|, but not allowed;?) /;

/** @param {string | undefined} address */
const withoutPort = (address) => address?.replace(/:\d+$/, '');

/**
 * Describes what an event is about: a project, a client, or a request under a constraint.
 * @param {Event} event
 */
function describeSubject({ project, calls, kind, stage, constraint, from, key, policy }) {
	if (project) {
		const count = (calls ?? 0) > 1 ? `, the last of ${calls} refused calls in ten minutes` : '';
		return [el('strong', '', project), ' project', count];
	}
	const noun = kind ?? (stage ? 'connection' : 'request');
	if (!constraint) return [el('strong', '', withoutPort(from) ?? 'A client'), ` ${noun}`];
	return [el('strong', '', key ?? noun), key ? ` ${noun}, ` : ', ', policy ? `policy ${policy}` : shortID(constraint)];
}

/**
 * Returns what equal events have in common. The time, the reporting daemon and the client's port may differ.
 * @param {Event} event
 */
const identityOf = (event) => JSON.stringify({ ...event, time: '', by: '', repeats: 0, from: withoutPort(event.from) });

/** @param {string} command */
export const offerBuild = (command) => [el('p', '', 'If you recognise this build and it should have access, propose it:'), codeBlock(command)];

/** @param {string} instant */
export function eventTime(instant) {
	const time = el('time', 'quiet', formatRelativeTime(instant));
	time.title = instant;
	time.setAttribute('datetime', instant);
	return time;
}

/**
 * @param {Event} event
 * @param {boolean} withDetails
 */
function eventItem(event, withDetails) {
	const { code, stage, means, reason, build, standing, command, from, by, repeats } = event;
	const subject = el('span', '', ...describeSubject(event), repeats ? ` (${repeats + 1} times)` : '');
	const item = withKey(identityOf(event), el('li', '', subject, eventTime(event.time)));
	if (standing) item.append(el('p', '', `${standing}.`));
	if (code) item.append(el('p', '', el('code', 'bad', code), stage ? ` at ${stage}` : '', means ? ` ${means}.` : ''));
	if (build) item.append(el('p', '', 'Refused build: ', withShortIDs(build.replace(' SEC:STALE', ''))));
	if (!withDetails) return item;

	if (reason && (command || !standing)) item.append(el('p', '', el('q', '', withShortIDs(reason.replace(denialIntroduction, '')))));
	if (command) item.append(...offerBuild(command));
	item.append(el('p', 'quiet', from ? `from ${from}, by ${by}` : `by ${by}`));
	return item;
}

/**
 * @param {'released' | 'refused'} outcome
 * @param {string} title
 * @param {HTMLElement[]} items
 * @param {string} textIfEmpty
 */
export function eventList(outcome, title, items, textIfEmpty) {
	if (!showsOutcome(outcome)) return [];
	const heading = el('h2', '', title);
	if (!items.length) return [heading, el('p', 'card quiet', textIfEmpty)];
	const parts = [heading, withKey(title, el('ol', 'events', ...items.slice(0, visibleEvents)))];
	const older = items.slice(visibleEvents);
	if (older.length) parts.push(expandable(title, `${older.length} older`, el('ol', 'events', ...older)));
	return parts;
}

/**
 * Merges equal refusals into the newest one, so that a workload that retries does not fill the list.
 * @param {Event[]} events The events, newest first.
 */
function mergeRepeats(events) {
	/** @type {Map<string, Event & {repeats: number}>} */
	const merged = new Map();
	for (const event of events) {
		const identity = identityOf(event);
		const newest = merged.get(identity);
		if (newest) newest.repeats++;
		else merged.set(identity, { ...event, repeats: 0 });
	}
	return [...merged.values()];
}

/** @param {Event[]} refusals */
function showRefusalsInOverview(refusals) {
	if (!refusals.length) {
		updateSection('last-refusals');
		return;
	}
	const items = refusals.slice(0, refusalsInOverview).map((event) => eventItem(event, false));
	updateSection('last-refusals', el('h2', '', 'Newest refusals'), el('ol', 'events', ...items), link('activity', 'Reasons and remedies', 'more'));
}

/** @type {string[]} */
let policiesWithTrails = [];

/**
 * Says which policies' events the page shows from their audit trails, so that it does not list them twice.
 * @param {string[]} policies
 */
export function leaveOutPolicies(policies) {
	policiesWithTrails = policies;
}

/**
 * Reports whether the activity view lists an event.
 * @param {Event} event
 */
const isListed = ({ policy = '', filtered }) => !filtered && !policiesWithTrails.includes(policy);

export async function showRecent() {
	const query = eventQuery();
	/** @type {{releases: Event[], refusals: Event[], missing: string[], nodes: number}} */
	const { releases, refusals, missing, nodes } = await fetchData(`/data/recent?${query}`);
	if (query !== eventQuery()) return; // the user has typed on
	const mergedRefusals = mergeRepeats(refusals);
	showRefusalsInOverview(mergedRefusals);
	const hidesEvents = [...releases, ...refusals].some((event) => event.filtered);
	const textIfEmpty = missing.length || !nodes || hidesEvents ? 'None is known.' : 'None since the daemons started.';
	const clients = policiesWithTrails.length ? 'Other clients' : 'All clients';
	const itemsOf = (/** @type {Event[]} */ events) => events.filter(isListed).map((event) => eventItem(event, true));

	const notices = missing.map((text) => el('p', 'care', text));
	if (!nodes) {
		const flag = el('code', '', '--node http://ADMIN-ADDRESS');
		notices.push(el('p', '', 'To see the requests of all clients, start the console with the cluster folder and a management key, or with ', flag, ' for each node.'));
	}
	if (!nodes && !refusals.length) {
		updateSection('recent', ...notices);
		return;
	}
	updateSection('recent',
		...notices,
		...eventList('refused', `${clients}: newest refusals`, itemsOf(mergedRefusals), textIfEmpty),
		...eventList('released', `${clients}: newest key releases`, itemsOf(releases), textIfEmpty),
		el('p', 'quiet',
			'Each list covers the newest 30 events; the overview counts all. A function host reports only the last refusal of each project. ' +
			'A node reports names, builds and failed clauses only on the simulator. ' +
			'On hardware they are hidden from its host, and the app gets them in its error. These lists are not attested.'));
}
