// A KV namespace of a worker, with the interface of Cloudflare's Workers KV. An entry of NAME is two entries of kv: NAME/v/KEY has the value,
// and NAME/k/KEY has its metadata and expiration as JSON. So a list reads no values.
const { encode, decode, bytes, joined, tag } = lib, { read, write, remove, until, pageOf, known, unicode } = lib.kv;
const maxKey = 512, maxMetadata = 1024; // bytes

const keyOf = (key) => {
	const text = unicode(`${key}`), size = encode(text).length;
	if (size === 0 || size > maxKey) throw new TypeError(`a key has 1 to ${maxKey} bytes`);
	return text;
};
const forms = {
	__proto__: null,
	text: (raw) => decode(raw, false),
	json: (raw) => JSON.parse(decode(raw, false)),
	arrayBuffer: (raw) => raw.buffer,
	stream: (raw) => new (lib.part('fetch').Response)(raw).body,
};
const formOf = (options) => {
	const form = forms[(typeof options === 'string' ? options : options?.type) ?? 'text'];
	if (form === undefined) throw new TypeError('the type of a value is "text", "json", "arrayBuffer" or "stream"');
	return form;
};
const drained = async (stream) => {
	const pieces = [];
	await lib.part('stream').eachChunk(stream, (piece) => pieces.push(bytes(piece).slice()));
	return joined(pieces);
};
// each answers for one key, or with a Map for a list of keys.
const each = (keys, f) => Array.isArray(keys) ? new Map(keys.map((key) => [key, f(keyOf(key))])) : f(keyOf(keys));

// isLive is needed although kv forgets what has expired: 'claviger fn move' takes kv's own dates away.
const isLive = (details) => !(details?.expiration * 1000 <= Date.now());

class KVNamespace {
	#values; #details;
	constructor(name) {
		this.#values = `${name}/v/`;
		this.#details = `${name}/k/`;
	}
	#entry(key, form) {
		const details = read(this.#details + key, 'json'), raw = details !== null && isLive(details) ? read(this.#values + key, 'bytes') : null;
		return { value: raw && form(raw), metadata: raw && (details.metadata ?? null), cacheStatus: null };
	}
	async get(keys, options) {
		const form = formOf(options);
		return each(keys, (key) => this.#entry(key, form).value);
	}
	async getWithMetadata(keys, options) {
		const form = formOf(options);
		return each(keys, (key) => this.#entry(key, form));
	}
	async put(name, value, options) {
		const key = keyOf(name), metadata = options?.metadata ?? undefined;
		known('put', options, 'expiration expirationTtl metadata');
		if (encode(JSON.stringify(metadata) ?? '').length > maxMetadata) throw new RangeError(`metadata has up to ${maxMetadata} bytes of JSON`);
		const expires = until('put', options, ' metadata');
		if (expires <= Date.now()) throw new RangeError('expiration is in the past');
		const details = encode(JSON.stringify({ expiration: expires && Math.ceil(expires / 1000), metadata }));
		const isStream = lib.built('stream') && value instanceof lib.part('stream').ReadableStream;
		const raw = isStream ? await drained(value) : typeof value === 'object' || value === undefined ? bytes(value, 'put takes a string, bytes or a stream') : encode(`${value}`);
		write(this.#values + key, raw, expires);
		write(this.#details + key, details, expires);
	}
	async delete(name) {
		const key = keyOf(name);
		remove(this.#details + key);
		remove(this.#values + key);
	}
	async list(options) {
		known('list', options, 'prefix limit cursor');
		const at = this.#details, cursor = options?.cursor ? at + decodeURIComponent(options.cursor) : undefined;
		const page = await pageOf({ prefix: at + (options?.prefix ?? ''), limit: Math.min(options?.limit || 1000, 1000), cursor, values: 'json' });
		const keys = page.keys.map(({ name, value }) => ({ name: name.slice(at.length), ...value })).filter(isLive);
		if (page.list_complete) return { keys, list_complete: true, cacheStatus: null };
		return { keys, list_complete: false, cursor: encodeURIComponent(page.cursor.slice(at.length)), cacheStatus: null };
	}
}
tag({ KVNamespace });
return { KVNamespace };
