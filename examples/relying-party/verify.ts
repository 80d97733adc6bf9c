import { createLocalJWKSet, jwtVerify, type JSONWebKeySet } from 'jose';

export interface Expected {
	jwks: JSONWebKeySet;
	issuer: string;
	constraint: string;
	nonce: string;
	reportData: Uint8Array;
}

export type Claims = { report_data: string; tcb?: { status: string } } & Record<string, unknown>;

interface Appraisal {
	ear_status: string;
	ear_trustworthiness_vector: Record<string, number>;
	ear_verifier_claims: {
		'github.com/claviger/verdict/v1': { ok: boolean; constraint?: string };
		'github.com/claviger/claims/v1'?: Claims;
	};
}

interface Result {
	eat_nonce: string;
	ear_status: string;
	submods: Record<string, Appraisal>;
}

/** Tells whether the only warning is the TCB status of a fully patched SGX server, and the policy accepts it. */
function isPatchedSGX({ ear_status: status, ear_trustworthiness_vector: vector, ear_verifier_claims: verifier }: Appraisal): boolean {
	const othersAffirm = Object.entries(vector).every(([name, value]) => name === 'hardware' || (value >= -32 && value < 32));
	return status === 'warning' && othersAffirm && verifier['github.com/claviger/verdict/v1'].ok &&
		verifier['github.com/claviger/claims/v1']?.tcb?.status === 'SWHardeningNeeded';
}

/** Returns the claims about the enclave. Throws unless the result is acceptable. */
export async function verify(token: string, expected: Expected): Promise<Claims> {
	const { payload: result } = await jwtVerify<Result>(token, createLocalJWKSet(expected.jwks), {
		algorithms: ['EdDSA'],
		issuer: expected.issuer,
		clockTolerance: 60, // seconds by which the clocks may differ
		requiredClaims: ['exp', 'eat_nonce', 'ear_status', 'submods'],
	});
	const appraisal = Object.values(result.submods)[0];
	if (appraisal?.ear_verifier_claims['github.com/claviger/verdict/v1'].constraint !== expected.constraint) {
		throw new Error('the result is not for our constraint');
	}
	if (result.ear_status !== 'affirming' && !isPatchedSGX(appraisal)) {
		throw new Error('the status is not affirming');
	}
	if (result.eat_nonce !== expected.nonce) {
		throw new Error('the result is not for our nonce');
	}
	const claims = appraisal.ear_verifier_claims['github.com/claviger/claims/v1'];
	const reportData = Array.from(expected.reportData, (byte) => byte.toString(16).padStart(2, '0')).join('');
	if (claims?.report_data !== reportData) {
		throw new Error('the quote does not have our report data');
	}
	return claims;
}

export interface ExpectedToken extends Omit<Expected, 'nonce' | 'reportData'> {
	audience: string;
	challenge: string;
	data?: Uint8Array;
}

/** Verifies a token of the agent or of Keys.Token. */
export async function verifyToken(token: string, expected: ExpectedToken): Promise<Claims> {
	const nonce = btoa(expected.challenge).replaceAll('+', '-').replaceAll('/', '_');
	const text = new TextEncoder().encode(`claviger/token/v1:${expected.audience}\n${expected.challenge}\n`);
	const reportData = await crypto.subtle.digest('SHA-512', new Uint8Array([...text, ...(expected.data ?? [])]));
	return verify(token, { ...expected, nonce, reportData: new Uint8Array(reportData) });
}
