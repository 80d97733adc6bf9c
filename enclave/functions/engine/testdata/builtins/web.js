// The APIs of the web that the prelude supplies.
const few = { size: 20 };

const cloneOf = (make) => (n) => { const value = make(n); return () => structuredClone(value); };
row('structuredClone of records', cloneOf(recordsOf), { twin: { name: 'JSON', times: 3 } });
row('structuredClone of numbers', cloneOf((n) => listOf(n, scatter)), { bulk: true });
row('structuredClone of other classes', cloneOf((n) => listOf(n, (i) => [new Date(i), new Map([[i, i]]), new Set([i]), new Uint8Array(4), /a/])), few);

bulkRow('TextEncoder.encode', (n) => { const text = textOf(n); return () => new TextEncoder().encode(text); });
bulkRow('TextEncoder.encodeInto', (n) => {
	const text = textOf(n), target = new Uint8Array(2 * n);
	return () => new TextEncoder().encodeInto(text, target);
}, { twin: { name: 'TextEncoder.encode', times: 2 } });
for (const label of ['utf-8', 'utf-16le', 'shift_jis']) {
	bulkRow(`TextDecoder for ${label}`, (n) => { const data = bytesOf(n); return () => new TextDecoder(label).decode(data, { stream: true }); });
}
loopRow('TextEncoder and TextDecoder for short text', (i) => new TextDecoder().decode(new TextEncoder().encode(`text ${i}`)));
bulkRow('atob and btoa', (n) => { const text = textOf(n, 'plain text'); return () => atob(btoa(text)); });

const fewTimers = { size: 90 }; // at most 1,000 can wait
row('setTimeout', (n) => () => Promise.all(listOf(n, (i) => new Promise((resolve) => setTimeout(resolve, i % 3)))), fewTimers);
row('clearTimeout', (n) => () => listOf(n, (i) => setTimeout(ignore, scatter(i))).forEach((id) => clearTimeout(id)), fewTimers);
loopRow('setInterval', () => clearInterval(setInterval(ignore, 10)));

loopRow('URL parsing', (i) => [new URL(`/a/${i}?b#c`, 'https://example.com').toJSON(), URL.canParse('x'), URL.parse('https://a.example')], few);
const urlParts = { href: 'http://a/', protocol: 'https', username: 'u', password: 'p', host: 'b:1', hostname: 'c', port: 2, pathname: 'd', search: 'e', hash: 'f' };
loopRow('URL setters', () => Object.assign(new URL('https://example.com'), urlParts).toString(), few);
bulkRow('URL with a long path', (n) => { const text = `https://example.com/${textOf(n, 'a b/../cd/')}`; return () => new URL(text).href; });
row('URL.searchParams.append', (n) => () => {
	const url = new URL('https://example.com');
	repeat(n, (i) => url.searchParams.append(`k${i}`, 'v'));
	return url.href;
}, { size: 30, bulk: true });
row('URLSearchParams from an object', (n) => { const object = Object.fromEntries(pairsOf(n)); return () => new URLSearchParams(object); });
row('URLSearchParams from text', (n) => { const text = `${new URLSearchParams(pairsOf(n))}`; return () => new URLSearchParams(text); });
row('URLSearchParams sort and toString', (n) => {
	const pairs = pairsOf(n);
	return () => { const params = new URLSearchParams(pairs); params.sort(); return `${params}`; };
});
for (const name of ['URLSearchParams', 'Headers', 'FormData']) {
	const fill = (pairs, method) => { const list = new globalThis[name](); for (const pair of pairs) list[method](pair[0], pair[1]); return list; };
	const listRow = (what, use) => row(`${name} ${what}`, (n) => { const pairs = pairsOf(n); return () => use(pairs); }, { size: 40 });
	listRow('append', (pairs) => fill(pairs, 'append'));
	listRow('set and delete', (pairs) => { const list = fill(pairs, 'set'); for (const pair of pairs) list.delete(pair[0]); });
	listRow('lookups', (pairs) => {
		const list = fill(pairs, 'append');
		for (const [key] of pairs) sink = [list.has(key), list.get(key), name === 'Headers' ? list.getSetCookie() : list.getAll(key)];
	});
	listRow('iteration', (pairs) => {
		const list = fill(pairs, 'append');
		list.forEach(ignore);
		return [...list, ...list.entries(), ...list.keys(), ...list.values()];
	});
}
bulkRow('Headers with a long value', (n) => { const value = `a${' '.repeat(n)}b`; return () => new Headers({ value }).get('value'); }, { size: 200 });

row('EventTarget with many listeners', (n) => () => {
	const target = new EventTarget(), listeners = listOf(n, () => () => {});
	for (const listener of listeners) target.addEventListener('a', listener);
	target.dispatchEvent(new Event('a'));
	for (const listener of listeners) target.removeEventListener('a', listener);
}, { size: 50 });
row('EventTarget with many types', (n) => () => {
	const target = new EventTarget();
	const handle = (e) => { e.preventDefault(); e.cancelBubble = true; e.stopImmediatePropagation(); sink = e.composedPath(); };
	repeat(n, (i) => target.addEventListener(`t${i}`, handle));
	repeat(n, (i) => target.dispatchEvent(new CustomEvent(`t${i}`)));
}, { size: 50 });
row('AbortSignal.any', (n) => () => {
	const controller = new AbortController(), signals = listOf(n, () => AbortSignal.any([controller.signal]));
	for (const signal of signals) signal.onabort = ignore;
	controller.abort();
});
asyncLoopRow('AbortSignal.timeout', () => {
	AbortSignal.timeout(0).throwIfAborted();
	return new Promise((resolve) => setTimeout(resolve, 0, AbortSignal.abort()));
}, { size: 2 });

const drain = async (stream) => { for await (const chunk of stream) sink = chunk; };
const streamOf = (n, chunk) => new ReadableStream({ start(c) { repeat(n, () => c.enqueue(chunk)); c.close(); } });
row('ReadableStream with a long queue', (n) => () => { const reader = streamOf(n, 1).getReader(); return repeatAsync(n, () => reader.read()); }, { size: 500 });
row('ReadableStream from and tee', (n) => () => Promise.all(ReadableStream.from(listOf(n, scatter)).tee().map((s) => drain(s.values()))), few);
row('WritableStream with a long queue', (n) => () => {
	const writer = new WritableStream().getWriter();
	repeat(n, (i) => writer.write(i));
	return writer.close();
});
row('TransformStream', (n) => () => streamOf(n, 1).pipeThrough(new TransformStream()).pipeTo(new WritableStream()), few);
row('text streams', (n) => () => drain(streamOf(n, 'Grüße').pipeThrough(new TextEncoderStream()).pipeThrough(new TextDecoderStream())), few);
row('compression streams', (n) => {
	const data = bytesOf(n);
	return () => drain(streamOf(1, data).pipeThrough(new CompressionStream('gzip')).pipeThrough(new DecompressionStream('gzip')));
}, { size: 20_000 });
asyncLoopRow('ending streams', async () => {
	for (const Stream of [ReadableStream, WritableStream, TransformStream]) sink = new Stream({ start(c) { readAttributes(c); c.error(); } });
	sink = new TransformStream({ start(c) { c.terminate(); } });
	const reader = new ReadableStream().getReader(), writer = new WritableStream().getWriter();
	await Promise.all([reader.cancel(), writer.abort(), new ReadableStream().cancel(), new WritableStream().abort(), new WritableStream().close()]);
	reader.releaseLock();
	writer.releaseLock();
}, { size: 3 });

row('Blob of many parts', (n) => { const parts = listOf(n, (i) => `line ${i}\n`); return () => new File(parts, 'f').slice(1); });
bulkRow('Blob readers', (n) => { const blob = new Blob([bytesOf(n)]); return () => Promise.all([blob.text(), blob.bytes(), blob.arrayBuffer()]); });
bulkRow('Blob.stream', (n) => { const blob = new Blob([new Uint8Array(n)]); return () => drain(blob.stream()); }, { size: 400_000 });
const requestOf = (body) => new Request('https://example.com/', { method: 'POST', body });
loopRow('Request', () => requestOf('body').clone(), few);
loopRow('Response', (i) => [Response.json({ i }).clone(), Response.error(), Response.redirect('https://example.com/')], few);
for (const [name, make] of Object.entries({ Request: requestOf, Response: (body) => new Response(body) })) {
	bulkRow(`${name} body readers`, (n) => {
		const text = JSON.stringify(textOf(n));
		return () => Promise.all(['text', 'json', 'bytes', 'arrayBuffer', 'blob'].map((reader) => make(text)[reader]()));
	});
}
const formOf = (pairs) => { const form = new FormData(); for (const pair of pairs) form.append(...pair); return form; };
row('multipart form with many fields', (n) => { const form = formOf(pairsOf(n)); return () => requestOf(form).formData(); }, few);
bulkRow('multipart form with a file', (n) => {
	const form = formOf([['f', new Blob([bytesOf(n)])]]);
	return () => new Response(form).formData();
}, { size: 20_000 });
row('attributes of all classes', (n) => {
	const objects = [new URL('https://example.com'), new URLSearchParams(), new TextEncoder(), new TextDecoder(), new CustomEvent('a'),
		AbortSignal.abort(), new File([], 'f'), requestOf(''), new Response(''), new ReadableStream().getReader(), new WritableStream().getWriter(),
		new TextEncoderStream(), new TextDecoderStream(), new CountQueuingStrategy({ highWaterMark: 1 }), new ByteLengthQueuingStrategy({ highWaterMark: 1 })];
	return () => repeat(n, () => objects.forEach(readAttributes));
}, few);

loopRow('crypto.randomUUID', () => crypto.randomUUID());
bulkRow('crypto.getRandomValues', (n) => () => crypto.getRandomValues(new Uint8Array(n)));
bulkRow('subtle.digest', (n) => { const data = bytesOf(n); return () => crypto.subtle.digest('SHA-256', data); });
for (const name of ['AES-GCM', 'AES-CBC', 'AES-CTR']) {
	bulkRow(`subtle with ${name}`, async (n) => {
		const { subtle } = crypto, data = bytesOf(n), how = { name, iv: new Uint8Array(16), counter: new Uint8Array(16), length: 128 };
		const key = await subtle.generateKey(how, false, ['encrypt', 'decrypt']);
		return async () => subtle.decrypt(how, key, await subtle.encrypt(how, key, data));
	});
}
for (const name of ['HMAC', 'ECDSA', 'Ed25519']) {
	bulkRow(`subtle with ${name}`, async (n) => {
		const { subtle } = crypto, data = bytesOf(n), how = { name, hash: 'SHA-256', namedCurve: 'P-256' };
		const key = await subtle.generateKey(how, false, ['sign', 'verify']);
		return async () => subtle.verify(how, key.publicKey ?? key, await subtle.sign(how, key.privateKey ?? key, data), data);
	});
}
asyncLoopRow('subtle key management', async () => {
	const { subtle } = crypto, raw = new Uint8Array(32), how = { name: 'HKDF', hash: 'SHA-256', salt: raw, info: raw };
	const base = await subtle.importKey('raw', raw, 'HKDF', false, ['deriveBits', 'deriveKey']);
	const key = await subtle.deriveKey(how, base, { name: 'AES-KW', length: 256 }, true, ['wrapKey', 'unwrapKey']);
	const copy = await subtle.unwrapKey('raw', await subtle.wrapKey('raw', key, key, 'AES-KW'), key, 'AES-KW', 'AES-GCM', true, ['encrypt']);
	return [copy instanceof CryptoKey, await subtle.exportKey('jwk', copy), await subtle.deriveBits(how, base, 256)];
}, { size: 3 });
