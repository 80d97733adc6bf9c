// Blob, File and FormData: data that is all in memory.
const { bytes, buffer, joined, withoutBOM, decode, encode, dom, tag, usv } = lib;
const { Fields } = lib.part('fields');

const blobs = new WeakMap(); // Blob → its bytes, which never change
let withType;
class Blob {
	#type;
	static { withType = (blob, type) => { blob.#type = type; return blob; }; } // keeps capital letters
	constructor(parts = [], options = {}) {
		if (Object(parts) !== parts || typeof parts[Symbol.iterator] !== 'function') throw new TypeError('want a list of parts');
		const pieces = [];
		for (const p of parts) {
			if (p instanceof Blob) pieces.push(blobs.get(p));
			else if (p instanceof ArrayBuffer || ArrayBuffer.isView(p)) pieces.push(bytes(p).slice());
			else pieces.push(encode(options?.endings === 'native' ? `${p}`.replace(/\r\n?/g, '\n') : `${p}`));
		}
		blobs.set(this, joined(pieces));
		const type = options?.type === undefined ? '' : `${options.type}`;
		this.#type = /^[ -~]*$/.test(type) ? type.toLowerCase() : '';
	}
	get size() { return blobs.get(this).length; }
	get type() { return this.#type; }
	slice(start = 0, end = this.size, type = '') {
		const part = new Blob([], { type });
		blobs.set(part, blobs.get(this).slice(start, end));
		return part;
	}
	async arrayBuffer() { return buffer(blobs.get(this).slice()); }
	async bytes() { return blobs.get(this).slice(); }
	async text() { const text = decode(blobs.get(this), false); return lib.isWorker ? text : withoutBOM(text); }
	stream() {
		let left = blobs.get(this);
		return lib.part('stream').readable((controller) => {
			if (left.length > 0) controller.enqueue(left.slice(0, 65536));
			left = left.subarray(65536);
			if (left.length === 0) controller.close();
		}, () => {});
	}
}
class File extends Blob {
	#name; #modified;
	constructor(parts, name, options = {}) {
		if (arguments.length < 2) throw new TypeError('a file has parts and a name');
		super(parts, options);
		this.#name = usv(name);
		this.#modified = options?.lastModified === undefined ? Date.now() : Math.trunc(options.lastModified) || 0;
	}
	get name() { return this.#name; }
	get lastModified() { return this.#modified; }
}

class FormData {
	#list = new Fields();
	constructor(form = undefined) { if (form !== undefined) throw new TypeError('there are no forms here: append the fields'); }
	#entry(args) {
		if (args.length < 2) throw new TypeError('want a name and a value');
		const name = args[0], value = args[1], file = args[2];
		if (!(value instanceof Blob)) {
			if (args.length > 2 && !lib.isWorker) throw new TypeError('only a Blob has a file name');
			return [usv(name), usv(value)];
		}
		if (value instanceof File && file === undefined) return [usv(name), value];
		const unnamed = lib.isWorker ? name : 'blob';
		return [usv(name), new File([value], file === undefined ? unnamed : file, { type: value.type, lastModified: value.lastModified })];
	}
	append(name, value, file) { this.#list.append(this.#entry(arguments)); }
	set(name, value, file) { this.#list.set(this.#entry(arguments)); }
	delete(name) { this.#list.delete(usv(name)); }
	get(name) { return this.#list.named(usv(name))[0]?.[1] ?? null; }
	getAll(name) { return this.#list.named(usv(name)).map((e) => e[1]); }
	has(name) { return this.#list.named(usv(name)).length > 0; }
	forEach(f, self) { for (const [name, value] of this) f.call(self, value, name, this); }
	* entries() { for (let i = 0, pair; (pair = this.#list.pairs[i]) !== undefined; i++) yield [pair[0], pair[1]]; }
	* keys() { for (const [name] of this.entries()) yield name; }
	* values() { for (const [, value] of this.entries()) yield value; }
}
Object.defineProperty(FormData.prototype, Symbol.iterator, { value: FormData.prototype.entries, writable: true, configurable: true });
tag({ Blob, File, FormData });

// write gives a form as multipart/form-data, with the boundary between its parts.
const write = (form) => {
	const boundary = `----claviger${crypto.randomUUID().replaceAll('-', '')}`, pieces = [];
	const lines = (s) => s.replace(/\r\n|\r|\n/g, '\r\n'); // in names and values, but not in names of files
	const escape = (s) => s.replaceAll('\r', '%0D').replaceAll('\n', '%0A').replaceAll('"', '%22');
	for (const [name, value] of form) {
		let head = `--${boundary}\r\nContent-Disposition: form-data; name="${escape(lines(name))}"`;
		if (value instanceof Blob) {
			head += `; filename="${escape(value.name)}"\r\nContent-Type: ${value.type || 'application/octet-stream'}`;
			pieces.push(encode(`${head}\r\n\r\n`), blobs.get(value), encode('\r\n'));
		} else pieces.push(encode(`${head}\r\n\r\n${lib.isWorker ? value : lines(value)}\r\n`));
	}
	pieces.push(encode(`--${boundary}--\r\n`));
	return { boundary, body: joined(pieces) };
};

// partOf reads the headers of one part.
const partOf = (fields) => {
	const get = (re) => fields.match(re)?.[1].replace(/%22/g, '"').replace(/%0D/gi, '\r').replace(/%0A/gi, '\n');
	return { name: get(/^content-disposition:\s*form-data;.*?\bname="([^"]*)"/im), file: get(/^content-disposition:.*?\bfilename="([^"]*)"/im),
		type: get(/^content-type:\s*(.*\S|)/im) ?? 'text/plain' };
};
// workerPartOf knows backslashes in place of percent signs. A file input that was left empty is a text.
const workerPartOf = (fields) => {
	const parameters = fields.match(/^content-disposition:\s*form-data(;.*)/im)?.[1].matchAll(/;\s*(\w+)="((?:\\.|[^"\\])*)"/g) ?? [];
	const { name, filename } = Object.fromEntries(Array.from(parameters, ([, key, value]) => [key.toLowerCase(), value.replace(/\\(.)/g, '$1')]));
	return { name, file: filename || undefined, type: fields.match(/^content-type:\s*(.*\S|)/im)?.[1] ?? '' };
};

// read is the inverse of write. Bytes are looked through as text in which each character is one of them.
const read = (body, boundary) => {
	const form = new FormData(), bad = () => new TypeError('the body is no multipart/form-data');
	let s = '';
	for (let i = 0; i < body.length; i += 4096) s += String.fromCharCode.apply(null, body.subarray(i, i + 4096));
	const line = `--${boundary}`, text = (a, b) => decode(body.slice(a, b), false);
	const eol = lib.isWorker && s[s.indexOf(line) + line.length] === '\n' ? '\n' : '\r\n', gap = eol + eol, next = eol + line;
	let at = s.startsWith(line) ? line.length : s.indexOf(next) + next.length;
	if (at < next.length && !s.startsWith(line)) throw bad();
	while (!s.startsWith('--', at)) {
		const head = s.indexOf(eol, at) + eol.length, data = s.indexOf(gap, head - eol.length) + gap.length, end = s.indexOf(next, data - eol.length);
		if (head < eol.length || data < gap.length || end < 0) throw bad();
		const { name, file, type } = (lib.isWorker ? workerPartOf : partOf)(text(head, data));
		if (name === undefined) throw bad();
		if (file === undefined) form.append(name, withoutBOM(text(data, end)));
		else form.append(name, lib.isWorker ? withType(new File([body.slice(data, end)], file), type) : new File([body.slice(data, end)], file, { type }));
		at = end + next.length;
	}
	return form;
};
// copy is for structuredClone.
const copy = (v) => v instanceof File ? new File([v], v.name, { type: v.type, lastModified: v.lastModified }) : new Blob([v], { type: v.type });
return { Blob, File, FormData, copy, write, read, withType, bytesOf: (blob) => blobs.get(blob) };
