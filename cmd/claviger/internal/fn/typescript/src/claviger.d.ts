// What a confidential function finds beside the web's API.

/** When an entry ends: after so many seconds, or at an instant. */
interface KvExpiry {
	ttl?: number;
	expires?: Date | number;
}

/** The project's store. A call is one transaction: its changes take effect together when the function returns. */
declare const kv: {
	/** The text under a key, or null. */
	get(key: string, type?: 'text'): Promise<string | null>;
	get<T = unknown>(key: string, type: 'json'): Promise<T | null>;
	get(key: string, type: 'bytes'): Promise<Uint8Array | null>;
	put(key: string, value: string | ArrayBuffer | ArrayBufferView, options?: KvExpiry): Promise<void>;
	/** Puts a value where there is none, and says whether it did. */
	put(key: string, value: string | ArrayBuffer | ArrayBufferView, options: KvExpiry & { ifAbsent: true }): Promise<boolean>;
	delete(key: string): Promise<void>;
	/** Puts change(value) in the place of a JSON value and returns it. No entry is null, and null deletes the entry. */
	update<T>(key: string, change: (value: T | null) => T | null | Promise<T | null>, options?: KvExpiry): Promise<T | null>;
	/** Adds to a number, and returns the new one. */
	increment(key: string, by?: number, options?: KvExpiry): Promise<number>;
	/** Keys that begin with prefix, in ascending order: all, or up to limit, from the start or behind cursor. */
	list(prefix?: string, options?: { limit?: number; cursor?: string }): Promise<string[]>;
	/** A page of keys, with their values if it says of which type. "for await" gives all entries. */
	list<T = unknown>(options: { prefix?: string; limit?: number; cursor?: string; values?: 'text' | 'json' | 'bytes' }):
		Promise<{ keys: { name: string; value?: T }[]; list_complete: boolean; cursor?: string }> & AsyncIterable<{ key: string; value: T }>;
	/** Lets the code with that hash take over the keys that begin with prefix, once it is deployed. */
	release(codeHash: string, prefix?: string): Promise<void>;
};

/** On whose behalf the function runs. */
declare const caller: {
	/** The name of the caller's key, in a project that lists its callers. */
	readonly name: string | null;
	/** When the function runs by itself, if that is why it does. */
	readonly schedule: string | null;
};

interface Crypto {
	/** A key of the project, the same on every machine. */
	getProjectKey(): string;
	getProjectKey(format: 'raw'): Uint8Array;
	/** One version of the project's key. A rotation of the runtime's keys adds one, and getProjectKey stays what it was. */
	getProjectKeyAt(version: number): string;
	getProjectKeyAt(version: number, format: 'raw'): Uint8Array;
	newestKeyVersion(): number;
	/** A key that only this version of the code has. */
	getCodeKey(): string;
	getCodeKey(format: 'raw'): Uint8Array;
}

/** The project's secrets, from 'claviger fn secret put'. Read them inside a function. A value that is not UTF-8 is a Uint8Array. */
declare const env: Readonly<Record<string, string | undefined>>;

/** What test files find; 'claviger fn test' runs them. */
declare module 'claviger:test' {
	/** Calls a function of the project as a caller does, in a transaction of its own. */
	export function call<T = unknown>(name: string, ...args: unknown[]): Promise<T>;
	/** Sends a request to a worker. */
	export function request(input: string | URL | Request, init?: RequestInit): Promise<Response>;
	/** Throws unless two values are the same, members and all. */
	export function equal(got: unknown, want: unknown): void;
	export function ok(value: unknown, message?: string): asserts value;
	/** Throws unless the promise, or what the function returns, fails with such a message. Returns the error. */
	export function rejects(promise: unknown, message?: string | RegExp): Promise<Error>;
}
