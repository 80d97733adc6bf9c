// Streams, with Cloudflare's additions.
import { attempt, chunksOf, each, streamOf, utf8, values } from './cases.js';

const textOf = (stream) => new Response(stream).text();
// written writes chunks to a pair of streams and closes it. It returns what the reader gets, and whether the writer has failed.
const written = ({ readable, writable }, ...chunks) => Promise.all([attempt(() => textOf(readable)), attempt(async () => {
	const writer = writable.getWriter();
	for (const chunk of chunks) await writer.write(chunk);
	await writer.close();
})]);

values('stream', {
	chunks: () => chunksOf(streamOf(1, 'a', null)),
	from: () => chunksOf(ReadableStream.from((async function* () { yield 1; yield 2; })())),
	tee: () => Promise.all(streamOf(1, 2).tee().map(chunksOf)),
	locked() { const s = streamOf(); s.getReader(); return s.getReader(); },
	released: async () => { const s = streamOf(1, 2), r = s.getReader(); await r.read(); r.releaseLock(); return [s.locked, await chunksOf(s), await attempt(() => r.read())]; },
	end: () => streamOf().getReader().read(),
	cancel: async () => { let why; await new ReadableStream({ cancel(reason) { why = reason; } }).cancel(7); return why; },
	error: () => chunksOf(new ReadableStream({ start(c) { c.error(new RangeError()); } })),
	'closed twice'() { let controller; new ReadableStream({ start(c) { controller = c; } }); controller.close(); controller.close(); },
	'start fails': async () => chunksOf(new ReadableStream({ start() { throw new RangeError(); } })),
	desiredSize() { const sizes = []; new ReadableStream({ start(c) { sizes.push(c.desiredSize); c.enqueue(1); sizes.push(c.desiredSize); } }, new CountQueuingStrategy({ highWaterMark: 3 })); return sizes; },
	'of bytes': () => textOf(new ReadableStream({ type: 'bytes', start(c) { c.enqueue(utf8('a')); c.close(); } })),
	'read into a buffer': async () => (await new Response('abc').body.getReader({ mode: 'byob' }).read(new Uint8Array(2))).value,
	async 'read into a buffer, and the rest'() {
		const { body } = new Response('abcde'), reader = new ReadableStreamBYOBReader(body), first = await reader.read(new Uint8Array(2));
		reader.releaseLock();
		return [first, await new Blob(await chunksOf(body)).text()];
	},
	async 'read at least'() {
		const pair = new IdentityTransformStream(), reader = pair.readable.getReader({ mode: 'byob' });
		streamOf(...[...'abcde'].map(utf8)).pipeTo(pair.writable);
		return [await reader.readAtLeast(2, new Uint8Array(2)), await reader.read(new Uint8Array(2), { min: 2 }), await reader.readAtLeast(2, new Uint8Array(2)), await reader.read(new Uint8Array(1))];
	},
	'read a branch into a buffer': () => new Response('abc').body.tee()[0].getReader({ mode: 'byob' }).read(new Uint8Array(2)),
	'read gzip into a buffer': () => streamOf(utf8('a')).pipeThrough(new CompressionStream('gzip')).getReader({ mode: 'byob' }).readAtLeast(2, new Uint8Array(2)),
	'read objects into a buffer': () => streamOf(1).getReader({ mode: 'byob' }),
	byobRequest: () => textOf(new ReadableStream({ type: 'bytes', autoAllocateChunkSize: 1, pull(c) { c.byobRequest.view[0] = 97; c.byobRequest.respond(1); c.close(); } })),
	pipeTo: async () => { const log = []; await streamOf(1, 2).pipeTo(new WritableStream({ write(c) { log.push(c); }, close() { log.push('end'); } })); return log; },
	'pipeTo a failure': () => streamOf(1).pipeTo(new WritableStream({ write() { throw new RangeError(); } })),
	'pipeTo with a signal': () => streamOf(1).pipeTo(new WritableStream(), { signal: AbortSignal.abort() }),
	'two pipes into one': async () => {
		const { readable, writable } = new TransformStream();
		streamOf(utf8('a')).pipeTo(writable, { preventClose: true }).then(() => streamOf(utf8('b')).pipeTo(writable));
		return textOf(readable);
	},
	transform: () => chunksOf(streamOf(1, 2).pipeThrough(new TransformStream({ start(c) { c.enqueue(0); }, transform(n, c) { c.enqueue(2 * n); }, flush(c) { c.enqueue(9); } }))),
	'transform fails': () => chunksOf(streamOf(1).pipeThrough(new TransformStream({ transform() { throw new RangeError(); } }))),
	terminate: () => chunksOf(streamOf(1, 2).pipeThrough(new TransformStream({ transform(n, c) { c.enqueue(n); c.terminate(); } }))),
	'text in a TransformStream': () => written(new TransformStream(), 'a'),
	'write after close': async () => { const w = new WritableStream().getWriter(); await w.close(); return w.write(1); },
	abort: async () => { let why; await new WritableStream({ abort(reason) { why = reason; } }).abort(7); return why; },
	encoder: () => textOf(streamOf('a\ud83d', '\ude00').pipeThrough(new TextEncoderStream())),
	decoder: async () => (await chunksOf(streamOf(Uint8Array.of(0xc3), Uint8Array.of(0xa4, 0xc3)).pipeThrough(new TextDecoderStream()))).join(''),
});
values('IdentityTransformStream', {
	bytes: () => written(new IdentityTransformStream(), utf8('a'), utf8('').buffer, utf8('b').buffer, new DataView(utf8('c').buffer)),
	text: () => written(new IdentityTransformStream(), 'ä'),
	number: async () => new IdentityTransformStream().writable.getWriter().write(1),
	piped: () => textOf(new Response('a').body.pipeThrough(new IdentityTransformStream())),
	'piped into another': () => textOf(new Response('a').body.pipeThrough(new IdentityTransformStream()).pipeThrough(new IdentityTransformStream())),
	class: () => [new IdentityTransformStream() instanceof TransformStream, new FixedLengthStream(1) instanceof IdentityTransformStream, `${new FixedLengthStream(1)}`],
});
each('FixedLengthStream of 3 bytes with length', [3, 2, 4, -1, 'a'], async (length) => (await written(new FixedLengthStream(length), utf8('a'), utf8('bc')))[0]);
each('FixedLengthStream with the BigInt', [3], (length) => written(new FixedLengthStream(BigInt(length)), 'abc'));
each('compression', ['gzip', 'deflate', 'deflate-raw', 'br'],
	(format) => textOf(new Response('ä'.repeat(50)).body.pipeThrough(new CompressionStream(format)).pipeThrough(new DecompressionStream(format))));
values('compression', {
	'of text': () => textOf(streamOf('ä').pipeThrough(new CompressionStream('gzip')).pipeThrough(new DecompressionStream('gzip'))),
	'of nonsense': () => textOf(streamOf(utf8('no gzip at all')).pipeThrough(new DecompressionStream('gzip'))),
	'cut short': () => textOf(streamOf(Uint8Array.of(0x1f, 0x8b, 8)).pipeThrough(new DecompressionStream('gzip'))),
});
