/** The stage of the verification that failed. The stages up to "tcb" are those of the Go package attest, in the same order. */
export type Stage = 'parse' | 'chain' | 'revocation' | 'collateral' | 'qe' | 'signature' | 'tcb' | 'policy' | 'key';

/** The error codes, each with the advice that ends its message unless the error supplies more specific advice. */
const advice = {
	/** The input is not a valid quote, collateral or attestation document, or it is too large. */
	malformed: 'ask the operator to send the quote and collateral unchanged',
	/** The input is of a kind or version that this client does not support. */
	unsupported: 'update this client, or ask for a quote of another kind',
	/** The quote identifies its machine, but does not contain the machine's PCK certificate. */
	no_pck_chain: 'ask the operator to configure a PCCS that has the machine’s PCK certificate',
	/** The certificates do not lead to the pinned root. */
	untrusted: 'do not trust the evidence; tests with a simulator need simulatedRoot',
	/** A signature does not verify. */
	forged: 'do not trust the evidence: it was changed or forged',
	/** Something that Intel, AMD or AWS has signed is dated in the future. */
	clock_behind: 'check whether the clock of this device is behind',
	/** A certificate or a part of the collateral has expired. */
	expired: 'ask the operator to renew the quote and collateral, and check whether the clock of this device is ahead',
	/** Intel or AMD has revoked a certificate. */
	revoked: 'ask the operator to renew the collateral, or use another machine',
	/** The collateral is for another machine or TEE. */
	wrong_collateral: 'ask the operator to send the collateral for this machine',
	/** The quoting enclave or the TDX module is not Intel’s, or the hardware does not attest the virtual TPM. */
	not_genuine: 'do not trust the evidence: the quote’s signer is not Intel’s',
	/** The caller's policy is invalid. */
	policy: 'correct the policy',
	/** The host can read the enclave’s memory. */
	debug: 'ask the operator to build and start the app without debug mode',
	/** The evidence is genuine, but the policy does not accept its code. */
	wrong_code: 'check the app’s published measurements; after an update, pin the new ones',
	/** The host can migrate or interrupt the TD, the TD has unknown attributes, or the host can migrate the SEV-SNP guest. */
	td_attributes: 'ask the operator to start the TD without these attributes',
	/** The policy does not accept the machine's TCB status or advisories. */
	tcb_status: 'ask the operator to follow the advisories, or accept the status in tcb if they do not affect you',
	/** The collateral is valid, but older than the policy accepts. */
	old_collateral: 'ask the operator to renew the collateral, and check whether the clock of this device is ahead',
	/** The quote is for another public key. */
	wrong_key: 'do not trust this key',
	/** The evidence does not cover the challenge, so it may be of any age. */
	replayed: 'try again; the host may be replaying old evidence',
} as const;

export type AttestationCode = keyof typeof advice;

/** The evidence was rejected, or the policy is invalid. The message says what was wrong and what to do. */
export class AttestationError extends Error {
	override name = 'AttestationError';

	constructor(readonly code: AttestationCode, readonly stage: Stage, what: string, todo: string = advice[code]) {
		super(`${what}; ${todo}`);
	}
}

/** A failed check that does not know its stage. The function step adds the stage, and turns it into an AttestationError. */
export class Fault extends Error {
	constructor(readonly code: AttestationCode, message: string, readonly todo?: string) {
		super(message);
	}
}

/** Runs one step of the verification, and converts anything that it throws to an AttestationError. */
export async function step<T>(stage: Stage, work: () => T | Promise<T>): Promise<T> {
	try {
		return await work();
	} catch (e) {
		if (e instanceof Fault) throw new AttestationError(e.code, stage, e.message, e.todo);
		if (e instanceof AttestationError) throw e;
		throw new AttestationError('malformed', stage, String(e));
	}
}

/** Throws if WebCrypto is missing. Browsers hide it from pages that are served over plain HTTP. */
export function requireWebCrypto(): void {
	if ((globalThis.crypto as Crypto | undefined)?.subtle === undefined) {
		throw new AttestationError('unsupported', 'parse', 'WebCrypto is unavailable', 'serve the page over HTTPS');
	}
}

/**
 * Runs an operation with an algorithm that older browsers lack, and names the algorithm if it fails. The operation must not depend on
 * unverified input, so that it cannot fail for another reason.
 */
export async function withAlgorithm<T>(algorithm: string, operation: () => Promise<T>): Promise<T> {
	try {
		return await operation();
	} catch (e) {
		throw new AttestationError('unsupported', 'parse', `WebCrypto cannot use ${algorithm} (${String(e)})`, 'update the browser');
	}
}
