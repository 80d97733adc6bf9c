/** A line that a function has logged. */
export interface LogLine {
	level: string;
	text: string;
}

/** What the enclave answered in place of a result. It arrived sealed. */
export class CallError extends Error {
	override name = 'CallError';

	constructor(
		/** Says what happened, such as script_error; see the function developers' guide. */
		readonly code: string,
		message: string,
		/** The name of the exception, if the function has thrown one. */
		readonly exception: string,
		readonly functionStack: string,
		readonly logs: LogLine[],
	) {
		super(exception === '' ? `${code}: ${message}` : `${code}: ${exception}: ${message}`);
	}

	/**
	 * Whether the call may have happened all the same: the host can have delivered it twice, and show the refusal of the second time.
	 * Look for it before you call again where a call must not happen twice.
	 */
	get unknown(): boolean {
		return ['stale_session', 'duplicate_invocation', 'storage_failed', 'invocation_not_found'].includes(this.code);
	}
}

/** Keeps a hostile host from writing control sequences to a terminal, or more than anybody reads. */
const printable = (text: string): string => text.slice(0, 1024).replace(/[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/gu, '?');

/** What the function host said, which nothing proves. Whether the call happened is unknown, unless nothing was sent. */
export class HostError extends Error {
	override name = 'HostError';

	readonly code: string;

	constructor(code: string, message: string, readonly status: number) {
		super(`${printable(message)} (said by the host, HTTP status ${status})`);
		this.code = printable(code);
	}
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
