// Events, and signals that stop what is under way.
const { dom, tag, report, setTimeout } = lib;
const need = (args, n) => { if (args.length < n) throw new TypeError(`${n} arguments are needed, there are ${args.length}`); };

let begin, end, stopped; // what dispatchEvent does with an event
class Event {
	#type; #bubbles; #cancelable; #composed; #target = null; #current = null; #phase = 0; #stop = 0; #prevented = false; #passive = false;
	#time = performance.now();
	static {
		begin = (e, target) => {
			if (!(#type in e)) throw new TypeError('want an Event');
			if (e.#phase !== 0) throw dom('the event is being dispatched', 'InvalidStateError');
			e.#target = e.#current = target;
			e.#phase = 2;
			e.#stop = 0;
		};
		stopped = (e, passive) => { e.#passive = passive; return e.#stop === 2; };
		end = (e) => { e.#phase = 0; e.#current = null; e.#passive = false; return !e.#prevented; };
	}
	constructor(type, init = {}) {
		need(arguments, 1);
		this.#type = `${type}`;
		this.#bubbles = !!init?.bubbles;
		this.#cancelable = !!init?.cancelable;
		this.#composed = !!init?.composed;
	}
	get type() { return this.#type; }
	get target() { return this.#target; }
	get srcElement() { return this.#target; }
	get currentTarget() { return this.#current; }
	get eventPhase() { return this.#phase; }
	get bubbles() { return this.#bubbles; }
	get cancelable() { return this.#cancelable; }
	get composed() { return this.#composed; }
	get defaultPrevented() { return this.#prevented; }
	get returnValue() { return !this.#prevented; }
	get isTrusted() { return false; }
	get timeStamp() { return this.#time; }
	get cancelBubble() { return this.#stop > 0; }
	set cancelBubble(v) { if (v) this.stopPropagation(); }
	composedPath() { return this.#current === null ? [] : [this.#current]; }
	stopPropagation() { this.#stop ||= 1; }
	stopImmediatePropagation() { this.#stop = 2; }
	preventDefault() { if (this.#cancelable && !this.#passive) this.#prevented = true; }
}
['NONE', 'CAPTURING_PHASE', 'AT_TARGET', 'BUBBLING_PHASE'].forEach((name, value) => {
	for (const o of [Event, Event.prototype]) Object.defineProperty(o, name, { value, enumerable: true });
});
class CustomEvent extends Event {
	#detail;
	constructor(type, init = {}) { super(type, init); this.#detail = init?.detail ?? null; }
	get detail() { return this.#detail; }
}

const groupOf = (type, capture) => (capture ? 'capture ' : 'bubble ').concat(type);
class EventTarget {
	#listeners = new Map(); // group → callback → listener
	addEventListener(type, callback, options = {}) {
		need(arguments, 2);
		if (callback === null || callback === undefined) return;
		if (typeof callback !== 'function' && typeof callback !== 'object') throw new TypeError('a listener is a function or an object');
		const o = typeof options === 'object' && options !== null ? options : { capture: options };
		const l = { group: groupOf(type, o.capture), callback, once: !!o.once, passive: !!o.passive, removed: false };
		if (o.signal?.aborted || this.#listeners.get(l.group)?.has(callback)) return;
		o.signal?.addEventListener('abort', () => this.#remove(l));
		this.#listeners.set(l.group, (this.#listeners.get(l.group) ?? new Map()).set(callback, l));
	}
	removeEventListener(type, callback, options = {}) {
		need(arguments, 2);
		const l = this.#listeners.get(groupOf(type, typeof options === 'object' ? options?.capture : options))?.get(callback);
		if (l !== undefined) this.#remove(l);
	}
	#remove(l) {
		if (l.removed) return; // its callback may have been added again
		l.removed = true;
		const group = this.#listeners.get(l.group);
		group?.delete(l.callback);
		if (group?.size === 0) this.#listeners.delete(l.group);
	}
	dispatchEvent(event) {
		need(arguments, 1);
		begin(event, this);
		for (const capture of [true, false]) {
			const group = this.#listeners.get(groupOf(event.type, capture));
			if (group === undefined) continue;
			for (const l of [...group.values()]) {
				if (l.removed) continue;
				if (stopped(event, l.passive)) break;
				if (l.once) this.#remove(l);
				try {
					if (typeof l.callback === 'function') l.callback.call(this, event);
					else l.callback.handleEvent(event);
				} catch (e) { report(e); }
			}
		}
		return end(event);
	}
}

let abort, make = false;
class AbortSignal extends EventTarget {
	#aborted = false; #reason = undefined; #handler = null; #dependent = [];
	static {
		abort = (s, reason) => {
			if (s.#aborted) return;
			const all = new Set([s]);
			for (const t of all) for (const d of t.#dependent) if (!d.#aborted) all.add(d);
			for (const t of all) {
				t.#aborted = true;
				t.#reason = reason === undefined ? dom('the operation was aborted', 'AbortError') : reason;
				reason = t.#reason;
			}
			for (const t of all) t.dispatchEvent(new Event('abort'));
		};
	}
	constructor() {
		if (!make) throw new TypeError('Illegal constructor');
		super();
	}
	static abort(reason = undefined) { const s = signal(); abort(s, reason); return s; }
	static timeout(ms) {
		if (!(ms >= 0 && ms <= Number.MAX_SAFE_INTEGER)) throw new TypeError('want a number of milliseconds');
		const s = signal();
		setTimeout(() => abort(s, dom('the operation timed out', 'TimeoutError')), ms);
		return s;
	}
	static any(signals) {
		const result = signal(), from = [...signals];
		for (const s of from) if (!(s instanceof AbortSignal)) throw new TypeError('want AbortSignals');
		const done = from.find((s) => s.#aborted);
		if (done !== undefined) { abort(result, done.#reason); return result; }
		for (const s of from) s.#dependent.push(result);
		return result;
	}
	get aborted() { return this.#aborted; }
	get reason() { return this.#reason; }
	throwIfAborted() { if (this.#aborted) throw this.#reason; }
	get onabort() { return this.#handler; }
	set onabort(f) {
		if (this.#handler === null) this.addEventListener('abort', (e) => this.#handler?.call(this, e));
		this.#handler = typeof f === 'function' ? f : null;
	}
}
const signal = () => { make = true; try { return new AbortSignal(); } finally { make = false; } };
class AbortController {
	#signal = signal();
	get signal() { return this.#signal; }
	abort(reason = undefined) { abort(this.#signal, reason); }
}
tag({ Event, CustomEvent, EventTarget, AbortSignal, AbortController });
return { Event, CustomEvent, EventTarget, AbortSignal, AbortController };
