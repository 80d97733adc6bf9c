// @ts-check
// The entry point of the page of 'claviger console'. It switches between the views, and refreshes their sections.
import { setUpRangeButtons, showCharts } from './charts.js';
import { showCluster } from './cluster.js';
import { bindFilter } from './filter.js';
import { showFunctions } from './functions.js';
import { byId, ConsoleUnavailable, formatTimeOfDay, link, route, updateLinks } from './page.js';
import { clearSelectedPolicy, showPolicies, showSelectedPolicy } from './policies.js';
import { showRecent } from './recent.js';
import { showTrails } from './trails.js';
import { showSummary, showWaits } from './waits.js';

const viewTitles = new Map([
	['overview', 'Overview'],
	['activity', 'Activity'],
	['functions', 'Functions'],
	['cluster', 'Cluster'],
	['policies', 'Policies'],
]);

const fastRefreshMs = 5000;
const slowRefreshMs = 15_000;

/** A section is marked as stale if its answer takes this long. An answer may be waiting for the user to type the passphrase of a key. */
const staleAfterMs = 60_000;

/** The command keeps trying to reach the cluster for longer than this, and a silent cluster must not look healthy meanwhile. */
const clusterStaleAfterMs = 10_000;

/** The summary says "Healthy" only while these sections are up to date. */
const sectionsInSummary = ['cluster', 'hosts', 'policies'];

/** For some sections, the other sections that show data from the same answer, and so become stale with them. */
const dependentSections = new Map([
	['cluster', ['cluster-tile', 'nodes-tile', 'waits']],
	['hosts', ['hosts-tile', 'projects', 'calls']],
	['recent', ['last-refusals']],
]);

const currentTime = () => formatTimeOfDay(new Date());

// Two attributes hold the state of a section. data-at is the time of its last answer. data-old is present while the section is stale,
// and holds the notice that the style sheet displays.

/**
 * @param {string} id
 * @param {string} ending The end of the notice, with its punctuation.
 */
function markStale(id, ending) {
	const { dataset } = byId(id);
	const notice = dataset['at'] ? `No newer answer since ${dataset['at']}` : 'No answer yet';
	dataset['old'] = notice + ending;
	for (const dependent of dependentSections.get(id) ?? []) byId(dependent).dataset['old'] = `${notice}.`;
}

/** @param {string} id */
function markFresh(id) {
	for (const section of [id, ...dependentSections.get(id) ?? []]) delete byId(section).dataset['old'];
	byId(id).dataset['at'] = currentTime();
}

/** @param {string} id */
function isFresh(id) {
	const { dataset } = byId(id);
	return Boolean(dataset['at']) && !dataset['old'];
}

/**
 * Refreshes a section by calling show. If that fails or is slow, the old content stays, and is marked as stale.
 * @param {string} id
 * @param {() => Promise<void>} show
 */
async function refresh(id, show) {
	const staleTimer = setTimeout(() => {
		markStale(id, id === 'cluster' ? '.' : ". The terminal of 'claviger console' may ask for your key.");
		if (sectionsInSummary.includes(id)) showSummary(false);
	}, id === 'cluster' ? clusterStaleAfterMs : staleAfterMs);

	// If the command itself is unavailable, the banner at the top says so once, instead of each section.
	let bannerText = '';
	try {
		await show();
		markFresh(id);
	} catch (e) {
		const why = e instanceof Error ? e.message : String(e);
		if (e instanceof ConsoleUnavailable) bannerText = why;
		markStale(id, bannerText ? '.' : `: ${why}`);
	}
	clearTimeout(staleTimer);

	const banner = byId('problem');
	if (banner.textContent !== bannerText) banner.textContent = bannerText;
	banner.hidden = !bannerText;
}

async function refreshSummary() {
	try {
		await showWaits(sectionsInSummary.every(isFresh));
		const { at } = byId('cluster').dataset;
		byId('time').textContent = at ? `As of ${at}` : '';
	} catch {
		// refresh has already displayed the reason.
		const summary = byId('summary');
		const text = 'No answer. The data below is outdated.';
		if (summary.textContent !== text) summary.textContent = text;
		summary.className = 'bad';
	}
}

/**
 * Refreshes a section now and then periodically. Each section has its own timer, so one that gets no answer delays no other.
 * @param {string} id
 * @param {() => Promise<void>} show
 * @param {number} intervalMs
 */
async function keepRefreshing(id, show, intervalMs) {
	await refresh(id, show);
	setTimeout(() => void keepRefreshing(id, show, intervalMs), intervalMs); // first, because the summary's request may hang too
	await refreshSummary();
}

/** Refreshes the selected policy, but only while it is visible, because reading it sends a request to every node. */
async function refreshVisiblePolicy() {
	if (!byId('view-policies').hidden) await refresh('policy', showSelectedPolicy);
}

/** Shows the list of policies. The selected one is refreshed even if that fails, so that it is marked as stale too. */
async function showPolicyView() {
	try {
		await showPolicies();
	} finally {
		await refreshVisiblePolicy();
	}
}

const tabs = new Map([...viewTitles].map(([id, title]) => [id, link(id, title)]));

/** Shows the view that the address names, and returns its element. */
function openView() {
	const requested = route().view;
	const view = viewTitles.has(requested) ? requested : 'overview';
	for (const [id, tab] of tabs) {
		byId(`view-${id}`).hidden = id !== view;
		if (id === view) tab.setAttribute('aria-current', 'page');
		else tab.removeAttribute('aria-current');
	}
	document.title = `${viewTitles.get(view) ?? ''} · Claviger`;
	return byId(`view-${view}`);
}

/** Opens the new view, and moves the focus there, so that a screen reader announces it. */
async function onNavigation() {
	const view = openView();
	updateLinks();
	if (!route().item) {
		view.querySelector('h1')?.focus({ preventScroll: true });
		scrollTo(0, 0);
	}
	if (route().view !== 'policies') return;
	clearSelectedPolicy();
	await Promise.all([refresh('policies', showPolicies), refreshVisiblePolicy()]); // together, so that they agree
	await refreshSummary();
}

byId('views').append(...tabs.values());
openView();
addEventListener('hashchange', () => void onNavigation());
bindFilter('project', () => refresh('hosts', showFunctions));
for (const name of /** @type {const} */ (['policy', 'build', 'outcome'])) {
	bindFilter(name, () => refresh('trails', showTrails).then(() => refresh('recent', showRecent)));
}
setUpRangeButtons(() => void refresh('charts', showCharts));
await Promise.all([
	keepRefreshing('cluster', showCluster, fastRefreshMs),
	keepRefreshing('hosts', showFunctions, fastRefreshMs),
	keepRefreshing('charts', showCharts, fastRefreshMs),
	keepRefreshing('recent', showRecent, fastRefreshMs),
	keepRefreshing('trails', () => showTrails().then(() => refresh('recent', showRecent)), slowRefreshMs),
	keepRefreshing('policies', showPolicyView, slowRefreshMs),
]);
document.body.dataset['ready'] = 'yes';
