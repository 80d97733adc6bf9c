// The calls of the Go package claviger. Those for states follow internal/sealing/store.go.

import { createHash } from 'node:crypto';
import { ClavigerError, connect } from './agent.js';

/** @typedef {Uint8Array | string} Data Text stands for its UTF-8. */
/** @typedef {AsyncIterable<Data> | Iterable<Data>} Source */
/** @typedef {import('./store.js').Store} Store */

const firstPiece = 64 << 10;
const laterPiece = 1 << 20;

/** The keys of one program. It needs no closing. */
export class Keys {
	#send;
	#authorization;
	/** @type {Map<string, Promise<unknown>>} The last update of each state, for which the next one waits. */
	#updates = new Map();

	/**
	 * @param {string} name All keys are derived from it, so it must not change while there is data, and must not come from the host.
	 * @param {{ address?: string, token?: string, timeout?: number }} [options] The first call connects to the agent, by default that of
	 * $CLAVIGER_AGENT and $CLAVIGER_AGENT_TOKEN. The timeout is in milliseconds.
	 */
	constructor(name, { address = process.env.CLAVIGER_AGENT ?? '', token = process.env.CLAVIGER_AGENT_TOKEN ?? '', timeout = 90_000 } = {}) {
		if (!matches(/^[a-z0-9_-]{1,64}$/, name)) {
			throw new ClavigerError('bad_request', `the name ${JSON.stringify(name)}: use 1 to 64 characters from a-z, 0-9, - and _`);
		}
		/** @readonly */
		this.name = name;
		this.#send = connect(address, timeout);
		this.#authorization = `Bearer ${token.trim()}`;
	}

	/**
	 * Encrypts up to 16 MiB. Pass what the blob is for, such as a row's id, so that the host cannot swap two blobs.
	 * @param {Data} plaintext @param {Data} additionalData
	 */
	async seal(plaintext, additionalData) { return this.#post(`seal/${this.name}`, plaintext, boundTo(additionalData)); }

	/**
	 * Opens a blob that was sealed under the same policy and name, and with the same additional data.
	 * @param {Uint8Array} blob @param {Data} additionalData
	 */
	async unseal(blob, additionalData) { return this.#post(`unseal/${this.name}`, blob, boundTo(additionalData)); }

	/**
	 * Seals a stream of any size, and yields the blob in pieces. After an error, discard them.
	 * @param {Source} source @param {Data} additionalData
	 */
	sealStream(source, additionalData) { return this.#stream('seal-stream', source, additionalData); }

	/**
	 * Yields the plaintext of a blob in pieces. Each is authentic, but only the end of the iteration proves that none is missing.
	 * @param {Source} source @param {Data} additionalData
	 */
	unsealStream(source, additionalData) { return this.#stream('unseal-stream', source, additionalData); }

	/**
	 * Reports whether seal would now use a newer key version. The first 8 KiB of the blob are enough.
	 * @param {Uint8Array} blob
	 */
	async outdated(blob) { return String(await this.#post(`outdated/${this.name}`, toBuffer(blob).subarray(0, firstPiece))) === 'true'; }

	/** Fails with an error that says why the program cannot seal, if it cannot. */
	async ready() { await this.#post(`ready/${this.name}`, ''); }

	/**
	 * Returns a key of 32 bytes for another library. Write the version, which begins at 1, into the source code.
	 * @param {string} name @param {number} version
	 */
	async key(name, version) { return this.#post(`${this.#path('key', name)}?version=${encodeURIComponent(version)}`, ''); }

	/**
	 * Returns a JWT in which the cluster confirms to a relying party that this program satisfies its policy.
	 * @param {string} audience @param {string} challenge @param {Data} [data]
	 */
	async token(audience, challenge, data = '') {
		if (!matches(/^[!-~]{1,255}$/, audience) || !matches(/^[!-~]{16,64}$/, challenge)) {
			throw new ClavigerError('bad_request', 'the audience needs 1 to 255 visible ASCII characters, and the challenge 16 to 64');
		}
		return String(await this.#post('token', data, { 'Token-Audience': audience, 'Token-Challenge': challenge }));
	}

	/**
	 * Returns a compact JWS with alg EdDSA, which is a JWT if the payload is a JSON object.
	 * @param {string} key @param {Data} payload
	 */
	async sign(key, payload) { return String(await this.#post(this.#path('sign', key), payload)); }

	/**
	 * Opens a binary age file. Anybody can have written it.
	 * @param {string} key @param {Uint8Array} file
	 */
	async decrypt(key, file) { return this.#post(this.#path('decrypt', key), file); }

	/**
	 * Returns one version of the private key of decrypt, as AGE-SECRET-KEY-1…, with which an age library opens files of any size.
	 * @param {string} key @param {number} version
	 */
	async identity(key, version) { return String(await this.#post(`${this.#path('identity', key)}?version=${encodeURIComponent(version)}`, '')); }

	/**
	 * Returns an age file for a key pair. The address is this program's KEY, or POLICY:<id>/NAME/KEY.
	 * @param {string} address @param {Data} plaintext
	 */
	async encrypt(address, plaintext) { return this.#post(this.#path('encrypt', address), plaintext); }

	/**
	 * Returns the age recipient to which senders encrypt.
	 * @param {string} address
	 */
	async recipient(address) { return String(await this.#post(this.#path('recipient', address), '')); }

	/**
	 * Returns the JWK Set that verifies the results of sign.
	 * @param {string} address
	 */
	async jwks(address) {
		const parse = /** @type {(text: string) => { keys: Record<string, string>[] }} */ (JSON.parse);
		return parse(String(await this.#post(this.#path('jwks', address), '')));
	}

	/**
	 * Returns up to 60 KiB that the host cannot roll back. They are empty before the first update.
	 * @param {string} name @param {Store} store
	 */
	async readState(name, store) { return (await this.#loadState(name, store)).data; }

	/**
	 * Passes a state's data to change, and returns the result once the cluster has committed it. Act on it only then.
	 *
	 * change must have no other effects, because it runs again if another process was faster. Its errors leave the state alone.
	 * After any other error, the update may still take effect, so read the state before you repeat it.
	 * @param {string} name @param {Store} store @param {(data: Buffer) => Data | Promise<Data>} change
	 * @returns {Promise<Buffer>}
	 */
	async updateState(name, store, change) {
		const update = (this.#updates.get(name) ?? Promise.resolve()).then(() => this.#update(name, store, change));
		this.#updates.set(name, update.then(() => {}, () => {}));
		return update;
	}

	/** @param {string} name @param {Store} store @param {(data: Buffer) => Data | Promise<Data>} change */
	async #update(name, store, change) {
		/** @type {{ tried: Buffer, error: Error } | undefined} */
		let conflict;
		for (;;) {
			const { blob: old, data: before } = await this.#loadState(name, store);
			if (conflict?.tried.equals(old)) throw conflict.error; // only another writer's blob explains a conflict
			const data = toBuffer(await change(before));
			let next;
			try {
				next = await this.#post(`${this.#path('prepare-state', name)}?after=${sha256(old).toString('hex')}`, data);
			} catch (error) {
				if (!hasCode(error, 'stale')) throw error;
				conflict = { tried: old, error: /** @type {Error} */ (error) };
				continue;
			}
			const replaced = /** @type {unknown} */ (await store.replace(old, next));
			// undefined would repeat a stored update, and a query's result would commit a blob that is not stored.
			if (typeof replaced !== 'boolean') throw new TypeError(`the Store's replace must return true or false, and has returned ${typeof replaced}`);
			if (replaced) {
				await this.#commitState(name, store, next);
				return data;
			}
			const detail = `the Store of ${name} has not replaced its blob, although that is unchanged; it must insert the first one`;
			conflict = { tried: old, error: new ClavigerError('bad_request', detail) };
		}
	}

	/**
	 * Returns the newest blob and its data. A stale blob is a rollback only if no writer has replaced it meanwhile.
	 * @param {string} name @param {Store} store
	 */
	async #loadState(name, store) {
		let blob = toBuffer(await store.load());
		for (;;) {
			try {
				return { blob, data: await this.#post(this.#path('read-state', name), blob) };
			} catch (error) {
				if (!hasCode(error, 'stale')) throw error;
				const tried = blob;
				blob = toBuffer(await store.load());
				if (blob.equals(tried)) throw error;
			}
		}
	}

	/** @param {string} name @param {Store} store @param {Buffer} blob */
	async #commitState(name, store, blob) {
		try {
			await this.#post(this.#path('commit-state', name), blob);
		} catch (error) {
			if (!hasCode(error, 'overtaken')) throw error;
			// Another process may have committed the blob, and then its own, which has the SHA-256 of its predecessor here.
			const newest = await this.#loadState(name, store).catch(() => undefined);
			if (!newest?.blob.subarray(16, 48).equals(sha256(blob))) throw error;
		}
	}

	/**
	 * @param {string} verb @param {Source} source @param {Data} additionalData
	 * @returns {AsyncGenerator<Buffer, void>}
	 */
	async *#stream(verb, source, additionalData) {
		let stream = '';
		let offset = 0;
		let isAbandoned = true;
		const send = (/** @type {string} */ route, /** @type {Data} */ piece) => this.#post(`${route}/${this.name}/${stream}?offset=${offset}`, piece);
		try {
			for await (const piece of inPieces(source)) {
				const output = stream ? await send('stream', piece) : undefined;
				stream ||= String(await this.#post(`${verb}/${this.name}`, piece, boundTo(additionalData)));
				offset += piece.length;
				if (output?.length) yield output;
			}
			isAbandoned = false;
		} catch (error) {
			isAbandoned = !(error instanceof ClavigerError);
			throw error;
		} finally {
			if (stream && isAbandoned) await send('stream-end', '').catch(() => {}); // free its place, because the agent has only 64
		}
		yield await send('stream-end', '');
	}

	/** @param {string} verb @param {string} item */
	#path(verb, item) {
		if (!matches(/^[!-~]+$/, item)) throw new ClavigerError('bad_request', `the name ${JSON.stringify(item)}: use visible ASCII characters`);
		return `${verb}/${this.name}/${encodeURIComponent(item)}`;
	}

	/** @param {string} path @param {Data} body @param {Record<string, string>} [headers] */
	#post(path, body, headers = {}) {
		headers.Authorization = this.#authorization;
		return this.#send(path, toBuffer(body), headers);
	}
}

/** @param {Data} data @returns {Buffer} */
function toBuffer(data) {
	if (typeof data === 'string') return Buffer.from(data);
	if (!ArrayBuffer.isView(data)) throw new TypeError(`expected a string or a Uint8Array, and got ${typeof data}`);
	return Buffer.isBuffer(data) ? data : Buffer.from(data.buffer, data.byteOffset, data.byteLength);
}

/** @param {Data} additionalData */
const boundTo = (additionalData) => ({ 'Additional-Data': toBuffer(additionalData).toString('base64') });
/** @param {Buffer} blob */
const sha256 = (blob) => createHash('sha256').update(blob).digest();
/** @param {unknown} error @param {string} code */
const hasCode = (error, code) => error instanceof ClavigerError && error.code === code;
/** @param {RegExp} pattern @param {unknown} text A pattern alone would accept undefined, as a word. */
const matches = (pattern, text) => typeof text === 'string' && pattern.test(text);

/**
 * Yields full pieces, and then the rest, which may be empty. A source's first chunk may have only a part of a blob's header.
 * @param {Source} source
 */
async function* inPieces(source) {
	let piece = Buffer.alloc(firstPiece);
	let filled = 0;
	for await (const chunk of source) {
		for (let rest = toBuffer(chunk); rest.length > 0;) {
			const copied = rest.copy(piece, filled);
			rest = rest.subarray(copied);
			filled += copied;
			if (filled < piece.length) continue;
			yield piece;
			piece = Buffer.alloc(laterPiece);
			filled = 0;
		}
	}
	yield piece.subarray(0, filled);
}
