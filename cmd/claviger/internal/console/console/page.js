// @ts-check
// Helpers that all sections of the page use. Data from the cluster, from hosts and from people always goes into text nodes. Nothing here
// parses a string as HTML.

/** @typedef {Node | string} Child A string becomes a text node, and the empty string displays nothing. */

/** Parses the page's address, which has the form #SECRET/VIEW/ITEM?FILTER. Browsers do not send the fragment to any server. */
export function route() {
	const [path = '', query = ''] = location.hash.slice(1).split('?');
	const [secret = '', view = '', ...item] = path.split('/');
	return { secret, view, item: item.join('/'), filter: new URLSearchParams(query) };
}

/**
 * Returns the address of a view or an item.
 * @param {string} target
 * @param {URLSearchParams} filter
 */
export const addressOf = (target, filter = route().filter) => `#${route().secret}/${target}${filter.size ? '?' : ''}${filter.toString()}`;

/** The command that serves this page does not answer, or refuses the page's requests. */
export class ConsoleUnavailable extends Error {}

/**
 * Fetches JSON from the command that serves this page. It throws an Error if the command reports a problem instead of the data.
 * @template T
 * @param {string} path
 * @returns {Promise<T>}
 */
export async function fetchData(path) {
	const reply = await fetch(path, { headers: { Authorization: `Bearer ${route().secret}` } }).catch(() => {
		throw new ConsoleUnavailable("'claviger console' does not answer any more. Start it again, and open the new address.");
	});
	if (!reply.ok) throw new ConsoleUnavailable(await reply.text());
	/** @type {unknown} */
	const raw = await reply.json();
	const data = /** @type {T & {problem?: string}} */ (raw);
	if (data.problem) throw new Error(data.problem);
	return data;
}

/** @param {string} id */
export function byId(id) {
	const found = document.getElementById(id);
	if (!found) throw new Error(`the page has no ${id}`);
	return found;
}

/**
 * Creates an element.
 * @param {string} tag
 * @param {string} className
 * @param {...Child} children
 */
export function el(tag, className, ...children) {
	const element = document.createElement(tag);
	if (className) element.className = className;
	element.append(...children);
	return element;
}

/**
 * Gives an element a key, which says what thing it displays. An update never reuses it for another thing.
 * @template {HTMLElement} E
 * @param {string} key
 * @param {E} element
 */
export function withKey(key, element) {
	element.dataset['key'] = key;
	return element;
}

/**
 * Creates a link to a view of this page.
 * @param {string} target
 * @param {string} text
 * @param {string} className
 */
export function link(target, text, className = '') {
	const anchor = withKey(target, el('a', className, text));
	anchor.setAttribute('href', addressOf(target));
	return anchor;
}

/** Makes all links keep the filter of the present address. */
export function updateLinks() {
	for (const anchor of document.links) anchor.setAttribute('href', addressOf(anchor.dataset['key'] ?? ''));
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function isSameThing(old, fresh) {
	if (!(old instanceof Element && fresh instanceof Element)) return old.isEqualNode(fresh);
	return old.tagName === fresh.tagName && ['class', 'data-key'].every((name) => old.getAttribute(name) === fresh.getAttribute(name));
}

/**
 * Gives an element the content of another one. It keeps the nodes that still display the same thing, so that they keep the focus, the
 * selection and their scroll position, and stay expanded.
 * @param {Element} element
 * @param {Element} model
 */
function copyContent(element, model) {
	const unused = [...element.childNodes];
	const children = [...model.childNodes].map((fresh) => {
		const at = unused.findIndex((old) => isSameThing(old, fresh));
		const [old] = at < 0 ? [] : unused.splice(at, 1);
		if (old instanceof Element && fresh instanceof Element) {
			for (const name of old.getAttributeNames()) {
				if (name !== 'open' && !fresh.hasAttribute(name)) old.removeAttribute(name);
			}
			for (const { name, value } of fresh.attributes) old.setAttribute(name, value);
			copyContent(old, fresh);
		}
		return old ?? fresh;
	});
	for (const old of unused) old.remove();
	children.forEach((child, i) => {
		if (element.childNodes[i] !== child) element.insertBefore(child, element.childNodes[i] ?? null);
	});
}

/**
 * Shows new content in a section at once, whatever the user is doing there.
 * @param {string} id
 * @param {...Child} children
 */
export function updateSection(id, ...children) {
	const focused = document.activeElement;
	copyContent(byId(id), el('div', '', ...children.filter(Boolean)));
	if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true }); // it has moved
}

/**
 * @param {string} tag
 * @param {string} role
 * @param {...Child} children
 */
function withRole(tag, role, ...children) {
	const element = el(tag, '', ...children);
	element.setAttribute('role', role);
	return element;
}

/**
 * Creates a table. On a narrow screen the style sheet displays each row as a card, and browsers then drop the implicit ARIA roles. So
 * every element states its role.
 * @param {string} caption
 * @param {string[]} headings
 * @param {Child[][]} rows
 */
export function table(caption, headings, rows) {
	/** @type {(content: Child, column: number) => HTMLElement} */
	const bodyCell = (content, column) => {
		const cell = withRole('td', 'cell', el('div', '', content));
		if (headings[column]) cell.dataset['head'] = headings[column];
		return cell;
	};
	const headRow = withRole('tr', 'row', ...headings.map((heading) => withRole('th', 'columnheader', heading)));
	const bodyRows = rows.map((cells) => {
		const row = withRole('tr', 'row', ...cells.map(bodyCell));
		return withKey(row.firstChild?.textContent ?? '', row);
	});

	const result = withKey(headings.join(), withRole('table', 'table'));
	if (caption) result.append(el('caption', '', caption));
	result.append(withRole('thead', 'rowgroup', headRow), withRole('tbody', 'rowgroup', ...bodyRows));
	return result;
}

/** @param {Record<string, Child>} values */
export function definitionList(values) {
	const result = el('dl', '');
	for (const [name, value] of Object.entries(values)) result.append(el('dt', '', name), el('dd', '', value));
	return result;
}

/** @param {Child[]} items */
export const list = (items) => el('ul', '', ...items.map((item) => el('li', '', item)));

/**
 * Creates an expandable element that stays open when its section is updated.
 * @param {string} key
 * @param {string} summary
 * @param {Child} content
 */
export const expandable = (key, summary, content) => withKey(key, el('details', '', el('summary', '', summary), content));

/**
 * Displays a command or a constraint, with a button that copies it.
 * @param {string} text
 */
export function codeBlock(text) {
	const words = text.split(/(\s+)/).map((piece) => piece.trim() ? el('span', '', piece) : piece); // so that no line breaks within a flag
	const code = el('code', '', ...words);
	const button = el('button', '', 'Copy');
	button.addEventListener('click', () => {
		navigator.clipboard.writeText(text).then(() => button.replaceChildren('Copied'), () => getSelection()?.selectAllChildren(code));
	});
	button.addEventListener('blur', () => button.replaceChildren('Copy'));
	return withKey(text, el('div', 'command', el('pre', '', code), button));
}

/**
 * Displays an id or hash. The style sheet truncates a long one until it has the focus, which also selects it for copying.
 * @param {string} text
 */
export function shortID(text) {
	if (text.length <= 20) return el('code', '', text);
	const code = withKey(text, el('code', 'short', text));
	code.tabIndex = 0;
	code.addEventListener('focus', () => getSelection()?.selectAllChildren(code));
	return code;
}

/**
 * Displays a sentence with its hashes and SSH fingerprints truncated. It moves an approver's name in front of the fingerprint.
 * @param {string} text
 */
export function withShortIDs(text) {
	const reordered = text.replace(/^approver +(SHA256:\S+) (.+)$/, 'approver $2, $1');
	// split puts the hashes and fingerprints at the odd indices.
	const pieces = reordered.split(/(\b[0-9a-f]{40,}\b|(?<=\bSHA256:)[\w+/]{43})/);
	return el('span', '', ...pieces.map((piece, i) => i % 2 === 1 ? shortID(piece) : piece));
}

/**
 * Displays a value with a remark below it.
 * @param {Child} value
 * @param {Child} remark
 */
export const withRemark = (value, remark) => el('div', '', value, el('div', 'quiet', remark));

/**
 * Formats a time as in "2026-01-31 12:00 UTC".
 * @param {string | undefined} time
 */
export const formatTime = (time) => time ? `${new Date(time).toISOString().slice(0, 16).replace('T', ' ')} UTC` : '';

/**
 * Formats the time of day as in "12:00:00 UTC".
 * @param {Date} date
 */
export const formatTimeOfDay = (date) => `${date.toISOString().slice(11, 19)} UTC`;

/** @param {number} ms */
export function formatDuration(ms) {
	const minute = 60;
	const hour = 60 * minute;
	const day = 24 * hour;
	const seconds = Math.round(ms / 1000);
	if (ms < 1000) return `${Math.round(ms)} ms`;
	if (seconds < 2 * minute) return `${seconds} s`;
	if (seconds < 2 * hour) return `${Math.round(seconds / minute)} min`;
	if (seconds < 2 * day) return `${Math.round(seconds / hour)} h`;
	return `${Math.round(seconds / day)} days`;
}

/**
 * Formats a time relative to the present, as in "5 min ago" or "in 3 h".
 * @param {string | undefined} time
 */
export function formatRelativeTime(time) {
	if (!time) return '';
	const ageMs = Date.now() - Date.parse(time);
	if (Math.abs(ageMs) < 10_000) return 'now';
	return ageMs > 0 ? `${formatDuration(ageMs)} ago` : `in ${formatDuration(-ageMs)}`;
}

/** @param {number} size */
export function formatBytes(size) {
	for (const unit of ['bytes', 'KiB', 'MiB']) {
		if (size < 1024) {
			const showsFraction = size < 10 && unit !== 'bytes';
			return `${showsFraction ? size.toFixed(1) : Math.round(size)} ${unit}`;
		}
		size /= 1024;
	}
	return `${size.toFixed(1)} GiB`;
}

/**
 * Formats a number, followed by the singular or the plural.
 * @param {number} n
 * @param {string} singular
 * @param {string} plural
 */
export const formatCount = (n, singular, plural) => `${n.toLocaleString('en')} ${n === 1 ? singular : plural}`;
