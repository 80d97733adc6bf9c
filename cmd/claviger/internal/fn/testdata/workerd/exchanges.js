// What crosses the wire: the caller's request, the worker's response, and requests to another server.
import { env as importedEnv, waitUntil, WorkerEntrypoint } from 'cloudflare:workers';
import { attempt, each, origin, response, show, streamOf, utf8, value, values } from './cases.js';

const upload = { method: 'POST', body: 'a\0\xff', headers: [['Content-Type', 'a/b']] };
const headersOf = (request) => [...request.headers].filter(([name]) => name !== 'x-case');

for (const path of ['/', '/a%20b?c=%C3%A4&d', '//a', '/a/../b', '/%2e%2E/a', '/a?', "/a|b?c='d'"]) value(`incoming URL ${path}`, (r) => r.url, { path });
for (const method of ['GET', 'POST', 'PUT', 'PATCH', 'DELETE', 'OPTIONS', 'PURGE']) {
	value(`incoming ${method} without a body`, async (r) => [r.method, headersOf(r), r.body === null, await r.text()], { method });
}
value('incoming body', async (r) => [headersOf(r), await r.arrayBuffer(), r.bodyUsed], upload);
value('incoming redirect mode', (r) => [r.redirect, r.clone().redirect, new Request(r).redirect, new Request(origin(), r).redirect]);
value('incoming signal', (r) => r.signal.aborted);
value('incoming headers are changed', (r) => { r.headers.set('a', '1'); return r.headers.get('a'); });
value('incoming headers are copied', (r) => { const copy = new Request(r); copy.headers.set('a', '1'); return [copy.headers.get('a'), r.headers.get('a')]; });
value('incoming CF header', (r) => r.headers.get('cf-connecting-ip'), { headers: [['CF-Connecting-IP', '192.0.2.1']] });
for (const raw of ['M\xc3\xa4rz', 'M\xe4rz', '\xe2\x82', '']) {
	const request = { headers: [['X-A', raw]] };
	value(`incoming header ${show(raw)}`, (r) => r.headers.get('x-a'), request);
	response(`returned header ${show(raw)}`, (r) => new Response(null, { headers: { 'x-a': r.headers.get('x-a') } }), request);
	value(`forwarded header ${show(raw)}`, async (r) => (await fetch(origin(), r)).text(), request);
}
for (const name of ['Accept', 'Cookie']) value(`incoming ${name} twice`, (r) => r.headers.get(name), { headers: [[name, 'a=1'], [name, 'b=2']] });

const withHeaders = (headers, init) => () => new Response('plain', { headers, ...init });
const gzipped = () => new Response('plain').body.pipeThrough(new CompressionStream('gzip'));
for (const [name, handle] of Object.entries({
	text: () => new Response('ä'), nothing: () => new Response(), json: () => Response.json([1]), redirect: () => Response.redirect('https://a.example/ä', 307),
	stream: () => new Response(streamOf(utf8('a'), utf8('b'))), 'empty 204': () => new Response('', { status: 204 }), 304: () => new Response(null, { status: 304 }),
	'UTF-8 header': withHeaders({ 'content-disposition': 'attachment; filename="Preise €.txt"' }), 'wrong length': withHeaders({ 'content-length': '3' }),
	'a fetched body': () => fetch(origin('body=abc')),
})) for (const method of ['GET', 'HEAD']) response(`${method} of ${name}`, handle, { method });
response('HEAD with its own length', () => new Response(null, { headers: { 'content-length': '7' } }), { method: 'HEAD' });
response('HEAD passed on', (r) => fetch(origin('body=abc'), r), { method: 'HEAD' });
for (const status of [201, 205, 299, 404, 418, 500, 503]) response(`outgoing status ${status}`, () => new Response(null, { status, headers: { 'x-own': '1' } }));
for (const statusText of ['Fine', 'Größe', '€']) response(`outgoing status text ${show(statusText)}`, () => new Response(null, { statusText }));
for (const coding of ['gzip', 'br', 'deflate', 'zstd', 'identity']) {
	const request = { headers: [['Accept-Encoding', coding]] };
	response(`outgoing coding ${coding}`, withHeaders({ 'content-encoding': coding }), request);
	response(`outgoing manual coding ${coding}`, withHeaders({ 'content-encoding': coding }, { encodeBody: 'manual' }), request);
}
for (const [name, handle] of Object.entries({
	cookies: withHeaders([['set-cookie', 'a=1, b'], ['set-cookie', 'c=ä'], ['vary', 'a'], ['vary', 'b']]),
	'transfer coding': withHeaders({ 'transfer-encoding': 'chunked' }),
	'compressed by hand': () => new Response(gzipped(), { headers: { 'content-encoding': 'gzip' }, encodeBody: 'manual' }),
	'copy of a manual coding': () => { const r = withHeaders({ 'content-encoding': 'br' }, { encodeBody: 'manual' })(); return new Response(r.body, r); },
	'clone of a manual coding': () => withHeaders({ 'content-encoding': 'br' }, { encodeBody: 'manual' })().clone(),
	'large body': () => new Response(new Uint8Array(500_000).fill(7)),
	'body of a megabyte': () => new Response(new Uint8Array(1 << 20)),
	'stream of buffers': () => new Response(streamOf(utf8('a').buffer, Uint16Array.of(0x6362))),
	'stream of text': () => new Response(streamOf('a')),
	'generator of text': () => new Response((async function* () { yield 'a'; yield 'ä'; })()),
	'stream that fails': () => new Response(new ReadableStream({ pull(c) { c.error(new Error()); } })),
	'stream that is written later'() {
		const { readable, writable } = new TransformStream(), writer = writable.getWriter();
		setTimeout(() => { writer.write(utf8('late')); writer.close(); }, 1);
		return new Response(readable);
	},
	'read body': async () => { const r = new Response('a'); await r.text(); return r; },
	'no response': () => 'a', 'error response': () => Response.error(), exception() { throw new Error(); },
})) response(`outgoing ${name}`, handle);
response('echo', (r) => new Response(r.body, { headers: { 'content-type': r.headers.get('content-type') } }), upload);

const seen = async (...args) => (await fetch(...args)).text();
const described = async (r) => [r.status, r.statusText, r.redirected, r.url, r.headers, await r.text()];
value('passed on as options', (r) => seen(origin(), r), upload);
value('passed on as a request', (r) => seen(new Request(origin(), r)), upload);
value('passed on in parts', (r) => seen(origin(), { method: r.method, headers: r.headers, body: r.body }), upload);
value('passed on in parts without a body', (r) => seen(origin(), { method: r.method, headers: r.headers, body: r.body }));
value('passed on and read', async (r) => [await seen(origin(), r.clone()), await r.bytes()], upload);
value('passed on with its own headers', (r) => seen(origin('all'), r), { headers: [['Accept', 'a/b'], ['Accept-Encoding', 'br']] });
response('login passed on', (r) => fetch(new Request(origin('status=302&header=location:/home&header=set-cookie:a=1&body='), r)));
response('compressed response passed on', () => fetch(origin('coding=gzip&body=plain')));
response('response passed on with a new header', async () => {
	const first = await fetch(origin('status=404&header=x-a:%C3%A4&header=x-b:%E4&body=no')), r = new Response(first.body, first);
	r.headers.set('x-c', first.headers.get('x-a'));
	return r;
});
for (const status of [204, 304]) response(`status ${status} passed on`, async () => { const r = await fetch(origin(`status=${status}`)); return new Response(await r.text(), r); });
each('fetch with header', [['x-a', 'März €'], ['host', 'b.example'], ['cookie', 'a=1'], ['via', '1.1 a'], ['accept-charset', 'utf-8'], ['proxy-authorization', 'a'], ['x-a', '']],
	(field) => seen(origin(), { headers: [field] }));
each('fetch of path', ['/ä b', '/a|b^', '/%zz', '/a#b', '/a/../b', '//a', '/a%2Fb', '/[a]'], (path) => seen(origin('', path)));
each('fetch with method', ['patch', 'DELETE', 'PURGE', 'HEAD'], (method) => seen(origin(), { method }));
each('fetch of status', [200, 204, 205, 304, 404, 500], async (status) => { const r = await fetch(origin(`status=${status}&body=`)); return [r.status, r.statusText, r.ok, r.body === null]; });
each('fetch of coding', ['gzip', 'deflate'], async (coding) => { const r = await fetch(origin(`coding=${coding}&body=plain`)); return [r.headers.get('content-encoding'), await r.text() === 'plain']; });
each('fetch of header', ['%C3%A4', '%E4', 'a,b'], async (raw) => (await fetch(origin(`header=x-a:${raw}&header=x-a:2&body=`))).headers);
for (const method of ['GET', 'POST', 'PUT']) {
	each(`${method} redirected by`, [301, 302, 303, 307, 308], async (status) => described(await fetch(origin(`status=${status}&header=location:/next&body=`),
		{ method, body: method === 'GET' ? null : 'a', headers: { authorization: 'a' } })).then((all) => all.filter((v) => !(v instanceof Headers))));
}
values('fetch', {
	'headers of the runtime': () => seen(origin('all')),
	type: async () => (await fetch(origin())).type,
	'of a URL': () => seen(new URL(origin())),
	'URL with a fragment': async () => (await fetch(`${origin()}#a`)).url,
	'URL with a password': () => seen(origin().replace('//', '//u:p@')),
	'relative URL': () => seen('/a'),
	'data URL': () => seen('data:text/plain;base64,YQ=='),
	'manual redirect': async () => described(await fetch(origin('status=301&header=location:/a&body=b'), { redirect: 'manual' })),
	'redirect without a location': async () => described(await fetch(origin('status=302&body='))),
	'redirect to UTF-8': () => seen(origin('status=302&header=location:/%C3%A4')),
	'endless redirects': () => seen(origin('status=302&header=location:%23a')),
	'redirect of a stream': () => seen(origin('status=307&header=location:/a'), { method: 'POST', body: streamOf(utf8('a')) }),
	'headers are changed': async () => (await fetch(origin())).headers.set('a', '1'),
	'headers of a clone are changed': async () => (await fetch(origin())).clone().headers.set('a', '1'),
	clone: async () => { const a = await fetch(origin('body=a')), b = a.clone(); return [await a.text(), await b.text(), b.url]; },
	aborted: () => fetch(origin(), { signal: AbortSignal.abort() }),
	'aborted with a reason': () => { const c = new AbortController(), p = fetch(origin(), { signal: c.signal }); c.abort(new RangeError()); return p; },
	params: () => seen(origin(), { method: 'POST', body: new URLSearchParams({ a: 'ä' }) }),
	stream: () => seen(origin(), { method: 'PUT', body: streamOf(utf8('a'), utf8('b')) }),
	'stream of text': () => seen(origin(), { method: 'PUT', body: streamOf('a') }),
	'data URL with escapes': async () => described(await fetch('data:,a%20%C3%A4#b')),
	'request is used': async () => { const r = new Request(origin(), { method: 'POST', body: 'a' }); await seen(r); return r.bodyUsed; },
	'twenty at once': () => Promise.all(Array.from({ length: 20 }, (_, i) => seen(origin(`body=${i}`)))),
});

value('context', (r, env, ctx) => [ctx.waitUntil(Promise.resolve()), ctx.passThroughOnException(), ctx.props]);
value('waitUntil of a failure', (r, env, ctx) => ctx.waitUntil(Promise.reject(new Error())));
value('imported env', (r, env) => importedEnv.ORIGIN === env.ORIGIN);
value('imported waitUntil', () => waitUntil(Promise.resolve()));
value('imported WorkerEntrypoint', (r, env, ctx) => { const w = new (class extends WorkerEntrypoint {})(ctx, env); return [w.ctx === ctx, w.env === env]; });
values('scheduler', {
	wait: async () => { const order = []; await Promise.all([scheduler.wait(20).then(() => order.push(20)), scheduler.wait(1).then(() => order.push(1))]); return order; },
	aborted: () => scheduler.wait(1, { signal: AbortSignal.abort() }),
	'aborted later': () => { const c = new AbortController(), p = attempt(() => scheduler.wait(10_000, { signal: c.signal })); c.abort(new RangeError()); return p; },
});
value('user agent', () => navigator.userAgent);
each('global', ['self', 'performance', 'structuredClone', 'queueMicrotask', 'reportError', 'Crypto', 'SubtleCrypto', 'addEventListener', 'caches', 'HTMLRewriter', 'WebSocket', 'WebSocketPair',
	'EventSource', 'MessageChannel', 'URLPattern', 'WebAssembly', 'Intl', 'ReadableStreamBYOBReader', 'process', 'Buffer', 'window'], (name) => typeof globalThis[name]);
