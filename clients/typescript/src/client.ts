import { unlessAborted } from './abort.js';
import { requireWebCrypto } from './attest/errors.js';
import { readJSON } from './body.js';
import { framed, fromBase64, fromHex, hash, toBase64, toHex, utf8, type Bytes } from './bytes.js';
import { decode, encode, type Value } from './cbor.js';
import { Endpoints } from './endpoints.js';
import { CallError, HostError, type LogLine } from './errors.js';
import { answered, explain, redirect, send } from './gateway.js';
import { seal } from './mail.js';
import { Seen, type Memory } from './seen.js';
import { runtimeKey, type KeyStatement, type RuntimeKey } from './statement.js';
import { workerRequest, workerResponse } from './worker.js';

/** The file deployment.json, which the owner of the functions gives to callers. */
export interface Deployment {
	project_id: string;
	code_hash: string;
	runtime: string;
	/** What the owner promises about stored data; see the function developers' guide. */
	data?: string;
	/** Whose data the code may have taken over: code hashes, or "project". */
	continues?: string[];
	/** "owner": the owner reads what calls log. Leave it out not to agree. */
	logs?: string;
	/** The oldest version of the runtime’s key to seal to. Without it, a host can show a key from before a rotation. */
	key_version?: number;
}

export interface Options {
	/** URL of the function host, which is not trusted. A list names several hosts of one database. */
	host: string | readonly string[];
	/** The cluster's id. It has to come from a place that you trust, such as your own page: who chooses it chooses the keys. */
	cluster: string;
	deployment: Deployment;
	/** The caller's key, 64 hexadecimal digits, for a project that lists its callers. */
	key?: string;
	/** Remembers which data was seen last, so that a page notices older data also after it was loaded again. Default: only this Client does. */
	memory?: Memory;
	/** Refuses a host that keeps the project without a register in the cluster, and so could bring back an older state of it. */
	registered?: boolean;
	/**
	 * Keeps call from repeating a call that may have run. A runtime that is started again does not remember the calls before, so its refusal
	 * looks as if nothing had run. Then call throws it, a CallError whose outcome is unknown, also in the rare case that the host is honest.
	 */
	once?: boolean;
	/** Default: the global fetch. */
	fetch?: typeof fetch;
}

export interface CallOptions {
	signal?: AbortSignal;
	/** Gets what the function has logged. */
	onLog?: (line: LogLine) => void;
}

/** The most bytes that a host answers: the largest sealed message, in Base64. */
const maxDocument = 6 << 20, maxProblem = 64 << 10;

/** How long a Client with once relies on a session, in milliseconds: one that ends in this time costs an error. */
const askAgain = 5000;

/** How long a Client relies on the key of a runtime under a policy, in milliseconds. */
const keyTime = 60_000;

const revisionHeader = 'Claviger-Revision', speaks = 9, sinceStates = 6;

interface Runtime { session: Bytes; revision: number }

/** What a sealed request asks for: a call, one whose result is asked for later, or such a result. A repeated one may have run before. */
interface Request { name: string; args: Bytes; invocation: Bytes; later?: boolean; result?: Bytes; sent?: boolean; repeated?: boolean }

/** Calls the functions of one project. The page seals each call, and the enclave seals its answer. */
export class Client {
	readonly #o: Options;
	readonly #hosts: Endpoints;
	#key: Promise<RuntimeKey> | undefined;
	#keyAsked = 0; // when, for #key
	#keyVersion: number; // the newest that is known
	#runtime: Promise<Runtime> | undefined;
	#asked = 0; // when, for #runtime
	#seen: Promise<Seen> | undefined;
	#least = 1; // revision that the runtime itself has proved

	constructor(options: Options) {
		this.#o = { ...options };
		this.#hosts = new Endpoints(options.host);
		this.#keyVersion = options.deployment.key_version ?? 1;
		if (!Number.isSafeInteger(this.#keyVersion) || this.#keyVersion < 1) throw new TypeError('the deployment has an invalid key_version');
	}

	/**
	 * Runs a function with these arguments, which have to be JSON, and returns its result. A hostile host can get it run again, by
	 * starting the enclave anew at the right moment. Where that matters, set the option once.
	 */
	async call<T = unknown>(name: string, ...args: unknown[]): Promise<T> {
		return this.callWith<T>({}, name, ...args);
	}

	/** Is call with options. */
	async callWith<T = unknown>(options: CallOptions, name: string, ...args: unknown[]): Promise<T> {
		const r = request(name, args);
		return result<T>(await this.#send(options, r), r, options);
	}

	/**
	 * Sends a request to a project that is a worker, as one call. The URL can be a path alone. Redirects are not followed, and no cookies
	 * are kept. Every Response is the worker's own: a refusal of the runtime and an uncaught exception throw, as in call.
	 */
	async fetch(input: RequestInfo | URL, init?: RequestInit & Pick<CallOptions, 'onLog'>): Promise<Response> {
		const [sent, signal] = await workerRequest(input, init);
		return workerResponse(await this.callWith({ ...init, signal }, 'fetch', sent));
	}

	/**
	 * Has the runtime take a call and run it by itself, and returns what to ask result with. Without an answer of the enclave, or with one
	 * that is unknown, the call may have been taken: the error's invocation says which it is.
	 */
	async start(name: string, ...args: unknown[]): Promise<string> {
		const r = { ...request(name, args), later: true }, invocation = toHex(r.invocation);
		try {
			refusal(await this.#send({}, r), r, {});
		} catch (e) {
			throw e instanceof CallError && !e.unknown ? e : Object.assign(e as Error, { invocation });
		}
		return invocation;
	}

	/** What came of a call from start, for a day; a CallError with the code "not_ended" until it has ended. */
	async result<T = unknown>(invocation: string, options: CallOptions = {}): Promise<T> {
		const r = { ...request('result', []), result: fromHex(invocation, 16, 'an invocation') };
		return result<T>(await this.#send(options, r), r, options);
	}

	/**
	 * Forgets which data was seen: the next call takes the project's data as it is, however old. What was stored since is lost, and
	 * functions may do again what they had done. It is for data that was restored from a backup on purpose.
	 */
	async acceptOlderStateUnsafe(): Promise<void> {
		requireWebCrypto();
		await (await this.#memory()).forget();
	}

	async #send(options: CallOptions, r: Request): Promise<Map<number, Value>> {
		requireWebCrypto();
		for (let attempt = 1; ; attempt++) {
			const reply = await this.#attempt(options, r).catch((e: unknown) => {
				// A question for a result that was not sent says nothing about the started call.
				throw e instanceof HostError && r.sent !== true && r.result === undefined ? e.notSent() : e;
			});
			// The enclave itself says that it was started again, or that the session is an old one.
			if (reply.get(1) !== 'stale_session' || reply.get(12) === true || attempt === 3) return reply;
			this.#runtime = undefined;
			// Asking for a result changes nothing.
			if (this.#o.once === true && r.result === undefined) return reply;
			r.repeated = true;
		}
	}

	async #attempt(options: CallOptions, r: Request): Promise<Map<number, Value>> {
		const [seen, { session, revision }] = await unlessAborted(Promise.all([this.#memory(), this.#ask()]), options.signal);
		const shown = seen.states, speaks = await this.#truly(options, r.name, revision);
		if (shown.length > 0 && speaks === 1) throw new HostError('runtime_outdated', 'the runtime does not support rollback detection; ask the operator to update it', 0);
		// Whether it knows states is for the runtime to say, and not for its host.
		const message = this.#message(session, r, shown.length > 0 ? Math.max(speaks, sinceStates) : speaks, shown);
		r.sent = true;
		const answer = await this.#post(options, r.name, message);
		const state = answer.get(11);
		if (state instanceof Uint8Array) await seen.learn(shown, new Uint8Array(state));
		return answer;
	}

	/**
	 * The revision to seal for. A host could make its runtime look like one of the first release, which names no states: so the
	 * runtime is asked, by a call for a session that none has. The first release cannot read it, and later ones refuse it.
	 */
	async #truly(options: CallOptions, name: string, says: number): Promise<number> {
		if (Math.max(says, this.#least) > 1) return Math.max(says, this.#least);
		const question = new Map<number, Value>([[1, new Uint8Array(16)], [2, request(name, []).invocation], [3, utf8('[]')], [4, speaks]]);
		const code = (await this.#post(options, name, encode(question))).get(1);
		if (code !== 'bad_arguments' && code !== 'project_not_found') this.#least = 2;
		return this.#least;
	}

	/**
	 * Sends a message, and again if the host cannot open it and has a newer key. The host’s refusal proves nothing, but the enclave takes
	 * the same message once.
	 */
	async #post(options: CallOptions, name: string, message: Bytes): Promise<Map<number, Value>> {
		const asked = this.#runtimeKey(), { key, version } = await unlessAborted(asked, options.signal);
		try {
			return await this.#postTo(key, options, name, message);
		} catch (e) {
			if (!(e instanceof HostError) || e.code !== 'cannot_open' || !this.#rotates) throw e;
			if (this.#key === asked) this.#key = undefined;
			const newest = await unlessAborted(this.#runtimeKey(), options.signal).catch(() => undefined);
			if (newest === undefined || newest.version === version) throw e;
			return this.#postTo(newest.key, options, name, message);
		}
	}

	async #postTo(key: Bytes, options: CallOptions, name: string, message: Bytes): Promise<Map<number, Value>> {
		const { project_id, code_hash, runtime } = this.#o.deployment;
		const project = hash(project_id, 'a project id'), code = hash(code_hash, 'a code hash');
		const info = framed('claviger/functions/call/v1', utf8(runtime), project, utf8(name), code);
		const { sealed, open } = await seal(key, info, message);
		return this.#sendCall(async (url, signal) => {
			const response = await this.#fetch(`${url}/v1/functions/${project_id}/${name}`, signal, {
				method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ code_hash, request: toBase64(sealed) }),
			});
			const answer = decode(await open(fromBase64((await readJSON(response, maxDocument)).reply)));
			if (!(answer instanceof Map)) throw new TypeError('the response is malformed');
			return answer;
		}, options.signal);
	}

	/** Goes on to the next host only if one says that it has not taken the call. After a lost answer, the call could run twice. */
	async #sendCall<T>(post: (url: string, signal?: AbortSignal) => Promise<T>, signal?: AbortSignal): Promise<T> {
		const probe = async (url: string, until?: AbortSignal) => readJSON(await this.#fetch(`${url}/v1/runtime`, until), maxDocument);
		for (let asked = 1; ; asked++) {
			try {
				return await this.#hosts.sendToOne(probe, post, signal);
			} catch (e) {
				if (asked === this.#hosts.count || !(e instanceof HostError) || !['busy', 'unavailable'].includes(e.code)) throw e;
			}
		}
	}

	#message(session: Bytes, r: Request, revision: number, seen: string[]): Bytes {
		const m = new Map<number, Value>([[1, session], [2, r.invocation], [3, r.args]]);
		const { data, continues = [], logs } = this.#o.deployment, { key } = this.#o;
		const needs = (least: number, what: string) => {
			if (revision < least) throw new HostError('runtime_outdated', `the runtime does not support ${what}; ask the operator to update it`, 0);
		};
		if (revision >= 2) m.set(4, speaks);
		if (data !== undefined && data !== 'project') {
			needs(3, 'promises about data');
			m.set(5, data);
			if (continues.length > 0) m.set(6, continues.map((h) => h === 'project' ? new Uint8Array(32) : hash(h, 'a code hash')));
		}
		if (key !== undefined) {
			needs(4, 'keys of callers');
			m.set(7, fromHex(key.trim(), 32, 'a caller’s key'));
		}
		if (logs === 'owner' && revision >= 4) m.set(8, true);
		if (r.later === true || r.result !== undefined) needs(4, 'asynchronous calls');
		if (r.later === true) m.set(9, true);
		if (r.result !== undefined) m.set(10, r.result);
		if (seen.length > 0) m.set(11, seen.map(fromBase64));
		if (this.#o.registered === true) {
			needs(6, 'registers');
			m.set(12, true);
		}
		return encode(m);
	}

	/** Which data was seen, by this Client and those before it. */
	#memory(): Promise<Seen> {
		return this.#seen ??= this.#once(async () => {
			const { project_id: project, runtime } = this.#o.deployment, { key, version } = await this.#runtimeKey();
			return Seen.of({ project, runtime, key: toBase64(key), version }, this.#o.memory);
		}, () => { this.#seen = undefined; });
	}

	get #rotates(): boolean { return this.#o.deployment.runtime.startsWith('POLICY:'); }

	/** Tells a host of a rotation that it may not have noticed yet. */
	get #query(): string { return this.#keyVersion > 1 ? `?key_version=${this.#keyVersion}` : ''; }

	/** The runtime's key, on the cluster's word. It follows rotations, and never goes back to an older version. */
	#runtimeKey(): Promise<RuntimeKey> {
		if (this.#rotates && performance.now() - this.#keyAsked > keyTime) this.#key = undefined;
		if (this.#key === undefined) this.#keyAsked = performance.now();
		return this.#key ??= this.#once(() => this.#hosts.race(async (url, signal) => {
			const least = this.#keyVersion, response = await this.#fetch(`${url}/v1/runtime/key${this.#query}`, signal);
			const key = await runtimeKey(await readJSON(response, maxDocument) as unknown as KeyStatement, this.#o.cluster, this.#o.deployment.runtime, least);
			this.#keyVersion = Math.max(this.#keyVersion, key.version);
			return key;
		}), () => { this.#key = undefined; });
	}

	/** What the host says of its runtime. A false session makes the enclave refuse, and nothing else. */
	#ask(): Promise<Runtime> {
		if (this.#o.once === true && performance.now() - this.#asked > askAgain) this.#runtime = undefined;
		if (this.#runtime === undefined) this.#asked = performance.now();
		return this.#runtime ??= this.#once(() => this.#hosts.race(async (url, signal) => {
			// With the project, a site can hand out a session of the host that serves it.
			const query = this.#query, project = encodeURIComponent(this.#o.deployment.project_id);
			const response = await this.#fetch(`${url}/v1/runtime${query === '' ? '?' : `${query}&`}project=${project}`, signal);
			const session = fromBase64((await readJSON(response, maxDocument)).session);
			const revision = Number(response.headers.get(revisionHeader) ?? 1);
			if (session.length !== 16 || !Number.isInteger(revision)) throw new TypeError('the function host’s runtime information is malformed');
			return { session, revision };
		}), () => { this.#runtime = undefined; });
	}

	async #once<T>(ask: () => Promise<T>, forget: () => void): Promise<T> {
		try { return await ask(); } catch (e) { forget(); throw e; }
	}

	async #fetch(url: string, signal: AbortSignal | undefined, init: RequestInit = {}): Promise<Response> {
		const headers = { ...init.headers as Record<string, string>, [revisionHeader]: String(speaks) };
		const response = await send(this.#o.fetch ?? fetch, url, { ...init, headers, signal: signal ?? null });
		if (answered(response)) return response;
		const { code, detail } = await readJSON(response, maxProblem).catch((): Record<string, unknown> => ({}));
		const why = redirect(response) ?? text(detail, explain(response, response.statusText));
		throw new HostError(text(code, 'unknown'), init.method === 'POST' ? `${why}; the call may have run anyway` : why, response.status);
	}
}

const text = (v: unknown, otherwise = ''): string => typeof v === 'string' ? v : otherwise;

function request(name: string, args: unknown[]): Request {
	if (!/^[A-Za-z0-9_$]{1,128}$/.test(name)) throw new TypeError(`invalid function name ${JSON.stringify(name)}`);
	return { name, args: utf8(JSON.stringify(args)), invocation: crypto.getRandomValues(new Uint8Array(16)) };
}

/** Tells the log, and throws what the enclave refuses. */
function refusal(reply: Map<number, Value>, r: Request, options: CallOptions): void {
	const lines = reply.get(6), logs: LogLine[] = [];
	for (const line of Array.isArray(lines) ? lines : []) {
		if (line instanceof Map) logs.push({ level: text(line.get(1)), text: text(line.get(2)) });
	}
	logs.forEach((line) => options.onLog?.(line));
	const code = text(reply.get(1));
	if (code === '') return;
	// The refusal of a repeated call says nothing of the first time. Only a stored result comes with a state: any other refusal of a
	// question for a result is about the question.
	const open = r.result === undefined ? r.repeated === true : !reply.has(11);
	throw new CallError(code, text(reply.get(3)), text(reply.get(4)), text(reply.get(5)), logs, reply.get(12) === true, open);
}

function result<T>(reply: Map<number, Value>, r: Request, options: CallOptions): T {
	refusal(reply, r, options);
	const value = reply.get(2);
	if (!(value instanceof Uint8Array)) throw new TypeError('the response is malformed');
	return JSON.parse(new TextDecoder().decode(value)) as T;
}
