// @ts-check
// What all parts of the page are made with. Whatever the cluster, hosts or people say becomes text: nothing here makes markup of a string.

/** The address is #SECRET/VIEW/ITEM. Browsers send no fragment to a server. */
export function route() {
	const [secret = '', view = '', ...item] = location.hash.slice(1).split('/');
	return { secret, view, item: item.join('/') };
}

/** The command that serves this page does not answer. */
export class Gone extends Error {}

/**
 * @template T
 * @param {string} path
 * @returns {Promise<T>}
 */
export async function ask(path) {
	const reply = await fetch(path, { headers: { Authorization: `Bearer ${route().secret}` } }).catch(() => {
		throw new Gone("'claviger console' does not answer any more. Start it again, and open the new address.");
	});
	if (!reply.ok) throw new Gone(await reply.text());
	/** @type {unknown} */
	const raw = await reply.json();
	const data = /** @type {T & {problem?: string}} */ (raw);
	if (data.problem) throw new Error(data.problem);
	return data;
}

/** @param {string} id */
export function part(id) {
	const found = document.getElementById(id);
	if (!found) throw new Error(`the page has no ${id}`);
	return found;
}

/**
 * Makes an element. Strings among its children become text.
 * @param {string} name
 * @param {string} look
 * @param {...(Node | string)} children
 */
export function el(name, look, ...children) {
	const e = document.createElement(name);
	if (look) e.className = look;
	e.append(...children);
	return e;
}

/**
 * Marks what keeps its focus, or stays open, when the page shows newer data.
 * @template {HTMLElement} E
 * @param {string} key
 * @param {E} e
 */
export function keep(key, e) {
	e.dataset['key'] = key;
	return e;
}

/**
 * A link to a view of this page.
 * @param {string} to
 * @param {string} text
 * @param {string} look
 */
export function link(to, text, look = '') {
	const a = keep(to, el('a', look, text));
	a.setAttribute('href', `#${route().secret}/${to}`);
	return a;
}

/**
 * Shows newer data in a part of the page. It keeps the focus there, and waits while somebody copies text.
 * @param {string} id
 * @param {...(Node | string)} children
 */
export function fill(id, ...children) {
	const place = part(id), fresh = el('div', '', ...children), old = el('div', ''), selected = getSelection();
	if (selected && !selected.isCollapsed && place.contains(selected.anchorNode)) return;
	const marked = () => /** @type {HTMLElement[]} */ ([...place.querySelectorAll('[data-key]')]);
	const open = new Set(marked().filter((e) => e instanceof HTMLDetailsElement && e.open).map((e) => e.dataset['key']));
	for (const e of fresh.querySelectorAll('details')) e.open = e.open || open.has(e.dataset['key']);
	old.append(...[...place.childNodes].map((n) => n.cloneNode(true)));
	if (fresh.isEqualNode(old)) return;
	const focused = marked().findLast((e) => e.contains(document.activeElement))?.dataset['key'];
	const scrolled = new Map(marked().map((e) => [e.dataset['key'], e.scrollTop]));
	place.replaceChildren(...fresh.childNodes);
	for (const e of marked()) e.scrollTop = scrolled.get(e.dataset['key']) ?? 0;
	const again = focused ? marked().find((e) => e.dataset['key'] === focused) : undefined;
	(again?.querySelector('summary') ?? again)?.focus({ preventScroll: true });
}

/**
 * A table, whose rows are cards on a narrow screen. The roles are said again because browsers forget them there.
 * @param {string} title
 * @param {string[]} heads
 * @param {(Node | string)[][]} rows
 */
export function table(title, heads, rows) {
	/** @type {(name: string, role: string, ...children: (Node | string)[]) => HTMLElement} */
	const as = (name, role, ...children) => {
		const e = el(name, '', ...children);
		e.setAttribute('role', role);
		return e;
	};
	const body = rows.map((cells) => as('tr', 'row', ...cells.map((c, i) => {
		const cell = as('td', 'cell', el('div', '', c));
		if (heads[i]) cell.dataset['head'] = heads[i];
		return cell;
	})));
	return as('table', 'table', ...(title ? [el('caption', '', title)] : []),
		as('thead', 'rowgroup', as('tr', 'row', ...heads.map((h) => as('th', 'columnheader', h)))), as('tbody', 'rowgroup', ...body));
}

/** @param {Record<string, Node | string>} values */
export const facts = (values) => el('dl', '', ...Object.entries(values).flatMap(([name, value]) => [el('dt', '', name), el('dd', '', value)]));

/** @param {(Node | string)[]} lines */
export const list = (lines) => el('ul', '', ...lines.map((line) => el('li', '', line)));

/**
 * An id that is cut on the screen, and whole where somebody copies it.
 * @param {string} text
 */
export const short = (text) => el('code', text.length > 20 ? 'short' : '', text);

/**
 * A sentence whose hashes and fingerprints are cut. The name of an approver moves before the fingerprint.
 * @param {string} text
 */
export const prose = (text) => el('span', '', ...text.replace(/^approver +(SHA256:\S+) (.+)$/, 'approver $2, $1')
	.split(/(\b[0-9a-f]{40,}\b|(?<=\bSHA256:)[\w+/]{43})/).map((piece, i) => i % 2 ? short(piece) : piece));

/**
 * A value, with a remark below it.
 * @param {Node | string} value
 * @param {Node | string} remark
 */
export const remarked = (value, remark) => el('div', '', value, el('div', 'quiet', remark));

/** @param {string | undefined} time */
export const when = (time) => time ? `${new Date(time).toISOString().slice(0, 16).replace('T', ' ')} UTC` : '';

/** @param {number} ms */
export function span(ms) {
	const s = Math.round(ms / 1000);
	if (ms < 1000) return `${Math.round(ms)} ms`;
	if (s < 120) return `${s} s`;
	if (s < 7200) return `${Math.round(s / 60)} min`;
	return s < 172_800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86_400)} days`;
}

/**
 * Says how long ago, or in how long, something is.
 * @param {string | undefined} time
 */
export function ago(time) {
	if (!time) return '';
	const ms = Date.now() - Date.parse(time);
	return Math.abs(ms) < 10_000 ? 'now' : ms > 0 ? `${span(ms)} ago` : `in ${span(-ms)}`;
}

/** @param {number} n */
export function bytes(n) {
	for (const unit of ['bytes', 'KiB', 'MiB']) {
		if (n < 1024) return `${n < 10 && unit !== 'bytes' ? n.toFixed(1) : Math.round(n)} ${unit}`;
		n /= 1024;
	}
	return `${n.toFixed(1)} GiB`;
}

/**
 * @param {number} n
 * @param {string} one
 * @param {string} many
 */
export const count = (n, one, many) => `${n.toLocaleString('en')} ${n === 1 ? one : many}`;
