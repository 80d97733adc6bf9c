// --- timers: on the script's own clock. It jumps to the next timer once nothing else is left to run, but goes on like any
// other while something outside is under way. --------------------------------------------------------------------
const waiting = [], waitingById = new Map(); // waiting is sorted by due, and then by turn
let serial = 0, turns = 0;
const schedule = (name, f, ms, args, every) => {
	if (typeof f !== 'function') throw new TypeError(`${name} takes a function`);
	if (waiting.length >= 1000) throw new RangeError('too many timers: at most 1000 wait at once; clear some, or await them in turn');
	const delay = ms >= 1 ? Math_min(ms | 0, 0x7fffffff) : 0;
	return insert({ id: ++serial, turn: 0, due: call(TIMER) + delay, f, args, every: every ? delay || 1 : 0 });
};
// placeOf returns the index that a timer has in waiting, or would have.
const placeOf = ({ due, turn }) => {
	let low = 0, high = waiting.length;
	while (low < high) {
		const middle = (low + high) >> 1, other = waiting[middle];
		if (other.due < due || (other.due === due && other.turn < turn)) low = middle + 1; else high = middle;
	}
	return low;
};
const insert = (t) => {
	t.turn = ++turns;
	splice(waiting, placeOf(t), 0, t);
	mapSet(waitingById, t.id, t);
	return t.id;
};
const takeTimer = (place) => {
	mapDelete(waitingById, waiting[place].id);
	return splice(waiting, place, 1)[0];
};
const setTimeout = (f, ms = 0, ...args) => schedule('setTimeout', f, ms, args, false);
const setInterval = (f, ms = 0, ...args) => schedule('setInterval', f, ms, args, true);
const clearTimeout = (id) => {
	if (mapHas(waitingById, id)) takeTimer(placeOf(mapGet(waitingById, id)));
	if (running !== null && running.id === id) running.every = 0;
};
let running = null;
const fire = () => {
	const t = takeTimer(0), ahead = t.due - call(TIMER);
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
