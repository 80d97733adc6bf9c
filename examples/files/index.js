// A worker that shares files with chosen people. A file travels in parts, because one call is too small for it.
//
// A person is a secret of 64 hex digits, sent as a bearer token. The person's address is a hash of the secret, and is safe to pass on.
//
//	GET    /me                          the caller's address
//	GET    /files?cursor=               the caller's files, and those shared with the caller
//	POST   /files                       begins a file: {name, size}
//	PUT    /files/ID/parts/N            stores a part, from 0
//	GET    /files/ID/parts/N            returns a part
//	PUT    /files/ID/readers/ADDRESS    shares the file
//	DELETE /files/ID/readers/ADDRESS    takes a share back; a reader can also give up its own
//	DELETE /files/ID                    deletes the file
//
// The keys in env.FILES are file/ID, part/ID/N, and list/ADDRESS/ID for the owner and each reader. A request is one transaction.

const partSize = 512 << 10; // fits into the usual limits of arguments and results
const maxSize = 32 << 20;
const maxReaders = 100;

/** A refusal is thrown before the first write, because a response stores all writes, whatever its status. */
class Refusal extends Error {
	constructor(status, message) {
		super(message);
		this.status = status;
	}
}

const hex = (bytes) => Array.from(new Uint8Array(bytes), (b) => b.toString(16).padStart(2, '0')).join('');
const done = () => new Response(null, { status: 204 });

async function addressOf(request) {
	const secret = /^Bearer ([0-9a-f]{64})$/.exec(request.headers.get('authorization') ?? '')?.[1];
	if (secret === undefined) throw new Refusal(401, 'send your secret of 64 hex digits as a bearer token');
	return hex(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(`claviger/examples/files/address/v1 ${secret}`))).slice(0, 32);
}

/** The files as one person may use them. */
class Files {
	constructor(store, me) {
		this.store = store;
		this.me = me;
	}

	/** Strangers get the same answer as for a file that does not exist. */
	async readable(id) {
		const file = await this.store.get(`file/${id}`, 'json');
		if (file === null || file.owner !== this.me && !file.readers.includes(this.me)) throw new Refusal(404, 'there is no such file, or it is not shared with you');
		return file;
	}

	async owned(id) {
		const file = await this.readable(id);
		if (file.owner !== this.me) throw new Refusal(403, "only the file's owner can do this");
		return file;
	}

	save(file) {
		return this.store.put(`file/${file.id}`, JSON.stringify(file));
	}

	/** Readers do not learn of each other. */
	shown({ readers, missing, ...file }) {
		return { ...file, partSize, complete: missing.length === 0, readers: file.owner === this.me ? readers : undefined };
	}

	async list(cursor) {
		const prefix = `list/${this.me}/`;
		const page = await this.store.list({ prefix, limit: 100, cursor });
		const files = await Promise.all(page.keys.map((key) => this.readable(key.name.slice(prefix.length))));
		return Response.json({ files: files.map((file) => this.shown(file)), cursor: page.list_complete ? undefined : page.cursor });
	}

	async begin(request) {
		const { name, size } = await request.json().catch(() => null) ?? {};
		if (typeof name !== 'string' || !/^[^\p{Cc}\p{Bidi_Control}/\\]{1,200}$/u.test(name)) throw new Refusal(400, 'a name has 1 to 200 characters, without slashes and control characters');
		if (!Number.isInteger(size) || size < 0 || size > maxSize) throw new Refusal(400, `a file has up to ${maxSize >> 20} MiB`);
		const parts = Math.ceil(size / partSize), id = hex(crypto.getRandomValues(new Uint8Array(16)));
		const file = { id, name, size, parts, owner: this.me, readers: [], missing: [...Array(parts).keys()] };
		await this.save(file);
		await this.store.put(`list/${this.me}/${id}`, '');
		return Response.json(this.shown(file), { status: 201 });
	}

	/** A stored part never changes, so all readers get the same file. The same bytes are welcome again, after a lost answer. */
	async putPart(id, n, request) {
		const file = await this.owned(id), bytes = await request.arrayBuffer();
		if (n >= file.parts) throw new Refusal(404, 'the file has no such part');
		const size = Math.min(partSize, file.size - n * partSize);
		if (bytes.byteLength !== size) throw new Refusal(400, `this part has ${size} bytes`);
		if (!file.missing.includes(n)) {
			const digest = async (data) => hex(await crypto.subtle.digest('SHA-256', data));
			if (await digest(bytes) !== await digest(await this.store.get(`part/${id}/${n}`, 'arrayBuffer'))) throw new Refusal(409, 'this part is stored with other bytes');
			return done();
		}
		await this.store.put(`part/${id}/${n}`, bytes);
		await this.save({ ...file, missing: file.missing.filter((other) => other !== n) });
		return done();
	}

	/** Each part is checked by itself. So a share that is taken back also ends a download in progress. */
	async getPart(id, n) {
		const file = await this.readable(id);
		if (n >= file.parts) throw new Refusal(404, 'the file has no such part');
		if (file.missing.length > 0) throw new Refusal(409, 'the file is not complete');
		return new Response(await this.store.get(`part/${id}/${n}`, 'arrayBuffer'), { headers: { 'content-type': 'application/octet-stream' } });
	}

	async share(id, reader) {
		const file = await this.owned(id);
		if (reader === this.me) throw new Refusal(400, 'this is your own address');
		if (file.readers.includes(reader)) return done();
		if (file.readers.length >= maxReaders) throw new Refusal(409, `a file has up to ${maxReaders} readers`);
		await this.save({ ...file, readers: [...file.readers, reader] });
		await this.store.put(`list/${reader}/${id}`, '');
		return done();
	}

	async takeBack(id, reader) {
		const file = await (reader === this.me ? this.readable(id) : this.owned(id));
		if (!file.readers.includes(reader)) throw new Refusal(404, 'the file is not shared with this address');
		await this.save({ ...file, readers: file.readers.filter((other) => other !== reader) });
		await this.store.delete(`list/${reader}/${id}`);
		return done();
	}

	async delete(id) {
		const file = await this.owned(id);
		for (let n = 0; n < file.parts; n++) await this.store.delete(`part/${id}/${n}`);
		for (const address of [file.owner, ...file.readers]) await this.store.delete(`list/${address}/${id}`);
		await this.store.delete(`file/${id}`);
		return done();
	}
}

async function route(request, env) {
	const files = new Files(env.FILES, await addressOf(request));
	const url = new URL(request.url), line = `${request.method} ${url.pathname}`;
	const routes = [
		[/^GET \/me$/, () => Response.json({ address: files.me })],
		[/^GET \/files$/, () => files.list(url.searchParams.get('cursor') || undefined)],
		[/^POST \/files$/, () => files.begin(request)],
		[/^DELETE \/files\/([0-9a-f]{32})$/, (id) => files.delete(id)],
		[/^PUT \/files\/([0-9a-f]{32})\/parts\/(\d{1,4})$/, (id, n) => files.putPart(id, Number(n), request)],
		[/^GET \/files\/([0-9a-f]{32})\/parts\/(\d{1,4})$/, (id, n) => files.getPart(id, Number(n))],
		[/^PUT \/files\/([0-9a-f]{32})\/readers\/([0-9a-f]{32})$/, (id, reader) => files.share(id, reader)],
		[/^DELETE \/files\/([0-9a-f]{32})\/readers\/([0-9a-f]{32})$/, (id, reader) => files.takeBack(id, reader)],
	];
	for (const [pattern, answer] of routes) {
		const match = pattern.exec(line);
		if (match !== null) return answer(...match.slice(1));
	}
	throw new Refusal(404, 'there is no such route; ids and addresses have 32 hex digits');
}

export default {
	async fetch(request, env) {
		try {
			return await route(request, env);
		} catch (e) {
			if (e instanceof Refusal) return new Response(`${e.message}\n`, { status: e.status });
			throw e; // nothing is stored then
		}
	},
};
