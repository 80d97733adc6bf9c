// --- timers: on the script's own clock. It jumps to the next timer once nothing else is left to run, but goes on like any
// other while something outside is under way. --------------------------------------------------------------------
let waiting = [], serial = 0;
const schedule = (name, f, ms, args, every) => {
	if (typeof f !== 'function') throw new TypeError(`${name} takes a function`);
	if (waiting.length >= 1000) throw new RangeError('too many timers: at most 1000 wait at once; clear some, or await them in turn');
	const delay = ms >= 1 ? Math_min(ms | 0, 0x7fffffff) : 0;
	return insert({ id: ++serial, due: call(TIMER) + delay, f, args, every: every ? delay || 1 : 0 });
};
const insert = (t) => {
	let i = waiting.length;
	while (i > 0 && waiting[i - 1].due > t.due) i--;
	splice(waiting, i, 0, t);
	return t.id;
};
const setTimeout = (f, ms = 0, ...args) => schedule('setTimeout', f, ms, args, false);
const setInterval = (f, ms = 0, ...args) => schedule('setInterval', f, ms, args, true);
const clearTimeout = (id) => {
	for (let i = 0; i < waiting.length; i++) if (waiting[i].id === id) { splice(waiting, i, 1); return; }
	if (running !== null && running.id === id) running.every = 0;
};
let running = null;
const fire = () => {
	const t = splice(waiting, 0, 1)[0], ahead = t.due - call(TIMER);
	if (ahead > 0) call(ADVANCE, Math_min(ahead, 0x7fffffff));
	running = t;
	try { apply(t.f, undefined, t.args); } finally {
		running = null;
		if (t.every > 0) { t.due = call(TIMER) + t.every; insert(t); }
	}
};

// outside begins what the host does while the script goes on; then gets its result.
const under = new Map();
const outside = (then, op, a, b) => {
	const id = call(op, a, b);
	mapSet(under, id, then);
	return id;
};
const giveUp = (id) => { if (mapDelete(under, id)) call(CANCEL, id); };
const mapDelete = uncurry(Map.prototype.delete), mapCount = getter(Map.prototype, 'size');

// timers runs what comes next: the answer of something outside, or a timer.
const timers = () => {
	if (mapCount(under) > 0) {
		const id = call(WAIT, waiting.length === 0 ? -1 : Math_min(waiting[0].due > call(TIMER) ? waiting[0].due - call(TIMER) : 0, 0x7fffffff));
		if (id !== 0) {
			const then = mapGet(under, id);
			mapDelete(under, id);
			let result, failure;
			try { result = call(RESULT); } catch (e) { failure = e; }
			then(result, failure);
			return true;
		}
	}
	if (waiting.length === 0) return false;
	fire();
	return true;
};
hide(G, { setTimeout, clearTimeout, setInterval, clearInterval: clearTimeout });
