// @ts-check
// The parts of the page about function hosts, their projects and calls.
import { ago, ask, bytes, count, el, fill, keep, link, part, remarked, short, span, table, when } from './page.js';

/** @typedef {{used: number, limit: number}} Share */
/** @typedef {{project_id: string, function?: string, milliseconds: number, waits?: boolean}} Running */
/** @typedef {{in_flight: number, limit: number, period_seconds: number, outcomes: Record<string, number> | null, p50_ms: number, p99_ms: number, longest: Running[] | null}} Calls */
/** @typedef {{release?: string, revision?: string, started?: string, ready: boolean, missing?: string, address?: string, calls: Calls, memory: Share, disk: Share, project_count: number}} Status */
/** @typedef {{at: string, problem?: string, older?: boolean, status?: Status}} Host */
/** @typedef {{project_id: string, name?: string, hosts: string[], disk_bytes: number, sequence?: number, deployed?: string, deleted?: boolean, calls: number, refused?: number, last_call?: string, last_refusal?: string, last_refused?: string, due?: string, accepted_waiting?: number, waiting_since?: string}} Project */
/** @typedef {{code: string, calls: number, means?: string}} Refusal */

/** @param {string} at */
const nameOf = (at) => at.replace(/^https?:\/\//, '');

/** @param {Host} h */
function state({ problem, status: s }) {
	if (problem || !s) return el('span', 'bad', 'does not answer');
	return s.ready ? el('span', 'good', 'ready') : el('span', 'bad', `not ready: ${s.missing ?? ''}`);
}

/** @param {...(Node | string)} children */
const tile = (...children) => fill('hosts-tile', el('div', 'card', el('h2', '', link('functions', 'Functions')), ...children));

/** @param {Host[]} hosts */
function showHosts(hosts) {
	const ready = hosts.filter((h) => h.status?.ready).length;
	const said = `${ready} of ${count(hosts.length, 'host is', 'hosts are')} ready`, calls = hosts.reduce((n, h) => n + (h.status?.calls.in_flight ?? 0), 0);
	tile(el('p', `figure ${ready === hosts.length ? 'good' : ready ? 'care' : 'bad'}`, ready === hosts.length ? 'Ready' : ready ? 'Partly ready' : 'Not ready'),
		el('p', 'quiet', `${said}.${ready ? ` ${count(calls, 'call', 'calls')} in progress.` : ''}`));
	fill('hosts', el('p', '', `${said}. `, el('span', 'quiet', 'This view is reported by the hosts and is not attested.')),
		table('', ['admin address', 'state', 'calls now', 'p50, p99', 'memory', 'disk', 'release', 'started'], hosts.map((h) => {
			const s = h.status;
			if (!s || h.older) return [nameOf(h.at), state(h), '', '', '', '', s ? 'an older version that reports no details' : '', ''];
			const { calls: c } = s;
			return [nameOf(h.at), state(h), el('span', c.limit && c.in_flight >= c.limit ? 'bad' : '', `${c.in_flight} of ${c.limit}`), c.p99_ms ? `${span(c.p50_ms)}, ${span(c.p99_ms)}` : '',
				s.memory.limit ? `${bytes(s.memory.used)} of ${bytes(s.memory.limit)}` : '', s.disk.limit ? `${bytes(s.disk.used)} of ${bytes(s.disk.limit)}` : '',
				`${s.release ?? ''} ${(s.revision ?? '').slice(0, 7)}`, ago(s.started)];
		})));
}

/** @param {Project} p */
function byItself({ due, accepted_waiting: waiting, waiting_since: since }) {
	return [due ? `next ${ago(due)}` : '', waiting ? `${waiting > 1 ? `up to ${waiting} asynchronous calls queued, the first` : '1 asynchronous call queued,'} ${ago(since)}` : ''].filter(Boolean).join('; ');
}

/**
 * @param {Project[]} projects
 * @param {string} none
 */
function showProjects(projects, none) {
	const shown = 10, more = projects.length - shown;
	fill('found', projects.length ? projectTable(projects.slice(0, shown)) : el('p', '', none),
		...(more > 0 ? [keep('more', el('details', '', el('summary', '', `${more} more`), projectTable(projects.slice(shown))))] : []));
}

/** @param {Project[]} projects */
function projectTable(projects) {
	return table('', ['project', 'calls in 10 min', 'refused', 'scheduled', 'size', 'deployment'], projects.map((p) => [
		p.name ? remarked(p.name, short(p.project_id)) : short(p.project_id),
		remarked(p.calls.toLocaleString('en'), p.last_call ? `last: ${ago(p.last_call)}` : ''),
		p.refused ? remarked(el('span', 'bad', p.refused.toLocaleString('en')), `last: ${p.last_refusal ?? ''}, ${ago(p.last_refused)}`) : '',
		byItself(p), bytes(p.disk_bytes), p.deleted ? 'deleted' : p.sequence ? remarked(`number ${p.sequence}`, when(p.deployed)) : '',
	]));
}

/**
 * @param {Host[]} hosts
 * @param {Refusal[]} refusals
 * @param {Project[]} projects
 */
function showCalls(hosts, refusals, projects) {
	const all = hosts.flatMap((h) => h.status && !h.older ? [{ at: nameOf(h.at), calls: h.status.calls }] : []);
	const answered = all.reduce((n, { calls: c }) => n + (c.outcomes?.['answered'] ?? 0), 0);
	const rate = all.reduce((n, { calls: c }) => n + (c.outcomes?.['answered'] ?? 0) / Math.max(1, c.period_seconds), 0);
	const half = Math.max(0, ...all.map(({ calls: c }) => c.p50_ms));
	const running = all.flatMap(({ at, calls: c }) => (c.longest ?? []).map((r) => ({ ...r, at }))).sort((a, b) => b.milliseconds - a.milliseconds);
	const names = new Map(projects.map((p) => [p.project_id, p.name]));
	if (!all.length) return fill('calls', el('h2', '', 'Calls'), el('p', '', 'Unknown: no host reports its calls.'));
	fill('calls', el('h2', '', 'Calls'),
		all.length < hosts.length ? el('p', 'care', 'The calls of some hosts are missing.') : '',
		el('p', '', `${count(answered, 'call was', 'calls were')} answered in the last ten minutes, ${rate.toFixed(1)} per second.${half && answered > 1 ? ` Half of them took up to ${span(half)}.` : ''} A host does not see whether a function returns a result or an error.`),
		refusals.length ? table('Refused in the last ten minutes', ['reason', 'calls', 'meaning'], refusals.map((r) => [el('code', '', r.code), r.calls.toLocaleString('en'), r.means ?? ''])) : el('p', '', 'No call was refused.'),
		running.length ? table('Longest-running calls', ['project', 'function', 'for', 'at'], running.slice(0, 5).map((r) => [
			names.get(r.project_id) ?? short(r.project_id), r.function ?? 'called by the project itself', `${span(r.milliseconds)}${r.waits ? ', queued' : ''}`, r.at,
		])) : el('p', '', 'No call is running.'));
}

const find = /** @type {HTMLInputElement} */ (part('find'));

async function look() {
	const text = find.value.trim();
	/** @type {{projects: Project[]}} */
	const { projects } = await ask(`/data/projects?find=${encodeURIComponent(text)}`);
	if (text === find.value.trim()) showProjects(projects, 'No host has such a project.'); // or a later answer counts
}

export async function showFunctions() {
	/** @type {{hosts: Host[], projects: Project[], refusals: Refusal[]}} */
	const { hosts, projects, refusals } = await ask('/data/functions');
	part('projects').hidden = !hosts.length;
	if (!hosts.length) {
		tile(el('p', 'quiet', 'No function host is configured.'));
		fill('hosts', el('p', 'card', 'To see function hosts, their projects and calls, start the command with ', el('code', '', '--functions http://ADMIN-ADDRESS'), ' for each.'));
		return;
	}
	showHosts(hosts);
	showCalls(hosts, refusals, projects);
	part('total').textContent = totalOf(hosts, projects.length);
	if (find.value.trim()) await look();
	else showProjects(projects, hosts.every((h) => h.status && !h.older) ? 'There is no project.' : 'No project is known, because not every host reports its projects.');
}

/**
 * Says how many projects there are, if more than the page shows.
 * @param {Host[]} hosts
 * @param {number} shown
 */
function totalOf(hosts, shown) {
	const counts = hosts.flatMap(({ status: s }) => s ? [{ n: s.project_count, shared: !!s.address }] : []);
	const total = Math.max(0, ...counts.filter((c) => c.shared).map((c) => c.n)) + counts.reduce((sum, c) => sum + (c.shared ? 0 : c.n), 0); // hosts of one database have the same ones
	return total > shown ? `There are ${total.toLocaleString('en')}. Projects with problems are listed first, then the busiest and the largest.` : '';
}

/** @param {(show: () => Promise<void>) => unknown} guarded */
export function searches(guarded) {
	let timer = 0;
	find.addEventListener('input', () => {
		clearTimeout(timer);
		timer = setTimeout(() => guarded(find.value.trim() ? look : showFunctions), 300);
	});
}
