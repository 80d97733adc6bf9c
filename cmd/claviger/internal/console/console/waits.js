// @ts-check
// What waits for what: each cause once, with all that waits for it.
import { ask, count, el, fill, keep, link, part } from './page.js';

/** @typedef {{grade: 'stops' | 'harms' | 'asks', what: string, why?: string, for?: string[], do?: string, command?: string}} Wait */

const shown = 6; // of those who wait for one cause

/** @param {Wait} w */
function card(w) {
	if (w.grade === 'asks') return el('article', 'asks', el('h2', '', w.what), el('p', '', w.why ?? ''), link('policies', 'Read the change', 'more'));
	const waiting = (w.for ?? []).map((text) => el('li', '', text)), more = waiting.splice(shown);
	return el('article', w.grade, el('h2', '', w.what), ...(w.why ? [el('p', '', w.why)] : []),
		...(waiting.length ? [el('p', 'label', 'Affected'), el('ul', '', ...waiting)] : []),
		...(more.length ? [keep(w.what, el('details', '', el('summary', '', `${more.length} more`), el('ul', '', ...more)))] : []),
		...(w.do ? [el('p', '', w.do)] : []), ...(w.command ? [el('pre', '', el('code', '', w.command))] : []));
}

/** @param {boolean} whole */
export async function showWaits(whole) {
	/** @type {{waits: Wait[], simulated?: boolean}} */
	const { waits, simulated } = await ask('/data/waits');
	part('simulated').hidden = !simulated;
	const of = (/** @type {string} */ grade) => waits.filter((w) => w.grade === grade).length;
	const says = [
		of('stops') ? count(of('stops'), 'fault', 'faults') : '',
		of('harms') ? count(of('harms'), 'risk', 'risks') : '',
		of('asks') ? count(of('asks'), 'open approval', 'open approvals') : '',
	].filter(Boolean).join(', ');
	const summary = part('summary'), text = says ? `${says}.` : whole ? 'Healthy. No pending actions.' : 'Loading…';
	if (summary.textContent !== text) summary.textContent = text; // a screen reader says it only then
	summary.className = of('stops') ? 'bad' : of('harms') ? 'care' : says || !whole ? '' : 'good';
	fill('waits', ...waits.map(card));
}
