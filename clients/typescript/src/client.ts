// The client for confidential functions. The Go package enclave/functions/internal/wire defines its messages.

import { unlessAborted } from './abort.js';
import { expired, keyMaxAgeMs, startTimer } from './age.js';
import { requireWebCrypto } from './attest/errors.js';
import { readJSON } from './body.js';
import { framed, fromBase64, fromHex, parseHash, toBase64, toHex, utf8, type Bytes } from './bytes.js';
import { decode, encode, type Value } from './cbor.js';
import { Endpoints } from './endpoints.js';
import { CallError, HostError, malformedResponse, type LogLine } from './errors.js';
import { describeGatewayError, describeRedirect, fetchRedacted, isSuccess } from './gateway.js';
import { sealRequest } from './mail.js';
import { SeenStates, type Memory } from './seen.js';
import { StatementError, verifyKeyStatement, type KeyStatement, type RuntimeKey } from './statement.js';
import { workerRequest, workerResponse } from './worker.js';

/** The file deployment.json, which the owner of the functions gives to callers. */
export interface Deployment {
	project_id: string;
	code_hash: string;
	runtime: string;
	/** The owner's promise about which code can read the stored data. Claviger's docs/how-to/functions.md describes the values. */
	data?: string;
	/** The earlier code whose data this code may have inherited: code hashes, or "project". */
	continues?: string[];
	/** The value "owner" lets the owner read what your calls log. Omit the field to refuse that. */
	logs?: string;
	/** The cluster's epoch at the time of the deployment. The client refuses a key that nodes of an earlier epoch have signed. */
	min_epoch?: number;
}

export interface Options {
	/** The URL of the function host, which is not trusted. A list names several hosts that share a database. */
	host: string | readonly string[];
	/** The cluster's id. It must come from a source that you trust, such as your own page, because it determines which keys are trusted. */
	cluster: string;
	deployment: Deployment;
	/** The caller's API key, as 64 hexadecimal digits, for a project that lists its callers. */
	key?: string;
	/** Stores the newest state that was seen, to detect a rollback across page loads. By default, only this Client remembers that state. */
	memory?: Memory;
	/**
	 * Matters only if the deployment has `data: none`: the runtime then asks the cluster for each call whether its store is the newest copy.
	 * For a project with data, it always does, and refuses the call unless the data has a rollback register.
	 */
	registered?: boolean;
	/** Has no effect. The client never repeats a call that may have run. */
	once?: boolean;
	/** Default: the global fetch. */
	fetch?: typeof fetch;
}

export interface CallOptions {
	signal?: AbortSignal;
	/** Receives each line that the function has logged, if key is that of the caller named developer. */
	onLog?: (line: LogLine) => void;
}

/** The maximum size of a response, which fits the largest encrypted message in Base64. */
const maxResponseSize = 6 << 20;
const maxErrorSize = 64 << 10;

/** How long a Client reuses a session. If the session ends within this time, a call fails. */
const sessionMaxAgeMs = 5000;

const revisionHeader = 'Claviger-Revision';

/** The protocol revision of this client, and the oldest one of a runtime that it supports. */
const clientRevision = 11;
const oldestRuntime = 11;

/** The CBOR keys of wire.CallMessage. */
const enum CallField {
	Session = 1,
	Invocation = 2,
	Args = 3,
	Reader = 4,
	Promise = 5,
	Trusted = 6,
	Key = 7,
	TellOwner = 8,
	Later = 9,
	Result = 10,
	Seen = 11,
	Registered = 12,
}

/** The CBOR keys of wire.ReplyMessage. */
const enum ReplyField {
	Code = 1,
	Value = 2,
	Message = 3,
	Name = 4,
	Stack = 5,
	Logs = 6,
	State = 11,
	Fetched = 12,
}

/** The CBOR keys of wire.LogMessage. */
const enum LogField {
	Level = 1,
	Text = 2,
}

type Message = Map<number, Value>;

/** The session of the runtime, as the host reports it. */
interface RuntimeInfo { session: Bytes }

/** A call, the start of an asynchronous call, or a request for the result of an asynchronous call. */
interface Call {
	name: string;
	args: Bytes;
	invocation: Bytes;
	/** Set to start an asynchronous call. */
	isAsync?: boolean;
	/** Set to request a result: the invocation id of the asynchronous call. */
	resultOf?: Bytes;
	/** Set once the call may have reached a host. */
	sent?: boolean;
}

/** Calls the functions of one project. Each call and its reply are end-to-end encrypted between this client and the enclave. */
export class Client {
	readonly #options: Options;
	readonly #hosts: Endpoints;

	// The next three promises are caches that concurrent calls share. Each is cleared if it fails. The time is from performance.now.
	#runtimeKey: Promise<RuntimeKey> | undefined;
	#runtimeKeyAge = expired;
	#runtimeInfo: Promise<RuntimeInfo> | undefined;
	#runtimeInfoFetchedAt = 0;
	#seenStates: Promise<SeenStates> | undefined;

	/** The newest known version of the runtime's key. */
	#keyVersion = 1;

	constructor(options: Options) {
		checkOptionTypes(options);
		this.#options = { ...options };
		this.#hosts = new Endpoints(options.host);
	}

	/**
	 * Runs a function with these arguments, which must be JSON values, and returns its result. The function runs at most once.
	 * After an error, outcomeOf says whether it has taken effect, or that this is unknown.
	 */
	async call<T = unknown>(name: string, ...args: unknown[]): Promise<T> {
		return this.callWith<T>({}, name, ...args);
	}

	/** Works like call, with options. */
	async callWith<T = unknown>(options: CallOptions, name: string, ...args: unknown[]): Promise<T> {
		const call = newCall(name, args);
		const reply = await this.#send(options, call);
		return readResult<T>(reply, call, options);
	}

	/**
	 * Sends a request to a project that is a worker, as one call. The URL may be just a path. The client follows no redirects and stores
	 * no cookies. Every Response comes from the worker itself: if the runtime refuses the call or the worker throws, this throws like call.
	 */
	async fetch(input: RequestInfo | URL, init?: RequestInit & Pick<CallOptions, 'onLog'>): Promise<Response> {
		const [request, signal] = await workerRequest(input, init);
		return workerResponse(await this.callWith({ ...init, signal }, 'fetch', request));
	}

	/**
	 * Starts an asynchronous call, and returns the invocation id to pass to result. If the enclave does not answer, or answers with an
	 * unknown outcome, the call may have started anyway. The error then has the id in its property invocation.
	 */
	async start(name: string, ...args: unknown[]): Promise<string> {
		const call = { ...newCall(name, args), isAsync: true };
		const invocation = toHex(call.invocation);
		try {
			const reply = await this.#send({}, call);
			checkReply(reply, call, {});
		} catch (e) {
			if (e instanceof CallError && !e.unknown) throw e;
			throw Object.assign(e as Error, { invocation });
		}
		return invocation;
	}

	/** Returns the result of an asynchronous call, which is kept for a day. Until the call ends, this throws a CallError with the code "not_ended". */
	async result<T = unknown>(invocation: string, options: CallOptions = {}): Promise<T> {
		const call = { ...newCall('result', []), resultOf: fromHex(invocation, 16, 'an invocation') };
		const reply = await this.#send(options, call);
		return readResult<T>(reply, call, options);
	}

	/**
	 * Forgets which states were seen, so that the next call accepts the project's data however old it is. Later changes are lost, and
	 * functions may repeat what they had already done. Use it after the data was deliberately restored from a backup.
	 */
	async acceptOlderStateUnsafe(): Promise<void> {
		requireWebCrypto();
		const seen = await this.#getSeenStates();
		await seen.forget();
	}

	/**
	 * Sends a call and returns the enclave's reply. It never repeats the call. A restarted runtime does not remember earlier calls, so it
	 * refuses a call that has already run in the same way as a new one.
	 */
	async #send(options: CallOptions, call: Call): Promise<Message> {
		requireWebCrypto();
		const reply = await this.#sendInSession(options, call).catch((e: unknown) => {
			// A call that was never sent has not happened. But if a request for a result was not sent, the asynchronous call may have run.
			if (e instanceof HostError && call.sent !== true && call.resultOf === undefined) throw e.notSent();
			throw e;
		});
		if (reply.get(ReplyField.Code) === 'stale_session') this.#runtimeInfo = undefined; // the next call asks for a new session
		return reply;
	}

	async #sendInSession(options: CallOptions, call: Call): Promise<Message> {
		const [seen, runtime] = await unlessAborted(Promise.all([this.#getSeenStates(), this.#getRuntimeInfo()]), options.signal);
		const { marks } = seen;
		const message = this.#encodeCall(runtime, call, marks);
		const reply = await this.#exchange(options, call, message);
		const newMark = reply.get(ReplyField.State);
		if (newMark instanceof Uint8Array) await seen.replace(marks, new Uint8Array(newMark));
		return reply;
	}

	/**
	 * Encrypts and sends a message, and returns the reply. If the host reports that it cannot decrypt the message and has a newer key, the
	 * message is sent again with that key. The host's report is not authenticated, but the enclave accepts the same message only once.
	 */
	async #exchange(options: CallOptions, call: Call, message: Bytes): Promise<Message> {
		const { name } = call;
		const cachedKey = this.#getRuntimeKey();
		const { key, version } = await unlessAborted(cachedKey, options.signal);
		call.sent = true;
		try {
			return await this.#exchangeWithKey(key, options, name, message);
		} catch (e) {
			const mayHaveRotated = e instanceof HostError && e.code === 'cannot_open' && this.#keyRotates;
			if (!mayHaveRotated) throw e;
			if (this.#runtimeKey === cachedKey) this.#runtimeKey = undefined; // unless another call has refreshed it already
			const newest = await unlessAborted(this.#getRuntimeKey(), options.signal).catch(() => undefined);
			if (newest === undefined || newest.version === version) throw e;
			return this.#exchangeWithKey(newest.key, options, name, message);
		}
	}

	async #exchangeWithKey(key: Bytes, options: CallOptions, name: string, message: Bytes): Promise<Message> {
		const { project_id, code_hash, runtime } = this.#options.deployment;
		const projectID = parseHash(project_id, 'a project id');
		const codeHash = parseHash(code_hash, 'a code hash');
		const info = framed('claviger/functions/call/v1', utf8(runtime), projectID, utf8(name), codeHash);
		const { sealed, open } = await sealRequest(key, info, message);
		const post = async (url: string, signal?: AbortSignal) => {
			const response = await this.#fetchFromHost(`${url}/v1/functions/${project_id}/${name}`, signal, {
				method: 'POST',
				headers: { 'Content-Type': 'application/json' },
				body: JSON.stringify({ code_hash, request: toBase64(sealed) }),
			});
			const body = await readJSON(response, maxResponseSize);
			const reply = decode(await open(fromBase64(body.reply)));
			if (!(reply instanceof Map)) throw malformedResponse();
			return reply;
		};
		return this.#postWithFailover(post, options.signal);
	}

	/** Fails over to the next host only if a host says that it has not accepted the call. After a lost response, the call could run twice. */
	async #postWithFailover<T>(post: (url: string, signal?: AbortSignal) => Promise<T>, signal?: AbortSignal): Promise<T> {
		const probe = async (url: string, probeSignal?: AbortSignal) => readJSON(await this.#fetchFromHost(`${url}/v1/runtime`, probeSignal), maxResponseSize);
		for (let attempt = 1; ; attempt++) {
			try {
				return await this.#hosts.sendToOne(probe, post, signal);
			} catch (e) {
				const wasNotAccepted = e instanceof HostError && ['busy', 'unavailable'].includes(e.code);
				if (!wasNotAccepted || attempt === this.#hosts.count) throw e;
			}
		}
	}

	#encodeCall({ session }: RuntimeInfo, call: Call, marks: string[]): Bytes {
		const { deployment, key, registered } = this.#options;
		const { data, continues = [], logs } = deployment;
		const message = new Map<number, Value>([
			[CallField.Session, session],
			[CallField.Invocation, call.invocation],
			[CallField.Args, call.args],
			[CallField.Reader, clientRevision],
		]);
		if (data !== undefined && data !== 'project') {
			message.set(CallField.Promise, data);
			if (continues.length > 0) message.set(CallField.Trusted, continues.map(parseTrustedCode));
		}
		if (key !== undefined) message.set(CallField.Key, fromHex(key.trim(), 32, 'a caller’s key'));
		if (logs === 'owner') message.set(CallField.TellOwner, true);
		if (call.isAsync === true) message.set(CallField.Later, true);
		if (call.resultOf !== undefined) message.set(CallField.Result, call.resultOf);
		if (marks.length > 0) message.set(CallField.Seen, marks.map(fromBase64));
		const needsRegister = data !== 'none'; // the runtime enforces that promise
		if (registered === true || needsRegister) message.set(CallField.Registered, true);
		return encode(message);
	}

	/** Returns the states that this Client has seen, together with those that earlier Clients have saved. */
	#getSeenStates(): Promise<SeenStates> {
		const load = async () => {
			const { project_id: project, runtime } = this.#options.deployment;
			const { key, version } = await this.#getRuntimeKey();
			return SeenStates.load({ project, runtime, key: toBase64(key), version }, this.#options.memory);
		};
		this.#seenStates ??= onFailure(load(), () => { this.#seenStates = undefined; });
		return this.#seenStates;
	}

	/** Only the key of a runtime under a policy can be rotated. */
	get #keyRotates(): boolean { return this.#options.deployment.runtime.startsWith('POLICY:'); }

	/**
	 * Returns the runtime's key, as the cluster has signed it. If the key can be rotated, the cluster has called it the newest within the
	 * last minute. There is no fallback to an earlier answer, because the host can cause an outage.
	 */
	#getRuntimeKey(): Promise<RuntimeKey> {
		const isExpired = this.#keyRotates && this.#runtimeKeyAge() >= keyMaxAgeMs;
		if (this.#runtimeKey === undefined || isExpired) {
			const age = startTimer();
			this.#runtimeKeyAge = age;
			this.#runtimeKey = onFailure(this.#hosts.race((url, signal) => this.#fetchRuntimeKey(url, age, signal)), () => { this.#runtimeKey = undefined; });
		}
		return this.#runtimeKey;
	}

	async #fetchRuntimeKey(url: string, age: () => number, signal?: AbortSignal): Promise<RuntimeKey> {
		const { cluster, deployment: { runtime, min_epoch: minEpoch = 1 } } = this.#options;
		const needsNonce = this.#keyRotates || minEpoch > 1;
		const nonce = needsNonce ? toHex(crypto.getRandomValues(new Uint8Array(32))) : undefined;
		const response = await this.#fetchFromHost(`${url}/v1/runtime/key${needsNonce ? `?nonce=${nonce}` : ''}`, signal);
		const statement = await readJSON(response, maxResponseSize) as unknown as KeyStatement;
		const key = await verifyKeyStatement(statement, { cluster, runtime, nonce, minEpoch, minVersion: this.#keyVersion });
		if (this.#keyRotates && age() >= keyMaxAgeMs) throw new StatementError('the runtime’s key took over a minute to arrive, so it may be outdated');
		this.#keyVersion = Math.max(this.#keyVersion, key.version);
		return key;
	}

	/** Returns what the host reports about its runtime. It is not authenticated, but a false session only makes the enclave refuse the call. */
	#getRuntimeInfo(): Promise<RuntimeInfo> {
		const fetchInfo = async (url: string, signal?: AbortSignal) => {
			// The query names the project, so that a site of several hosts can return a session of the host that serves this project.
			// It also informs the host of a rotation that it may not have noticed yet.
			const rotation = this.#keyVersion > 1 ? `key_version=${this.#keyVersion}&` : '';
			const project = encodeURIComponent(this.#options.deployment.project_id);
			const response = await this.#fetchFromHost(`${url}/v1/runtime?${rotation}project=${project}`, signal);
			const body = await readJSON(response, maxResponseSize);
			const session = fromBase64(body.session);
			const revision = Number(response.headers.get(revisionHeader) ?? oldestRuntime); // a gateway may have removed the header
			if (session.length !== 16 || !Number.isInteger(revision)) throw new TypeError('the function host’s runtime information is malformed');
			if (revision < oldestRuntime) {
				throw new HostError('runtime_outdated', 'the function host is too old; ask its operator to upgrade it to 0.14.0', response.status);
			}
			return { session };
		};
		const isExpired = performance.now() - this.#runtimeInfoFetchedAt > sessionMaxAgeMs;
		if (this.#runtimeInfo === undefined || isExpired) {
			this.#runtimeInfoFetchedAt = performance.now();
			this.#runtimeInfo = onFailure(this.#hosts.race(fetchInfo), () => { this.#runtimeInfo = undefined; });
		}
		return this.#runtimeInfo;
	}

	/** Sends an HTTP request, and throws a HostError unless it succeeds. */
	async #fetchFromHost(url: string, signal: AbortSignal | undefined, init: RequestInit = {}): Promise<Response> {
		const headers = { ...init.headers as Record<string, string>, [revisionHeader]: String(clientRevision) };
		const response = await fetchRedacted(this.#options.fetch ?? fetch, url, { ...init, headers, signal: signal ?? null });
		if (isSuccess(response)) return response;

		const { code, detail } = await readJSON(response, maxErrorSize).catch((): Record<string, unknown> => ({}));
		const why = describeRedirect(response) ?? asString(detail, describeGatewayError(response, response.statusText));
		throw new HostError(asString(code, 'unknown'), init.method === 'POST' ? `${why}; the call may have run anyway` : why, response.status);
	}
}

/** Names the option that has the wrong type. JavaScript callers often pass a file's contents without decoding or parsing them. */
function checkOptionTypes({ cluster, deployment, key }: Options): void {
	for (const field of ['project_id', 'code_hash', 'runtime'] as const) {
		if (typeof deployment?.[field] !== 'string') {
			throw new TypeError(`the option deployment has no ${field}: pass the object that JSON.parse returns for the text of deployment.json`);
		}
	}
	if (typeof cluster !== 'string') throw new TypeError('the option cluster must be a string: pass the cluster_id of cluster.json');
	if (key !== undefined && typeof key !== 'string') {
		throw new TypeError("the option key must be a string of 64 hexadecimal digits: read the key file as text, as readFileSync(name, 'utf8') does");
	}
}

/** Returns the result of work. If work fails, it runs cleanUp before it passes on the error. */
async function onFailure<T>(work: Promise<T>, cleanUp: () => void): Promise<T> {
	try {
		return await work;
	} catch (e) {
		cleanUp();
		throw e;
	}
}

const asString = (value: unknown, fallback = ''): string => typeof value === 'string' ? value : fallback;

/** Parses an entry of Deployment.continues. A hash of zeros stands for "project". */
const parseTrustedCode = (entry: string): Bytes => entry === 'project' ? new Uint8Array(32) : parseHash(entry, 'a code hash');

function newCall(name: string, args: unknown[]): Call {
	if (!/^[A-Za-z0-9_$]{1,128}$/.test(name)) throw new TypeError(`invalid function name ${JSON.stringify(name)}`);
	return { name, args: utf8(JSON.stringify(args)), invocation: crypto.getRandomValues(new Uint8Array(16)) };
}

/** Passes the log lines of a reply to onLog, and throws a CallError if the reply is an error. */
function checkReply(reply: Message, call: Call, options: CallOptions): void {
	const lines = reply.get(ReplyField.Logs);
	const logs: LogLine[] = [];
	for (const line of Array.isArray(lines) ? lines : []) {
		if (line instanceof Map) logs.push({ level: asString(line.get(LogField.Level)), text: asString(line.get(LogField.Text)) });
	}
	for (const line of logs) options.onLog?.(line);

	const stringField = (field: ReplyField) => asString(reply.get(field));
	const code = stringField(ReplyField.Code);
	if (code === '') return;

	// For a request for a result, only a reply with a state is the stored outcome of the asynchronous call. Any other error is about the
	// request itself.
	const inconclusive = call.resultOf !== undefined && !reply.has(ReplyField.State);
	const fetched = reply.get(ReplyField.Fetched) === true;
	throw new CallError(code, stringField(ReplyField.Message), stringField(ReplyField.Name), stringField(ReplyField.Stack), logs, fetched, inconclusive);
}

function readResult<T>(reply: Message, call: Call, options: CallOptions): T {
	checkReply(reply, call, options);
	const json = reply.get(ReplyField.Value);
	if (!(json instanceof Uint8Array)) throw malformedResponse();
	return JSON.parse(new TextDecoder().decode(json)) as T;
}
