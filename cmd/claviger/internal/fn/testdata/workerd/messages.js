// Headers, Request, Response and their bodies, inside the worker.
import { attempt, chunksOf, each, streamOf, utf8, value, values } from './cases.js';

const url = 'https://a.example/', post = (body, init) => new Request(url, { method: 'POST', body, ...init });

each('header value', ['a', '', ' a\t', 'a b', 'März', 'Łódź', '€', '😀', '\ud800', '\xa0a\xa0', '\ufeffa', 'a\nb', 'a\rb', 'a\0b', '\na\r\n', 'a\x01b', 'a\x7fb', 1, null, undefined],
	(v) => { const h = new Headers([['a', v]]); h.append('b', v); h.set('c', v); return [h.get('a'), h]; });
each('header name', ['A', 'x-Y_z', "!#$%&'*+.^`|~", '', 'a b', 'a:', 'é', 'Host', 'Cookie', 'Content-Length', '__proto__'], (name) => new Headers([[name, '1']]));
const cookies = () => new Headers([['Set-Cookie', 'a=ä, b'], ['B', '1'], ['set-cookie', 'c=2'], ['b', '2'], ['a', '3']]);
values('headers', {
	order: () => [cookies(), cookies().keys(), cookies().values()],
	get: () => ['set-cookie', 'b', 'c'].map((name) => cookies().get(name)),
	getSetCookie: () => cookies().getSetCookie(),
	getAll: () => [cookies().getAll('Set-Cookie'), new Headers().getAll('set-cookie')],
	'getAll of another name': () => cookies().getAll('b'),
	copy: () => { const a = cookies(), b = new Headers(a); b.delete('b'); return [a, b]; },
	forEach() { const seen = []; cookies().forEach((v, name, h) => seen.push([name, v, h instanceof Headers])); return seen; },
	'deleted in a loop'() { const h = cookies(); for (const [name] of h) h.delete(name); return h; },
	'deleted in forEach'() { const h = cookies(); h.forEach((_, name) => h.delete(name)); return h; },
	'of a Map': () => new Headers(new Map([['a', '1']])),
	'of an object': () => new Headers({ a: ['1', '2'], b: undefined }),
	'of null': () => new Headers(null),
	'of a text': () => new Headers('a'),
	'of a triple': () => new Headers([['a', 'b', 'c']]),
	'get of a bad name': () => new Headers().get('a b'),
	'has of a bad name': () => new Headers().has(''),
	'as an object': () => [Object.fromEntries(cookies()), JSON.stringify(cookies()), `${cookies()}`],
});

each('method', ['get', 'post', 'patch', 'Patch', 'PATCH', 'purge', 'PROPFIND', 'QUERY', 'TRACE', 'CONNECT', 'BREW', '', 'a b'], (method) => new Request(url, { method }).method);
each('request URL', ['https://A.example', 'https://a.example/a b?ä#c', 'https://u:p@a.example/', '/a', '', 'data:,a', 'ftp://a.example/'], (u) => new Request(u).url);
each('redirect mode', ['follow', 'manual', 'error', 'other'], (redirect) => new Request(url, { redirect }).redirect);
each('cache mode', ['no-store', 'no-cache', 'default', 'force-cache', 'other'], (cache) => new Request(url, { cache }).cache);
each('request member', ['method', 'redirect', 'body', 'bodyUsed', 'integrity', 'keepalive', 'cache', 'mode', 'credentials', 'destination', 'referrer', 'duplex', 'cf'], (name) => new Request(url)[name]);
each('request option', [{ mode: 'navigate' }, { credentials: 'include' }, { duplex: 'half' }, { cf: { cacheTtl: 5 } }, { signal: null }, { headers: undefined }, { body: null }, null],
	(init) => new Request(url, init).method);
values('request', {
	'GET with a body': () => new Request(url, { body: 'a' }).method,
	'GET with an empty body': () => new Request(url, { body: '' }).method,
	'a stream without duplex': () => post(streamOf(utf8('a'))).text(),
	'of a request': async () => { const a = post('a', { headers: { b: '1' }, redirect: 'manual' }), b = new Request(a); return [b.method, b.headers, b.redirect, await b.text(), a.bodyUsed]; },
	'as options': async () => { const b = new Request('https://b.example/', post('a', { headers: { b: '1' } })); return [b.url, b.method, b.headers, await b.text()]; },
	'with other headers': () => new Request(post('a', { headers: { b: '1' } }), { headers: { c: '2' } }).headers,
	'with another body': () => new Request(post('a'), { body: 'b' }).text(),
	'with a null body': () => new Request(post('a'), { body: null }).text(),
	'as GET with a null body': () => new Request(post('a'), { method: 'GET', body: null }).text(),
	'copied, and the first is read': () => { const a = post('a'); new Request(a); return a.text(); },
	'of a read request': async () => { const a = post('a'); await a.text(); return new Request(a).method; },
	'of a read request with another body': async () => { const a = post('a'); await a.text(); return new Request(a, { body: 'b' }).text(); },
	clone: async () => { const a = post(streamOf(utf8('a')), { duplex: 'half' }), b = a.clone(); return [await a.text(), await b.text()]; },
	signal() { const c = new AbortController(), r = new Request(new Request(url, { signal: c.signal })); c.abort(1); return [r.signal.aborted, r.signal.reason]; },
	subclass: () => new (class extends Request { get extra() { return this.url; } })(url).extra,
});

each('status', [200, 299, 404, 599, 101, 199, 600, 0, '201', 200.5, null], (status) => { const r = new Response(null, { status }); return [r.status, r.ok]; });
each('status text of', [200, 204, 302, 404, 418, 500, 599], (status) => new Response(null, { status }).statusText);
each('status text', ['', 'Fine', 'Größe', '€', 'a\nb'], (statusText) => new Response(null, { statusText }).statusText);
for (const [kind, body] of Object.entries({ text: () => '', bytes: () => new Uint8Array(0), 'some text': () => 'a', stream: () => streamOf() })) {
	each(`${kind} with status`, [204, 205, 304], (status) => { const r = new Response(body(), { status }); return [r.body, r.headers]; });
}
each('Response.redirect', [[url], [url, 301], [url, 308], [url, '307'], [url, 200], ['/a'], ['https://a.example/ä b']],
	(args) => { const r = Response.redirect(...args); return [r.status, r.statusText, r.headers, r.body]; });
each('Response.json', [[{ a: 'ä' }], [null], [undefined], [1, { status: 201, headers: { 'content-type': 'a/b' } }], [1, { status: 204 }]],
	async (args) => { const r = Response.json(...args); return [r.status, r.headers, await r.text()]; });
values('response', {
	members: () => { const r = new Response(); return [r.type, r.url, r.redirected, r.body, r.bodyUsed]; },
	error: () => { const r = Response.error(); return [r.type, r.status, r.ok, r.statusText]; },
	'headers of a redirect are changed': () => { const r = Response.redirect(url); r.headers.set('a', '1'); return r.headers; },
	'as options': () => { const r = new Response('b', new Response('a', { status: 404, statusText: 'No', headers: { a: 'ä' } })); return [r.status, r.statusText, r.headers]; },
	'null as options': () => new Response('a', null).status,
	'an unknown encodeBody': () => new Response('a', { encodeBody: 'other' }).status,
	'clone of a read body': async () => { const r = new Response('a'); await r.text(); return r.clone().status; },
	'clone of a locked body': () => { const r = new Response('a'); r.body.getReader(); return r.clone().status; },
	'clones have their own bytes': async () => { const a = new Response('a'), b = a.clone(); (await a.bytes())[0] = 98; return b.text(); },
	'clone of a body that a loop has read': async () => { const r = new Response('a'); await chunksOf(r.body); return r.clone().text(); },
	'clone of an empty stream that was read': async () => { const r = new Response(streamOf()); await r.text(); return r.clone().text(); },
	'stream of a read body': async () => { const r = new Response('a'); await r.text(); return [r.body.locked, await attempt(() => chunksOf(r.body))]; },
	'read twice': async () => { const r = new Response('a'); await r.text(); return r.text(); },
	'null is read twice': async () => { const r = new Response(); await r.text(); return [await r.text(), r.bodyUsed]; },
	'a cancelled body': async () => { const r = new Response('a'); await r.body.cancel(); return [r.bodyUsed, await attempt(() => r.text())]; },
	'a shared body': async () => { const a = new Response('a'), b = new Response(a.body, a); return [await b.text(), a.bodyUsed]; },
	'bytes are copied': () => { const b = utf8('a'), r = new Response(b); b[0] = 98; return r.text(); },
});

const bodies = {
	text: () => 'ä', bom: () => '\ufeff{"a":1}', number: () => 1, object: () => ({}), buffer: () => utf8('[1]').buffer,
	view: () => new DataView(utf8('a12b').buffer, 1, 2), words: () => Uint16Array.of(0x3231), invalid: () => Uint8Array.of(0xff, 0xc3), params: () => new URLSearchParams('a=ä b&a=2'),
	blob: () => new Blob(['1', utf8('2')], { type: 'A/b' }), stream: () => streamOf(utf8('1'), utf8(''), utf8('2')), 'stream of text': () => streamOf('a'),
	'stream of buffers': () => streamOf(utf8('1').buffer), 'stream of views': () => streamOf(new DataView(utf8('1').buffer)), empty: () => '',
	generator: function* () { yield utf8('1'); yield utf8('2'); }, 'async generator': async function* () { yield utf8('1'); },
};
for (const [kind, body] of Object.entries(bodies)) {
	value(`type of ${kind}`, () => new Response(body()).headers);
	each(`${kind} as`, ['text', 'json', 'arrayBuffer', 'bytes'], (method) => new Response(body())[method]());
}
value('a list as a body', () => new Response([1, 2]).text());
value('half a character as a body', () => new Response('\ud800').bytes());
each('blob of type', ['text/plain', 'Text/HTML; Charset=UTF-8', 'nonsense', ''], async (type) => (await new Response('a', { headers: { 'content-type': type } }).blob()).type);

const fieldsOf = (form) => Promise.all([...form].map(async ([name, v]) => [name, typeof v === 'string' ? v : [v.name, v.type, await v.text()]]));
const readForm = async (type, body) => fieldsOf(await new Response(body, { headers: { 'content-type': type } }).formData());
each('form of type', ['application/x-www-form-urlencoded', 'Application/X-WWW-Form-Urlencoded; charset=utf-8', 'text/plain', 'multipart/form-data'], (type) => readForm(type, 'a=%C3%A4+b&a&=c'));
each('form text', ['', '?a=1', 'a=1&&b=2=3', '%zz'], (body) => readForm('application/x-www-form-urlencoded', body));
each('form part', ['name="a"', 'name=a', 'name="ä"', 'name="a"; filename="ä.txt"', 'name="a"; filename=""', 'filename="f"; name="a"', 'name="a\\"b"', 'name="a%22b"',
	'name="a"; filename="f"\r\nContent-Type: Image/PNG', 'name="a"\r\nContent-Type: application/json', 'filename="f"'],
(rest) => readForm('multipart/form-data; boundary="b"', `--b\r\nContent-Disposition: form-data; ${rest}\r\n\r\n1\r\n2\r\n--b--\r\n`));
each('form body', ['--b--', '', '--b\nContent-Disposition: form-data; name="a"\n\n1\n--b--', 'x\r\n--b\r\ncontent-disposition: form-data; name="a"\r\n\r\n\r\n--b--', '--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1'],
	(body) => readForm('multipart/form-data; boundary=b', body));
const formWith = (...args) => { const form = new FormData(); form.append(...args); return form; };
values('form', {
	'there and back': async () => fieldsOf(await new Response(formWith('ä"', new File(['1\n'], 'ö.txt', { type: 'a/b' }))).formData()),
	'line ends': async () => fieldsOf(await new Response(formWith('a', '1\n2')).formData()),
	'a Blob': () => fieldsOf(formWith('a', new Blob(['1']))),
	'a named Blob': () => fieldsOf(formWith('a', new Blob(['1']), 'f')),
	'a named text': () => fieldsOf(formWith('a', '1', 'f')),
	'a Blob with undefined as its name': () => fieldsOf(formWith('a', new File(['1'], 'f'), undefined)),
	'a text with undefined as its name': () => fieldsOf(formWith('a', '1', undefined)),
	set() { const form = formWith('a', 1); form.append('b', 2); form.append('a', 3); form.set('a', 4); return [form, form.getAll('a'), form.get('c')]; },
});
values('blob', {
	slice: async () => { const b = new Blob(['abcdef'], { type: 'a/b' }).slice(1, -2); return [await b.text(), b.size, b.type]; },
	stream: () => new Response(new Blob(['a', new Blob(['b'])]).stream()).text(),
	file: () => { const f = new File(['a'], 'b/c', { lastModified: 5 }); return [f.name, f.lastModified, f.size, f instanceof Blob]; },
	bom: () => new Blob(['\ufeffa']).text(),
});
