// What carries letters to an app and answers back.

import { maxDocument, verifyAttestation, type Attested } from './attest/document.js';
import { readPolicy, type Policy } from './attest/policy.js';
import { read, readJSON } from './body.js';
import { toHex, type Bytes } from './bytes.js';
import type { Endpoints } from './endpoints.js';
import { HostError } from './errors.js';
import { answered, explain, redirect, send } from './gateway.js';

const maxAnswer = 33 << 20, maxProblem = 16 << 10;

/** Who carries letters to an app, and what that has to prove. */
export interface Host { endpoints: Endpoints; policy: Policy; fetch: typeof fetch }

/** Asks for evidence that covers a new challenge, so that no older evidence does. */
export async function attested({ policy, fetch }: Host, url: string, signal?: AbortSignal): Promise<Attested> {
	readPolicy(policy); // a policy of no use is a fault before there is any evidence
	const challenge = crypto.getRandomValues(new Uint8Array(32));
	const response = await send(fetch, `${url}/attestation?challenge=${toHex(challenge)}`, { signal: signal ?? null });
	if (!answered(response)) throw await problem(response);
	return verifyAttestation(await read(response, maxDocument), policy, challenge);
}

/** Sends a letter, and returns what came back. */
export function post({ endpoints, fetch }: Host, path: string, letter: Bytes, signal?: AbortSignal): Promise<Bytes> {
	const probe = async (url: string, until?: AbortSignal) => {
		const response = await send(fetch, `${url}/readyz`, { signal: until ?? null });
		if (!answered(response)) throw await problem(response);
		await read(response, maxProblem);
	};
	return endpoints.sendToOne(probe, async (url) => {
		const response = await send(fetch, `${url}/${path}`, {
			method: 'POST', headers: { 'Content-Type': 'application/octet-stream' }, body: letter, signal: signal ?? null,
		});
		if (!answered(response)) throw await problem(response, path === 'deliver' ? '; the app may have accepted the message anyway' : '');
		return read(response, maxAnswer);
	}, signal);
}

async function problem(response: Response, outcome = ''): Promise<HostError> {
	try {
		const { code, detail } = await readJSON(response, maxProblem);
		if (typeof code === 'string' && typeof detail === 'string') return new HostError(code, (redirect(response) ?? detail) + outcome, response.status);
	} catch { /* not the host of an app */ }
	const why = redirect(response) ?? explain(response, 'the server is not an enclave app, or a gateway failed: check the URL');
	return new HostError('unknown', why + outcome, response.status);
}
