// --- parts: what most functions do not need is built when its first name is used ---------------------------------
hide(G, { self: G, reportError(e) { console.error(e); }, navigator: define({}, 'userAgent', { value: 'claviger', enumerable: true }) });
const usv = (v) => wellFormed(typeof v === 'string' ? v : `${v}`);
// fromHex gives the bytes of a text in which %XX stands for one.
const fromHex = (s) => {
	const from = encode(s), to = new Uint8Array(taLength(from));
	const digit = (c) => (c >= 48 && c <= 57 ? c - 48 : (c |= 32) >= 97 && c <= 102 ? c - 87 : -1);
	let n = 0;
	for (let i = 0; i < taLength(from); i++) {
		const hi = from[i] === 37 ? digit(from[i + 1]) : -1, lo = hi < 0 ? -1 : digit(from[i + 2]);
		to[n++] = lo < 0 ? from[i] : hi << 4 | lo;
		if (lo >= 0) i += 2;
	}
	return taSlice(to, 0, n);
};
// tag gives classes the names that Object.prototype.toString shows.
const tag = (classes) => {
	for (const name of Object.keys(classes)) define(classes[name].prototype, Symbol.toStringTag, { value: name, configurable: true });
};
// report tells the log of an exception that nobody can catch.
const report = (e) => console.error(e);
// In a worker, lib.isWorker is true. The parts then follow Cloudflare's workerd where it leaves the standards.
const lib = { isWorker: false, call, decode, encode, bytes, buffer, joined, withoutBOM, dom, hide, usv, fromHex, tag, report, setTimeout, outside, giveUp,
	envOf, kv: { read, write, remove, until, pageOf, known, unicode },
	lenient, URL_PARSE, URL_SET, FETCH, READ, CANCEL, RANDOM, DIGEST, HMAC, SEAL, OPEN, WEB_CRYPTO, CODEC };
const built = create(null);
const part = (name) => built[name] ??= call(PART, name)(lib);
lib.part = part;
lib.built = (name) => built[name] !== undefined;
for (const name of Object.keys(partGlobals)) {
	for (const global of partGlobals[name]) {
		const set = (value) => define(G, global, { value, writable: true, enumerable: false, configurable: true });
		define(G, global, { get: () => { const v = part(name)[global]; set(v); return v; }, set, enumerable: false, configurable: true });
	}
}
