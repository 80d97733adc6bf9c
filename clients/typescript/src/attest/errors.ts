/** The step that refused. Up to "tcb" they are those of the Go package attest, in its order. */
export type Stage = 'parse' | 'chain' | 'revocation' | 'collateral' | 'qe' | 'signature' | 'tcb' | 'policy' | 'key';

/** What was wrong, and what to do about it where the message has nothing better. */
const advice = {
	/** What was sent is no quote, collateral or attestation document, or too large. */
	malformed: 'ask the operator to send the quote and collateral unchanged',
	/** It is one, of a kind that this version does not take. */
	unsupported: 'update this client, or ask for a quote of another kind',
	/** The quote names its machine instead of proving it. */
	no_pck_chain: 'ask the operator to configure a PCCS that has the machine’s PCK certificate',
	/** Its certificates do not lead to the pinned root. */
	untrusted: 'do not trust the evidence; tests with a simulator need simulatedRoot',
	/** A signature does not verify. */
	forged: 'do not trust the evidence: it was changed or forged',
	/** Intel, AMD or AWS has signed something later than now. */
	clock_behind: 'check whether the clock of this device is behind',
	/** Something was to be replaced before now. */
	expired: 'ask the operator to renew the quote and collateral, and check whether the clock of this device is ahead',
	/** Intel or AMD has revoked a certificate. */
	revoked: 'ask the operator to renew the collateral, or use another machine',
	/** The collateral is for another machine or TEE. */
	wrong_collateral: 'ask the operator to send the collateral for this machine',
	/** The quoting enclave or the TDX module is not Intel’s, or the virtual TPM is not that of the hardware. */
	not_genuine: 'do not trust the evidence: the quote’s signer is not Intel’s',
	/** The policy of the caller cannot be used. */
	policy: 'correct the policy',
	/** The host can read the enclave’s memory. */
	debug: 'ask the operator to build and start the app without debug mode',
	/** Genuine, and not the code that was pinned. */
	wrong_code: 'check the app’s published measurements; after an update, pin the new ones',
	/** The TD can be moved, interrupted, or has attributes that nobody here knows; or the SEV-SNP guest can be moved. */
	td_attributes: 'ask the operator to start the TD without these attributes',
	/** The machine is in no state that the policy accepts. */
	tcb_status: 'ask the operator to follow the advisories, or accept the status in tcb if they do not affect you',
	/** The collateral is valid and older than the policy takes. */
	old_collateral: 'ask the operator to renew the collateral, and check whether the clock of this device is ahead',
	/** The quote is for another public key. */
	wrong_key: 'do not trust this key',
	/** The evidence does not answer the challenge, so it may be of any age. */
	replayed: 'try again; the host may be replaying old evidence',
} as const;

export type AttestationCode = keyof typeof advice;

/** A refusal. The message says what was wrong and what to do. */
export class AttestationError extends Error {
	override name = 'AttestationError';

	constructor(readonly code: AttestationCode, readonly stage: Stage, what: string, todo: string = advice[code]) {
		super(`${what}; ${todo}`);
	}
}

/** What a step finds wrong, before it is known which step it is. */
export class Fault extends Error {
	constructor(readonly code: AttestationCode, message: string, readonly todo?: string) {
		super(message);
	}
}

/** Runs a step. Whatever it throws becomes a refusal. */
export async function step<T>(stage: Stage, work: () => T | Promise<T>): Promise<T> {
	try {
		return await work();
	} catch (e) {
		if (e instanceof Fault) throw new AttestationError(e.code, stage, e.message, e.todo);
		throw e instanceof AttestationError ? e : new AttestationError('malformed', stage, String(e));
	}
}

/** Browsers hide WebCrypto from pages that are served over plain HTTP. */
export function requireWebCrypto(): void {
	if ((globalThis.crypto as Crypto | undefined)?.subtle === undefined) {
		throw new AttestationError('unsupported', 'parse', 'WebCrypto is unavailable', 'serve the page over HTTPS');
	}
}
