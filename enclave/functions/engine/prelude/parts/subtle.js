// crypto.subtle: keys and what they may do. Their bytes are raw, PKCS #8 or SubjectPublicKeyInfo; the host computes.
const { call, lenient, decode, encode, bytes, buffer, dom, hide, tag, RANDOM, DIGEST, HMAC, SEAL, OPEN, WEB_CRYPTO } = lib;
const none = new Uint8Array(0);

const secrets = new WeakMap(); // CryptoKey → its bytes
const token = {};
class CryptoKey {
	constructor(t, raw, type, algorithm, extractable, usages) {
		if (t !== token) throw new TypeError('Illegal constructor');
		secrets.set(this, raw);
		for (const [name, value] of Object.entries({ type, algorithm: Object.freeze(algorithm), extractable: !!extractable, usages: Object.freeze(usages) })) {
			Object.defineProperty(this, name, { value, enumerable: true });
		}
	}
}
const bytesOf = (key) => {
	const raw = secrets.get(key);
	if (raw === undefined) throw new TypeError('want a CryptoKey');
	return raw;
};

// families say how the keys of an algorithm are made, and what each kind of them may do.
const signs = { private: ['sign'], public: ['verify'] }, agrees = { private: ['deriveKey', 'deriveBits'], public: [] };
const ciphers = { secret: ['encrypt', 'decrypt', 'wrapKey', 'unwrapKey'] }, derives = { secret: ['deriveKey', 'deriveBits'] };
const families = {
	__proto__: null,
	'AES-GCM': ciphers, 'AES-CBC': ciphers, 'AES-CTR': ciphers, 'AES-KW': { secret: ['wrapKey', 'unwrapKey'] }, HMAC: { secret: ['sign', 'verify'] }, HKDF: derives, PBKDF2: derives,
	ECDSA: signs, Ed25519: signs, 'RSASSA-PKCS1-v1_5': signs, 'RSA-PSS': signs, ECDH: agrees, X25519: agrees,
	'RSA-OAEP': { private: ['decrypt', 'unwrapKey'], public: ['encrypt', 'wrapKey'] },
};
const names = new Map(Object.keys(families).map((name) => [name.toUpperCase(), name]));
const nameOf = (a) => {
	const given = String(Object(a) === a ? a.name : a).toUpperCase(), name = lib.isWorker && given === 'NODE-ED25519' ? 'Ed25519' : names.get(given);
	if (name === undefined) throw dom(`the algorithm is not supported: want one of ${[...names.values()].join(', ')}`, 'NotSupportedError');
	return name;
};
const isAES = (name) => name.startsWith('AES-'), isRSA = (name) => name.startsWith('RSA');
const curved = (name) => name === 'ECDSA' || name === 'ECDH';
const hashOf = (a) => {
	const m = (lib.isWorker ? /^(?:SHA-(1|256|384|512)|MD(5))$/i : /^SHA-(1|256|384|512)$/i).exec(String(Object(a) === a ? a.name : a));
	if (m === null) throw dom('the hash is missing or not supported: want SHA-256, SHA-384, SHA-512 or SHA-1', 'NotSupportedError');
	return Number(m[1] ?? m[2]);
};
const hashNamed = (a) => ({ name: hashOf(a) === 5 ? 'MD5' : `SHA-${hashOf(a)}` });
// blockOf is the length of an HMAC key, in bits, where nobody names another.
const blockOf = (hash) => hashOf(hash) > 256 ? 1024 : 512;

// checked gives the usages, each once, if the key may have them.
const checked = (usages, allowed, name, type) => {
	const list = [...new Set(usages)];
	if (list.some((u) => !allowed.includes(u))) throw dom(`${name} keys cannot be used to ${list.find((u) => !allowed.includes(u))}: this one allows ${allowed.join(', ') || 'no usages'}`, 'SyntaxError');
	if (list.length === 0 && type !== 'public') throw dom('a secret key needs at least one usage', 'SyntaxError');
	return list;
};
const run = (what, key = none, data = none, third = none) => {
	const out = call(WEB_CRYPTO, JSON.stringify(what), key, data, third);
	if (typeof out !== 'string') return out;
	const { name, message } = JSON.parse(out);
	throw dom(message, name);
};
// about says to the host which kind of key it is.
const about = (a) => ({ algorithm: a.name, curve: a.namedCurve, hash: a.hash === undefined ? undefined : hashOf(a.hash) });

const newSecret = (raw, algorithm, extractable, usages) => {
	const name = nameOf(algorithm), n = raw.length, is = { name };
	const list = checked(usages, families[name].secret, name, 'secret');
	if (isAES(name) && n !== 16 && n !== 24 && n !== 32) throw dom('an AES key has 16, 24 or 32 bytes', 'DataError');
	if (name === 'HMAC' && (n === 0 || n > 1024)) throw dom('an HMAC key has 1 to 1024 bytes', 'DataError');
	if (name === 'HMAC' && algorithm.length !== undefined && algorithm.length !== 8 * n) throw dom(`the key has ${8 * n} bits, and length says ${algorithm.length}`, 'DataError');
	if (families[name] === derives) {
		if (extractable) throw dom(`${name} keys are not extractable`, 'SyntaxError');
	} else is.length = 8 * n;
	if (name === 'HMAC') is.hash = hashNamed(algorithm.hash);
	return new CryptoKey(token, raw, 'secret', is, extractable, list);
};
// newPair makes a key of two that belong together, from bytes that the host has read.
const newHalf = (der, type, algorithm, extractable, usages) => {
	const name = nameOf(algorithm), is = { name };
	if (curved(name)) is.namedCurve = algorithm.namedCurve;
	if (isRSA(name)) {
		const { n, e } = JSON.parse(decode(run({ do: 'export', format: 'jwk', algorithm: name }, der), true));
		is.modulusLength = 8 * Math.floor(n.length * 3 / 4);
		is.publicExponent = fromURL(e);
		is.hash = hashNamed(algorithm.hash);
	}
	return new CryptoKey(token, der, type, is, extractable, checked(usages, families[name][type], name, type));
};

const toURL = (raw) => btoa(Array.from(raw, (b) => String.fromCharCode(b)).join('')).replace(/\+/g, '-').replace(/\//g, '_').replace(/=+$/, '');
const fromURL = (text) => {
	if (lib.isWorker && typeof text === 'string') text = text.replace(/==?$/, '').replaceAll('+', '-').replaceAll('/', '_');
	if (typeof text !== 'string' || !/^[A-Za-z0-9_-]*$/.test(text)) throw dom('this is no Base64 for URLs', 'DataError');
	return Uint8Array.from(atob(text.replace(/-/g, '+').replace(/_/g, '/')), (c) => c.charCodeAt(0));
};

// algsOf gives what alg says in a JWK of this kind, the usual name first; nothing if the algorithm has no names.
const algsOf = (name, bits, hash, curve) => {
	const sha = hash === undefined ? 0 : hashOf(hash);
	return { 'AES-GCM': [`A${bits}GCM`], 'AES-CBC': [`A${bits}CBC`], 'AES-CTR': [`A${bits}CTR`], 'AES-KW': [`A${bits}KW`], HMAC: [`HS${sha}`],
		Ed25519: lib.isWorker ? ['EdDSA', name] : [name, 'EdDSA'],
		ECDSA: [{ 'P-256': 'ES256', 'P-384': 'ES384', 'P-521': 'ES512' }[curve]], 'RSASSA-PKCS1-v1_5': [`RS${sha}`], 'RSA-PSS': [`PS${sha}`],
		'RSA-OAEP': [sha === 1 ? name : `${name}-${sha}`] }[name] ?? [];
};

const importKey = (format, data, algorithm, extractable, usages) => {
	const name = nameOf(algorithm), secret = families[name].secret !== undefined;
	if (curved(name) && !/^P-(256|384|521)$/.test(algorithm.namedCurve)) throw dom('namedCurve is missing or not supported: want P-256, P-384 or P-521', 'NotSupportedError');
	if (format === 'jwk') {
		if (Object(data) !== data) throw new TypeError('a jwk is an object');
		usages = [...usages];
		if (data.ext === false && extractable) throw dom('the key is not extractable', 'DataError');
		if (data.key_ops !== undefined && usages.some((u) => !data.key_ops.includes(u))) throw dom('key_ops does not allow this use', 'DataError');
		const use = families[name].public?.length === 0 || isAES(name) || name === 'RSA-OAEP' ? 'enc' : 'sig';
		const named = !lenient(); // bundles of before were never told of a wrong name
		if (named && data.use !== undefined && usages.length > 0 && data.use !== use) throw dom(`use is "${data.use}", and ${name} has "${use}"`, 'DataError');
		const raw = secret ? fromURL(data.k) : none, algs = algsOf(name, 8 * raw.length, algorithm.hash, algorithm.namedCurve);
		if (named && data.alg !== undefined && algs.length > 0 && !algs.includes(data.alg)) throw dom(`alg is "${data.alg}", and this key is imported for "${algs[0]}"`, 'DataError');
		if (secret) {
			if (data.kty !== 'oct') throw dom('want kty "oct"', 'DataError');
			return newSecret(raw, algorithm, extractable, usages);
		}
		if (curved(name) && data.crv !== algorithm.namedCurve) throw dom('the key has another curve', 'DataError');
		const text = JSON.stringify(data, ['kty', 'crv', 'x', 'y', 'd', 'n', 'e', 'p', 'q']);
		return newHalf(run({ do: 'import', format, ...about({ ...Object(algorithm), name }) }, none, encode(text)), data.d === undefined ? 'public' : 'private', algorithm, extractable, usages);
	}
	const raw = bytes(data).slice();
	if (secret) {
		if (format !== 'raw') throw dom('want format "raw" or "jwk"', 'NotSupportedError');
		return newSecret(raw, algorithm, extractable, usages);
	}
	if (format !== 'raw' && format !== 'spki' && format !== 'pkcs8') throw dom('want format "raw", "spki", "pkcs8" or "jwk"', 'NotSupportedError');
	return newHalf(run({ do: 'import', format, ...about({ ...Object(algorithm), name }) }, none, raw), format === 'pkcs8' ? 'private' : 'public', algorithm, extractable, usages);
};

const exportKey = (format, key) => {
	const raw = bytesOf(key), { name, hash } = key.algorithm;
	if (!key.extractable) throw dom('the key is not extractable', 'InvalidAccessError');
	if (format === 'jwk') {
		const jwk = key.type === 'secret' ? { kty: 'oct', k: toURL(raw) } : JSON.parse(decode(run({ do: 'export', format, ...about(key.algorithm) }, raw), true));
		const alg = name === 'ECDSA' ? undefined : algsOf(name, 8 * raw.length, hash)[0];
		return { ...jwk, ...(alg === undefined ? {} : { alg }), key_ops: [...key.usages], ext: true };
	}
	const natural = { secret: 'raw', public: 'spki', private: 'pkcs8' }[key.type];
	if (format === natural) return buffer(raw.slice());
	if (format === 'raw' && key.type === 'public' && !isRSA(name)) return buffer(run({ do: 'export', format, ...about(key.algorithm) }, raw));
	const known = format === 'raw' || format === 'spki' || format === 'pkcs8';
	throw dom(`a ${key.type} key has no format "${format}"`, known ? 'InvalidAccessError' : 'NotSupportedError');
};

// may gives the bytes of a key that is for this algorithm and use.
const may = (algorithm, key, usage) => {
	const raw = bytesOf(key), name = nameOf(algorithm);
	if (key.algorithm.name !== name) throw dom(`the key is for ${key.algorithm.name}`, 'InvalidAccessError');
	if (!key.usages.includes(usage)) throw dom(`the key may not be used to ${usage}`, 'InvalidAccessError');
	return raw;
};
const crypt = (what, usage, algorithm, key, data) => {
	const raw = may(algorithm, key, usage), name = key.algorithm.name;
	if (name === 'AES-GCM') {
		const { tagLength = 128 } = algorithm;
		if (tagLength !== 128 && !lib.isWorker) throw dom('tagLength is 128 here', 'NotSupportedError');
		const iv = bytes(algorithm.iv, 'AES-GCM takes an iv, as bytes');
		if (iv.length === 0 || iv.length > 128) throw dom(`an iv of AES-GCM has 1 to 128 bytes, best 12, and this one has ${iv.length}`, 'OperationError');
		const aad = algorithm.additionalData === undefined ? none : bytes(algorithm.additionalData, 'AES-GCM takes additionalData as bytes');
		if (tagLength !== 128) return buffer(withShortTag(what, tagLength, (plain) => call(SEAL, raw, iv, aad, plain), bytes(data)));
		return buffer(call(what === 'encrypt' ? SEAL : OPEN, raw, iv, aad, bytes(data)));
	}
	const third = { 'AES-CBC': 'iv', 'AES-CTR': 'counter', 'RSA-OAEP': 'label' }[name], given = algorithm[third];
	return buffer(run({ do: what, length: algorithm.length, ...about(key.algorithm) }, raw, bytes(data), given === undefined && (name === 'RSA-OAEP' || name === 'AES-KW') ? none : bytes(given, `${name} takes ${third}, as bytes`)));
};
// withShortTag is AES-GCM with the first bits of the tag (NIST SP 800-38D, 7). GCM encrypts by a key stream, so seal also decrypts.
const withShortTag = (what, bits, seal, data) => {
	if (![32, 64, 96, 104, 112, 120].includes(bits)) throw dom('tagLength is 32, 64, 96, 104, 112, 120 or 128', 'OperationError');
	if (what === 'encrypt') return seal(data).slice(0, data.length + bits / 8);
	const size = data.length - bits / 8, plain = size < 0 ? null : seal(data.subarray(0, size)).slice(0, size);
	if (plain !== null && same(seal(plain).subarray(size, data.length), data.subarray(size))) return plain;
	throw dom('decryption failed: the key, iv or additionalData is wrong, or the ciphertext is damaged', 'OperationError');
};
const same = (a, b) => {
	if (a.length !== b.length) return false;
	let diff = 0;
	for (let i = 0; i < a.length; i++) diff |= a[i] ^ b[i];
	return diff === 0;
};
// signing says to the host how: an elliptic key leaves the hash to each signature, and the others bring it.
const signing = (algorithm, key) => ({ ...about(key.algorithm), ...(key.algorithm.name === 'ECDSA' ? { hash: hashOf(algorithm.hash) } : {}), salt: algorithm.saltLength });

const derive = (algorithm, key, bits) => {
	const name = nameOf(algorithm), raw = bytesOf(key);
	if (families[name] === agrees) {
		const peer = bytesOf(algorithm.public);
		if (algorithm.public.algorithm.name !== name || algorithm.public.type !== 'public' || algorithm.public.algorithm.namedCurve !== key.algorithm.namedCurve) throw dom('want a public key of the same kind', 'InvalidAccessError');
		const all = run({ do: 'derive', ...about(key.algorithm) }, raw, none, peer);
		if (bits === null || bits === undefined) return all;
		if (bits > 8 * all.length || bits % 8 !== 0) throw dom(`up to ${8 * all.length} bits are there, in whole bytes`, 'OperationError');
		return all.slice(0, bits / 8);
	}
	if (families[name] !== derives) throw dom(`${name} derives nothing`, 'NotSupportedError');
	if (typeof bits !== 'number' || bits % 8 !== 0) throw dom('want a number of bits in whole bytes', 'OperationError');
	const what = { do: 'derive', algorithm: name, hash: hashOf(algorithm.hash), length: bits / 8, iterations: algorithm.iterations };
	return run(what, raw, name === 'HKDF' ? bytes(algorithm.info, 'HKDF takes info, as bytes; it may be empty') : none, bytes(algorithm.salt, `${name} takes a salt, as bytes`));
};
const lengthOf = (algorithm) => {
	const name = nameOf(algorithm);
	if (families[name] === derives) return null;
	if (name === 'HMAC') return algorithm.length ?? blockOf(algorithm.hash);
	if (!isAES(name)) throw dom(`${name} keys are not derived`, 'NotSupportedError');
	return algorithm.length;
};

const subtle = Object.create(Object.prototype);
hide(subtle, {
	async digest(algorithm, data) { return buffer(call(DIGEST, hashOf(algorithm), bytes(data))); },
	async importKey(format, data, algorithm, extractable, usages) { return importKey(format, data, algorithm, extractable, usages); },
	async exportKey(format, key) { return exportKey(format, key); },
	async generateKey(algorithm, extractable, usages) {
		const name = nameOf(algorithm), list = [...usages], allowed = families[name];
		if (allowed === derives || isRSA(name)) throw dom(`${name} keys are imported, not generated`, 'NotSupportedError');
		if (allowed.secret !== undefined) {
			const bits = lengthOf(algorithm);
			if (!(bits >= 8 && bits <= 8192 && bits % 8 === 0)) throw dom('want a length of 128, 192 or 256 bits, for HMAC 8 to 8192 in steps of 8', 'OperationError');
			return newSecret(call(RANDOM, bits / 8), algorithm, extractable, list);
		}
		checked(list, [...allowed.private, ...allowed.public], name, 'private');
		const kind = about({ ...Object(algorithm), name }), half = (type) => list.filter((u) => allowed[type].includes(u));
		const der = run({ do: 'generate', ...kind }), open = run({ do: 'import', format: 'public', ...kind }, none, der);
		return { publicKey: newHalf(open, 'public', algorithm, true, half('public')), privateKey: newHalf(der, 'private', algorithm, extractable, half('private')) };
	},
	async encrypt(algorithm, key, data) { return crypt('encrypt', 'encrypt', algorithm, key, data); },
	async decrypt(algorithm, key, data) { return crypt('decrypt', 'decrypt', algorithm, key, data); },
	async sign(algorithm, key, data) {
		const raw = may(algorithm, key, 'sign');
		return buffer(key.type === 'secret' ? call(HMAC, hashOf(key.algorithm.hash), raw, bytes(data)) : run({ do: 'sign', ...signing(algorithm, key) }, raw, bytes(data)));
	},
	async verify(algorithm, key, signature, data) {
		const raw = may(algorithm, key, 'verify'), got = bytes(signature);
		if (key.type === 'secret') return same(call(HMAC, hashOf(key.algorithm.hash), raw, bytes(data)), got);
		return run({ do: 'verify', ...signing(algorithm, key) }, raw, bytes(data), got)[0] === 1;
	},
	async deriveBits(algorithm, key, length) { return may(algorithm, key, 'deriveBits') && buffer(derive(algorithm, key, length)); },
	async deriveKey(algorithm, key, wanted, extractable, usages) {
		may(algorithm, key, 'deriveKey');
		return importKey('raw', derive(algorithm, key, lengthOf(wanted)), wanted, extractable, usages);
	},
	async wrapKey(format, key, wrapping, algorithm) {
		const out = exportKey(format, key);
		return crypt('encrypt', 'wrapKey', algorithm, wrapping, format === 'jwk' ? encode(JSON.stringify(out)) : out);
	},
	async unwrapKey(format, wrapped, wrapping, algorithm, of, extractable, usages) {
		const raw = crypt('decrypt', 'unwrapKey', algorithm, wrapping, wrapped);
		return importKey(format, format === 'jwk' ? JSON.parse(decode(bytes(raw), true)) : raw, of, extractable, usages);
	},
});
// extendForWorkers runs here or in worker.js, whichever is built later.
const extendForWorkers = () => hide(subtle, { timingSafeEqual(one, other) {
	const a = bytes(one), b = bytes(other);
	if (a.length !== b.length) throw new TypeError('timingSafeEqual compares bytes of the same length');
	return same(a, b);
} });
if (lib.isWorker) extendForWorkers();
tag({ CryptoKey });
const copyKey = (key) => new CryptoKey(token, bytesOf(key), key.type, { ...key.algorithm }, key.extractable, [...key.usages]);
return { subtle, CryptoKey, copyKey, hashOf, extendForWorkers };
