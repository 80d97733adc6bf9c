// crypto and crypto.subtle.
import { each, utf8, values } from './cases.js';
import { privateKey2048, publicKey1024 } from './keys.js';

const { subtle } = crypto, data = utf8('data'), filled = (length, byte = 1) => new Uint8Array(length).fill(byte);
const secret = (algorithm, usages, length = 16, extractable = true) => subtle.importKey('raw', filled(length), algorithm, extractable, usages);
const hmac = (hash = 'SHA-256', length = 16) => secret({ name: 'HMAC', hash }, ['sign', 'verify'], length);
const aes = (name) => secret(name, ['encrypt', 'decrypt']);
const about = (key) => [key.type, key.extractable, key.algorithm, [...key.usages].sort()];

each('digest', ['SHA-1', 'SHA-256', 'sha-384', { name: 'SHA-512' }, 'MD5', 'SHA-224', 'SHA256'], (name) => subtle.digest(name, data));
each('HMAC with', ['SHA-1', 'SHA-256', 'SHA-384', 'SHA-512', 'MD5'], async (hash) => subtle.sign('HMAC', await hmac(hash), data));
each('HMAC key of length', [0, 1, 200, 2000], async (length) => subtle.sign('HMAC', await hmac('SHA-256', length), data));
each('AES key of length', [15, 16, 24, 32], async (length) => about(await secret('AES-GCM', ['encrypt'], length)));
each('GCM tag of length', [128, 120, 96, 64, 32, 100], async (tagLength) => {
	const algorithm = { name: 'AES-GCM', iv: filled(12), additionalData: data, tagLength }, key = await aes('AES-GCM'), sealed = await subtle.encrypt(algorithm, key, data);
	return [sealed, await subtle.decrypt(algorithm, key, sealed)];
});
each('GCM with a short tag is damaged at', [0, 4, 15], async (at) => {
	const algorithm = { name: 'AES-GCM', iv: filled(12), tagLength: 96 }, key = await aes('AES-GCM'), sealed = new Uint8Array(await subtle.encrypt(algorithm, key, data));
	sealed[at] ^= 1;
	return subtle.decrypt(algorithm, key, sealed);
});
each('GCM with a short tag decrypts nonsense of length', [0, 11, 12], async (length) => subtle.decrypt({ name: 'AES-GCM', iv: filled(12), tagLength: 96 }, await aes('AES-GCM'), filled(length)));
for (const name of ['AES-GCM', 'AES-CBC']) {
	each(`${name} iv of length`, [0, 8, 12, 16], async (length) => subtle.encrypt({ name, iv: filled(length) }, await aes(name), data));
	each(`${name} decrypts nonsense of length`, [0, 5, 32], async (length) => subtle.decrypt({ name, iv: filled(16) }, await aes(name), filled(length)));
}
each('CTR counter of length', [0, 1, 64, 128, 129], async (length) => subtle.encrypt({ name: 'AES-CTR', counter: filled(16, 255), length }, await aes('AES-CTR'), filled(20)));
const derive = async (algorithm, bits) => subtle.deriveBits({ hash: 'SHA-256', salt: data, ...algorithm }, await secret(algorithm.name, ['deriveBits'], 16, false), bits);
each('PBKDF2 with iterations', [0, 1, 1000, 2_000_001], (iterations) => derive({ name: 'PBKDF2', iterations }, 64));
each('HKDF of bits', [0, 8, 12, 512, null], (bits) => derive({ name: 'HKDF', info: data }, bits));
each('secret as JWK', [['AES-GCM', 'encrypt'], ['AES-KW', 'wrapKey'], [{ name: 'HMAC', hash: 'SHA-384' }, 'sign']], async ([algorithm, usage]) => subtle.exportKey('jwk', await secret(algorithm, [usage])));
each('secret from JWK', [{}, { alg: 'HS256' }, { alg: 'HS512' }, { use: 'enc' }, { key_ops: ['verify'] }, { ext: false }, { kty: 'RSA' }, { k: 'AQ==' }, { k: '+/+/' }],
	async (members) => subtle.exportKey('raw', await subtle.importKey('jwk', { kty: 'oct', k: 'AQID', ...members }, { name: 'HMAC', hash: 'SHA-256' }, true, ['sign'])));

const curves = ['P-256', 'P-384', 'P-521'];
each('signature with', [...curves.map((namedCurve) => ({ name: 'ECDSA', namedCurve, hash: 'SHA-256' })), { name: 'Ed25519' }, { name: 'ECDSA', namedCurve: 'secp256k1' }], async (algorithm) => {
	const { privateKey, publicKey } = await subtle.generateKey(algorithm, true, ['sign', 'verify']), signature = await subtle.sign(algorithm, privateKey, data);
	const results = [about(privateKey), about(publicKey), signature.byteLength, await subtle.verify(algorithm, publicKey, signature, filled(3))];
	for (const format of ['raw', 'spki', 'jwk']) {
		results.push(await subtle.verify(algorithm, await subtle.importKey(format, await subtle.exportKey(format, publicKey), algorithm, true, ['verify']), signature, data));
	}
	return results;
});
each('agreement with', [...curves.map((namedCurve) => ({ name: 'ECDH', namedCurve })), { name: 'X25519' }], async (algorithm) => {
	const [a, b] = await Promise.all([0, 1].map(() => subtle.generateKey(algorithm, true, ['deriveBits', 'deriveKey'])));
	const shared = (own, other) => subtle.deriveBits({ name: algorithm.name, public: other.publicKey }, own.privateKey, null).then((bits) => new Uint8Array(bits));
	return [about(a.publicKey), (await shared(a, b)).length, `${await shared(a, b)}` === `${await shared(b, a)}`, Object.keys(JSON.parse(JSON.stringify(await subtle.exportKey('jwk', a.privateKey)))).sort()];
});
const rsa = (name, usage) => subtle.importKey('pkcs8', privateKey2048, { name, hash: 'SHA-256' }, true, [usage]);
const rsaPublic = async (name, usage) => {
	const { kty, n, e } = await subtle.exportKey('jwk', await rsa('RSA-PSS', 'sign'));
	return subtle.importKey('jwk', { kty, n, e }, { name, hash: 'SHA-256' }, true, [usage]);
};
const edKey = () => subtle.importKey('pkcs8', Uint8Array.of(48, 46, 2, 1, 0, 48, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32, ...filled(32)), 'Ed25519', true, ['sign']);
const edPublic = Uint8Array.from(atob('iojj3XQJ8ZX9UtstPLpdcspnCb8dlBIb83SIAbQPb1w='), (c) => c.charCodeAt(0));
each('PSS with salt', [0, 32], async (saltLength) => {
	const algorithm = { name: 'RSA-PSS', saltLength };
	return subtle.verify(algorithm, await rsaPublic('RSA-PSS', 'verify'), await subtle.sign(algorithm, await rsa('RSA-PSS', 'sign'), data), data);
});
values('subtle', {
	'RSA key': async () => about(await rsa('RSA-PSS', 'sign')),
	'RSA signature': async () => subtle.digest('SHA-1', await subtle.sign('RSASSA-PKCS1-v1_5', await rsa('RSASSA-PKCS1-v1_5', 'sign'), data)),
	'RSA as SPKI': async () => subtle.digest('SHA-1', await subtle.exportKey('spki', await rsaPublic('RSA-PSS', 'verify'))),
	OAEP: async () => subtle.decrypt({ name: 'RSA-OAEP', label: data }, await rsa('RSA-OAEP', 'decrypt'), await subtle.encrypt({ name: 'RSA-OAEP', label: data }, await rsaPublic('RSA-OAEP', 'encrypt'), data)),
	'RSA of 1024 bits': async () => (await subtle.importKey('spki', publicKey1024, { name: 'RSA-PSS', hash: 'SHA-256' }, true, ['verify'])).type,
	'RSA is generated': async () => (await subtle.generateKey({ name: 'RSA-PSS', hash: 'SHA-256', modulusLength: 2048, publicExponent: Uint8Array.of(1, 0, 1) }, true, ['sign'])).privateKey.type,
	'Ed25519 signature': async () => subtle.sign('Ed25519', await edKey(), data),
	'Ed25519 signature of three bytes': async () => subtle.verify('Ed25519', await subtle.importKey('raw', edPublic, 'Ed25519', true, ['verify']), filled(3), data),
	'NODE-ED25519': async () => subtle.verify('NODE-ED25519', await subtle.importKey('raw', edPublic, { name: 'NODE-ED25519', namedCurve: 'NODE-ED25519' }, true, ['verify']),
		await subtle.sign('Ed25519', await edKey(), data), data),
	'Ed25519 as JWK': async () => subtle.exportKey('jwk', await edKey()),
	'generated secrets': async () => [about(await subtle.generateKey({ name: 'HMAC', hash: 'SHA-512' }, false, ['sign'])), about(await subtle.generateKey({ name: 'aes-cbc', length: 256 }, true, ['encrypt']))],
	deriveKey: async () => subtle.exportKey('raw', await subtle.deriveKey({ name: 'HKDF', hash: 'SHA-1', salt: data, info: data }, await secret('HKDF', ['deriveKey'], 16, false), { name: 'AES-GCM', length: 128 }, true, ['encrypt'])),
	wrapKey: async () => subtle.wrapKey('raw', await aes('AES-GCM'), await secret('AES-KW', ['wrapKey']), 'AES-KW'),
	'wrong signature': async () => subtle.verify('HMAC', await hmac(), filled(32), data),
	'wrong usage': async () => subtle.decrypt({ name: 'AES-GCM', iv: filled(12) }, await secret('AES-GCM', ['encrypt']), filled(20)),
	'wrong algorithm': async () => subtle.encrypt({ name: 'AES-CBC', iv: filled(16) }, await aes('AES-GCM'), data),
	'impossible usage': () => secret('AES-GCM', ['sign']),
	'no usages': async () => (await secret('AES-GCM', [])).type,
	'not extractable': async () => subtle.exportKey('raw', await secret('AES-GCM', ['encrypt'], 16, false)),
	'damaged key': () => subtle.importKey('spki', data, { name: 'ECDSA', namedCurve: 'P-256' }, true, ['verify']),
	'text as data': () => subtle.digest('SHA-256', 'data'),
	'nine megabytes': async () => (await subtle.encrypt({ name: 'AES-GCM', iv: filled(12) }, await aes('AES-GCM'), filled(9 << 20))).byteLength,
});
values('timingSafeEqual', {
	equal: () => subtle.timingSafeEqual(data, utf8('data').buffer), unequal: () => subtle.timingSafeEqual(data, utf8('date')), empty: () => subtle.timingSafeEqual(filled(0), filled(0)),
	views: () => subtle.timingSafeEqual(new DataView(utf8('.data').buffer, 1), data), lengths: () => subtle.timingSafeEqual(data, filled(3)), text: () => subtle.timingSafeEqual('a', 'a'),
});
each('DigestStream', ['SHA-256', 'SHA-2'], async (name) => {
	const stream = new crypto.DigestStream(name), writer = stream.getWriter();
	await writer.write(data);
	await writer.write('ä');
	await writer.close();
	return [await stream.digest, stream.bytesWritten, stream instanceof WritableStream];
});
values('random', {
	classes: () => [crypto instanceof Crypto, subtle instanceof SubtleCrypto, {} instanceof Crypto],
	UUID: () => /^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/.test(crypto.randomUUID()),
	'same array': () => { const a = new Uint32Array(4); return crypto.getRandomValues(a) === a; },
	'too many': () => crypto.getRandomValues(new Uint8Array(65537)),
	floats: () => crypto.getRandomValues(new Float32Array(1)),
});
