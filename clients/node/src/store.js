// Places for the blob of a state.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createReadStream } from 'node:fs';
import { open, readlink, rename, rm } from 'node:fs/promises';
import { dirname, isAbsolute } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { ClavigerError } from './agent.js';

const maxBlob = 64 << 10;
const maxLinks = 40;

/**
 * Keeps the one blob of a state, in a place that need not be trusted.
 * @typedef {object} Store
 * @property {() => Uint8Array | Promise<Uint8Array>} load Returns the blob, or an empty one if there is none yet.
 * @property {(old: Buffer, next: Buffer) => boolean | Promise<boolean>} replace Stores next durably if the blob is still old, and reports
 * whether it did. If old is empty, it inserts the first blob.
 */

/**
 * Returns a Store in a file, whose folder must exist. Processes in Node, Python and Go can share it. They lock a second file, PATH.lock.
 * @param {string} path
 * @returns {Store}
 */
export function file(path) {
	/** @type {(cause: Error) => never} */
	const fail = (cause) => { throw new ClavigerError('store', `${path}: ${cause.message}`, cause); };
	return { load: () => load(path).catch(fail), replace: (old, next) => replace(path, old, next).catch(fail) };
}

/** @param {string} path */
function load(path) {
	// The end is inclusive, and the agent refuses a blob of that length.
	return buffer(createReadStream(path, { end: maxBlob })).catch((/** @type {NodeJS.ErrnoException} */ error) => {
		if (error.code !== 'ENOENT') throw error;
		return Buffer.alloc(0);
	});
}

/** @param {string} path @param {Buffer} old @param {Buffer} next */
async function replace(path, old, next) {
	path = await followLinks(path);
	const lock = await open(`${path}.lock`, 'a+', 0o600);
	try {
		await flock(lock.fd);
		if (!old.equals(await load(path))) return false;
		await rm(`${path}.tmp`, { force: true });
		const draft = await open(`${path}.tmp`, 'wx', 0o600);
		await draft.writeFile(next).then(() => draft.sync()).finally(() => draft.close());
		await rename(`${path}.tmp`, path);
		const folder = await open(dirname(path));
		await folder.sync().finally(() => folder.close());
		return true;
	} finally {
		await lock.close();
	}
}

/**
 * Node has no flock(2). The lock belongs to the open file, so it outlives the child, and ends with this process.
 * @param {number} descriptor
 */
async function flock(descriptor) {
	const child = spawn('flock', ['3'], { stdio: ['ignore', 'ignore', 'inherit', descriptor] });
	await once(child, 'exit').catch((/** @type {Error} */ cause) => {
		throw new Error(`cannot run the program flock: ${cause.message}. Install util-linux or BusyBox, or use another Store`, { cause });
	});
	if (child.exitCode !== 0) throw new Error('the program flock has not locked the file');
}

/**
 * Unlike realpath, this also follows a link whose target does not exist yet.
 * @param {string} path
 */
async function followLinks(path) {
	for (let links = 0; links < maxLinks; links++) {
		const target = await readlink(path).catch((/** @type {NodeJS.ErrnoException} */ error) => {
			if (error.code !== 'EINVAL' && error.code !== 'ENOENT') throw error;
		});
		if (!target) return path;
		path = isAbsolute(target) ? target : `${dirname(path)}/${target}`; // join would resolve .. without regard to linked folders
	}
	throw new Error('too many levels of symbolic links');
}
