// @ts-check
// Charts of releases, calls and refusals. Time without data is a grey gap, and never a zero.
import { ask, el, fill, keep, part, span } from './page.js';

/** @typedef {{count: number, heard: boolean, partial?: boolean}} Tally */
/** @typedef {{releases: Tally, calls: Tally, refusals: Tally}} Sample */
/** @typedef {{start: string, bar_seconds: number, bars: Sample[], totals: Sample, nodes: number, hosts: number}} Activity */

const step = 10, height = 100, zeroHeight = 2; // in the units of the drawing

/**
 * @param {string} name
 * @param {Record<string, string | number>} attributes
 * @param {...(Node | string)} children
 */
function shape(name, attributes, ...children) {
	const e = document.createElementNS('http://www.w3.org/2000/svg', name);
	for (const [key, value] of Object.entries(attributes)) e.setAttribute(key, String(value));
	e.append(...children);
	return e;
}

/** @param {Tally} t */
const amount = (t) => t.heard ? `${t.partial && t.count ? 'at least ' : ''}${t.count.toLocaleString('en')}${t.partial && !t.count ? ' seen' : ''}` : 'no data';

/**
 * The top of a chart is 1, 2 or 5 times a power of ten.
 * @param {number} most
 */
function ceiling(most) {
	const power = 10 ** Math.floor(Math.log10(Math.max(1, most)));
	return power * ([1, 2, 5].find((n) => n * power >= most) ?? 10);
}

/**
 * @param {Tally & {at: string}} t
 * @param {number} i
 * @param {number} top
 */
function bar(t, i, top) {
	const tall = t.count ? Math.max(3 * zeroHeight, height * t.count / top) : zeroHeight;
	const box = t.heard ? { class: t.partial ? 'partial' : 'bar', x: i * step + 1, width: step - 2, y: height - tall, height: tall }
		: { class: 'gap', x: i * step, width: step, y: 0, height };
	return shape('rect', box, shape('title', {}, `${t.at}: ${amount(t)}`));
}

/**
 * Reports whether any chart would have a bar above zero.
 * @param {Activity} a
 */
const hasRequests = (a) => a.bars.some((b) => b.releases.count || b.calls.count || b.refusals.count);

/**
 * A card with a total, and with its chart unless all charts would be empty.
 * @param {Activity} a
 * @param {keyof Sample} kind
 * @param {string} title
 * @param {string} since
 */
function chart(a, kind, title, since) {
	const ms = a.bar_seconds * 1000, total = a.totals[kind], whole = span(a.bars.length * ms);
	const card = el('div', `card ${kind}`, el('h3', '', title),
		el('p', '', el('span', total.heard && !total.partial ? 'figure' : 'figure care', amount(total)), ' ', el('span', 'quiet', total.heard ? since : '')));
	if (!hasRequests(a)) return card;
	const bars = a.bars.map((b, i) => ({ ...b[kind], at: `${new Date(Date.parse(a.start) + i * ms).toISOString().slice(11, 19)} UTC` }));
	const heard = bars.filter((b) => b.heard), top = ceiling(Math.max(...bars.map((b) => b.count))), sum = heard.reduce((n, b) => n + b.count, 0);
	const label = `${title} in the last ${whole}: ${heard.length ? `${sum} counted, with data for ${heard.length} of ${bars.length} bars` : 'no data'}.`;
	const numbers = keep(`${kind} list`, el('ul', 'quiet', ...bars.filter((b, i) => b.heard || bars[i + 1]?.heard !== false).toReversed()
		.map((b) => el('li', '', b.heard ? `${b.at}: ${amount(b)}` : `up to ${b.at}: no data`))));
	numbers.tabIndex = 0; // it scrolls
	card.append(
		el('p', 'scale', heard.length ? `${top.toLocaleString('en')} in ${span(ms)}` : 'no data in this time'),
		shape('svg', { viewBox: `0 0 ${bars.length * step} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': label }, ...bars.map((b, i) => bar(b, i, top))),
		el('p', 'axis', el('span', '', `${whole} ago`), el('span', '', 'now')),
		keep(kind, el('details', '', el('summary', '', 'Numbers'), numbers)));
	return card;
}

/**
 * @param {string} title
 * @param {string} flag
 */
const unknown = (title, flag) => el('div', 'card', el('h3', '', title), el('p', 'quiet', 'Not known. Start the console with ', el('code', '', flag), '.'));

let chosen = 'minutes';

export async function showCharts() {
	const asked = chosen;
	/** @type {Activity} */
	const a = await ask(`/data/activity?span=${asked}`);
	if (asked !== chosen) return; // a later answer counts
	const refused = a.nodes && a.hosts ? 'Refusals' : a.nodes ? 'Refusals by nodes' : 'Refused calls';
	const notes = hasRequests(a)
		? [el('p', 'quiet legend', el('span', '', 'no data'), el('span', 'partial', 'incomplete data')), el('p', 'quiet', 'The charts begin when the console starts.')]
		: [el('p', 'quiet', 'Charts appear when the console counts a request in this time range.')];
	fill('charts', el('div', 'charts',
		a.nodes ? chart(a, 'releases', 'Keys, secrets and certificates', 'released since the nodes started') : chart(a, 'releases', 'Transparency log entries', 'in this epoch'),
		a.hosts ? chart(a, 'calls', 'Calls answered', 'since the hosts started') : unknown('Calls answered', '--functions URL'),
		a.nodes || a.hosts ? chart(a, 'refusals', refused, `since the ${a.nodes && a.hosts ? 'daemons' : a.nodes ? 'nodes' : 'hosts'} started`) : unknown('Refusals', '--node URL')),
	...notes);
}

/** @param {() => unknown} refresh */
export function offerSpans(refresh) {
	const names = ['minutes', 'hour'];
	for (const name of names) {
		part(`span-${name}`).addEventListener('click', () => {
			chosen = name;
			for (const other of names) part(`span-${other}`).setAttribute('aria-pressed', String(other === name));
			refresh();
		});
	}
}
