/** A line that a function has logged. */
export interface LogLine {
	level: string;
	text: string;
}

/** What became of a call. After 'not_happened' it had no effect and never will have one, so it is safe to call again. */
export type Outcome = 'happened' | 'not_happened' | 'unknown';

/** The sealed refusals that prove 'not_happened'. Go has the same table, and a test compares the two. */
export const finalCodes: readonly string[] = [
	'bad_arguments', 'bad_bundle', 'bad_order', 'bad_signature', 'busy', 'caller_not_allowed', 'code_hash_mismatch',
	'deadline_exceeded', 'function_not_found', 'internal', 'memory_exceeded', 'not_owner', 'older_state', 'owner_not_allowed',
	'project_elsewhere', 'project_not_found', 'project_sealed', 'promise_never_settles', 'promise_not_made', 'quota_exceeded',
	'rate_exceeded', 'script_error', 'snapshot_too_large', 'stack_exceeded', 'stale_sequence', 'storage_full', 'storage_rolled_back',
	'too_large', 'wrong_runtime',
];

/** The outcome of the call that has thrown this. Errors of other kinds, such as a lost connection, prove nothing. */
export const outcomeOf = (error: unknown): Outcome => error instanceof CallError || error instanceof HostError ? error.outcome : 'unknown';

/** The enclave's answer in place of a result. It arrived sealed. */
export class CallError extends Error {
	override name = 'CallError';

	/** Whether it is safe to call again. */
	readonly outcome: Outcome;

	constructor(
		/** Says what happened, such as script_error; see the function developers' guide. */
		readonly code: string,
		message: string,
		/** The name of the exception, if the function has thrown one. */
		readonly exception: string,
		readonly functionStack: string,
		readonly logs: LogLine[],
		/** The call has sent requests with fetch. Its changes were not stored, but other servers may have acted. */
		readonly fetched = false,
		/** The refusal does not cover the whole call, for example because the call was sent before. */
		open = false,
	) {
		const why = fetched ? '; the outcome is unknown, because the call has sent requests with fetch' : '';
		super(`${code}: ${exception === '' ? '' : `${exception}: `}${message}${why}`);
		this.outcome = finalCodes.includes(code) && !fetched && !open ? 'not_happened' : 'unknown';
	}

	/** Whether the outcome is 'unknown'. */
	get unknown(): boolean { return this.outcome === 'unknown'; }
}

/** Keeps a hostile host from writing control sequences to a terminal, or more than anybody reads. */
const printable = (text: string): string => text.slice(0, 1024).replace(/[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/gu, '?');

/** An answer of the function host, which proves nothing. The outcome is 'unknown', unless the call was not sent. */
export class HostError extends Error {
	override name = 'HostError';

	readonly code: string;
	readonly #detail: string;

	constructor(code: string, message: string, readonly status: number, readonly outcome: Outcome = 'unknown') {
		super(`${printable(message)} (reported by the host, HTTP status ${status})`);
		this.code = printable(code);
		this.#detail = message;
	}

	/** A copy for a call that was not sent. Several calls can share the original. */
	notSent(): HostError { return new HostError(this.code, this.#detail, this.status, 'not_happened'); }
}

/** What an app's enclave answered in place of taking a message, or what it does not remember any more. */
export class AppError extends Error {
	override name = 'AppError';

	constructor(
		/** Such as refused, topic, too_large, unknown and rolled_back. */
		readonly code: string,
		message: string,
		/** Whether the app may have acted on the message, or may do so later. Look for it before you send a message again. */
		readonly unknown: boolean = code === 'unknown',
	) {
		super(`${code}: ${message}`);
	}
}
