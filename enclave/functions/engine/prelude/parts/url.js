// URL and URLSearchParams. The host parses, changes and writes URLs (package weburl).
const { call, decode, fromHex, usv, tag, URL_PARSE, URL_SET } = lib;
const { Fields } = lib.part('fields');
const [HREF, ORIGIN, PROTOCOL, USERNAME, PASSWORD, HOST, HOSTNAME, PORT, PATHNAME, SEARCH, HASH] = Array(11).keys();

// application/x-www-form-urlencoded
const escapes = Object.entries({ '!': '%21', "'": '%27', '(': '%28', ')': '%29', '~': '%7E', '%20': '+' });
const read = (s) => {
	s = s.replaceAll('+', ' ');
	if (!s.includes('%')) return s;
	try { return decodeURIComponent(s); } catch { return decode(fromHex(s), false); }
};
const readAll = (s) => {
	const list = [];
	for (const pair of s.split('&')) {
		if (pair === '') continue;
		const at = pair.indexOf('=');
		list.push(at < 0 ? [read(pair), ''] : [read(pair.slice(0, at)), read(pair.slice(at + 1))]);
	}
	return new Fields(list);
};
const writeAll = (pairs) => {
	const text = pairs.map((pair) => encodeURIComponent(pair[0]) + '=' + encodeURIComponent(pair[1])).join('&');
	return escapes.reduce((s, escape) => s.replaceAll(escape[0], escape[1]), text);
};

let connect, refresh; // what URL does with the parameters that belong to it
class URLSearchParams {
	#list;
	#onChange = null;
	static {
		connect = (p, onChange) => { p.#onChange = onChange; };
		refresh = (p, search) => { p.#list = readAll(search.slice(1)); };
	}
	constructor(init = '') {
		if (typeof init === 'object' && init !== null || typeof init === 'function') {
			this.#list = new Fields();
			if (typeof init[Symbol.iterator] === 'function') {
				for (const pair of init) {
					const both = Object(pair) === pair ? [...pair] : [];
					if (both.length !== 2) throw new TypeError('URLSearchParams takes pairs of a name and a value');
					this.#list.append([usv(both[0]), usv(both[1])]);
				}
			} else {
				for (const name of Reflect.ownKeys(init)) {
					if (!Object.getOwnPropertyDescriptor(init, name)?.enumerable) continue;
					this.#list.set([usv(name), usv(init[name])]);
				}
			}
		} else {
			const s = usv(init);
			this.#list = readAll(s[0] === '?' ? s.slice(1) : s);
		}
	}
	get size() { return this.#list.size; }
	append(name, value) {
		if (value === undefined) need(arguments, 2);
		this.#list.append([usv(name), usv(value)]);
		this.#onChange?.(this.#list);
	}
	delete(name, value = undefined) {
		need(arguments, 1);
		name = usv(name);
		if (value !== undefined) value = usv(value);
		this.#list.delete(name, (pair) => value !== undefined && pair[1] !== value);
		this.#onChange?.(this.#list);
	}
	get(name) { need(arguments, 1); return this.#list.named(usv(name))[0]?.[1] ?? null; }
	getAll(name) { need(arguments, 1); return this.#list.named(usv(name)).map((pair) => pair[1]); }
	has(name, value = undefined) {
		need(arguments, 1);
		name = usv(name);
		if (value !== undefined) value = usv(value);
		return this.#list.named(name).some((pair) => value === undefined || pair[1] === value);
	}
	set(name, value) { need(arguments, 2); this.#list.set([usv(name), usv(value)]); this.#onChange?.(this.#list); }
	sort() { this.#list.pairs.sort((a, b) => (a[0] < b[0] ? -1 : a[0] > b[0] ? 1 : 0)); this.#onChange?.(this.#list); }
	forEach(f, self) { for (const pair of this) f.call(self, pair[1], pair[0], this); }
	* entries() { for (let i = 0, pair; (pair = this.#list.pairs[i]) !== undefined; i++) yield [pair[0], pair[1]]; }
	* keys() { for (let i = 0, pair; (pair = this.#list.pairs[i]) !== undefined; i++) yield pair[0]; }
	* values() { for (let i = 0, pair; (pair = this.#list.pairs[i]) !== undefined; i++) yield pair[1]; }
	toString() { return writeAll(this.#list.pairs); }
}
const need = (args, n) => { if (args.length < n) throw new TypeError(`${n} arguments are needed, there are ${args.length}`); };
Object.defineProperty(URLSearchParams.prototype, Symbol.iterator, { value: URLSearchParams.prototype.entries, writable: true, configurable: true });

// partsOf splits the host's answer. For workers it escapes ^ in a path, as the newest standard does.
const partsOf = (answer) => {
	const parts = answer?.split('\n');
	if (!lib.isWorker || !parts?.[PATHNAME].includes('^')) return parts;
	return call(URL_SET, parts[HREF], PATHNAME, parts[PATHNAME].replaceAll('^', '%5E')).split('\n');
};
const parse = (url, base) => partsOf(call(URL_PARSE, usv(url), base === undefined ? undefined : usv(base)));
let make = false;
class URL {
	#written;
	#params = null;
	#newQuery = null; // changed parameters, which are written only when the URL is read
	get #parts() {
		if (this.#newQuery !== null) this.#writeQuery();
		return this.#written;
	}
	set #parts(parts) { this.#written = parts; this.#newQuery = null; }
	#writeQuery() { this.#parts = call(URL_SET, this.#written[HREF], SEARCH, writeAll(this.#newQuery.pairs)).split('\n'); }
	constructor(url, base = undefined) {
		need(arguments, 1);
		this.#parts = make ? url : parse(url, base);
		if (this.#parts === undefined) throw new TypeError('Invalid URL');
	}
	static canParse(url, base = undefined) { need(arguments, 1); return parse(url, base) !== undefined; }
	static parse(url, base = undefined) {
		need(arguments, 1);
		const parts = parse(url, base);
		if (parts === undefined) return null;
		make = true;
		try { return new URL(parts); } finally { make = false; }
	}
	#set(part, value) {
		this.#parts = partsOf(call(URL_SET, this.#parts[HREF], part, usv(value)));
		if (part === SEARCH && this.#params !== null) refresh(this.#params, this.#parts[SEARCH]);
	}
	get href() { return this.#parts[HREF]; }
	set href(v) {
		const parts = parse(v);
		if (parts === undefined) throw new TypeError('Invalid URL');
		this.#parts = parts;
		if (this.#params !== null) refresh(this.#params, parts[SEARCH]);
	}
	get origin() { return this.#parts[ORIGIN]; }
	get protocol() { return this.#parts[PROTOCOL]; }
	set protocol(v) { this.#set(PROTOCOL, v); }
	get username() { return this.#parts[USERNAME]; }
	set username(v) { this.#set(USERNAME, v); }
	get password() { return this.#parts[PASSWORD]; }
	set password(v) { this.#set(PASSWORD, v); }
	get host() { return this.#parts[HOST]; }
	set host(v) { this.#set(HOST, v); }
	get hostname() { return this.#parts[HOSTNAME]; }
	set hostname(v) { this.#set(HOSTNAME, v); }
	get port() { return this.#parts[PORT]; }
	set port(v) { this.#set(PORT, v); }
	get pathname() { return this.#parts[PATHNAME]; }
	set pathname(v) { this.#set(PATHNAME, v); }
	get search() { return this.#parts[SEARCH]; }
	set search(v) { this.#set(SEARCH, v); }
	get hash() { return this.#parts[HASH]; }
	set hash(v) { this.#set(HASH, v); }
	get searchParams() {
		if (this.#params === null) {
			this.#params = new URLSearchParams(this.#parts[SEARCH]);
			connect(this.#params, (list) => {
				this.#newQuery = list;
				if (list.size === 0) this.#writeQuery(); // removing the query can change an opaque path
			});
		}
		return this.#params;
	}
	toString() { return this.#parts[HREF]; }
	toJSON() { return this.#parts[HREF]; }
}
tag({ URL, URLSearchParams });
return { URL, URLSearchParams };
