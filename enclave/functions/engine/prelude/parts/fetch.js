// fetch, by the Fetch Standard of the WHATWG, as far as there is no page and no user: no origins, cookies, caches and modes.
const { call, dom, tag, usv, encode, decode, bytes, buffer, joined, withoutBOM, fromHex, outside, giveUp, FETCH, READ } = lib;
const { Fields } = lib.part('fields');

// --- headers -----------------------------------------------------------------------------------------------------
const badValue = /[\0\r\n]|[^\0-\xff]/;
// In a list of headers, a code point stands for one byte. Workers read and write these bytes as UTF-8.
const isUTF8 = (s) => lib.isWorker && /[^\0-\x7f]/.test(s), bytesOfCodes = (s) => Uint8Array.from(s, (c) => c.charCodeAt(0));
const toWire = (s) => isUTF8(s) ? Array.from(encode(s), (b) => String.fromCharCode(b)).join('') : s;
const fromWire = (s) => isUTF8(s) ? decode(bytesOfCodes(s), false) : s;
const notInToken = /[^!#$%&'*+\-.^_`|~0-9A-Za-z]/, isToken = (s) => s !== '' && notInToken.exec(s) === null; // builds no match for a valid name
const nameOf = (v) => {
	const s = typeof v === 'string' ? v : `${v}`;
	if (!isToken(s)) throw new TypeError(`${JSON.stringify(s)} is no name of a header`);
	return s.toLowerCase();
};
const valueOf = (v) => {
	let s = toWire(typeof v === 'string' ? v : `${v}`);
	if (s.trim() !== s) s = s.match(/[^\t\n\r ](?:.*[^\t\n\r ])?/s)?.[0] ?? ''; // trim itself removes more kinds of space
	if (badValue.test(s)) throw new TypeError('a value of a header has characters that do not belong there');
	return s;
};
let listOf, sortedOf, freeze;
class Headers {
	#list = new Fields(); #fixed = false; #view = null; // sorted, until something changes
	static {
		listOf = (h) => h.#list;
		sortedOf = (h) => h.#sorted();
		freeze = (h) => { h.#fixed = true; return h; };
	}
	constructor(init = undefined) {
		if (init === undefined) return;
		if (Object(init) !== init) throw new TypeError('headers are an object or a list of pairs');
		if (init instanceof Headers) { this.#list = new Fields(init.#list.pairs.map((f) => [f[0], f[1]])); return; }
		if (typeof init[Symbol.iterator] === 'function') {
			for (const pair of init) {
				const both = Object(pair) === pair ? [...pair] : [];
				if (both.length !== 2) throw new TypeError('a header is a pair of name and value');
				this.append(both[0], both[1]);
			}
			return;
		}
		for (const name of Reflect.ownKeys(init)) {
			if (Object.getOwnPropertyDescriptor(init, name)?.enumerable) this.append(name, init[name]);
		}
	}
	#change() {
		if (this.#fixed) throw new TypeError('the headers of this object do not change');
		this.#view = null;
	}
	append(name, value) { name = nameOf(name); value = valueOf(value); this.#change(); this.#list.append([name, value]); }
	delete(name) { name = nameOf(name); this.#change(); this.#list.delete(name); }
	get(name) {
		name = nameOf(name);
		const all = this.#list.named(name);
		return all.length === 0 ? null : fromWire(all.length === 1 ? all[0][1] : all.map((f) => f[1]).join(', '));
	}
	getSetCookie() { return this.#list.named('set-cookie').map((f) => fromWire(f[1])); }
	has(name) { name = nameOf(name); return this.#list.named(name).length > 0; }
	set(name, value) {
		name = nameOf(name);
		value = valueOf(value);
		this.#change();
		this.#list.set([name, value]);
	}
	#sorted() {
		if (this.#view !== null) return this.#view;
		const all = new Map();
		for (const [name, value] of this.#list.pairs) {
			if (all.has(name)) all.get(name).push(value); else all.set(name, [value]);
		}
		return this.#view = [...all.keys()].sort().flatMap((name) => {
			const values = all.get(name);
			return name === 'set-cookie' ? values.map((value) => [name, value]) : [[name, values.join(', ')]];
		});
	}
	forEach(f, self) { for (const [name, value] of this) f.call(self, value, name, this); }
	* entries() {
		const atStart = lib.isWorker ? this.#sorted() : null; // so a worker's loop can delete headers
		for (let i = 0, all; i < (all = atStart ?? this.#sorted()).length; i++) yield [all[i][0], fromWire(all[i][1])];
	}
	* keys() { for (const [name] of this.entries()) yield name; }
	* values() { for (const [, value] of this.entries()) yield value; }
}
Object.defineProperty(Headers.prototype, Symbol.iterator, { value: Headers.prototype.entries, writable: true, configurable: true });

// --- bodies ------------------------------------------------------------------------------------------------------
// A body has bytes, a source that reads the next piece from outside, or a stream, which the other two become when somebody asks
// for it. The parts of the prelude for streams and forms are built for those only who use them.
const is = (part, name, v) => lib.built(part) && v instanceof lib.part(part)[name];
const extract = (v) => {
	if (v === null || v === undefined) return { body: null, type: null };
	if (typeof v === 'object') {
		if (is('stream', 'ReadableStream', v)) {
			const s = lib.part('stream');
			if (v.locked || s.recordOf(v).disturbed) throw new TypeError('the stream is locked or was read from');
			return { body: { stream: v }, type: null };
		}
		if (v instanceof ArrayBuffer || ArrayBuffer.isView(v)) return { body: { data: bytes(v).slice() }, type: null };
		if (is('url', 'URLSearchParams', v)) return { body: { data: encode(`${v}`) }, type: 'application/x-www-form-urlencoded;charset=UTF-8' };
		if (is('form', 'Blob', v)) return { body: { data: lib.part('form').bytesOf(v) }, type: v.type || null };
		if (is('form', 'FormData', v)) {
			const { boundary, body } = lib.part('form').write(v);
			return { body: { data: body }, type: `multipart/form-data; boundary=${boundary}` };
		}
		if (lib.isWorker && (v[Symbol.asyncIterator] ?? v[Symbol.iterator]) !== undefined && v.toString === Object.prototype.toString) {
			return extract(lib.part('stream').ReadableStream.from(v));
		}
	}
	return { body: { data: encode(usv(v)) }, type: 'text/plain;charset=UTF-8' };
};
const used = (b) => b !== null && (!!b.used || b.stream !== undefined && lib.part('stream').recordOf(b.stream).disturbed);
const locked = (b) => b !== null && b.stream !== undefined && b.stream.locked;
const streamOf = (b) => {
	if (b.stream !== undefined) return b.stream;
	const { data, next, stop } = b, { readable, cancelReadable, lock, recordOf } = lib.part('stream');
	b.stream = readable(async (controller) => {
		const piece = data ?? await next();
		if (piece !== undefined && piece.length > 0) controller.enqueue(piece);
		if (piece === undefined || data !== undefined) controller.close();
	}, () => stop?.());
	b.data = b.next = undefined;
	if (b.used) cancelReadable(lock(recordOf(b.stream)).r).catch(() => {}); // a read body must not look empty
	return b.stream;
};
// pieceOf gives the bytes of a chunk. Workers can write any kind of bytes, and text too if the body is sent.
const pieceOf = (chunk, isSent) => {
	if (chunk instanceof Uint8Array) return chunk;
	if (!lib.isWorker) throw new TypeError('a body has chunks of Uint8Array only');
	return isSent && typeof chunk === 'string' ? encode(chunk) : bytes(chunk, 'a body has chunks of bytes only');
};
// consume gives all bytes of a body, once.
const consume = async (b, isSent = false) => {
	if (b === null) return new Uint8Array(0);
	if (used(b) || locked(b)) throw new TypeError('the body was read already');
	if (b.stream === undefined) {
		b.used = true;
		if (b.data !== undefined) return b.data;
		const pieces = [];
		for (let piece; (piece = await b.next()) !== undefined;) pieces.push(piece);
		return pieces.length === 1 ? pieces[0] : joined(pieces);
	}
	const s = lib.part('stream'), reader = s.lock(s.recordOf(b.stream)), pieces = [];
	for (;;) {
		const { value, done } = await s.read(reader);
		if (done) return joined(pieces);
		try { pieces.push(pieceOf(value, isSent)); } catch (e) {
			s.cancelReadable(reader.r, e).catch(() => {});
			throw e;
		}
	}
};
const copy = (owner, b) => {
	if (used(b) || locked(b)) throw new TypeError('the body was read already');
	if (b === null || b.data !== undefined) return b === null ? null : { data: b.data.slice() };
	const [one, other] = streamOf(b).tee();
	b.stream = one;
	return { stream: other };
};
// mediaTypeOf gives the usual form of a content type, or '' if it is none.
const mediaTypeOf = (text) => /^[^\s/;]+\/[^\s/;]+\s*(;|$)/.test(text) ? text.replace(/^[^;]*|;[^;="]*=/g, (s) => s.replace(/\s/g, '').toLowerCase()) : '';
const bodies = new WeakMap(); // Request and Response → body
const withBody = (Class) => {
	const members = {
		get body() { const b = bodies.get(this); return b === null ? null : streamOf(b); },
		get bodyUsed() { return used(bodies.get(this)); },
		async arrayBuffer() { const b = await consume(bodies.get(this)); return buffer(b.length === b.buffer.byteLength ? b : b.slice()); },
		async bytes() { return consume(bodies.get(this)); },
		async text() { return withoutBOM(decode(await consume(bodies.get(this)), false)); },
		async json() { return JSON.parse(await this.text()); },
		async blob() {
			const data = await consume(bodies.get(this)), type = this.headers.get('content-type') ?? '', { Blob, withType } = lib.part('form');
			return lib.isWorker ? withType(new Blob([data]), mediaTypeOf(type)) : new Blob([data], { type });
		},
		async formData() {
			const type = this.headers.get('content-type') ?? '', form = lib.part('form');
			const boundary = type.match(/^multipart\/form-data\s*;.*?\bboundary=(?:"([^"]+)"|([^\s;]+))/i);
			if (boundary) return form.read(await consume(bodies.get(this)), boundary[1] ?? boundary[2]);
			if (!/^application\/x-www-form-urlencoded\s*(;|$)/i.test(type)) throw new TypeError('the content type is none of a form');
			const out = new form.FormData();
			for (const [name, value] of new (lib.part('url').URLSearchParams)(`?${await this.text()}`)) out.append(name, value);
			return out;
		},
	};
	for (const name of Object.keys(members)) {
		Object.defineProperty(Class.prototype, name, { ...Object.getOwnPropertyDescriptor(members, name), enumerable: true });
	}
};

// --- requests ----------------------------------------------------------------------------------------------------
const methodOf = (v) => {
	const s = `${v}`, up = s.toUpperCase();
	if (!isToken(s)) throw new TypeError(`${JSON.stringify(s)} is no method`);
	if (lib.isWorker && up !== 'CONNECT') return up; // the host still refuses to send TRACE
	if (up === 'CONNECT' || up === 'TRACE' || up === 'TRACK') throw new TypeError(`the method ${up} is not possible`);
	return ['DELETE', 'GET', 'HEAD', 'OPTIONS', 'POST', 'PUT'].includes(up) ? up : s;
};
const choice = (name, v, all) => {
	if (v === undefined) return all[0];
	if (!all.includes(`${v}`)) throw new TypeError(`${name} is one of ${all.join(', ')}`);
	return `${v}`;
};
let sent;
class Request {
	#url; #method = 'GET'; #headers; #redirect; #signal = null; #cache; #credentials; #mode;
	constructor(input, init = {}) {
		if (arguments.length === 0) throw new TypeError('want a URL or a Request');
		const from = input instanceof Request ? input : null;
		init ??= {};
		if (from === null) {
			const u = new (lib.part('url').URL)(input);
			if (!lib.isWorker && (u.username !== '' || u.password !== '')) throw new TypeError('a URL to fetch has no user name and no password: use a header');
			this.#url = u.href;
		} else this.#url = from.#url;
		this.#method = init.method !== undefined ? methodOf(init.method) : from?.#method ?? 'GET';
		this.#redirect = choice('redirect', init.redirect ?? from?.#redirect, ['follow', 'error', 'manual']);
		this.#cache = choice('cache', init.cache ?? from?.#cache, ['default', 'no-store', 'reload', 'no-cache', 'force-cache', 'only-if-cached']);
		this.#credentials = choice('credentials', init.credentials ?? from?.#credentials, ['same-origin', 'omit', 'include']);
		this.#mode = choice('mode', lib.isWorker && init.mode === 'navigate' ? undefined : init.mode ?? from?.#mode, ['cors', 'no-cors', 'same-origin']);
		const signal = init.signal !== undefined ? init.signal : from?.#signal;
		if (signal !== null && signal !== undefined) {
			if (!is('event', 'AbortSignal', signal)) throw new TypeError('signal is no AbortSignal');
			this.#signal = signal;
		}
		this.#headers = new Headers(init.headers ?? from?.#headers);
		let body = null;
		if (init.body !== undefined && init.body !== null) {
			if (this.#method === 'GET' || this.#method === 'HEAD') throw new TypeError(`a request with the method ${this.#method} has no body`);
			const made = extract(init.body);
			if (made.body.stream !== undefined && init.duplex !== 'half' && !lib.isWorker) throw new TypeError("a request whose body is a stream needs duplex: 'half'");
			if (made.type !== null && !this.#headers.has('content-type')) this.#headers.append('content-type', made.type);
			body = made.body;
		} else if (from !== null && bodies.get(from) !== null && !(lib.isWorker && init.body === null)) {
			const b = bodies.get(from);
			if (used(b) || locked(b)) throw new TypeError('the body was read already');
			body = { ...b };
			b.used = true;
		}
		bodies.set(this, body);
	}
	get method() { return this.#method; }
	get url() { return this.#url; }
	get headers() { return this.#headers; }
	get redirect() { return this.#redirect; }
	get signal() { return this.#signal ??= new (lib.part('event').AbortController)().signal; }
	get cache() { return this.#cache; }
	get credentials() { return this.#credentials; }
	get mode() { return this.#mode; }
	get destination() { return ''; }
	get referrer() { return 'about:client'; }
	get referrerPolicy() { return ''; }
	get integrity() { return ''; }
	get keepalive() { return false; }
	get duplex() { return 'half'; }
	clone() {
		const body = copy(this, bodies.get(this)), r = new Request(this.#url, { method: this.#method, headers: this.#headers, redirect: this.#redirect,
			signal: this.#signal, cache: this.#cache, credentials: this.#credentials, mode: this.#mode });
		bodies.set(r, body);
		return r;
	}
	static { sent = (r) => ({ url: r.#url, method: r.#method, header: listOf(r.#headers).pairs, redirect: r.#redirect, signal: r.#signal }); }
}

// --- responses ---------------------------------------------------------------------------------------------------
let answer, isEncoded;
class Response {
	#status; #text; #headers; #url = ''; #redirected = false; #type = 'default'; #isEncoded;
	static {
		isEncoded = (r) => r.#isEncoded; // the worker has compressed the body itself
		answer = (head, body) => {
			const r = new Response();
			r.#status = head.status;
			r.#text = fromWire(head.statusText);
			r.#url = head.url;
			r.#redirected = head.redirected;
			r.#type = head.type;
			r.#headers = new Headers();
			for (const f of head.header ?? []) listOf(r.#headers).append(f);
			freeze(r.#headers);
			bodies.set(r, body);
			return r;
		};
	}
	constructor(body = null, init = {}) {
		const status = init?.status === undefined ? 200 : Math.trunc(init.status);
		if (!(status >= 200 && status <= 599)) throw new RangeError('a status is 200 to 599');
		const text = init?.statusText === undefined ? '' : `${init.statusText}`;
		if (/[^\t -~\x80-\xff]/.test(toWire(text))) throw new TypeError('a status text has characters that do not belong there');
		this.#status = status;
		this.#text = text;
		this.#headers = new Headers(init?.headers);
		this.#isEncoded = init instanceof Response ? init.#isEncoded : init?.encodeBody === 'manual';
		let made = extract(body);
		if (made.body !== null && [204, 205, 304].includes(status)) {
			if (!lib.isWorker || made.body.data?.length !== 0) throw new TypeError(`a response with status ${status} has no body`);
			made = extract(null);
		}
		if (made.type !== null && !this.#headers.has('content-type')) this.#headers.append('content-type', made.type);
		bodies.set(this, made.body);
	}
	static error() { return answer({ status: 0, statusText: '', url: '', redirected: false, type: 'error', header: [] }, null); }
	static redirect(url, status = 302) {
		const to = new (lib.part('url').URL)(url).href;
		if (lib.isWorker) status = Number(status);
		if (![301, 302, 303, 307, 308].includes(status)) throw new RangeError(`${status} is no redirect`);
		return answer({ status, statusText: '', url: '', redirected: false, type: 'default', header: [['location', to]] }, null);
	}
	static json(data, init = {}) {
		const text = JSON.stringify(data);
		if (text === undefined && !lib.isWorker) throw new TypeError('the value has no JSON');
		const r = new Response(`${text}`, init);
		if (!new Headers(init?.headers).has('content-type')) r.#headers.set('content-type', 'application/json');
		return r;
	}
	get status() { return this.#status; }
	get ok() { return this.#status >= 200 && this.#status <= 299; }
	get statusText() { return this.#text; }
	get headers() { return this.#headers; }
	get url() { return this.#url; }
	get redirected() { return this.#redirected; }
	get type() { return this.#type; }
	clone() {
		const body = copy(this, bodies.get(this)), r = new Response();
		r.#status = this.#status;
		r.#text = this.#text;
		r.#url = this.#url;
		r.#redirected = this.#redirected;
		r.#type = this.#type;
		r.#headers = new Headers(this.#headers);
		bodies.set(r, body);
		return r;
	}
}
withBody(Request);
withBody(Response);
tag({ Headers, Request, Response });

// --- fetch -------------------------------------------------------------------------------------------------------
// begin lets the host do something and gives the result; a signal gives it up.
const begin = (signal, stop, op, a, b) => new Promise((resolve, reject) => {
	const abort = () => { stop(id); reject(signal.reason); };
	const id = outside((result, failure) => {
		signal?.removeEventListener('abort', abort);
		if (failure !== undefined) { reject(failure); return; }
		if (typeof result === 'string') {
			result = JSON.parse(result);
			if (result.reason !== undefined) { reject(new TypeError(`fetch failed: ${result.reason}`)); return; }
			result.id = id;
		}
		resolve(result);
	}, op, a, b);
	signal?.addEventListener('abort', abort);
});
const responseOfDataURL = (url) => {
	const [, type, base64, text] = url.match(/^data:([^,]*?)(;\s*base64)?,(.*)$/i) ?? [];
	if (text === undefined) throw new TypeError('a data URL has a comma before its data');
	const data = base64 ? bytesOfCodes(atob(decode(fromHex(text), false))) : fromHex(text);
	return new Response(data, { statusText: 'OK', headers: { 'content-type': mediaTypeOf(type) || 'text/plain;charset=US-ASCII' } });
};
const fetch = async (input, init = {}) => {
	const request = new Request(input, init), { url, method, header, redirect, signal } = sent(request);
	signal?.throwIfAborted();
	const body = bodies.get(request) === null ? undefined : await consume(bodies.get(request), true);
	signal?.throwIfAborted();
	const at = url.indexOf('#'), to = at < 0 ? url : url.slice(0, at);
	if (lib.isWorker && to.startsWith('data:')) return responseOfDataURL(to);
	// Only a worker's URL can have a user and a password. workerd does not send them.
	const asked = JSON.stringify({ method, url: to.includes('@') ? to.replace(/^(https?:\/\/)[^/]*@/, '$1') : to, redirect, header });
	const head = await begin(signal, giveUp, FETCH, asked, body);
	const empty = !head.body || method === 'HEAD' || [204, 205, 304].includes(head.status);
	if (empty && head.body) call(lib.CANCEL, head.id);
	const stop = () => call(lib.CANCEL, head.id);
	const next = async () => {
		signal?.throwIfAborted();
		return begin(signal, (id) => { giveUp(id); stop(); }, READ, head.id);
	};
	return answer({ ...head, type: lib.isWorker ? 'default' : 'basic' }, empty ? null : { next, stop });
};
// streamIn gives the stream of a response, or null if its bytes are all there.
const streamIn = (response) => bodies.get(response)?.data === undefined ? response.body : null;
// appendRaw adds a header whose value is bytes.
const appendRaw = (headers, name, value) => {
	headers.append(name, value); // checks both
	const field = listOf(headers).pairs.at(-1);
	field[1] = fromWire(field[1]);
	if (badValue.test(field[1])) throw new TypeError('a header has a code point that is no byte');
};
const rawHeadersOf = (headers) => headers instanceof Headers ? sortedOf(headers) : [...headers];
const knownLengthOf = (response) => bodies.get(response)?.data?.length;
return { fetch, Headers, Request, Response, streamIn, pieceOf, toWire, appendRaw, rawHeadersOf, knownLengthOf, isEncoded };
