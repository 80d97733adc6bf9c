import { unlessAborted } from './abort.js';
import type { Claims } from './attest/claims.js';
import type { Attested } from './attest/document.js';
import { AttestationError, requireWebCrypto } from './attest/errors.js';
import type { Policy } from './attest/policy.js';
import { concat, equal, toHex, utf8, type Bytes } from './bytes.js';
import { decode, encode, type Value } from './cbor.js';
import { Endpoints } from './endpoints.js';
import { AppError, HostError } from './errors.js';
import { History, noID, type Keeper, type Place } from './history.js';
import { attested, post, type Host } from './host.js';
import { isSuite, newSender, sealLetter, senderOf, type Heading, type Sender, type Suite } from './letter.js';
import { powersOfTwo, type Padding } from './padding.js';

export interface AppOptions {
	signal?: AbortSignal;
	/** Default: the global fetch. */
	fetch?: typeof fetch;
	/** Who writes, for apps that recognise people: a pair of Ed25519 or ECDSA with P-256, which IndexedDB keeps. Default: somebody new. */
	sender?: CryptoKeyPair;
	/** Remembers what the sender has written and read. Where it has nothing, the enclave’s memory counts, whatever its host did to that. */
	memory?: Keeper;
	/** Hides the size of this client’s messages from the host. The app pads its own responses. Default: the next power of two, at least 1 KiB. */
	padding?: Padding;
}

/** What an app has sent by itself, or in answer to send. */
export interface Post {
	topic: string;
	/** The id of the letter that it answers, as send has returned it; empty for none. */
	answers: string;
	body: Bytes;
	/** Says that you have acted on the post. Without that it comes again, to the next App with the same memory. */
	done: () => Promise<void>;
}

const attempts = 4, pollSeconds = 40, daySeconds = 86_400;

/** The age in milliseconds at which evidence is asked for anew: what is known of a machine may change. */
const renewAfter = 3_600_000;

const info = { letter: 'claviger/mailbox/letter/v1', poll: 'claviger/mailbox/poll/v1' };

/** The members of the messages in letters and answers; enclave/DESIGN.md has them all. */
const front = { had: 1, hadID: 2, at: 3 };
const poll = { after: 1, afterID: 2, wait: 3, topic: 4, seen: 5, giveUp: 6 };
const reply = { code: 1, detail: 2, last: 3, lastID: 4, posts: 5, dropped: 6, droppedID: 7, lastVoid: 8, forgotten: 9, idle: 10, oldKey: 11 };
const one = { number: 1, id: 2, topic: 3, answers: 4, posted: 5, body: 6 };

type Message = Map<number, Value>;

/**
 * An app in an enclave that has proved what it is. Messages are sealed to the enclave’s key, and so are its answers: whoever is in
 * between can hold them back and nothing else.
 */
export class App {
	readonly #host: Host;
	readonly #sender: Sender;
	readonly #history: History;
	readonly #padding: Padding;
	/** The enclave may know more of the sender. */
	readonly #resumes: boolean;
	readonly #turns = new Map<string, Promise<unknown>>();
	/** Letters whose answers somebody waits for. */
	readonly #awaited = new Set<string>();
	#to: Attested & { keyType: Suite };
	#provedAt = performance.now();
	#posts: Post[] = [];
	/** The last post that has arrived. */
	#seen: number;
	/** A question for posts that is on its way. It ends when nobody waits for it. */
	#polling: { done: Promise<void>; stop: AbortController; waiting: number } | undefined;

	private constructor(host: Host, to: Attested & { keyType: Suite }, from: Sender, history: History, resumes: boolean, padding: Padding = powersOfTwo) {
		this.#host = host;
		this.#to = to;
		this.#history = history;
		this.#seen = this.#history.post.number;
		this.#resumes = resumes;
		this.#sender = from;
		this.#padding = padding;
	}

	/** Asks the host at this URL for evidence of the enclave, and verifies it here. A list names several instances of one app. */
	static async at(url: string | readonly string[], policy: Policy, options: AppOptions = {}): Promise<App> {
		requireWebCrypto();
		const host = { endpoints: new Endpoints(url), policy, fetch: (...to: Parameters<typeof fetch>) => (options.fetch ?? fetch)(...to) };
		const { sender, memory } = options;
		if (sender === undefined && memory !== undefined) throw new TypeError('the memory option requires a sender');
		const history = await History.of(memory), resumes = sender !== undefined && history.empty, to = await current(host, history, options.signal);
		return new App(host, to, sender === undefined ? await newSender() : await senderOf(sender), history, resumes, options.padding);
	}

	/** What the evidence says about enclave and machine. */
	get claims(): Claims { return this.#to.claims; }

	/**
	 * Sends a message on a topic of the app’s, and waits for the answer to it. An app that has none makes you wait until you abort. An
	 * answer that comes later is dropped.
	 */
	async call(topic: string, message: string | Uint8Array, signal?: AbortSignal): Promise<Bytes> {
		let id = '', over = false;
		try {
			await this.#send(topic, message, signal, (next) => {
				this.#awaited.delete(id);
				this.#history.hungUp(id);
				this.#history.called(id = next);
				if (!over) this.#awaited.add(id);
			});
			const answer = await this.#await((p) => p.answers === id, signal);
			await answer.done();
			return answer.body;
		} finally {
			over = true;
			this.#awaited.delete(id);
			const late = this.#posts.filter((p) => this.#isLate(p));
			this.#posts = this.#posts.filter((p) => !late.includes(p));
			late.forEach(drop);
		}
	}

	/** Says whether a post answers a call that has ended. While it is not done, the enclave keeps it and all behind it. */
	#isLate({ answers }: Post): boolean { return this.#history.isCall(answers) && !this.#awaited.has(answers); }

	/** Sends a message, and returns its id once the enclave has taken it. Answers come with next. */
	async send(topic: string, message: string | Uint8Array, signal?: AbortSignal): Promise<string> {
		let id = '';
		await this.#send(topic, message, signal, (next) => { id = next; });
		return id;
	}

	/** Waits for the next post of the app’s that nobody has got from here. */
	next(signal?: AbortSignal): Promise<Post> { return this.#await((p) => !this.#awaited.has(p.answers), signal); }

	/** The letters on a topic have an order, so one goes out at a time. named is told the id of each that does. */
	#send(topic: string, message: string | Uint8Array, signal: AbortSignal | undefined, named: (id: string) => void): Promise<void> {
		const body = typeof message === 'string' ? utf8(message) : new Uint8Array(message), { length } = utf8(topic);
		if (length === 0 || length > 255) return Promise.reject(new TypeError('a topic must have 1 to 255 bytes'));
		const sent = (this.#turns.get(topic) ?? Promise.resolve()).then(() => {
			signal?.throwIfAborted();
			return this.#deliver(topic, body, signal, named);
		});
		this.#turns.set(topic, sent.catch(() => undefined));
		return unlessAborted(sent, signal);
	}

	async #deliver(topic: string, body: Bytes, signal: AbortSignal | undefined, named: (id: string) => void): Promise<void> {
		const { topics } = this.#history, before = await this.#last(topic, signal), id = randomID();
		named(toHex(id));
		const next: Place = { sequence: (before?.sequence ?? 0) + 1, id, previous: before?.id ?? noID, at: this.#seconds(), open: true };
		const remember = (place: Place) => {
			topics.set(topic, place);
			return this.#history.save();
		};
		await remember(next).catch((e: unknown) => {
			if (before !== undefined) topics.set(topic, before); // nothing has left
			else topics.delete(topic);
			throw e;
		});
		const answer = await this.#exchange('deliver', info.letter, { topic, ...next }, () => concat(this.#front(), body), signal);
		const code = text(answer.get(reply.code)), placed = isLast(answer, next);
		// Whatever the code: the host may show the refusal of a second delivery, by another build.
		const taken = placed && answer.get(reply.lastVoid) !== true;
		if (code === 'unknown') throw refusal(answer);
		if ((code === 'gap' || code === 'forked') && this.#isForgotten(topic, before, answer)) return this.#deliver(topic, body, signal, named);
		if (code === 'gap' || code === 'forked' || !placed && (code === '' || code === 'duplicate')) throw misplaced(answer, next);
		if (!placed) {
			const why = `${text(answer.get(reply.detail))}: the app did not record this, so its host may deliver the message later`;
			throw new AppError(neverNoted.includes(code) ? code : 'unknown', why, true);
		}
		if (taken) this.#arrived(answer);
		else this.#history.hungUp(toHex(id)); // there will be no answer
		await remember({ ...next, open: false });
		if (!taken) throw refusal(answer);
	}

	/** Returns the last letter on a topic. If it is unknown whether the enclave has taken that, it takes it no more. */
	async #last(topic: string, signal?: AbortSignal): Promise<Place | undefined> {
		const last = this.#history.topics.get(topic), question: [number, Value][] = [[poll.topic, topic], [poll.seen, Number.MAX_SAFE_INTEGER]]; // no posts now
		if (last === undefined && this.#resumes) {
			const answer = await this.#ask(question, signal), sequence = answer.get(reply.last), id = answer.get(reply.lastID);
			return typeof sequence === 'number' && id instanceof Uint8Array ? { sequence, id: new Uint8Array(id), previous: noID, at: this.#seconds(), open: false } : undefined;
		}
		if (last?.open !== true) return last;
		const now = this.#seconds(), at = last.at > now + daySeconds ? now : last.at; // the clock was wrong, and the enclave takes nothing of that day
		const letter = new Map<number, Value>([[1, last.sequence], [2, last.id], [3, last.previous], [4, at]]);
		const answer = await this.#ask([...question, [poll.giveUp, letter]], signal);
		// A first letter of a day that the enclave has forgotten is never taken, and nothing was confirmed that a rollback could hide.
		const tooOld = last.sequence === 1 && last.at < Number(answer.get(reply.forgotten) ?? 0);
		if (!answer.has(reply.last) && (tooOld || this.#mayForget(answer, last.at))) return undefined;
		if (!isLast(answer, last)) throw misplaced(answer, last);
		return { ...last, open: false };
	}

	/**
	 * Says whether the enclave does not know the last letter, or the last post, because both are from before what it remembers: it
	 * forgets who is silent for long. Then they are forgotten here too.
	 */
	#isForgotten(topic: string, last: Place | undefined, answer: Message): boolean {
		if (last === undefined ? !answer.has(reply.last) : isLast(answer, last)) return this.#forgotPosts(answer);
		if (answer.has(reply.last) || last === undefined || !this.#mayForget(answer, last.at)) return false;
		this.#history.topics.delete(topic);
		return true;
	}

	/**
	 * Says whether the enclave may have forgotten what is from a time. It goes by a clock that its host sets, so this client has to have
	 * been silent for long enough by its own clock, too: since is when it last heard of the enclave’s memory.
	 */
	#mayForget(answer: Message, from: number, since = from): boolean {
		return from < Number(answer.get(reply.forgotten) ?? 0) && since <= this.#seconds() - Number(answer.get(reply.idle) ?? 0);
	}

	#forgotPosts(answer: Message): boolean {
		const { number, at, posted } = this.#history.post;
		if (number === 0 || !this.#mayForget(answer, posted, at)) return false;
		this.#history.skip();
		this.#posts = [];
		this.#seen = 0;
		return true;
	}

	async #await(wanted: (p: Post) => boolean, signal?: AbortSignal): Promise<Post> {
		for (;;) {
			signal?.throwIfAborted();
			const i = this.#posts.findIndex(wanted), [found] = i < 0 ? [] : this.#posts.splice(i, 1);
			if (found !== undefined) return found;
			const stop = new AbortController(), polling = this.#polling ??= { done: this.#poll(stop.signal), stop, waiting: 0 };
			polling.waiting++;
			try {
				await unlessAborted(polling.done, signal);
			} finally {
				if (--polling.waiting === 0) polling.stop.abort();
				// Others who wait go on with this question, unless it has ended.
				if (this.#polling === polling && (polling.waiting === 0 || signal?.aborted !== true)) this.#polling = undefined;
			}
		}
	}

	async #poll(signal: AbortSignal): Promise<void> {
		const answer = await this.#ask([[poll.seen, this.#seen], [poll.wait, pollSeconds]], signal);
		const number = answer.get(reply.dropped), id = answer.get(reply.droppedID);
		if (answer.get(reply.code) === 'forked') {
			if (this.#forgotPosts(answer)) return this.#history.save();
			throw rolledBack();
		}
		if (typeof number === 'number' && number > this.#seen && id instanceof Uint8Array) {
			const first = this.#resumes && this.#seen === 0;
			this.#seen = number;
			this.#history.skip({ number, id: new Uint8Array(id), at: this.#seconds(), posted: 0 });
			await this.#history.save();
			if (!first) throw new AppError('missed', 'messages from the app expired before they were fetched; later messages are complete');
		}
		this.#arrived(answer);
	}

	/** Asks for what can be asked any number of times. */
	async #ask(members: [number, Value][], signal?: AbortSignal): Promise<Message> {
		const { number, id } = this.#history.post, question = encode(withoutZeros([[poll.after, number], [poll.afterID, id], ...members]));
		const answer = await this.#exchange('poll', info.poll, { topic: 'poll', sequence: 1, id: randomID(), previous: noID }, () => question, signal);
		if (!['', 'forked'].includes(text(answer.get(reply.code)))) throw refusal(answer);
		return answer;
	}

	/** The time by the clock of this device, or of the policy, which the host does not set. */
	#seconds(): number { return Math.floor((this.#host.policy.now?.() ?? new Date()).getTime() / 1000); }

	/** Says in front of a letter which posts were acted on, with its length. A store that was put back does not know them. */
	#front(): Bytes {
		const { number, id } = this.#history.post, message = encode(withoutZeros([[front.had, number], [front.hadID, id], [front.at, this.#seconds()]]));
		return concat(Uint8Array.of(0, 0, 0, message.length), message);
	}

	/** Takes posts that follow on those before. Others come with the next question. */
	#arrived(answer: Message): void {
		const posts = answer.get(reply.posts);
		for (const p of Array.isArray(posts) ? posts : []) {
			const number = this.#seen + 1;
			if (!(p instanceof Map) || p.get(one.number) !== number) continue;
			const id = p.get(one.id), answers = p.get(one.answers), body = p.get(one.body) ?? noID.subarray(16);
			if (!(id instanceof Uint8Array) || !(answers instanceof Uint8Array) || !(body instanceof Uint8Array)) throw malformed();
			this.#seen = number;
			if (this.#history.hasActed(number)) continue;
			const at = this.#seconds(), posted = Number(p.get(one.posted) ?? 0), letter = equal(answers, noID) ? '' : toHex(answers), done = () => {
				this.#history.done({ number, id: new Uint8Array(id), at, posted });
				this.#history.hungUp(letter);
				return this.#history.save();
			}, post = { topic: text(p.get(one.topic)), answers: letter, body: new Uint8Array(body), done };
			if (this.#isLate(post)) drop(post);
			else this.#posts.push(post);
		}
	}

	/**
	 * Sends a letter until there is an answer of the enclave, which takes it once. Where the enclave has another key since, its
	 * evidence is verified again.
	 */
	async #exchange(path: 'deliver' | 'poll', what: string, heading: Heading, contents: () => Bytes, signal?: AbortSignal): Promise<Message> {
		for (let attempt = 1; ; attempt++) {
			let received = false;
			try {
				if (performance.now() - this.#provedAt > renewAfter || this.#hasEvidenceEnded()) await this.#prove(signal);
				const { keyType, key } = this.#to, { letter, open } = await sealLetter(keyType, key, this.#sender, what, heading, contents(), this.#padding);
				const answer = await post(this.#host, path, letter, signal);
				received = true;
				const opened = message(await open(answer));
				if (opened.get(reply.oldKey) === true) this.#provedAt = -Infinity; // the key was rotated
				return opened;
			} catch (e) {
				const moved = e instanceof HostError && e.code === 'cannot_open';
				const passing = e instanceof HostError ? e.status >= 500 || e.status === 408 || e.status === 429 : e instanceof TypeError && !received;
				if (signal?.aborted === true || attempt === attempts || !moved && !passing) throw e;
				if (moved) this.#provedAt = -Infinity;
				else await unlessAborted(new Promise((resolve) => setTimeout(resolve, 125 * 2 ** attempt)), signal);
			}
		}
	}

	/** A document of AWS can end before renewAfter has passed. */
	#hasEvidenceEnded(): boolean {
		const { nitro } = this.#to.claims;
		return nitro !== undefined && this.#seconds() * 1000 >= Date.parse(nitro.not_after);
	}

	async #prove(signal?: AbortSignal): Promise<void> {
		this.#to = await current(this.#host, this.#history, signal);
		this.#provedAt = performance.now();
	}
}

/** Refusals that the enclave never notes. Their errors keep the code, which tells a program what to mend. */
const neverNoted = ['topic', 'sender', 'clock'];

const randomID = () => crypto.getRandomValues(new Uint8Array(16));

/** Marks a post that nobody wants as done. If that cannot be saved it comes again, to the next App with the same memory. */
const drop = (post: Post): void => { post.done().catch(() => undefined); };

const malformed = () => new TypeError('the response is malformed');

/** What is zero is left out of a message, but for ids. */
const withoutZeros = (members: [number, Value][]): Message => new Map(members.filter(([, v]) => v !== 0));

/** Says whether the last letter that the enclave remembers is this one. */
function isLast(answer: Message, { sequence, id }: Place): boolean {
	const last = answer.get(reply.lastID);
	return answer.get(reply.last) === sequence && last instanceof Uint8Array && equal(last, id);
}

const text = (v: Value | undefined): string => typeof v === 'string' ? v : '';

const rolledBack = () => new AppError('rolled_back', 'the enclave’s state was rolled back or lost; ask the operator to restore it');

function misplaced(answer: Message, { sequence }: Place): AppError {
	return Number(answer.get(reply.last) ?? 0) <= sequence ? rolledBack() : new AppError('stale', 'this client’s state was rolled back, or another client uses it');
}

const refusal = (answer: Message) => new AppError(text(answer.get(reply.code)), text(answer.get(reply.detail)));

/** Reads a message with its length in front. */
function message(raw: Bytes): Message {
	const size = raw.length < 4 ? Infinity : new DataView(raw.buffer, raw.byteOffset).getUint32(0);
	if (raw.length < 4 + size) throw malformed();
	const value = decode(raw.subarray(4, 4 + size));
	if (!(value instanceof Map)) throw malformed();
	return value;
}

/** Asks for evidence, and again where its collateral is older than before: another instance of the app may know the newest. */
async function current(host: Host, history: History, signal: AbortSignal | undefined): Promise<Attested & { keyType: Suite }> {
	for (let attempt = 1; ; attempt++) {
		try {
			return await host.endpoints.race(async (url, until) => suitable(await attested(host, url, until), history), signal);
		} catch (e) {
			if (attempt === attempts || !(e instanceof AttestationError) || e.code !== 'old_collateral') throw e;
		}
	}
}

/** Takes evidence with a key that letters can be sealed to. Older collateral than before may hide a revocation; letters save what was seen. */
function suitable(a: Attested, history: History): Attested & { keyType: Suite } {
	const { keyType, claims: { snp, nitro, tcb: { evaluation_number: evaluation } } } = a;
	if (!isSuite(keyType)) throw new AttestationError('unsupported', 'key', `unsupported key type ${keyType}`);
	if (snp !== undefined || nitro !== undefined) return { ...a, keyType }; // Intel's numbers do not concern other makers
	if (evaluation < history.evaluation) {
		throw new AttestationError('old_collateral', 'policy', `the TCB evaluation data number ${evaluation} is lower than the previous ${history.evaluation}`);
	}
	history.evaluation = evaluation;
	return { ...a, keyType };
}
