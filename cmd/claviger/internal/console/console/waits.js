// @ts-check
// The summary at the top of the page, and the overview's list of what needs attention. Each cause appears once, with all that it affects.
import { byId, codeBlock, el, expandable, fetchData, formatCount, link, list, updateSection, withKey, withShortIDs } from './page.js';

/**
 * @typedef {object} Wait One cause that needs attention.
 * @property {'stops' | 'harms' | 'asks' | 'weakens'} grade A fault, a risk, an open approval, or a weakness.
 * @property {string} what
 * @property {string} [why]
 * @property {string[]} [for] What the cause affects.
 * @property {string} [do] What the user should do.
 * @property {string} [command]
 * @property {string} [link] The address of the policy or proposal.
 */

/** How many affected items a card shows before the user expands the list. */
const visibleAffected = 6;

/** @param {Wait} wait */
function waitCard(wait) {
	const isWeakness = wait.grade === 'weakens';
	const card = withKey(wait.link ?? wait.what, el('article', wait.grade, el(isWeakness ? 'h3' : 'h2', '', wait.what)));
	const affected = (wait.for ?? []).map(withShortIDs);
	const rest = affected.slice(visibleAffected);
	if (wait.why) card.append(el('p', '', wait.why));
	if (affected.length) card.append(isWeakness ? '' : el('p', 'label', 'Affected'), list(affected.slice(0, visibleAffected)));
	if (rest.length) card.append(expandable(wait.what, `${rest.length} more`, list(rest)));
	if (wait.do) card.append(el('p', '', wait.do));
	if (wait.command) card.append(codeBlock(wait.command));
	if (wait.link) card.append(link(wait.link, isWeakness ? 'Open the policy' : 'Read the change', 'more'));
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
	const weaknesses = countOf('weakens');

	const counts = [];
	if (faults) counts.push(formatCount(faults, 'fault', 'faults'));
	if (risks) counts.push(formatCount(risks, 'risk', 'risks'));
	if (weaknesses) counts.push(formatCount(weaknesses, 'weakness', 'weaknesses'));
	if (approvals) counts.push(formatCount(approvals, 'open approval', 'open approvals'));
	const text = counts.length ? `${counts.join(', ')}.` : '';

	if (faults) return { text, className: 'bad' };
	const className = risks || weaknesses ? 'care' : '';
	if (!isUpToDate) return { text: `${text} Waiting for an answer…`.trim(), className }; // an unanswered request may hide a fault
	return text ? { text, className } : { text: 'Healthy. No pending actions.', className: 'good' };
}

/** @type {Wait[]} */
let latestWaits = [];

/**
 * Shows the summary of the latest answer. It sends no request, so it also works while the command hangs.
 * @param {boolean} isUpToDate
 */
export function showSummary(isUpToDate) {
	const { text, className } = summarize(latestWaits, isUpToDate);
	const summary = byId('summary');
	if (summary.textContent !== text) summary.textContent = text; // a screen reader announces every assignment
	summary.className = className;
}

/** @param {boolean} isUpToDate Whether the sections on which the summary depends all have current data. */
export async function showWaits(isUpToDate) {
	/** @type {{waits: Wait[], weaknesses: Wait[], simulated?: boolean}} */
	const { waits, weaknesses, simulated } = await fetchData('/data/waits');
	byId('simulated').hidden = !simulated;

	latestWaits = [...waits, ...weaknesses];
	showSummary(isUpToDate);
	updateSection('waits', ...waits.map(waitCard));
	updateSection('weaknesses', weaknesses.length ? el('h2', '', 'Weaknesses') : '', ...weaknesses.map(waitCard));
}
