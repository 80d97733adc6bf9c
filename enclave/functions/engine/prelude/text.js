// --- text --------------------------------------------------------------------------------------------------------
const codePointAt = uncurry(String.prototype.codePointAt);
const withoutBOM = (s) => s[0] === '\uFEFF' ? slice(s, 1) : s;
class TextEncoder {
	get encoding() { return 'utf-8'; }
	encode(s = '') { return encode(`${s}`); }
	encodeInto(s, target) {
		if (taName(target) !== 'Uint8Array') throw new TypeError('want a Uint8Array');
		const text = `${s}`, room = taLength(target), most = 1 << 20; // code units for one call of the host
		let read = 0, written = 0;
		while (read < text.length && written < room) {
			let end = read + Math_min(room - written, most); // a code unit takes at least one byte
			if (codePointAt(text, end - 1) > 0xffff) end++;
			const piece = slice(text, read, end), all = encode(piece);
			let size = Math_min(room - written, taLength(all));
			while ((all[size] & 0xc0) === 0x80) size--; // back to the start of a code point
			const isCut = size < taLength(all), fitting = isCut ? taSlice(all, 0, size) : all;
			taSet(target, fitting, written);
			written += size;
			read += isCut ? decode(fitting).length : piece.length;
			if (isCut) break;
		}
		return { read, written };
	}
}
class TextDecoder {
	#encoding; #fatal; #bom; #begun = false; #rest = null; // what a stream has begun and not ended
	constructor(label = 'utf-8', options = {}) {
		this.#encoding = encodingOf(`${label}`);
		this.#fatal = !!options.fatal;
		this.#bom = !!options.ignoreBOM;
	}
	get encoding() { return this.#encoding ?? 'utf-8'; }
	get fatal() { return this.#fatal; }
	get ignoreBOM() { return this.#bom; }
	decode(data, options) {
		const more = !!options?.stream;
		let b = data === undefined ? new Uint8Array(0) : bytes(data);
		if (this.#rest !== null) b = joined([this.#rest, b]);
		const half = more ? this.#encoding === undefined ? unfinished(b) : call(ENCODING, this.#encoding, b) : 0, end = taLength(b) - half, begun = this.#begun;
		this.#rest = half > 0 ? taSlice(b, end) : null;
		this.#begun = more && (begun || end > 0);
		const s = decode(half > 0 ? taSlice(b, 0, end) : b, this.#fatal, this.#encoding);
		return this.#bom || begun ? s : withoutBOM(s);
	}
}
// encodingOf gives the name of the encoding that a label means; that of UTF-8 is undefined.
const encodingOf = (label) => {
	if (label === 'utf-8') return undefined;
	let name;
	try { name = call(ENCODING, label); } catch { throw new RangeError(`${stringify(slice(label, 0, 64))} is no encoding that the Encoding Standard knows`); }
	return name === 'utf-8' ? undefined : name;
};
// unfinished is the number of bytes at the end that begin a code point of which more may come.
const unfinished = (b) => {
	for (let i = 1, n = taLength(b); i <= 3 && i <= n; i++) {
		const c = b[n - i];
		if (c < 0x80) return 0;
		if (c >= 0xc0) return i < (c >= 0xf0 ? 4 : c >= 0xe0 ? 3 : 2) ? i : 0;
	}
	return 0;
};
// joined is a copy of all pieces in one.
const joined = (pieces) => {
	let n = 0, at = 0;
	for (let i = 0; i < pieces.length; i++) n += taLength(pieces[i]);
	const all = new Uint8Array(n);
	for (let i = 0; i < pieces.length; i++) { taSet(all, pieces[i], at); at += taLength(pieces[i]); }
	return all;
};
hide(G, { TextEncoder, TextDecoder });
