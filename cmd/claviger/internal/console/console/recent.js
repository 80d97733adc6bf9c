// @ts-check
// The newest releases and refusals.
import { ago, ask, el, fill, keep, link, prose, short } from './page.js';

/** @typedef {{time: string, by: string, from?: string, kind?: string, calls?: number, key?: string, constraint?: string, project?: string, code?: string, stage?: string, means?: string, reason?: string, build?: string, policy?: string, command?: string, repeats?: number}} Event */

/** @param {Event} e */
function subject(e) {
	if (e.project) return [el('strong', '', e.project), ' project', (e.calls ?? 0) > 1 ? `, the last of ${e.calls} refused calls in ten minutes` : ''];
	const kind = e.kind ?? (e.stage ? 'connection' : 'request');
	if (!e.constraint) return [el('strong', '', e.from?.replace(/:\d+$/, '') ?? 'A client'), ` ${kind}`];
	return [el('strong', '', e.key ?? kind), e.key ? ` ${kind}, ` : ', ', e.policy ? `policy ${e.policy}` : short(e.constraint)];
}

/**
 * @param {Event} e
 * @param {boolean} whole
 */
function item(e, whole) {
	const time = el('time', 'quiet', ago(e.time));
	time.title = e.time;
	time.setAttribute('datetime', e.time);
	return el('li', '', el('span', '', ...subject(e), e.repeats ? ` (${e.repeats + 1} times)` : ''), time,
		e.code ? el('p', '', el('code', 'bad', e.code), e.stage ? ` at ${e.stage}` : '', e.means ? ` ${e.means}.` : '') : '',
		e.build ? el('p', '', 'Refused build: ', prose(e.build.replace(' SEC:STALE', ''))) : '',
		whole && e.reason ? el('p', '', el('q', '', prose(e.reason.replace(/^policy denied: the evidence is genuine(.*? says what to do;|, but not allowed;?) /, '')))) : '',
		...(whole && e.command ? [el('p', '', 'If you recognise this build and it should have access, propose it:'), el('pre', '', el('code', '', e.command))] : []),
		whole ? el('p', 'quiet', `${e.from ? `from ${e.from}, ` : ''}by ${e.by}`) : '');
}

/**
 * @param {string} key
 * @param {Event[]} events
 * @param {string} none
 */
function eventList(key, events, none) {
	const items = events.map((e) => item(e, true)), more = items.splice(5);
	return [items.length ? el('ol', 'events', ...items) : el('p', 'card quiet', none),
		more.length ? keep(key, el('details', '', el('summary', '', `${more.length} older`), el('ol', 'events', ...more))) : ''];
}

/**
 * Merges equal refusals into the newest one, so that a workload that retries does not fill the list.
 * @param {Event[]} events
 */
function mergeRepeats(events) {
	const keys = events.map((e) => JSON.stringify({ ...e, time: '', by: '', from: e.from?.replace(/:\d+$/, '') }));
	return events.flatMap((e, i) => keys.indexOf(keys[i] ?? '') === i ? [{ ...e, repeats: keys.filter((key) => key === keys[i]).length - 1 }] : []);
}

export async function showRecent() {
	/** @type {{releases: Event[], refusals: Event[], missing: string[], nodes: number}} */
	const { releases, refusals, missing, nodes } = await ask('/data/recent');
	const none = missing.length || !nodes ? 'None is known.' : 'None since the daemons started.';
	fill('recent', ...missing.map((text) => el('p', 'care', text)),
		nodes ? '' : el('p', '', 'To see key releases and refusals of the nodes, start the console with ', el('code', '', '--node http://ADMIN-ADDRESS'), ' for each node.'),
		el('h2', '', 'Newest refusals'), ...eventList('refusals', mergeRepeats(refusals), none),
		el('h2', '', 'Newest key releases'), ...eventList('releases', releases, none),
		el('p', 'quiet', 'Each list covers the newest 30 events; the overview counts all. A function host reports only the last refusal of each project. A node reports names, builds and failed clauses only on the simulator. ',
			'On hardware they are hidden from its host, and the app gets them in its error. These lists are not attested.'));
	fill('last-refusals', ...(refusals.length ? [el('h2', '', 'Newest refusals'), el('ol', 'events', ...mergeRepeats(refusals).slice(0, 3).map((e) => item(e, false))),
		link('activity', 'Reasons and remedies', 'more')] : []));
}
