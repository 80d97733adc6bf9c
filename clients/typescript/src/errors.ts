/** A line that a function has logged. */
export interface LogLine {
	level: string;
	text: string;
}

/** The outcome of a call. 'not_happened' means that the call had no effect and never will have one, so it is safe to retry. */
export type Outcome = 'happened' | 'not_happened' | 'unknown';

/** The codes of a CallError that prove the outcome 'not_happened'. The Go client has the same table, and a test compares the two. */
export const finalCodes: readonly string[] = [
	'bad_arguments', 'bad_bundle', 'bad_order', 'bad_signature', 'busy', 'caller_not_allowed', 'code_hash_mismatch',
	'deadline_exceeded', 'function_not_found', 'internal', 'memory_exceeded', 'not_owner', 'older_state', 'owner_not_allowed',
	'project_elsewhere', 'project_not_found', 'project_sealed', 'promise_never_settles', 'promise_not_made', 'quota_exceeded',
	'rate_exceeded', 'script_error', 'snapshot_too_large', 'stack_exceeded', 'stale_sequence', 'storage_full', 'storage_rolled_back',
	'too_large', 'wrong_runtime',
];

/** Returns the outcome of the call that threw this error. For errors of other types, such as a lost connection, the outcome is 'unknown'. */
export const outcomeOf = (error: unknown): Outcome => error instanceof CallError || error instanceof HostError ? error.outcome : 'unknown';

/** An error that the enclave returned instead of a result. It is authentic, because it arrived end-to-end encrypted. */
export class CallError extends Error {
	override name = 'CallError';

	/** It is safe to retry the call if this is 'not_happened'. */
	readonly outcome: Outcome;

	/** Tells a developer how to find the source lines, if functionStack has positions in a bundle. */
	declare readonly hint?: string;

	constructor(
		/** The kind of error, such as script_error. Claviger's docs/reference/functions.md lists the codes. */
		readonly code: string,
		message: string,
		/** The name of the exception, if the function has thrown one. */
		readonly exception: string,
		readonly functionStack: string,
		readonly logs: LogLine[],
		/** The call has sent requests with fetch. Its changes were not stored, but other servers may have acted. */
		readonly fetched = false,
		/** The error does not settle the outcome, because it concerns only the request for an asynchronous call's result. */
		inconclusive = false,
	) {
		const prefix = exception === '' ? '' : `${exception}: `;
		const suffix = fetched ? '; the outcome is unknown, because the call has sent requests with fetch' : '';
		super(`${code}: ${prefix}${message}${suffix}`);
		const hadNoEffect = finalCodes.includes(code) && !fetched && !inconclusive;
		this.outcome = hadNoEffect ? 'not_happened' : 'unknown';
		if (/\bbundle:\d/.test(functionStack)) {
			this.hint = "bundle:LINE:COLUMN is a position in the deployed code; for source lines, pipe this error into 'claviger fn trace' in the project's folder";
		}
	}

	/** Whether the outcome is 'unknown'. */
	get unknown(): boolean { return this.outcome === 'unknown'; }
}

/** Truncates a text from the host and replaces its control characters, so that a hostile host cannot flood or control a terminal. */
const printable = (text: string): string => text.slice(0, 1024).replace(/[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/gu, '?');

/** An error that the host reported. It is not authenticated, so the outcome is 'unknown' unless the client never sent the call. */
export class HostError extends Error {
	override name = 'HostError';

	readonly code: string;
	readonly #detail: string;

	constructor(code: string, message: string, readonly status: number, readonly outcome: Outcome = 'unknown') {
		super(`${printable(message)} (reported by the host, HTTP status ${status})`);
		this.code = printable(code);
		this.#detail = message;
	}

	/** Returns a copy with the outcome 'not_happened', for a call that was never sent. The original may be shared by several calls. */
	notSent(): HostError { return new HostError(this.code, this.#detail, this.status, 'not_happened'); }
}

/** The app refused a message, or the client detected that state or messages were lost. */
export class AppError extends Error {
	override name = 'AppError';

	constructor(
		/** The kind of error, such as refused, topic, too_large, unknown or rolled_back. */
		readonly code: string,
		message: string,
		/** Whether the app may have acted on the message, or may do so later. Check this before you send the message again. */
		readonly unknown: boolean = code === 'unknown',
	) {
		super(`${code}: ${message}`);
	}
}

export const malformedResponse = (): TypeError => new TypeError('the response is malformed');
