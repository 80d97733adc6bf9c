// Sends requests to the agent.

import { Agent, request } from 'node:http';

/** A call has failed. */
export class ClavigerError extends Error {
	/** @param {string} code @param {string} detail @param {unknown} [cause] */
	constructor(code, detail, cause) {
		super(`${code}: ${detail}`, cause === undefined ? {} : { cause });
		this.name = 'ClavigerError';
		/** Stable, such as "damaged" or "unavailable". */
		this.code = code;
		this.detail = detail;
	}
}

// Unlike fetch and the global Agent, this one never uses a proxy. Its idle connections do not keep the process alive.
const direct = new Agent({ keepAlive: true });

/**
 * @param {string} address @param {number} timeout
 * @returns {(path: string, body: Uint8Array, headers: Record<string, string>) => Promise<Buffer>}
 */
export function connect(address, timeout) {
	const [, host, port, socketPath] = /^http:\/\/\[?([^/\]]+)\]?:(\d+)\/?$|^unix:\/\/(\/.+)$/.exec(address) ?? [];
	return (path, body, headers) => new Promise((resolve, reject) => {
		if (!host && !socketPath) {
			throw new ClavigerError('unavailable', address ? `the agent's address is ${address}: write http://HOST:PORT or unix:///PATH` :
				"$CLAVIGER_AGENT is not set: start the program with 'claviger agent -- PROGRAM' or 'claviger dev -- PROGRAM'. " +
				"In a test, use keys() of 'claviger/testing'");
		}
		const fail = (/** @type {Error} */ cause) =>
			reject(new ClavigerError('unavailable', `no answer from the agent at ${address}: ${cause.message}`, cause));
		const send = () => {
			const call = request({ host, port, socketPath, path: `/v1/claviger/${path}`, method: 'POST', headers, timeout, agent: direct });
			call.on('timeout', () => call.destroy(new Error('timed out')));
			call.on('error', (/** @type {NodeJS.ErrnoException} */ cause) => {
				// The agent may have closed that connection, or restarted. No route has a second effect if its request arrives twice.
				const wasClosed = call.reusedSocket && (cause.code === 'ECONNRESET' || cause.code === 'EPIPE');
				if (wasClosed) send();
				else fail(cause);
			});
			call.on('response', (response) => {
				/** @type {Buffer[]} */
				const parts = [];
				call.removeAllListeners('error').on('error', fail);
				response.on('error', fail).on('data', (/** @type {Buffer} */ part) => parts.push(part)).on('end', () => {
					if (response.statusCode === 200) resolve(Buffer.concat(parts));
					else reject(parseRefusal(response.statusCode, String(Buffer.concat(parts))));
				});
			});
			call.end(body);
		};
		send();
	});
}

/** @param {number | undefined} status @param {string} body */
function parseRefusal(status, body) {
	if (status === 431) return new ClavigerError('too_large', 'the additional data is too long');
	try {
		const { code, detail } = /** @type {(text: string) => Record<string, unknown>} */ (JSON.parse)(body);
		if (typeof code === 'string' && typeof detail === 'string') return new ClavigerError(code, detail);
	} catch {
		// The body is no JSON object.
	}
	return new ClavigerError('unavailable', `the server has answered with status ${status}, and not as an agent does`);
}
