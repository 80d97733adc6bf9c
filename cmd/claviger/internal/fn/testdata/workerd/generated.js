// Cases that are drawn from env.SEED. A case depends only on the seed and its name, and its result shows its input.
// They avoid what differences.txt lists: escapes that are no UTF-8, an identity stream behind another stage, and the clone of a body that
// was empty or that a loop has read.
import { env } from 'cloudflare:workers';
import { attempt, chunksOf, generators, origin, streamOf, utf8, valueResponse } from './cases.js';
import { partsOf } from './text.js';

const diceOf = (name) => {
	let state = [...name].reduce((h, c) => Math.imul(h ^ c.charCodeAt(0), 16777619), env.SEED);
	const below = (n) => Math.floor(((state = Math.imul(state, 1664525) + 1013904223 | 0) >>> 8) / 2 ** 24 * n);
	const pick = (...options) => options[below(options.length)], list = (most, f) => Array.from({ length: below(most + 1) }, f);
	return {
		below, pick, list,
		text: (most, pieces) => list(most, () => pick(...pieces)).join(''),
		bytes: (length) => Uint8Array.from({ length }, () => below(256)),
		split(bytes) {
			const pieces = [];
			for (let at = 0; at < bytes.length;) pieces.push(bytes.slice(at, at += 1 + below(9)));
			return pieces;
		},
	};
};
export const generatedCase = (name) => generators.get(name.split(' ')[1])(diceOf(name));
const computed = (kind, f) => generators.set(kind, (dice) => ({ handle: () => valueResponse(() => f(dice)) }));

const letters = [...'abZ09 ,;="%+&äß€Ł😀'], names = ['a', 'B', 'b', 'x-y', 'Set-Cookie', 'vary', 'Cookie'];
const urlPieces = [...'ab1/\\.?#@:% ü\t|\'"<{~', '..', '//', '%2e', '%41', '[::1]', '80'];
const byteText = (bytes) => String.fromCharCode(...bytes);

computed('headers', ({ pick, list, text }) => {
	const h = new Headers(), steps = list(8, () => [pick('append', 'append', 'set', 'delete', 'get', 'has'), pick(...names), text(5, letters)]);
	return [steps, steps.map(([method, ...args]) => h[method](...args)), h, h.getSetCookie()];
});
computed('url', async ({ pick, text }) => {
	const input = pick('', 'http://', 'https://a.example/', 'https://a.example', 'x://a/') + text(8, urlPieces);
	const part = pick('pathname', 'search', 'hash', 'username', 'port'), next = text(4, urlPieces);
	return [input, part, next, await attempt(() => { const u = new URL(input, 'https://base.example/a/b'); return [partsOf(u), Object.assign(u, { [part]: next }).href]; })];
});
computed('params', ({ pick, list, text }) => {
	const input = text(12, [...letters.filter((c) => c !== '%'), '&', '=', '%C3%A4', '%25', '%2B', '%z']), p = new URLSearchParams(input), steps = list(4, () => [pick('append', 'set', 'delete', 'sort'), text(1, letters), text(3, letters)]);
	for (const [method, ...args] of steps) p[method](...args);
	return [input, steps, p, `${p}`];
});
computed('decoding', ({ pick, list, split }) => {
	const label = pick('utf-8', 'utf-8', 'utf-16le', 'utf-16be', 'latin1', 'iso-8859-2'), d = new TextDecoder(label);
	const pieces = split(Uint8Array.from(list(24, () => pick(0, 0x41, 0x80, 0x9f, 0xa4, 0xbf, 0xc3, 0xd8, 0xdc, 0xe2, 0xed, 0xf0, 0xff))));
	return [label, pieces, pieces.map((piece) => d.decode(piece, { stream: true })).join('') + d.decode()];
});
computed('base64', async ({ text, bytes, below }) => {
	const input = text(9, [...'AQaz09+/= \n-']);
	return [input, await attempt(() => atob(input)), btoa(byteText(bytes(below(9))))];
});
computed('body', async ({ pick, list, text, split }) => {
	const input = `1${text(4, letters)}`, kind = pick('text', 'bytes', 'stream', 'blob'), steps = list(4, () => pick('text', 'bytes', 'json', 'clone', 'rewrap', 'chunks', 'used'));
	let r = new Response({ text: input, bytes: utf8(input), stream: streamOf(...split(utf8(input))), blob: new Blob([input]) }[kind]);
	const own = { clone: () => r.clone().text(), rewrap() { r = new Response(r.body, r); }, chunks: async () => new Blob(await chunksOf(r.body)).text(), used: () => r.bodyUsed }, results = [];
	if (steps.includes('chunks')) steps.splice(steps.indexOf('chunks'), 4, 'chunks', 'used', 'text');
	for (const step of steps) results.push(await attempt(own[step] ?? (() => r[step]())));
	return [input, kind, steps, results];
});
computed('form', async ({ pick, list, text, bytes, below }) => {
	const form = new FormData(), fields = list(4, () => [`a${text(3, letters)}`, pick(text(6, letters), new File([bytes(below(20))], `f${text(3, letters)}`, { type: 'a/b' }))]);
	for (const field of fields) form.append(...field);
	return Promise.all([...await new Response(form).formData()].map(async ([name, v]) => [name, typeof v === 'string' ? v : [v.name, v.type, await v.bytes()]]));
});
computed('stream', async ({ pick, list, text, split }) => {
	const input = text(30, letters), first = pick('identity', 'fixed', 'transform');
	const steps = [first, ...list(3, () => pick('tee', 'transform', 'text', 'gzip', 'deflate', 'body'))];
	const through = (...pairs) => (s) => pairs.reduce((from, pair) => from.pipeThrough(pair()), s);
	const packed = (format) => through(() => new CompressionStream(format), () => new DecompressionStream(format));
	const stages = { tee: (s) => s.tee()[1], identity: through(() => new IdentityTransformStream()), fixed: through(() => new FixedLengthStream(utf8(input).length)),
		transform: through(() => new TransformStream()), text: through(() => new TextDecoderStream(), () => new TextEncoderStream()), gzip: packed('gzip'), deflate: packed('deflate'), body: (s) => new Response(s).body };
	return [input, steps, await attempt(() => new Response(steps.reduce((s, step) => stages[step](s), streamOf(...split(utf8(input))))).text())];
});
computed('crypto', async ({ pick, bytes, below }) => {
	const { subtle } = crypto, hash = pick('SHA-1', 'SHA-256', 'SHA-384', 'SHA-512'), raw = bytes(pick(16, 24, 32)), data = bytes(below(70));
	const key = (algorithm, usage) => subtle.importKey('raw', raw, algorithm, false, [usage]);
	const cipher = pick({ name: 'AES-GCM', iv: bytes(1 + below(20)), additionalData: bytes(below(9)) }, { name: 'AES-CBC', iv: bytes(16) }, { name: 'AES-CTR', counter: bytes(16), length: 3 + below(126) });
	const kdf = { name: pick('HKDF', 'PBKDF2'), hash, salt: bytes(below(9)), info: data, iterations: 1 + below(9) };
	return [raw, data, cipher, kdf, await subtle.digest(hash, data), await subtle.sign('HMAC', await key({ name: 'HMAC', hash }, 'sign'), data),
		await subtle.encrypt(cipher, await key(cipher.name, 'encrypt'), data), await subtle.deriveBits(kdf, await key(kdf.name, 'deriveBits'), 8 + 8 * below(70))];
});

// The worker passes the caller's request to the other server, and its response back.
generators.set('exchange', ({ pick, list, text, bytes, below }) => {
	const method = pick('GET', 'POST', 'PUT', 'PATCH', 'DELETE'), fields = () => list(3, () => [pick('x-a', 'X-B', 'Accept-Language'), `a${text(4, letters)}z`]);
	const request = { method, headers: fields().map(([name, v]) => [name, byteText(utf8(v))]), body: method === 'GET' ? '' : byteText(bytes(below(30))) };
	const query = new URLSearchParams([['status', pick(200, 201, 204, 301, 302, 303, 307, 308, 404)], ['header', 'location:/next'], ...fields().map((f) => ['header', f.join(':')])]);
	const send = pick((url, r) => fetch(url, r), (url, r) => fetch(new Request(url, r.clone())), (url, r) => fetch(url, { method, headers: r.headers, body: r.body, redirect: 'manual' }),
		async (url, r) => fetch(url, { method, headers: [...r.headers], body: method === 'GET' ? null : await r.bytes() }));
	const reply = pick((r) => r, (r) => new Response(r.body, r), async (r) => new Response(await r.arrayBuffer(), { status: r.status, headers: [...r.headers] }));
	return { request, handle: async (r) => reply(await send(origin(`${query}`), r)) };
});
