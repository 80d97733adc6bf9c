// CompressionStream and DecompressionStream, by the Compression Standard of the WHATWG.
const { call, bytes, tag, CODEC } = lib;
const { TransformStream, recordOf } = lib.part('stream');
const most = 1 << 20, none = new Uint8Array(0);

const transformer = (format, compresses) => {
	let id;
	const step = (controller, data, last) => {
		id ??= call(CODEC, format, compresses);
		for (let more = true; more; data = none) {
			const out = call(CODEC, id, data, last);
			more = out[0] === 1;
			if (out.length > 1) controller.enqueue(out.slice(1));
		}
	};
	return {
		transform(chunk, controller) {
			const data = lib.isWorker && typeof chunk === 'string' ? lib.encode(chunk) : bytes(chunk);
			for (let at = 0; at < data.length; at += most) step(controller, data.subarray(at, at + most), 0);
		},
		flush(controller) { step(controller, none, 1); },
	};
};
const known = (format) => {
	if (!['gzip', 'deflate', 'deflate-raw'].includes(`${format}`)) throw new TypeError('want gzip, deflate or deflate-raw');
	return `${format}`;
};
const pairOf = (format, compresses) => {
	const pair = new TransformStream(transformer(known(format), compresses));
	recordOf(pair.readable).c.bytes = true;
	return pair;
};
const inside = new WeakMap(); // stream → its TransformStream
class CompressionStream {
	constructor(format) { inside.set(this, pairOf(format, 1)); }
	get readable() { return inside.get(this).readable; }
	get writable() { return inside.get(this).writable; }
}
class DecompressionStream {
	constructor(format) { inside.set(this, pairOf(format, 0)); }
	get readable() { return inside.get(this).readable; }
	get writable() { return inside.get(this).writable; }
}
const classes = { CompressionStream, DecompressionStream };
tag(classes);
return classes;
