// @ts-check
// What waits for what: each cause once, with all that waits for it.
import { ask, count, el, fill, keep, part } from './page.js';

/** @typedef {{grade: 'stops' | 'harms' | 'asks', what: string, why?: string, for?: string[], do?: string, command?: string}} Wait */

const shown = 6; // of those who wait for one cause

/** @param {Wait} w */
function card(w) {
	const waiting = (w.for ?? []).map((text) => el('li', '', text)), more = waiting.splice(shown);
	return el('article', w.grade, el('h3', '', w.what), ...(w.why ? [el('p', '', w.why)] : []),
		...(waiting.length ? [el('p', 'label', w.grade === 'asks' ? 'It says' : 'What waits for this'), el('ul', 'waiting', ...waiting)] : []),
		...(more.length ? [keep(w.what, el('details', '', el('summary', '', `${more.length} more`), el('ul', 'waiting', ...more)))] : []),
		...(w.do ? [el('p', '', w.do)] : []), ...(w.command ? [el('pre', '', el('code', '', w.command))] : []));
}

/** @param {boolean} whole */
export async function showWaits(whole) {
	/** @type {{waits: Wait[]}} */
	const { waits } = await ask('/data/waits');
	const of = (/** @type {string} */ grade) => waits.filter((w) => w.grade === grade).length;
	const says = [
		of('stops') ? count(of('stops'), 'fault', 'faults') : '',
		of('harms') ? count(of('harms'), 'risk', 'risks') : '',
		of('asks') ? count(of('asks'), 'open approval', 'open approvals') : '',
	].filter(Boolean).join(', ');
	const summary = part('summary'), text = says ? `${says}.` : whole ? 'All works. Nothing waits.' : 'Asking…';
	if (summary.textContent !== text) summary.textContent = text; // a screen reader says it only then
	summary.className = of('stops') ? 'bad' : of('harms') ? 'care' : says || !whole ? '' : 'good';
	fill('waits', ...(waits.length ? [el('h2', '', 'What waits for what'), ...waits.map(card)] : []));
}
