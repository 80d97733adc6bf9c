// URL and URLSearchParams. The host parses, changes and writes URLs (package weburl).
const { call, decode, fromHex, usv, tag, URL_PARSE, URL_SET } = lib;
const [HREF, ORIGIN, PROTOCOL, USERNAME, PASSWORD, HOST, HOSTNAME, PORT, PATHNAME, SEARCH, HASH] = Array(11).keys();

// application/x-www-form-urlencoded
const escapes = { '!': '%21', "'": '%27', '(': '%28', ')': '%29', '~': '%7E', '%20': '+' };
const write = (s) => encodeURIComponent(s).replace(/[!'()~]|%20/g, (c) => escapes[c]);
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
	return list;
};
const writeAll = (list) => list.map(([name, value]) => `${write(name)}=${write(value)}`).join('&');

let connect, refresh; // what URL does with the parameters that belong to it
class URLSearchParams {
	#list = [];
	#url = null;
	static {
		connect = (p, url) => { p.#url = url; };
		refresh = (p, search) => { p.#list = readAll(search.slice(1)); };
	}
	constructor(init = '') {
		if (typeof init === 'object' && init !== null || typeof init === 'function') {
			if (typeof init[Symbol.iterator] === 'function') {
				for (const pair of init) {
					const both = Object(pair) === pair ? [...pair] : [];
					if (both.length !== 2) throw new TypeError('URLSearchParams takes pairs of a name and a value');
					this.#list.push([usv(both[0]), usv(both[1])]);
				}
			} else {
				for (const name of Reflect.ownKeys(init)) {
					if (!Object.getOwnPropertyDescriptor(init, name)?.enumerable) continue;
					const key = usv(name), value = usv(init[name]), old = this.#list.find((pair) => pair[0] === key);
					if (old === undefined) this.#list.push([key, value]);
					else old[1] = value;
				}
			}
		} else {
			const s = usv(init);
			this.#list = readAll(s[0] === '?' ? s.slice(1) : s);
		}
	}
	#changed(list) {
		if (list !== undefined) this.#list = list;
		if (this.#url !== null) this.#url(writeAll(this.#list));
	}
	get size() { return this.#list.length; }
	append(name, value) { need(arguments, 2); this.#list.push([usv(name), usv(value)]); this.#changed(); }
	delete(name, value = undefined) {
		need(arguments, 1);
		name = usv(name);
		if (value !== undefined) value = usv(value);
		this.#changed(this.#list.filter((pair) => pair[0] !== name || value !== undefined && pair[1] !== value));
	}
	get(name) { need(arguments, 1); name = usv(name); return this.#list.find((pair) => pair[0] === name)?.[1] ?? null; }
	getAll(name) { need(arguments, 1); name = usv(name); return this.#list.filter((pair) => pair[0] === name).map((pair) => pair[1]); }
	has(name, value = undefined) {
		need(arguments, 1);
		name = usv(name);
		if (value !== undefined) value = usv(value);
		return this.#list.some((pair) => pair[0] === name && (value === undefined || pair[1] === value));
	}
	set(name, value) {
		need(arguments, 2);
		name = usv(name);
		value = usv(value);
		let found = false;
		const list = this.#list.filter((pair) => pair[0] !== name || !found && (found = true));
		if (found) list[list.findIndex((pair) => pair[0] === name)] = [name, value];
		else list.push([name, value]);
		this.#changed(list);
	}
	sort() { this.#list.sort(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0)); this.#changed(); }
	forEach(f, self) { for (const [name, value] of this) f.call(self, value, name, this); }
	* entries() { for (let i = 0; i < this.#list.length; i++) yield [...this.#list[i]]; }
	* keys() { for (let i = 0; i < this.#list.length; i++) yield this.#list[i][0]; }
	* values() { for (let i = 0; i < this.#list.length; i++) yield this.#list[i][1]; }
	toString() { return writeAll(this.#list); }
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
	#parts;
	#params = null;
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
			connect(this.#params, (query) => { this.#parts = call(URL_SET, this.#parts[HREF], SEARCH, query).split('\n'); });
		}
		return this.#params;
	}
	toString() { return this.#parts[HREF]; }
	toJSON() { return this.#parts[HREF]; }
}
tag({ URL, URLSearchParams });
return { URL, URLSearchParams };
