// Streams, by the Streams Standard of the WHATWG. Every public object has a record, on which the algorithms work.
const { tag, usv } = lib;
const defer = () => {
	const d = { pending: true };
	d.promise = new Promise((resolve, reject) => {
		d.resolve = (value) => { d.pending = false; resolve(value); };
		d.reject = (reason) => { d.pending = false; reject(reason); };
	});
	return d;
};
const settled = (value) => { const d = defer(); d.resolve(value); return d; };
const failed = (reason) => { const d = defer(); quiet(d.promise); d.reject(reason); return d; };
// refused makes the promise that a reader or writer shows under a name a rejected one, in its place if it is settled.
const refused = (owner, name, reason) => {
	quiet(owner[name].promise);
	if (owner[name].pending) owner[name].reject(reason); else owner[name] = failed(reason);
};
const quiet = (promise) => { promise.catch(() => {}); return promise; }; // nobody has to look at its rejection
const attempt = (f, ...args) => new Promise((resolve) => resolve(f(...args)));
const nothing = () => {};

// method is a function of an underlying source, sink or transformer.
const method = (object, name) => {
	const f = object[name];
	if (f === undefined) return undefined;
	if (typeof f !== 'function') throw new TypeError(`${name} is no function`);
	return (...args) => f.apply(object, args);
};
const strategyOf = (strategy, hwm) => {
	const size = strategy?.size, mark = strategy?.highWaterMark;
	if (size !== undefined && typeof size !== 'function') throw new TypeError('size is no function');
	if (mark !== undefined) hwm = Number(mark);
	if (!(hwm >= 0)) throw new RangeError('highWaterMark is not negative');
	return { hwm, sizeOf: size === undefined ? () => 1 : (chunk) => size(chunk) };
};
const put = (c, value, size) => {
	size = Number(size);
	if (!(size >= 0 && size < Infinity)) throw new RangeError('the size of a chunk is a number, not negative');
	c.queue.push({ value, size });
	c.size += size;
};
const take = (c) => {
	const { value, size } = c.queue.shift();
	c.size = c.queue.length === 0 ? 0 : Math.max(0, c.size - size);
	return value;
};
const empty = (c) => { c.queue = []; c.size = 0; };

// --- readable streams --------------------------------------------------------------------------------------------
const readable = (start, pull, cancel, { hwm, sizeOf }) => {
	const r = { state: 'readable', stored: undefined, reader: null, disturbed: false };
	const c = { r, queue: [], size: 0, hwm, sizeOf, pull, cancel, started: false, pulling: false, again: false, closing: false };
	r.c = c;
	c.controller = newController(c);
	const began = start(c.controller);
	Promise.resolve(began).then(() => { c.started = true; pullMore(c); }, (e) => errorReadable(c, e));
	return r;
};
const roomIn = (c) => c.r.state === 'errored' ? null : c.r.state === 'closed' ? 0 : c.hwm - c.size;
const open = (c) => c.r.state === 'readable' && !c.closing;
const wantsMore = (c) => open(c) && c.started && (c.r.reader !== null && c.r.reader.requests.length > 0 || roomIn(c) > 0);
const pullMore = (c) => {
	if (!wantsMore(c)) return;
	if (c.pulling) { c.again = true; return; }
	c.pulling = true;
	attempt(c.pull, c.controller).then(() => {
		c.pulling = false;
		if (c.again) { c.again = false; pullMore(c); }
	}, (e) => errorReadable(c, e));
};
const forget = (c) => { c.pull = c.cancel = nothing; };
const closeReadable = (r) => {
	r.state = 'closed';
	if (r.reader === null) return;
	const { requests, closed } = r.reader;
	r.reader.requests = [];
	closed.resolve();
	for (const q of requests) q.resolve({ value: undefined, done: true });
};
const errorReadable = (c, e) => {
	const { r } = c;
	if (r.state !== 'readable') return;
	empty(c);
	forget(c);
	r.state = 'errored';
	r.stored = e;
	if (r.reader === null) return;
	const { requests, closed } = r.reader;
	r.reader.requests = [];
	quiet(closed.promise);
	closed.reject(e);
	for (const q of requests) q.reject(e);
};
const finish = (c) => {
	c.closing = true;
	if (c.queue.length === 0) { forget(c); closeReadable(c.r); }
};
const enqueue = (c, chunk) => {
	const { reader } = c.r;
	if (reader !== null && reader.requests.length > 0) reader.requests.shift().resolve({ value: chunk, done: false });
	else {
		try { put(c, chunk, c.sizeOf(chunk)); } catch (e) { errorReadable(c, e); throw e; }
	}
	pullMore(c);
};
const cancelReadable = (r, reason) => {
	r.disturbed = true;
	if (r.state === 'closed') return Promise.resolve();
	if (r.state === 'errored') return Promise.reject(r.stored);
	closeReadable(r);
	const { cancel } = r.c;
	empty(r.c);
	const done = attempt(cancel, reason);
	forget(r.c);
	return done.then(nothing);
};
const lock = (r) => {
	if (r.reader !== null) throw new TypeError('the stream is locked to a reader');
	const reader = { r, requests: [], closed: r.state === 'readable' ? defer() : r.state === 'closed' ? settled() : failed(r.stored) };
	quiet(reader.closed.promise);
	r.reader = reader;
	return reader;
};
const unlock = (reader) => {
	const { r, requests } = reader, e = new TypeError('the reader was released');
	if (r === null) return;
	refused(reader, 'closed', e);
	r.reader = reader.r = null;
	reader.requests = [];
	for (const q of requests) q.reject(e);
};
const read = (reader) => {
	const { r } = reader;
	if (r === null) return Promise.reject(new TypeError('the reader was released'));
	r.disturbed = true;
	if (r.state === 'closed') return Promise.resolve({ value: undefined, done: true });
	if (r.state === 'errored') return Promise.reject(r.stored);
	const { c } = r;
	if (c.queue.length > 0) {
		const value = take(c);
		if (c.closing && c.queue.length === 0) { forget(c); closeReadable(r); } else pullMore(c);
		return Promise.resolve({ value, done: false });
	}
	const q = defer();
	reader.requests.push(q);
	pullMore(c);
	return q.promise;
};
// unread puts the rest of a chunk back. If the chunk was the last one, the stream closes again behind the rest.
const unread = (r, rest) => {
	r.c.queue.unshift({ value: rest, size: 0 });
	if (r.state === 'closed' && r.c.closing) r.state = 'readable';
};
const tee = (r) => {
	const reader = lock(r), branches = [], cancelled = [], reasons = [], all = defer();
	let reading = false, again = false;
	const pull = () => {
		if (reading) { again = true; return; }
		reading = true;
		read(reader).then(({ value, done }) => {
			reading = false;
			if (done) {
				for (const i of [0, 1]) if (!cancelled[i]) finish(branches[i].c);
				if (!cancelled[0] || !cancelled[1]) all.resolve();
				return;
			}
			for (const i of [0, 1]) if (!cancelled[i]) enqueue(branches[i].c, value);
			if (again) { again = false; pull(); }
		}, () => { reading = false; });
	};
	const cancel = (i) => (reason) => {
		cancelled[i] = true;
		reasons[i] = reason;
		if (cancelled[1 - i]) all.resolve(cancelReadable(r, reasons));
		return all.promise;
	};
	for (const i of [0, 1]) branches.push(readable(nothing, pull, cancel(i), strategyOf(undefined, 1)));
	for (const b of branches) b.c.bytes = r.c.bytes;
	reader.closed.promise.catch((e) => {
		for (const b of branches) errorReadable(b.c, e);
		if (!cancelled[0] || !cancelled[1]) all.resolve();
	});
	return branches;
};

let make = null; // the record for an object that is made in here
const wrap = (Class, record) => { make = record; try { return new Class(); } finally { make = null; } };
const illegal = () => new TypeError('Illegal constructor');

class ReadableStreamDefaultController {
	#c = make;
	constructor() { if (make === null) throw illegal(); }
	get desiredSize() { return roomIn(this.#c); }
	close() {
		if (!open(this.#c)) throw new TypeError('the stream is closed or has failed');
		finish(this.#c);
	}
	enqueue(chunk = undefined) {
		if (!open(this.#c)) throw new TypeError('the stream is closed or has failed');
		if (this.#c.bytes && !ArrayBuffer.isView(chunk)) throw new TypeError('a stream of bytes takes views of ArrayBuffers');
		enqueue(this.#c, chunk);
	}
	error(e = undefined) { errorReadable(this.#c, e); }
}
const newController = (c) => wrap(ReadableStreamDefaultController, c);

let recordOf;
class ReadableStream {
	#r;
	static { recordOf = (s) => s.#r; }
	constructor(source = {}, strategy = {}) {
		if (make !== null) { this.#r = make; return; }
		if (source === null) throw new TypeError('the source is no object');
		const pull = method(source, 'pull'), cancel = method(source, 'cancel'), start = method(source, 'start');
		const bytes = source.type !== undefined;
		if (bytes && `${source.type}` !== 'bytes') throw new TypeError('a type is bytes or nothing');
		this.#r = readable(start ?? nothing, pull ?? nothing, cancel ?? nothing, strategyOf(strategy, bytes ? 0 : 1));
		this.#r.c.bytes = bytes;
	}
	static from(items) {
		const own = items?.[Symbol.asyncIterator] ?? items?.[Symbol.iterator];
		if (typeof own !== 'function') throw new TypeError('want something to iterate over');
		const it = own.call(items);
		return wrap(ReadableStream, readable(nothing, async (controller) => {
			const { value, done } = await it.next();
			if (done) controller.close(); else controller.enqueue(await value);
		}, async (reason) => { await it.return?.(reason); }, strategyOf(undefined, 0)));
	}
	get locked() { return this.#r.reader !== null; }
	async cancel(reason = undefined) {
		if (this.locked) throw new TypeError('the stream is locked to a reader');
		return cancelReadable(this.#r, reason);
	}
	getReader(options = {}) {
		if (lib.isWorker && options?.mode === 'byob') return new (lib.part('workerstream').ReadableStreamBYOBReader)(this);
		if (options?.mode !== undefined) throw new TypeError('readers that bring their own buffer are not there: leave mode out');
		return new ReadableStreamDefaultReader(this);
	}
	tee() { return tee(this.#r).map((r) => wrap(ReadableStream, r)); }
	pipeThrough(transform, options = {}) {
		const { readable: out, writable: into } = transform;
		if (!(out instanceof ReadableStream) || !(into instanceof WritableStream)) throw new TypeError('want a readable and a writable');
		if (this.locked || into.locked) throw new TypeError('a stream is locked');
		quiet(pipe(this.#r, writableOf(into), options));
		return out;
	}
	async pipeTo(destination, options = {}) {
		if (!(destination instanceof WritableStream)) throw new TypeError('want a WritableStream');
		if (this.locked || destination.locked) throw new TypeError('a stream is locked');
		return pipe(this.#r, writableOf(destination), options);
	}
	values(options = {}) {
		const reader = lock(this.#r), keep = !!options?.preventCancel;
		let last = null, over = false; // the last of the calls under way
		const next = async () => {
			if (over) return { value: undefined, done: true };
			try {
				const result = await read(reader);
				if (result.done) { over = true; unlock(reader); }
				return result;
			} catch (e) { over = true; unlock(reader); throw e; }
		};
		const leave = async (value) => {
			if (!over) {
				over = true;
				const done = keep ? undefined : cancelReadable(reader.r, value);
				unlock(reader);
				await done;
			}
			return { value, done: true };
		};
		const queue = (f) => {
			const p = last === null ? f() : last.then(f, f), done = () => { if (last === p) last = null; };
			last = p;
			p.then(done, done);
			return p;
		};
		return { __proto__: asyncIterator, next: () => queue(next), return: (value) => queue(() => leave(value)) };
	}
}
const asyncIterator = Object.getPrototypeOf(Object.getPrototypeOf(async function* () {}).prototype);
Object.defineProperty(ReadableStream.prototype, Symbol.asyncIterator, { value: ReadableStream.prototype.values, writable: true, configurable: true });

class ReadableStreamDefaultReader {
	#reader;
	constructor(stream) {
		if (!(stream instanceof ReadableStream)) throw new TypeError('want a ReadableStream');
		this.#reader = lock(recordOf(stream));
	}
	get closed() { return this.#reader.closed.promise; }
	async cancel(reason = undefined) {
		if (this.#reader.r === null) throw new TypeError('the reader was released');
		return cancelReadable(this.#reader.r, reason);
	}
	read() { return read(this.#reader); }
	releaseLock() { unlock(this.#reader); }
}

// --- writable streams --------------------------------------------------------------------------------------------
const CLOSE = {}; // stands in the queue for the end
const writable = (start, write, close, abort, { hwm, sizeOf }) => {
	const w = { state: 'writable', stored: undefined, writer: null, requests: [], writing: null, close: null, closing: null, abort: null, full: false };
	const c = { w, queue: [], size: 0, hwm, sizeOf, write, close, abort, started: false, signal: null };
	w.c = c;
	c.controller = wrap(WritableStreamDefaultController, c);
	w.full = c.hwm <= 0;
	const began = start(c.controller);
	Promise.resolve(began).then(() => { c.started = true; advance(c); }, (e) => { c.started = true; refuse(w, e); });
	return w;
};
const ending = (w) => w.close !== null || w.closing !== null;
const setFull = (w, full) => {
	if (w.writer !== null && full !== w.full) {
		if (full) w.writer.ready = defer(); else w.writer.ready.resolve();
	}
	w.full = full;
};
const startErroring = (w, e) => {
	w.state = 'erroring';
	w.stored = e;
	if (w.writer !== null) refused(w.writer, 'ready', e);
	if (w.writing === null && w.closing === null && w.c.started) finishErroring(w);
};
const rejectClosed = (w) => {
	if (w.close !== null) { w.close.reject(w.stored); w.close = null; }
	if (w.writer !== null) refused(w.writer, 'closed', w.stored);
};
const finishErroring = (w) => {
	w.state = 'errored';
	empty(w.c);
	const { requests, abort } = w;
	w.requests = [];
	for (const q of requests) q.reject(w.stored);
	w.abort = null;
	if (abort === null) { rejectClosed(w); return; }
	if (abort.late) { abort.done.reject(w.stored); rejectClosed(w); return; }
	const f = w.c.abort;
	attempt(f, abort.reason).then(() => { abort.done.resolve(); rejectClosed(w); }, (e) => { abort.done.reject(e); rejectClosed(w); });
	w.c.write = w.c.close = w.c.abort = nothing;
};
const refuse = (w, e) => { if (w.state === 'writable') startErroring(w, e); else finishErroring(w); };
const updateFull = (w) => { if (!ending(w) && w.state === 'writable') setFull(w, w.c.hwm - w.c.size <= 0); };
const advance = (c) => {
	const { w } = c;
	if (!c.started || w.writing !== null) return;
	if (w.state === 'erroring') { finishErroring(w); return; }
	if (c.queue.length === 0) return;
	if (c.queue[0].value === CLOSE) {
		w.closing = w.close;
		w.close = null;
		take(c);
		const f = c.close;
		attempt(f).then(() => {
			w.closing.resolve();
			w.closing = null;
			if (w.state === 'erroring') { w.stored = undefined; w.abort?.done.resolve(); w.abort = null; }
			w.state = 'closed';
			w.writer?.closed.resolve();
		}, (e) => {
			w.closing.reject(e);
			w.closing = null;
			w.abort?.done.reject(e);
			w.abort = null;
			refuse(w, e);
		});
		c.write = c.close = c.abort = nothing;
		return;
	}
	w.writing = w.requests.shift();
	attempt(c.write, c.queue[0].value, c.controller).then(() => {
		w.writing.resolve();
		w.writing = null;
		const { state } = w;
		take(c);
		if (state === 'writable') updateFull(w);
		advance(c);
	}, (e) => {
		w.writing.reject(e);
		w.writing = null;
		refuse(w, e);
	});
};
const abortWritable = (w, reason) => {
	if (w.state === 'closed' || w.state === 'errored') return Promise.resolve();
	w.c.signal?.abort(reason);
	if (w.state === 'closed' || w.state === 'errored') return Promise.resolve();
	if (w.abort !== null) return w.abort.done.promise;
	const late = w.state === 'erroring', done = defer();
	w.abort = { done, reason: late ? undefined : reason, late };
	if (!late) startErroring(w, reason);
	return done.promise;
};
const closeWritable = (w) => {
	if (w.state === 'closed' || w.state === 'errored' || ending(w)) return Promise.reject(new TypeError('the stream is closed, or has failed'));
	const done = w.close = defer();
	if (w.writer !== null && w.full && w.state === 'writable') w.writer.ready.resolve();
	w.c.queue.push({ value: CLOSE, size: 0 });
	advance(w.c);
	return done.promise;
};
const lockWriter = (w) => {
	if (w.writer !== null) throw new TypeError('the stream is locked to a writer');
	const writer = { w, ready: settled(), closed: defer() };
	if (w.state === 'writable' && !ending(w) && w.full) writer.ready = defer();
	if (w.state === 'erroring' || w.state === 'errored') writer.ready = failed(w.stored);
	if (w.state === 'errored') writer.closed = failed(w.stored);
	if (w.state === 'closed') writer.closed = settled();
	quiet(writer.closed.promise);
	w.writer = writer;
	return writer;
};
const unlockWriter = (writer) => {
	const { w } = writer;
	if (w === null) return;
	const e = new TypeError('the writer was released');
	refused(writer, 'ready', e);
	refused(writer, 'closed', e);
	w.writer = writer.w = null;
};
const write = (writer, chunk) => {
	const { w } = writer;
	if (w === null) return Promise.reject(new TypeError('the writer was released'));
	if (w.c.convert !== undefined) try { chunk = w.c.convert(chunk); } catch (e) { return Promise.reject(e); } // see workerstream.js
	let size = 1;
	try { size = w.c.sizeOf(chunk); } catch (e) { if (w.state === 'writable') startErroring(w, e); }
	if (writer.w !== w) return Promise.reject(new TypeError('the writer was released'));
	if (w.state === 'errored') return Promise.reject(w.stored);
	if (ending(w) || w.state === 'closed') return Promise.reject(new TypeError('the stream is closed'));
	if (w.state === 'erroring') return Promise.reject(w.stored);
	const q = defer();
	w.requests.push(q);
	try { put(w.c, chunk, size); } catch (e) { if (w.state === 'writable') startErroring(w, e); return q.promise; }
	updateFull(w);
	advance(w.c);
	return q.promise;
};

class WritableStreamDefaultController {
	#c = make;
	constructor() { if (make === null) throw illegal(); }
	get signal() { return (this.#c.signal ??= new (lib.part('event').AbortController)()).signal; }
	error(e = undefined) { if (this.#c.w.state === 'writable') startErroring(this.#c.w, e); }
}
let writableOf;
class WritableStream {
	#w;
	static { writableOf = (s) => s.#w; }
	constructor(sink = {}, strategy = {}) {
		if (make !== null) { this.#w = make; return; }
		if (sink === null) throw new TypeError('the sink is no object');
		if (sink.type !== undefined) throw new RangeError('sinks have no type');
		const [start, write, close, abort] = ['start', 'write', 'close', 'abort'].map((name) => method(sink, name) ?? nothing);
		this.#w = writable(start, write, close, abort, strategyOf(strategy, 1));
	}
	get locked() { return this.#w.writer !== null; }
	async abort(reason = undefined) {
		if (this.locked) throw new TypeError('the stream is locked to a writer');
		return abortWritable(this.#w, reason);
	}
	async close() {
		if (this.locked) throw new TypeError('the stream is locked to a writer');
		return closeWritable(this.#w);
	}
	getWriter() { return new WritableStreamDefaultWriter(this); }
}
class WritableStreamDefaultWriter {
	#writer;
	constructor(stream) {
		if (!(stream instanceof WritableStream)) throw new TypeError('want a WritableStream');
		this.#writer = lockWriter(writableOf(stream));
	}
	#stream() {
		if (this.#writer.w === null) throw new TypeError('the writer was released');
		return this.#writer.w;
	}
	get closed() { return this.#writer.closed.promise; }
	get ready() { return this.#writer.ready.promise; }
	get desiredSize() {
		const w = this.#stream();
		return w.state === 'errored' || w.state === 'erroring' ? null : w.state === 'closed' ? 0 : w.c.hwm - w.c.size;
	}
	async abort(reason = undefined) { return abortWritable(this.#stream(), reason); }
	async close() { return closeWritable(this.#stream()); }
	write(chunk = undefined) { return write(this.#writer, chunk); }
	releaseLock() { unlockWriter(this.#writer); }
}

// pipe moves everything from one stream to another. What ends or fails on one side does so on the other, unless options say no.
const pipe = async (r, w, options) => {
	const signal = options?.signal, keepOpen = !!options?.preventClose, keepTarget = !!options?.preventAbort, keepSource = !!options?.preventCancel;
	const reader = lock(r), writer = lockWriter(w);
	r.disturbed = true;
	const stop = defer(); // an abort, a failure of the target, or its end
	quiet(stop.promise);
	const onAbort = () => stop.reject({ aborted: true, e: signal.reason });
	if (signal?.aborted) onAbort(); else signal?.addEventListener('abort', onAbort);
	writer.closed.promise.then(() => stop.reject({ target: true, e: new TypeError('the target is closed') }), (e) => stop.reject({ target: true, e }));
	let last = Promise.resolve();
	try {
		for (;;) {
			await Promise.race([stop.promise, writer.ready.promise.catch((e) => { throw { target: true, e }; })]);
			const { value, done } = await Promise.race([stop.promise, read(reader).catch((e) => { throw { source: true, e }; })]);
			if (done) break;
			last = quiet(write(writer, value));
		}
		await Promise.race([stop.promise, last]);
		if (!keepOpen) await closeWritable(w);
	} catch (why) {
		const { e } = Object(why) === why && (why.aborted || why.target || why.source) ? why : { e: why };
		const ends = [last.catch(nothing)];
		if (why?.source || why?.aborted) if (!keepTarget && w.state === 'writable') ends.push(abortWritable(w, e));
		if (why?.target || why?.aborted) if (!keepSource && r.state === 'readable') ends.push(cancelReadable(r, e));
		await Promise.all(ends);
		throw e;
	} finally {
		signal?.removeEventListener('abort', onAbort);
		unlockWriter(writer);
		unlock(reader);
	}
};

// --- transforms --------------------------------------------------------------------------------------------------
class TransformStreamDefaultController {
	#t = make;
	constructor() { if (make === null) throw illegal(); }
	get desiredSize() { return roomIn(this.#t.r.c); }
	enqueue(chunk = undefined) {
		const t = this.#t;
		if (!open(t.r.c)) throw new TypeError('the stream is closed or has failed');
		try { enqueue(t.r.c, chunk); } catch (e) { t.fail(e, false); throw t.r.stored; }
		if (!wantsMore(t.r.c) && !t.full) t.setFull(true);
	}
	error(e = undefined) { this.#t.fail(e, true); }
	terminate() {
		if (open(this.#t.r.c)) finish(this.#t.r.c);
		this.#t.fail(new TypeError('the stream was terminated'), false);
	}
}
class TransformStream {
	#readable; #writable;
	constructor(transformer = {}, writableStrategy = {}, readableStrategy = {}) {
		if (transformer === null) throw new TypeError('the transformer is no object');
		if (transformer.readableType !== undefined || transformer.writableType !== undefined) throw new RangeError('transformers have no types');
		const [start, flush, cancel] = ['start', 'flush', 'cancel'].map((name) => method(transformer, name) ?? nothing);
		const transform = method(transformer, 'transform') ?? ((chunk, controller) => controller.enqueue(chunk));
		const into = strategyOf(writableStrategy, 1), out = strategyOf(readableStrategy, 0), began = defer();
		const t = { full: true, change: defer(), ended: null };
		t.setFull = (full) => { t.change.resolve(); t.change = defer(); t.full = full; };
		t.fail = (e, both) => {
			if (both) errorReadable(t.r.c, e);
			if (t.w.state === 'writable') startErroring(t.w, e);
			if (t.full) t.setFull(false);
		};
		const once = (f) => t.ended ??= f(); // flush and cancel exclude each other
		t.w = writable(() => began.promise, async (chunk) => {
			if (t.full) {
				await t.change.promise;
				if (t.w.state === 'erroring') throw t.w.stored;
			}
			try { await transform(chunk, controller); } catch (e) { t.fail(e, true); throw e; }
		}, () => once(async () => {
			try { await flush(controller); } catch (e) { t.fail(e, true); throw e; }
			if (t.r.state === 'errored') throw t.r.stored;
			if (open(t.r.c)) finish(t.r.c);
		}), (reason) => once(async () => {
			try { await cancel(reason); } catch (e) { errorReadable(t.r.c, e); throw e; }
			if (t.r.state === 'errored') throw t.r.stored;
			errorReadable(t.r.c, reason);
		}), into);
		t.r = readable(() => began.promise, () => { t.setFull(false); return t.change.promise; }, (reason) => once(async () => {
			try { await cancel(reason); } catch (e) { t.fail(e, false); throw e; }
			if (t.w.state === 'errored') throw t.w.stored;
			t.fail(reason, false);
		}), out);
		const controller = wrap(TransformStreamDefaultController, t);
		this.#readable = wrap(ReadableStream, t.r);
		this.#writable = wrap(WritableStream, t.w);
		began.resolve(start(controller));
	}
	get readable() { return this.#readable; }
	get writable() { return this.#writable; }
}

class CountQueuingStrategy {
	#mark;
	constructor({ highWaterMark }) { this.#mark = Number(highWaterMark); }
	get highWaterMark() { return this.#mark; }
	get size() { return one; }
}
class ByteLengthQueuingStrategy {
	#mark;
	constructor({ highWaterMark }) { this.#mark = Number(highWaterMark); }
	get highWaterMark() { return this.#mark; }
	get size() { return byteLength; }
}
const one = { size: () => 1 }.size, byteLength = { size: (chunk) => chunk.byteLength }.size;

class TextEncoderStream extends TransformStream {
	constructor() {
		const encoder = new TextEncoder();
		let half = ''; // the first half of a code point whose second may come
		super({
			transform(chunk, controller) {
				const s = half + `${chunk}`, last = s.charCodeAt(s.length - 1);
				half = last >= 0xd800 && last < 0xdc00 ? s[s.length - 1] : '';
				const b = encoder.encode(half === '' ? s : s.slice(0, -1));
				if (b.length > 0) controller.enqueue(b);
			},
			flush(controller) { if (half !== '') controller.enqueue(encoder.encode(usv(half))); },
		});
	}
	get encoding() { return 'utf-8'; }
}
class TextDecoderStream extends TransformStream {
	#decoder;
	constructor(label = 'utf-8', options = {}) {
		const decoder = new TextDecoder(label, options);
		const give = (s, controller) => { if (s !== '') controller.enqueue(s); };
		super({
			transform(chunk, controller) { give(decoder.decode(chunk, { stream: true }), controller); },
			flush(controller) { give(decoder.decode(), controller); },
		});
		this.#decoder = decoder;
	}
	get encoding() { return this.#decoder.encoding; }
	get fatal() { return this.#decoder.fatal; }
	get ignoreBOM() { return this.#decoder.ignoreBOM; }
}
const classes = { ReadableStream, ReadableStreamDefaultReader, ReadableStreamDefaultController, WritableStream, WritableStreamDefaultWriter,
	WritableStreamDefaultController, TransformStream, TransformStreamDefaultController, CountQueuingStrategy, ByteLengthQueuingStrategy,
	TextEncoderStream, TextDecoderStream };
tag(classes);
// byteStream is the stream of a body or a Blob.
const byteStream = (pull, cancel) => {
	const r = readable(nothing, pull, cancel, strategyOf(undefined, 0));
	r.c.bytes = true;
	return wrap(ReadableStream, r);
};
// eachChunk gives a stream's chunks to f. If f throws, it cancels the stream without waiting: a branch of tee would wait for the other one.
const eachChunk = async (stream, f) => {
	try {
		for await (const chunk of stream.values({ preventCancel: true })) f(chunk);
	} catch (e) {
		stream.cancel().catch(nothing);
		throw e;
	}
};
return { ...classes, readable: byteStream, recordOf, writableOf, lock, unlock, read, unread, cancelReadable, eachChunk };
