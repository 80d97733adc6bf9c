// --- console -------------------------------------------------------------------------------------------------
// errorText shows where an error and its first causes were made. A cause's message stays out: the caller reads the log, and the code has not logged it.
const errorText = (e, depth) => {
	const at = typeof e.stack === 'string' ? slice(frames(e.stack), 0, 2048) : '';
	const own = `${e.name}${depth === 0 ? `: ${e.message}` : ''}${includes(at, '    at ') ? `\n${substitute(at, /\n+$/, '')}` : ''}`;
	return depth < 3 && e.cause instanceof Error ? `${own}\ncaused by ${errorText(e.cause, depth + 1)}` : own;
};
const text = (v) => {
	try {
		switch (typeof v) {
		case 'string': return v;
		case 'symbol': case 'bigint': case 'number': case 'boolean': case 'undefined': return String(v);
		case 'function': return '[function]';
		}
		if (v === null) return 'null';
		if (v instanceof Error) return errorText(v, 0);
		const s = shownAs(v, objectTag);
		return typeof s === 'string' ? s : objectTag(v);
	} catch {
		return '[value that cannot be shown]';
	}
};
// formatted puts values into the first text, in the place of %s and the like.
const formats = /%[sdifoOjc%]/g, substitute = uncurry(String.prototype.replace), since = Array.prototype.slice;
const formatted = (args) => {
	if (args.length < 2 || typeof args[0] !== 'string' || !includes(args[0], '%')) return args;
	let next = 1;
	const first = substitute(slice(args[0], 0, 4097), formats, (mark) => {
		if (mark === '%%') return '%';
		if (next >= args.length) return mark;
		const v = args[next++];
		switch (mark) {
		case '%c': return ''; // a style
		case '%d': return typeof v === 'bigint' ? `${v}` : `${+v}`;
		case '%i': return `${G.parseInt(v)}`;
		case '%f': return `${G.parseFloat(v)}`;
		}
		return slice(text(v), 0, 4097);
	});
	return [first, ...apply(since, args, [next])];
};
const logger = (level) => (...args) => {
	try { args = formatted(args); } catch { /* a value that is no number */ }
	const parts = [];
	let length = 0; // one more than the host keeps: it marks what it cuts
	for (let i = 0; i < args.length && length < 4097; i++) {
		const s = slice(text(args[i]), 0, 4097);
		push(parts, s);
		length += s.length + 1;
	}
	host(LOG, level, wellFormed(slice(join(parts, ' '), 0, 4097)));
};
const levels = { debug: 0, info: 1, log: 2, warn: 3, error: 4, trace: 0 };
const console = create(Object.prototype);
for (const name of Object.keys(levels)) hide(console, { [name]: logger(levels[name]) });
// The rest of the Console Standard: there is nobody to look at groups and tables.
const counts = new Map(), started = new Map(), { log, error } = console, clock = Date.now, labelOf = (label) => label === undefined ? 'default' : `${label}`;
const passed = (label, ...args) => { if (mapHas(started, label)) log(`${label}: ${clock() - mapGet(started, label)}ms`, ...args); };
hide(console, {
	dir(v) { log(v); }, dirxml: log, table(v) { log(v); }, group: log, groupCollapsed: log, groupEnd() {}, clear() {},
	assert(ok, ...args) { if (!ok) error('Assertion failed', ...args); },
	count(label) { label = labelOf(label); mapSet(counts, label, (mapGet(counts, label) ?? 0) + 1); log(`${label}: ${mapGet(counts, label)}`); },
	countReset(label) { mapSet(counts, labelOf(label), 0); },
	time(label) { mapSet(started, labelOf(label), clock()); }, timeLog(label, ...args) { passed(labelOf(label), ...args); }, timeEnd(label) { passed(labelOf(label)); },
});
hide(G, { console });
