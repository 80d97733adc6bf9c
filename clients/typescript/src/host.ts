// The HTTP requests to the untrusted host of an app, which relays evidence and encrypted messages.

import { maxDocumentSize, verifyAttestation, type Attested } from './attest/document.js';
import { compilePolicy, type Policy } from './attest/policy.js';
import { readBody, readJSON } from './body.js';
import { toHex, type Bytes } from './bytes.js';
import type { Endpoints } from './endpoints.js';
import { HostError } from './errors.js';
import { describeGatewayError, describeRedirect, fetchRedacted, isSuccess } from './gateway.js';

const maxResponseSize = 33 << 20;
const maxErrorSize = 16 << 10;

/** How to reach the hosts of an app, and the policy that the app's evidence must satisfy. */
export interface Host { endpoints: Endpoints; policy: Policy; fetch: typeof fetch }

/** Fetches and verifies the app's evidence. The request has a new challenge, so the host cannot replay older evidence. */
export async function fetchAttestation({ policy, fetch }: Host, url: string, signal?: AbortSignal): Promise<Attested> {
	compilePolicy(policy); // reports an invalid policy before any request is sent
	const challenge = crypto.getRandomValues(new Uint8Array(32));
	const response = await fetchRedacted(fetch, `${url}/attestation?challenge=${toHex(challenge)}`, { signal: signal ?? null });
	if (!isSuccess(response)) throw await readHostError(response);
	return verifyAttestation(await readBody(response, maxDocumentSize), policy, challenge);
}

/** Posts an encrypted message to one host, and returns the encrypted response. */
export function postToApp({ endpoints, fetch }: Host, path: string, message: Bytes, signal?: AbortSignal): Promise<Bytes> {
	const probe = async (url: string, probeSignal?: AbortSignal) => {
		const response = await fetchRedacted(fetch, `${url}/readyz`, { signal: probeSignal ?? null });
		if (!isSuccess(response)) throw await readHostError(response);
		await readBody(response, maxErrorSize);
	};
	const post = async (url: string) => {
		const response = await fetchRedacted(fetch, `${url}/${path}`, {
			method: 'POST',
			headers: { 'Content-Type': 'application/octet-stream' },
			body: message,
			signal: signal ?? null,
		});
		if (!isSuccess(response)) throw await readHostError(response, path === 'deliver' ? '; the app may have accepted the message anyway' : '');
		return readBody(response, maxResponseSize);
	};
	return endpoints.sendToOne(probe, post, signal);
}

/** Converts a failed response to an error, whose message ends with suffix. */
async function readHostError(response: Response, suffix = ''): Promise<HostError> {
	try {
		const { code, detail } = await readJSON(response, maxErrorSize);
		if (typeof code === 'string' && typeof detail === 'string') return new HostError(code, (describeRedirect(response) ?? detail) + suffix, response.status);
	} catch {
		// The response is not from the host of an app.
	}
	const why = describeRedirect(response) ?? describeGatewayError(response, 'the server is not an enclave app, or a gateway failed: check the URL');
	return new HostError('unknown', why + suffix, response.status);
}
