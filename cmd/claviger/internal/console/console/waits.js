// @ts-check
// The summary at the top of the page, and the overview's list of what needs attention. Each cause appears once, with all that it affects.
import { byId, codeBlock, el, expandable, fetchData, formatCount, link, list, updateSection } from './page.js';

/**
 * @typedef {object} Wait One cause that needs attention.
 * @property {'stops' | 'harms' | 'asks'} grade A fault, a risk, or an open approval.
 * @property {string} what
 * @property {string} [why]
 * @property {string[]} [for] What the cause affects.
 * @property {string} [do] What the user should do.
 * @property {string} [command]
 */

/** How many affected items a card shows before the user expands the list. */
const visibleAffected = 6;

/** @param {Wait} wait */
function waitCard(wait) {
	const card = el('article', wait.grade, el('h2', '', wait.what));
	if (wait.grade === 'asks') {
		card.append(el('p', '', wait.why ?? ''), link('policies', 'Read the change', 'more'));
		return card;
	}

	const affected = wait.for ?? [];
	const rest = affected.slice(visibleAffected);
	if (wait.why) card.append(el('p', '', wait.why));
	if (affected.length) card.append(el('p', 'label', 'Affected'), list(affected.slice(0, visibleAffected)));
	if (rest.length) card.append(expandable(wait.what, `${rest.length} more`, list(rest)));
	if (wait.do) card.append(el('p', '', wait.do));
	if (wait.command) card.append(codeBlock(wait.command));
	return card;
}

/**
 * @param {Wait[]} waits
 * @param {boolean} isUpToDate
 */
function summarize(waits, isUpToDate) {
	const countOf = (/** @type {Wait['grade']} */ grade) => waits.filter((wait) => wait.grade === grade).length;
	const faults = countOf('stops');
	const risks = countOf('harms');
	const approvals = countOf('asks');

	const counts = [];
	if (faults) counts.push(formatCount(faults, 'fault', 'faults'));
	if (risks) counts.push(formatCount(risks, 'risk', 'risks'));
	if (approvals) counts.push(formatCount(approvals, 'open approval', 'open approvals'));
	const text = `${counts.join(', ')}.`;

	if (faults) return { text, className: 'bad' };
	if (risks) return { text, className: 'care' };
	if (approvals) return { text, className: '' };
	if (!isUpToDate) return { text: 'Loading…', className: '' };
	return { text: 'Healthy. No pending actions.', className: 'good' };
}

/** @param {boolean} isUpToDate Whether the sections on which the summary depends all have current data. */
export async function showWaits(isUpToDate) {
	/** @type {{waits: Wait[], simulated?: boolean}} */
	const { waits, simulated } = await fetchData('/data/waits');
	byId('simulated').hidden = !simulated;

	const { text, className } = summarize(waits, isUpToDate);
	const summary = byId('summary');
	if (summary.textContent !== text) summary.textContent = text; // a screen reader announces every assignment
	summary.className = className;
	updateSection('waits', ...waits.map(waitCard));
}
