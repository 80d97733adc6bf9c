// The streams that only workers have: Cloudflare's additions, and readers with their own buffer.
const { bytes, encode, joined, tag } = lib;
const { TransformStream, WritableStream, recordOf, writableOf, lock, unlock, read, unread, cancelReadable } = lib.part('stream');
const copyOf = (chunk) => typeof chunk === 'string' ? encode(chunk) : bytes(chunk, 'this stream takes bytes or text').slice();

const lengths = new WeakMap(); // FixedLengthStream → its length
class IdentityTransformStream extends TransformStream {
	constructor(strategy = {}) {
		let size = 0;
		const wrongSize = () => new TypeError(`this FixedLengthStream takes ${lengths.get(this)} bytes, and has got ${size}`);
		super({
			transform: (piece, controller) => {
				if ((size += piece.length) > lengths.get(this)) throw wrongSize();
				if (piece.length > 0) controller.enqueue(piece);
			},
			flush: () => { if (size < lengths.get(this)) throw wrongSize(); },
		}, strategy);
		recordOf(this.readable).c.bytes = true;
		writableOf(this.writable).c.convert = copyOf;
	}
}
class FixedLengthStream extends IdentityTransformStream {
	constructor(length, strategy = {}) {
		if (!Number.isSafeInteger(Number(length)) || length < 0) throw new TypeError('the length of a FixedLengthStream is a whole number from 0');
		super(strategy);
		lengths.set(this, Number(length));
	}
}

class DigestStream extends WritableStream {
	#digest; #size = 0n;
	constructor(algorithm) {
		const { hashOf, subtle } = lib.part('subtle');
		hashOf(algorithm); // refuses an unknown name at once
		const pieces = [], { promise, resolve, reject } = Promise.withResolvers();
		super({
			write: (piece) => { pieces.push(piece); this.#size += BigInt(piece.length); },
			close() { resolve(subtle.digest(algorithm, joined(pieces))); },
			abort: reject,
		});
		writableOf(this).c.convert = copyOf;
		(this.#digest = promise).catch(() => {});
	}
	get digest() { return this.#digest; }
	get bytesWritten() { return this.#size; }
}

class ReadableStreamBYOBReader {
	#reader; #last = Promise.resolve(); // reads take turns
	constructor(stream) {
		if (!recordOf(stream).c.bytes) throw new TypeError('a reader with its own buffer needs a stream of bytes');
		this.#reader = lock(recordOf(stream));
	}
	async #fill(view, least) {
		const to = bytes(view), unit = view.BYTES_PER_ELEMENT ?? 1;
		if (!(least >= 1 && least * unit <= to.length)) throw new TypeError('the buffer has no room for what is to be read');
		let size = 0;
		while (size < least * unit || size % unit !== 0) {
			const { r } = this.#reader, { value, done } = await read(this.#reader);
			if (done) break;
			const piece = bytes(value), taken = Math.min(piece.length, to.length - size);
			to.set(piece.subarray(0, taken), size);
			size += taken;
			if (taken < piece.length) unread(r, piece.subarray(taken));
		}
		if (size % unit !== 0) throw new TypeError('the stream ends inside an element of the buffer');
		return { value: new view.constructor(view.buffer, view.byteOffset, size / unit), done: size === 0 };
	}
	read(view, options = {}) { return this.readAtLeast(options?.min ?? 1, view); }
	readAtLeast(least, view) {
		const fill = () => this.#fill(view, least);
		return this.#last = this.#last.then(fill, fill);
	}
	get closed() { return this.#reader.closed.promise; }
	async cancel(reason = undefined) { return cancelReadable(this.#reader.r, reason); }
	releaseLock() { unlock(this.#reader); }
}
const classes = { IdentityTransformStream, FixedLengthStream, DigestStream, ReadableStreamBYOBReader };
tag(classes);
return classes;
