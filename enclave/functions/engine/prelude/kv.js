// --- kv ----------------------------------------------------------------------------------------------------------
const keyText = (key) => {
	if (typeof key !== 'string' || key === '') throw new TypeError('a kv key is a string of 1 to 1024 bytes');
	return unicode(key);
};
// unicode refuses halves of surrogate pairs: in UTF-8, different keys with them would be one.
const unicode = (text) => {
	if (wellFormed(text) !== text && !lenient()) throw new TypeError('a kv key is Unicode text, and this one has half of a surrogate pair');
	return wellFormed(text);
};
// known refuses options that mean nothing here: whoever sets them relies on them.
const known = (what, options, names) => {
	if (options === undefined || options === null || lenient()) return;
	if (typeof options !== 'object') throw new TypeError(`${what} takes an object with its options`);
	for (const name of Object.keys(options)) {
		if ((options[name] ?? undefined) !== undefined && !includes(` ${names} `, ` ${name} `)) throw new TypeError(`${what} has no option ${name}, only ${names}`);
	}
};
const expiry = 'ttl expires expirationTtl expiration';
const value = (raw, type) => {
	if (type === 'bytes') return raw;
	return type === 'json' ? parse(decode(raw, true)) : decode(raw, true);
};
const typed = (type, what) => {
	if (type !== undefined && type !== 'text' && type !== 'json' && type !== 'bytes') {
		throw new TypeError(`${what} takes "text", "json" or "bytes"`);
	}
};
const read = (key, type) => {
	const v = call(KV_GET, key);
	return v === undefined ? null : value(v, type);
};

// updates has the keys for which a function of kv.update is at work, so that each learns of a change under it.
const updates = new Map(); // key → { active, changes }
const changed = (key) => { if (mapHas(updates, key)) mapGet(updates, key).changes++; };
const write = (key, v, until) => { call(KV_PUT, key, v, until); changed(key); };
const remove = (key) => { call(KV_DELETE, key); changed(key); };

// until gives the instant at which an entry expires, in milliseconds as text. expirationTtl and expiration are what
// Cloudflare's KV calls ttl and expires, both in seconds.
const now = Date.now, dateMs = uncurry(Date.prototype.getTime);
const instant = (v) => { try { return dateMs(v); } catch { return v; } };
const until = (what, options, more = '') => {
	known(what, options, expiry + more);
	const ttl = options?.ttl ?? options?.expirationTtl ?? undefined;
	const date = options?.expires ?? undefined, unix = options?.expiration ?? undefined;
	const at = date ?? (unix === undefined ? undefined : unix * 1000);
	if (ttl === undefined && at === undefined) return undefined;
	if (ttl !== undefined && at !== undefined) throw new TypeError('kv.put takes either a ttl or an expiry');
	// 1e11 is the year 1973 in milliseconds, and 5138 in seconds.
	if (unix > 1e11) throw new RangeError('expiration is in seconds since 1970, and this is in milliseconds, which expires takes');
	if (typeof date === 'number' && date > 0 && date < 1e11) throw new RangeError('expires is in milliseconds since 1970, and this is in seconds, which expiration takes');
	if (ttl !== undefined && !(typeof ttl === 'number' && ttl > 0 && ttl <= 1e11)) throw new RangeError('kv.put takes as ttl a number of seconds above 0');
	const ms = ttl !== undefined ? now() + ttl * 1000 : instant(at);
	if (typeof ms !== 'number' || !(ms >= 0 && ms <= 8.64e15)) throw new TypeError('kv.put takes a Date as expires, or its milliseconds');
	return String(Math.ceil(ms));
};

// wanted says how many keys a list has, and behind which it begins.
const wanted = (prefix, options) => {
	if (typeof prefix !== 'string') throw new TypeError('kv.list takes a string');
	const left = options?.limit ?? Infinity, after = options?.cursor ?? '';
	if (!(left >= 1)) throw new RangeError('kv.list takes a limit of at least 1');
	if (typeof after !== 'string') throw new TypeError('kv.list takes a key as cursor');
	return { left, after };
};
const keysOf = async (prefix, options) => {
	known('kv.list', options, 'limit cursor');
	let { left, after } = wanted(prefix, options);
	const keys = [];
	for (;;) { // the host gives up to 1000 keys at a time
		const n = Math_min(left, 1000) | 0;
		const page = parse(decode(call(KV_LIST, unicode(prefix), n, unicode(after)), true));
		for (let i = 0; i < page.length; i++) push(keys, page[i]);
		left -= n;
		if (page.length < n || left < 1) return keys;
		after = page[n - 1];
	}
};
// entriesIn adds up to limit entries. The host gives up to 1000 of them at a time, and about 1 MiB.
const entriesIn = (keys, prefix, options, type) => {
	let { left, after } = wanted(prefix, options);
	for (let full = true; full && left >= 1;) {
		const n = Math_min(left, 1000) | 0, before = keys.length;
		const raw = call(KV_ENTRIES, unicode(prefix), n, unicode(after)), view = new DataView(buffer(raw), taOffset(raw), taBytes(raw));
		for (let at = 1; at < taBytes(raw);) {
			const name = at + 4, key = name + dvU32(view, at), data = key + 4, end = data + dvU32(view, key);
			after = decode(taSlice(raw, name, key), true);
			push(keys, { name: after, value: value(taSlice(raw, data, end), type) });
			at = end;
		}
		left -= keys.length - before;
		full = raw[0] === 1 || keys.length - before === n;
	}
};
const pageOf = async (options) => {
	known('kv.list', options, 'prefix limit cursor values');
	const { prefix = '', limit = 1000, cursor, values } = options;
	typed(values, 'kv.list({ values })');
	const keys = [];
	if (values === undefined) {
		const names = await keysOf(prefix, { limit, cursor });
		for (let i = 0; i < names.length; i++) push(keys, { name: names[i] });
	} else entriesIn(keys, prefix, { limit, cursor }, values);
	const last = keys[keys.length - 1]?.name;
	const more = last !== undefined && keys.length >= (limit | 0) && (await keysOf(prefix, { limit: 1, cursor: last })).length > 0;
	return more ? { keys, list_complete: false, cursor: last } : { keys, list_complete: true };
};
async function* entriesOf(page, options) {
	for (;;) {
		const { keys, cursor } = await page;
		for (let i = 0; i < keys.length; i++) yield { key: keys[i].name, value: keys[i].value };
		if (cursor === undefined || options.limit !== undefined) return;
		page = pageOf({ ...options, cursor });
	}
}

const kv = create(Object.prototype);
hide(kv, {
	// get(key, type = 'text' | 'json' | 'bytes') → string, parsed JSON, Uint8Array; null when there is none.
	async get(key, type) {
		if (typeof type === 'object' && type !== null) {
			known('kv.get', type, 'type cacheTtl'); // as Cloudflare's KV has them; nothing is cached
			type = type.type;
		}
		typed(type, 'kv.get');
		return read(keyText(key), type);
	},
	// put(key, value, { ifAbsent, ttl, expires }): with ifAbsent it says whether it has put the value.
	async put(key, v, options) {
		const k = keyText(key);
		const raw = typeof v === 'string' ? encode(v) : bytes(v, 'kv.put takes a string, an ArrayBuffer or a view of one');
		const expires = until('kv.put', options, ' ifAbsent'), absent = options?.ifAbsent;
		if (absent && call(KV_GET, k) !== undefined) return false;
		write(k, raw, expires);
		return absent ? true : undefined;
	},
	async delete(key) { remove(keyText(key)); },
	// release(hash, prefix) lets the code with that hash take over the keys that begin with prefix, once it is deployed.
	async release(hash, prefix = '') {
		if (typeof hash !== 'string' || typeof prefix !== 'string') throw new TypeError('kv.release takes a code hash and a prefix');
		call(KV_RELEASE, lower(hash), unicode(prefix));
	},
	// update(key, f, { ttl, expires }) puts f(value) in the place of a value, both JSON, and returns it; null is no entry.
	// A call is a transaction, so only the call itself can change the entry while f waits: then f gets the new value.
	async update(key, f, options) {
		const k = keyText(key), expires = until('kv.update', options);
		if (typeof f !== 'function') throw new TypeError('kv.update takes a function of the value');
		for (let tries = 0; tries < 100; tries++) {
			const u = mapGet(updates, k) ?? { active: 0, changes: 0 }, { changes } = u;
			u.active++;
			mapSet(updates, k, u);
			let v, json;
			try {
				v = f(read(k, 'json'));
				if (typeof v?.then === 'function') v = await v;
				json = jsonOf(v);
				if (typeof json === 'object') json = await json;
			} finally {
				if (--u.active === 0) mapDelete(updates, k);
			}
			if (u.changes !== changes) continue;
			if (json === undefined) throw new TypeError('the function of kv.update returns the new value, or null to delete the entry');
			if (v === null) remove(k);
			else write(k, encode(json), expires);
			return v;
		}
		throw dom('the function of kv.update changes its own entry', 'InvalidStateError');
	},
	// increment(key, by = 1, options) → the new number.
	async increment(key, by = 1, options) {
		const k = keyText(key), expires = until('kv.increment', options), n = read(k, 'json') ?? 0;
		if (typeof by !== 'number' || typeof n !== 'number') throw new TypeError('kv.increment adds to numbers');
		const sum = n + by;
		if (sum - sum !== 0) throw new RangeError('kv.increment: the sum is not finite');
		write(k, encode(stringify(sum)), expires);
		return sum;
	},
	// list(prefix, { limit, cursor }) → the keys that begin with prefix, in ascending order: all of them or up to limit, from
	// the start or behind cursor, which is the last key that the caller has seen.
	// list({ prefix, limit, cursor, values }) → { keys: [{ name, value }], list_complete, cursor }, as Cloudflare's KV has it,
	// and for await gives all { key, value }, as with Deno's. There are values if it says of which type.
	list(prefix = '', options = undefined) {
		if (typeof prefix !== 'object' || prefix === null) return keysOf(prefix, options);
		const page = pageOf(prefix);
		define(page, Symbol.asyncIterator, { value: () => entriesOf(page, prefix) });
		return page;
	},
});
hide(G, { kv });
