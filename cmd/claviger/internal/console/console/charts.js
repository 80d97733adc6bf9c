// @ts-check
// The charts of key releases, calls and refusals. A period without data is drawn as a grey gap, and never as a zero.
import { byId, el, expandable, fetchData, formatDuration, formatTimeOfDay, updateSection, withKey } from './page.js';

/**
 * @typedef {object} Tally The number of events in a period.
 * @property {number} count
 * @property {boolean} heard Whether there is any data for the period.
 * @property {boolean} [partial] Whether the data is incomplete.
 */
/** @typedef {Tally & {at: string}} Bar A tally with its formatted start time. */
/** @typedef {{releases: Tally, calls: Tally, refusals: Tally}} Sample */
/** @typedef {{start: string, bar_seconds: number, bars: Sample[], totals: Sample, nodes: number, hosts: number}} Activity */

// Sizes in SVG units.
const barPitch = 10;
const chartHeight = 100;
const zeroBarHeight = 2;
const minBarHeight = 3 * zeroBarHeight;

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {...(Node | string)} children
 */
function svgElement(tag, attributes, ...children) {
	const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
	for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
	element.append(...children);
	return element;
}

/** @param {Tally} tally */
function formatTally({ count, heard, partial }) {
	if (!heard) return 'no data';
	const number = count.toLocaleString('en');
	if (!partial) return number;
	return count ? `at least ${number}` : `${number} seen`;
}

/**
 * Returns the top of a chart's scale, which is 1, 2 or 5 times a power of ten.
 * @param {number} maxCount
 */
function scaleFor(maxCount) {
	const power = 10 ** Math.floor(Math.log10(Math.max(1, maxCount)));
	const factor = [1, 2, 5].find((n) => n * power >= maxCount) ?? 10;
	return power * factor;
}

/**
 * @param {Bar} bar
 * @param {number} index
 * @param {number} scale
 */
function drawBar(bar, index, scale) {
	const tooltip = svgElement('title', {}, `${bar.at}: ${formatTally(bar)}`);
	const x = index * barPitch;
	if (!bar.heard) return svgElement('rect', { class: 'gap', x, width: barPitch, y: 0, height: chartHeight }, tooltip);

	const height = bar.count ? Math.max(minBarHeight, chartHeight * bar.count / scale) : zeroBarHeight;
	return svgElement('rect', { class: bar.partial ? 'partial' : 'bar', x: x + 1, width: barPitch - 2, y: chartHeight - height, height }, tooltip);
}

/**
 * Draws the bars, with a description for screen readers that begins with subject.
 * @param {Bar[]} bars
 * @param {number} scale
 * @param {string} subject
 */
function drawBars(bars, scale, subject) {
	const withData = bars.filter((bar) => bar.heard);
	const sum = withData.reduce((n, bar) => n + bar.count, 0);
	const summary = withData.length ? `${sum} counted, with data for ${withData.length} of ${bars.length} bars` : 'no data';
	const attributes = {
		viewBox: `0 0 ${bars.length * barPitch} ${chartHeight}`,
		preserveAspectRatio: 'none',
		role: 'img',
		'aria-label': `${subject}: ${summary}.`,
	};
	return svgElement('svg', attributes, ...bars.map((bar, i) => drawBar(bar, i, scale)));
}

/**
 * Lists the bars as text, newest first. A run of bars without data gets one line.
 * @param {Bar[]} bars
 * @param {string} key
 */
function numberList(bars, key) {
	const listed = bars.filter((bar, i) => {
		const next = bars[i + 1];
		return bar.heard || next === undefined || next.heard;
	});
	const items = listed.toReversed().map((bar) => el('li', '', bar.heard ? `${bar.at}: ${formatTally(bar)}` : `up to ${bar.at}: no data`));
	const result = withKey(key, el('ul', 'quiet', ...items));
	result.tabIndex = 0; // so that the keyboard can scroll it
	return result;
}

/**
 * Reports whether any chart would have a bar above zero.
 * @param {Activity} activity
 */
const hasRequests = (activity) => activity.bars.some(({ releases, calls, refusals }) => releases.count || calls.count || refusals.count);

/**
 * Creates a card with a total, and with its chart unless all charts would be empty.
 * @param {Activity} activity
 * @param {keyof Sample} kind
 * @param {string} title
 * @param {string} totalCaption The text beside the total, which says what period the total covers.
 */
function chartCard(activity, kind, title, totalCaption) {
	const total = activity.totals[kind];
	const caption = total.partial ? 'by the daemons that answer' : totalCaption;
	const totalFigure = el('span', total.heard && !total.partial ? 'figure' : 'figure care', formatTally(total));
	const card = el('div', `card ${kind}`,
		el('h3', '', title),
		el('p', '', totalFigure, ' ', el('span', 'quiet', total.heard ? caption : '')));
	if (!hasRequests(activity)) return card;

	const barMs = activity.bar_seconds * 1000;
	const startMs = Date.parse(activity.start);
	const bars = activity.bars.map((sample, i) => ({ ...sample[kind], at: formatTimeOfDay(new Date(startMs + i * barMs)) }));
	const period = formatDuration(bars.length * barMs);
	const scale = scaleFor(Math.max(...bars.map((bar) => bar.count)));
	const hasData = bars.some((bar) => bar.heard);
	card.append(
		el('p', 'scale', hasData ? `${scale.toLocaleString('en')} in ${formatDuration(barMs)}` : 'no data in this time'),
		drawBars(bars, scale, `${title} in the last ${period}`),
		el('p', 'axis', el('span', '', `${period} ago`), el('span', '', 'now')),
		expandable(kind, 'Numbers', numberList(bars, `${kind} list`)));
	return card;
}

/** @param {Activity} activity */
function releasesCard(activity) {
	if (activity.nodes) return chartCard(activity, 'releases', 'Keys, secrets and certificates', 'released since the nodes started');
	return chartCard(activity, 'releases', 'Transparency log entries', 'in this epoch');
}

/** @param {Activity} activity */
function callsCard(activity) {
	if (activity.hosts) return chartCard(activity, 'calls', 'Calls answered', 'since the hosts started');
	return '';
}

/** @param {Activity} activity */
function refusalsCard(activity) {
	if (activity.nodes && activity.hosts) return chartCard(activity, 'refusals', 'Refusals', 'since the daemons started');
	if (activity.nodes) return chartCard(activity, 'refusals', 'Refusals by nodes', 'since the nodes started');
	if (activity.hosts) return chartCard(activity, 'refusals', 'Refused calls', 'since the hosts started');
	return el('div', 'card', el('h3', '', 'Refusals'), el('p', 'quiet', 'Not known. Start the console with ', el('code', '', '--node URL'), '.'));
}

/** @param {Activity} activity */
function chartNotes(activity) {
	if (!hasRequests(activity)) return [el('p', 'quiet', 'Charts appear when the console counts a request in this time range.')];
	return [
		el('p', 'quiet legend', el('span', '', 'no data'), el('span', 'partial', 'incomplete data')),
		el('p', 'quiet', 'The charts begin when the console starts.'),
	];
}

let selectedRange = 'minutes';

export async function showCharts() {
	const range = selectedRange;
	/** @type {Activity} */
	const activity = await fetchData(`/data/activity?span=${range}`);
	if (range !== selectedRange) return; // the user has selected another range meanwhile
	updateSection('charts',
		el('div', 'charts', releasesCard(activity), callsCard(activity), refusalsCard(activity)),
		...chartNotes(activity));
}

/**
 * Makes the buttons for the time range work. refresh must show the charts again.
 * @param {() => unknown} refresh
 */
export function setUpRangeButtons(refresh) {
	const ranges = ['minutes', 'hour'];
	for (const range of ranges) {
		byId(`span-${range}`).addEventListener('click', () => {
			selectedRange = range;
			for (const other of ranges) byId(`span-${other}`).setAttribute('aria-pressed', String(other === range));
			refresh();
		});
	}
}
