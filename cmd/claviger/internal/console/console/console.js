// @ts-check
// The page of 'claviger console': its views, and when their data are read again.
import { offerSpans, showCharts } from './charts.js';
import { showCluster } from './cluster.js';
import { searches, showFunctions } from './functions.js';
import { Gone, link, part, route } from './page.js';
import { showChosenPolicy, showPolicies } from './policies.js';
import { showRecent } from './recent.js';
import { showWaits } from './waits.js';

const views = new Map([['overview', 'Overview'], ['activity', 'Activity'], ['functions', 'Functions'], ['cluster', 'Cluster'], ['policies', 'Policies']]);
const often = 5000, seldom = 15_000;
const lateAfter = 60_000; // an answer waits for as long as somebody has not typed the passphrase of their key
const clusterLateAfter = 10_000; // the command tries for longer, and a silent cluster must not look well meanwhile

/** The summary judges these parts. */
const judged = ['cluster', 'hosts', 'policies'];

/** These parts show the same answer as another one, and get old with it. */
const companions = new Map([['cluster', ['cluster-tile']], ['hosts', ['hosts-tile', 'projects', 'calls']], ['recent', ['last-refusals']]]);

const now = () => `${new Date().toISOString().slice(11, 19)} UTC`;

/**
 * Shows a part. While there is no newer answer, the old one stays, and the page says so.
 * @param {string} id
 * @param {() => Promise<void>} show
 */
async function guarded(id, show) {
	const { dataset } = part(id), problem = part('problem'), others = (companions.get(id) ?? []).map((other) => part(other).dataset);
	const old = (/** @type {string} */ why) => {
		const since = dataset['at'] ? `No newer answer since ${dataset['at']}` : 'No answer yet';
		dataset['old'] = since + why;
		for (const other of others) other['old'] = `${since}.`;
	};
	const late = id === 'cluster' ? setTimeout(() => old('.'), clusterLateAfter)
		: setTimeout(() => old(". The terminal of 'claviger console' may ask for your key."), lateAfter);
	let lost = '';
	try {
		await show();
		for (const fresh of [dataset, ...others]) delete fresh['old'];
		dataset['at'] = now();
	} catch (e) {
		const why = e instanceof Error ? e.message : String(e);
		if (e instanceof Gone) lost = why;
		old(lost ? '.' : `: ${why}`);
	}
	clearTimeout(late);
	if (problem.textContent !== lost) problem.textContent = lost;
	problem.hidden = !lost;
}

async function summarize() {
	try {
		await showWaits(judged.every((id) => part(id).dataset['at'] && !part(id).dataset['old']));
		part('time').textContent = `As of ${now()}`;
	} catch { // guarded has said why
		const summary = part('summary'), text = 'No answer. The data below is outdated.';
		if (summary.textContent !== text) summary.textContent = text;
		summary.className = 'bad';
	}
}

/**
 * Shows a part again and again. One that does not answer holds up no other.
 * @param {string} id
 * @param {() => Promise<void>} show
 * @param {number} every
 */
async function follow(id, show, every) {
	await guarded(id, show);
	await summarize();
	setTimeout(() => void follow(id, show, every), every);
}

/** A policy is read only while it can be seen, because that asks every node. */
async function showVisiblePolicy() {
	if (!part('view-policies').hidden) await guarded('policy', showChosenPolicy);
}

const tabs = new Map([...views].map(([id, name]) => [id, link(id, name)]));

/** Shows the view that the address names, and returns its element. */
function openView() {
	const wanted = route().view, view = views.has(wanted) ? wanted : 'overview';
	for (const [id, tab] of tabs) {
		part(`view-${id}`).hidden = id !== view;
		if (id === view) tab.setAttribute('aria-current', 'page');
		else tab.removeAttribute('aria-current');
	}
	document.title = `${views.get(view) ?? ''} · Claviger`;
	return part(`view-${view}`);
}

part('views').append(...tabs.values());
openView();
addEventListener('hashchange', () => {
	const heading = openView().querySelector('h1'), { item } = route();
	if (!item) {
		heading?.focus({ preventScroll: true }); // a screen reader says where it is
		scrollTo(0, 0);
	}
	void showVisiblePolicy().then(() => item && item === route().item && part('policy').focus());
});
searches((show) => void guarded('found', show));
offerSpans(() => void guarded('charts', showCharts));
await Promise.all([
	follow('cluster', showCluster, seldom), follow('hosts', showFunctions, often), follow('charts', showCharts, often), follow('recent', showRecent, often),
	follow('policies', () => showPolicies().then(showVisiblePolicy), seldom),
]);
document.body.dataset['ready'] = 'yes';
