// The globals that a confidential function can use in addition to the standard web APIs.

/** When an entry expires: after ttl seconds, or at the time expires. */
interface KvExpiry {
	ttl?: number;
	expires?: Date | number;
}

/** The project's key-value store. Each call is one transaction: its changes take effect together when the function returns. */
declare const kv: {
	/** Returns the value of an entry, or null if there is none. */
	get(key: string, type?: 'text'): Promise<string | null>;
	get<T = unknown>(key: string, type: 'json'): Promise<T | null>;
	get(key: string, type: 'bytes'): Promise<Uint8Array | null>;
	put(key: string, value: string | ArrayBuffer | ArrayBufferView, options?: KvExpiry): Promise<void>;
	/** Stores a value only if the key has no entry, and reports whether it did. */
	put(key: string, value: string | ArrayBuffer | ArrayBufferView, options: KvExpiry & { ifAbsent: true }): Promise<boolean>;
	delete(key: string): Promise<void>;
	/** Replaces a JSON value with change(value), and returns the new value. change gets null for a missing entry, and returns null to delete it. */
	update<T>(key: string, change: (value: T | null) => T | null | Promise<T | null>, options?: KvExpiry): Promise<T | null>;
	/** Adds to a stored number, and returns the sum. */
	increment(key: string, by?: number, options?: KvExpiry): Promise<number>;
	/** Returns the keys that begin with prefix, in ascending order. limit restricts their number, and with cursor the list begins after that key. */
	list(prefix?: string, options?: { limit?: number; cursor?: string }): Promise<string[]>;
	/** Returns one page of keys, with their values if the option values names a type. Use "for await" on the result to iterate over all entries. */
	list<T = unknown>(options: { prefix?: string; limit?: number; cursor?: string; values?: 'text' | 'json' | 'bytes' }):
		Promise<{ keys: { name: string; value?: T }[]; list_complete: boolean; cursor?: string }> & AsyncIterable<{ key: string; value: T }>;
	/** Allows the code with this hash, once it is deployed, to inherit the entries whose keys begin with prefix. */
	release(codeHash: string, prefix?: string): Promise<void>;
};

/** Who or what has started the current call. */
declare const caller: {
	/** The name of the caller's API key, if the project lists its callers. */
	readonly name: string | null;
	/** The schedule that has started this call, or null. */
	readonly schedule: string | null;
};

interface Crypto {
	/** Returns the project's key, which is the same on every machine. */
	getProjectKey(): string;
	getProjectKey(format: 'raw'): Uint8Array;
	/** Returns one version of the project's key. Each rotation of the runtime's keys adds a version, but does not change getProjectKey. */
	getProjectKeyAt(version: number): string;
	getProjectKeyAt(version: number, format: 'raw'): Uint8Array;
	newestKeyVersion(): number;
	/** Returns a key that only this version of the code can obtain. */
	getCodeKey(): string;
	getCodeKey(format: 'raw'): Uint8Array;
}

/** The project's secrets, from 'claviger fn secret put'. Read them inside a function. A value that is not UTF-8 is a Uint8Array. */
declare const env: Readonly<Record<string, string | undefined>>;

/** Helpers for the test files that 'claviger fn test' runs. */
declare module 'claviger:test' {
	/** Calls a function of the project as a real caller would, in a transaction of its own. */
	export function call<T = unknown>(name: string, ...args: unknown[]): Promise<T>;
	/** Works like call, as a caller that project.yaml lists. The function sees that name as caller.name. */
	export function callAs<T = unknown>(caller: string, name: string, ...args: unknown[]): Promise<T>;
	/** Sends a request to a worker. */
	export function request(input: string | URL | Request, init?: RequestInit): Promise<Response>;
	/** Works like request, as a caller that project.yaml lists. */
	export function requestAs(caller: string, input: string | URL | Request, init?: RequestInit): Promise<Response>;
	/** Throws unless the two values are deeply equal. */
	export function equal(got: unknown, want: unknown): void;
	export function ok(value: unknown, message?: string): asserts value;
	/** Throws unless the promise is rejected with a matching message, and returns the error. It also accepts a function that returns the promise. */
	export function rejects(promise: unknown, message?: string | RegExp): Promise<Error>;
}
