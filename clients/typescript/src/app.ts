// The client for apps. It sends messages to the mailbox in the app's enclave, and polls that mailbox for posts, which are the messages
// from the app to this client. enclave/mailbox/DESIGN.md describes the protocol, and the Go package enclave/mailbox/wire defines its fields.

import { unlessAborted } from './abort.js';
import { expired, keyMaxAgeMs, startTimer } from './age.js';
import type { Claims } from './attest/claims.js';
import type { Attested } from './attest/document.js';
import { AttestationError, requireWebCrypto } from './attest/errors.js';
import type { Policy } from './attest/policy.js';
import { concat, equal, toBytes, toHex, utf8, viewOf, type Bytes } from './bytes.js';
import { decode, encode, type Value } from './cbor.js';
import { Endpoints } from './endpoints.js';
import { AppError, HostError, malformedResponse } from './errors.js';
import { History, noID, type Keeper, type SentMessage } from './history.js';
import { fetchAttestation, postToApp, type Host } from './host.js';
import { isSuite, newSender, sealLetter, senderOf, type Heading, type Sender, type Suite } from './letter.js';
import { powersOfTwo, type Padding } from './padding.js';

export interface AppOptions {
	signal?: AbortSignal;
	/** Default: the global fetch. */
	fetch?: typeof fetch;
	/**
	 * The key pair by which the app recognises a returning user. It must be Ed25519 or ECDSA with P-256, and you can store it in IndexedDB.
	 * Default: a new key pair.
	 */
	sender?: CryptoKeyPair;
	/**
	 * Stores what the sender has sent and received, so that the client detects a rollback. While nothing is stored, the client adopts the
	 * enclave’s state, even if the host has rolled that state back.
	 */
	memory?: Keeper;
	/** Hides the size of this client’s messages from the host. The app pads its own responses. Default: the next power of two, at least 1 KiB. */
	padding?: Padding;
}

/** A message from the app. The app has sent it on its own, or in response to send. */
export interface Post {
	topic: string;
	/** The id of the message that this post responds to, as send returned it. It is empty if the post is not a response. */
	answers: string;
	body: Bytes;
	/** Confirms that you have handled the post. Otherwise the next App with the same memory receives it again. */
	done: () => Promise<void>;
}

const maxAttempts = 4;
const pollSeconds = 40;
const daySeconds = 86_400;

/** The client requests new evidence after this time, because new collateral may change the status of the machine. */
const evidenceMaxAgeMs = 3_600_000;

const letterInfo = 'claviger/mailbox/letter/v1';
const pollInfo = 'claviger/mailbox/poll/v1';

/** The CBOR keys of wire.Front, which precedes the body of a message. */
const enum FrontField {
	LastDone = 1,
	LastDoneID = 2,
	Time = 3,
}

/** The CBOR keys of wire.Poll. */
const enum PollField {
	LastDone = 1,
	LastDoneID = 2,
	WaitSeconds = 3,
	Topic = 4, // asks for the client's last message on this topic
	LastReceived = 5, // the enclave sends only later posts
	GiveUp = 6, // a message that the enclave must never accept, unless it already has
}

/** The CBOR keys of wire.Letter, which identifies the message to give up. */
const enum GiveUpField {
	Sequence = 1,
	ID = 2,
	Previous = 3,
	Time = 4,
}

/** The CBOR keys of wire.Reply, with which the enclave answers a message or a poll. */
const enum ReplyField {
	Code = 1,
	Detail = 2,
	Last = 3, // the sequence number of the last message that the enclave has recorded on the topic
	LastID = 4,
	Posts = 5,
	Dropped = 6, // the number of the newest post that the enclave no longer keeps
	DroppedID = 7,
	LastVoid = 8, // the app has not acted on the last message
	ForgottenBefore = 9, // the enclave may have forgotten messages and posts from before this time
	IdleSeconds = 10, // the enclave forgets a sender only after this much inactivity
	OldKey = 11, // the app has a newer key
}

/** The CBOR keys of wire.Post. */
const enum PostField {
	Number = 1,
	ID = 2,
	Topic = 3,
	Answers = 4,
	PostedAt = 5,
	Body = 6,
}

/** A decoded CBOR map. */
type Fields = Map<number, Value>;

/** A verified enclave whose type of key the client supports. age gives the milliseconds since its evidence was requested. */
type Enclave = Attested & { keyType: Suite; age: () => number };

/**
 * A connection to an app whose enclave has been attested. Messages and responses are end-to-end encrypted, so the host and the network
 * can delay or drop them, but cannot read or change them.
 */
export class App {
	readonly #host: Host;
	readonly #sender: Sender;
	readonly #history: History;
	readonly #padding: Padding;
	/** Whether the client began with a given sender but an empty history. The enclave may then know earlier messages of this sender. */
	readonly #resumesSender: boolean;
	/** The end of the queue of outgoing messages on each topic. */
	readonly #sendQueues = new Map<string, Promise<unknown>>();
	/** The ids of the messages whose responses a running call waits for. */
	readonly #runningCalls = new Set<string>();
	#enclave: Enclave;
	/** The posts that have arrived, and that no caller has taken yet. */
	#inbox: Post[] = [];
	/** The number of the last post that has arrived. */
	#lastReceived: number;
	/** The poll in flight, which all waiting callers share. It is aborted when no caller waits any more. */
	#currentPoll: { done: Promise<void>; stop: AbortController; waiters: number } | undefined;

	private constructor(host: Host, enclave: Enclave, sender: Sender, history: History, resumesSender: boolean, padding: Padding = powersOfTwo) {
		this.#host = host;
		this.#enclave = enclave;
		this.#history = history;
		this.#lastReceived = history.lastDone.number;
		this.#resumesSender = resumesSender;
		this.#sender = sender;
		this.#padding = padding;
	}

	/** Fetches the enclave's evidence from the host at this URL, and verifies it locally. A list names several instances of one app. */
	static async at(url: string | readonly string[], policy: Policy, options: AppOptions = {}): Promise<App> {
		requireWebCrypto();
		const host: Host = { endpoints: new Endpoints(url), policy, fetch: (...args) => (options.fetch ?? fetch)(...args) };
		const { sender: keyPair, memory } = options;
		if (keyPair === undefined && memory !== undefined) throw new TypeError('the memory option requires a sender');

		const history = await History.load(memory);
		const resumesSender = keyPair !== undefined && history.empty;
		const enclave = await attestEnclave(host, history, options.signal);
		const sender = keyPair === undefined ? await newSender() : await senderOf(keyPair);
		return new App(host, enclave, sender, history, resumesSender, options.padding);
	}

	/** The claims of the verified evidence, which describe the enclave and its machine. */
	get claims(): Claims { return this.#enclave.claims; }

	/**
	 * Sends a message on one of the app’s topics, and waits for the response. If the app never responds, this waits until you abort it.
	 * A response that arrives after that is dropped.
	 */
	async call(topic: string, message: string | Uint8Array, signal?: AbortSignal): Promise<Bytes> {
		let id = '';
		let hasEnded = false;
		// A message that is sent again gets a new id. That can even happen after this call was aborted.
		const onID = (newID: string) => {
			this.#runningCalls.delete(id);
			this.#history.removeCall(id);
			id = newID;
			this.#history.addCall(id);
			if (!hasEnded) this.#runningCalls.add(id);
		};
		try {
			await this.#enqueue(topic, message, signal, onID);
			const response = await this.#waitForPost((post) => post.answers === id, signal);
			await response.done();
			return response.body;
		} finally {
			hasEnded = true;
			this.#runningCalls.delete(id);
			const late = this.#inbox.filter((post) => this.#isLateResponse(post));
			this.#inbox = this.#inbox.filter((post) => !late.includes(post));
			late.forEach(discardPost);
		}
	}

	/**
	 * Reports whether a post responds to a call that has already ended. Such a post must be discarded, because the enclave keeps it and all
	 * later posts until it is done.
	 */
	#isLateResponse({ answers }: Post): boolean { return this.#history.isCall(answers) && !this.#runningCalls.has(answers); }

	/** Sends a message, and returns its id once the enclave has accepted it. Use next to receive responses. */
	async send(topic: string, message: string | Uint8Array, signal?: AbortSignal): Promise<string> {
		let id = '';
		await this.#enqueue(topic, message, signal, (newID) => { id = newID; });
		return id;
	}

	/** Waits for the next post that this App has not returned yet. It skips the responses that belong to call. */
	next(signal?: AbortSignal): Promise<Post> { return this.#waitForPost((post) => !this.#runningCalls.has(post.answers), signal); }

	/** Delivers a message after the earlier ones on its topic, because they are ordered. onID receives each id that the message gets. */
	#enqueue(topic: string, message: string | Uint8Array, signal: AbortSignal | undefined, onID: (id: string) => void): Promise<void> {
		const body = toBytes(message);
		const topicSize = utf8(topic).length;
		if (topicSize === 0 || topicSize > 255) return Promise.reject(new TypeError('a topic must have 1 to 255 bytes'));

		const queue = this.#sendQueues.get(topic) ?? Promise.resolve();
		const delivery = queue.then(() => {
			signal?.throwIfAborted();
			return this.#deliver(topic, body, signal, onID);
		});
		this.#sendQueues.set(topic, delivery.catch(() => undefined));
		return unlessAborted(delivery, signal);
	}

	/** Sends the next message on a topic, and throws unless the app accepts it. */
	async #deliver(topic: string, body: Bytes, signal: AbortSignal | undefined, onID: (id: string) => void): Promise<void> {
		// 1. Save the message as pending before it leaves, so that a later App can find out what became of it.
		const previous = await this.#settleLastMessage(topic, signal);
		const id = randomID();
		onID(toHex(id));
		const message: SentMessage = {
			sequence: (previous?.sequence ?? 0) + 1,
			id,
			previous: previous?.id ?? noID,
			sentAt: this.#nowSeconds(),
			pending: true,
		};
		await this.#saveLastMessage(topic, message).catch((e: unknown) => {
			// Nothing was sent, so the previous message is still the last one.
			if (previous !== undefined) this.#history.topics.set(topic, previous);
			else this.#history.topics.delete(topic);
			throw e;
		});

		// 2. Send it. The codes gap and forked mean that the enclave's history differs from the client's.
		const reply = await this.#exchange('deliver', letterInfo, { topic, ...message }, () => concat(this.#encodeFront(), body), signal);
		const code = asString(reply.get(ReplyField.Code));
		if (code === 'unknown') throw refusalIn(reply);
		if (code === 'gap' || code === 'forked') {
			if (this.#forgetExpiredState(topic, previous, reply)) return this.#deliver(topic, body, signal, onID);
			throw mismatchError(reply, message);
		}

		// 3. A reply is final only if the enclave has recorded the message as the last one on its topic.
		if (!isLastRecorded(reply, message)) {
			if (code === '' || code === 'duplicate') throw mismatchError(reply, message);
			const why = `${asString(reply.get(ReplyField.Detail))}: the app did not record this, so its host may deliver the message later`;
			throw new AppError(neverRecordedCodes.includes(code) ? code : 'unknown', why, true);
		}

		// 4. The record decides whether the app has accepted the message, and the code does not. The host could have delivered the message
		// twice, and show the refusal of the second delivery, by another build.
		const wasAccepted = reply.get(ReplyField.LastVoid) !== true;
		if (wasAccepted) this.#receivePosts(reply);
		else this.#history.removeCall(toHex(id)); // there will be no response
		await this.#saveLastMessage(topic, { ...message, pending: false });
		if (!wasAccepted) throw refusalIn(reply);
	}

	#saveLastMessage(topic: string, message: SentMessage): Promise<void> {
		this.#history.topics.set(topic, message);
		return this.#history.save();
	}

	/**
	 * Returns the last message on a topic, or undefined if the next message is the first. If the last message is still pending, the client
	 * gives it up, so that the enclave cannot accept it later.
	 */
	async #settleLastMessage(topic: string, signal?: AbortSignal): Promise<SentMessage | undefined> {
		const last = this.#history.topics.get(topic);
		// With the highest possible LastReceived, the reply contains no posts.
		const query: [number, Value][] = [[PollField.Topic, topic], [PollField.LastReceived, Number.MAX_SAFE_INTEGER]];
		if (last === undefined && this.#resumesSender) {
			const reply = await this.#sendPoll(query, signal);
			const sequence = reply.get(ReplyField.Last);
			const id = reply.get(ReplyField.LastID);
			if (typeof sequence !== 'number' || !(id instanceof Uint8Array)) return undefined;
			return { sequence, id: new Uint8Array(id), previous: noID, sentAt: this.#nowSeconds(), pending: false };
		}
		if (last?.pending !== true) return last;

		// If the message is dated more than a day ahead, the clock was wrong, and the enclave would refuse that date.
		const now = this.#nowSeconds();
		const time = last.sentAt > now + daySeconds ? now : last.sentAt;
		const giveUp = new Map<number, Value>([
			[GiveUpField.Sequence, last.sequence],
			[GiveUpField.ID, last.id],
			[GiveUpField.Previous, last.previous],
			[GiveUpField.Time, time],
		]);
		const reply = await this.#sendPoll([...query, [PollField.GiveUp, giveUp]], signal);

		if (!reply.has(ReplyField.Last)) {
			// The enclave never accepts a first message from a day that it has forgotten. It has also confirmed nothing on this topic, so
			// there is nothing that a rollback could hide.
			const isExpiredFirstMessage = last.sequence === 1 && last.sentAt < numberIn(reply, ReplyField.ForgottenBefore);
			if (isExpiredFirstMessage || this.#mayHaveForgotten(reply, last.sentAt)) return undefined;
		}
		if (!isLastRecorded(reply, last)) throw mismatchError(reply, last);
		return { ...last, pending: false };
	}

	/**
	 * The enclave forgets senders that have been inactive for long. If that explains why it does not know the client's last message or last
	 * post, the client forgets that state too, and this returns true.
	 */
	#forgetExpiredState(topic: string, last: SentMessage | undefined, reply: Fields): boolean {
		const enclaveKnowsTopic = reply.has(ReplyField.Last);
		const messagesAgree = last === undefined ? !enclaveKnowsTopic : isLastRecorded(reply, last);
		if (messagesAgree) return this.#forgetExpiredPosts(reply);
		if (enclaveKnowsTopic || last === undefined || !this.#mayHaveForgotten(reply, last.sentAt)) return false;
		this.#history.topics.delete(topic);
		return true;
	}

	/**
	 * Reports whether the enclave may legitimately have forgotten a message or post with this time. The host sets the enclave's clock, so
	 * the client's own clock must also confirm that the client has been inactive for long enough, counted from lastContact.
	 */
	#mayHaveForgotten(reply: Fields, time: number, lastContact = time): boolean {
		const isOldEnough = time < numberIn(reply, ReplyField.ForgottenBefore);
		return isOldEnough && lastContact <= this.#nowSeconds() - numberIn(reply, ReplyField.IdleSeconds);
	}

	/** Forgets all posts if the enclave may legitimately have forgotten the last one that is done, and reports whether it did. */
	#forgetExpiredPosts(reply: Fields): boolean {
		const { number, receivedAt, postedAt } = this.#history.lastDone;
		if (number === 0 || !this.#mayHaveForgotten(reply, postedAt, receivedAt)) return false;
		this.#history.resetPosts();
		this.#inbox = [];
		this.#lastReceived = 0;
		return true;
	}

	/** Removes the first wanted post from the inbox and returns it. It polls until there is one. */
	async #waitForPost(isWanted: (post: Post) => boolean, signal?: AbortSignal): Promise<Post> {
		for (;;) {
			signal?.throwIfAborted();
			const index = this.#inbox.findIndex(isWanted);
			if (index >= 0) return this.#inbox.splice(index, 1)[0] as Post;

			if (this.#currentPoll === undefined) {
				const stop = new AbortController();
				this.#currentPoll = { done: this.#pollForPosts(stop.signal), stop, waiters: 0 };
			}
			const poll = this.#currentPoll;
			poll.waiters++;
			try {
				await unlessAborted(poll.done, signal);
			} finally {
				poll.waiters--;
				if (poll.waiters === 0) poll.stop.abort();
				// If only this caller has aborted, the poll continues for the others.
				const continues = poll.waiters > 0 && signal?.aborted === true;
				if (this.#currentPoll === poll && !continues) this.#currentPoll = undefined;
			}
		}
	}

	/** Makes one long poll, and adds the new posts to the inbox. */
	async #pollForPosts(signal: AbortSignal): Promise<void> {
		const reply = await this.#sendPoll([[PollField.LastReceived, this.#lastReceived], [PollField.WaitSeconds, pollSeconds]], signal);
		if (reply.get(ReplyField.Code) === 'forked') {
			if (this.#forgetExpiredPosts(reply)) return this.#history.save();
			throw rolledBack();
		}

		const dropped = reply.get(ReplyField.Dropped);
		const droppedID = reply.get(ReplyField.DroppedID);
		if (typeof dropped === 'number' && dropped > this.#lastReceived && droppedID instanceof Uint8Array) {
			// A resumed sender may have handled the dropped posts earlier, so they do not count as missed.
			const isResuming = this.#resumesSender && this.#lastReceived === 0;
			this.#lastReceived = dropped;
			this.#history.skipTo({ number: dropped, id: new Uint8Array(droppedID), receivedAt: this.#nowSeconds(), postedAt: 0 });
			await this.#history.save();
			if (!isResuming) throw new AppError('missed', 'messages from the app expired before they were fetched; later messages are complete');
		}
		this.#receivePosts(reply);
	}

	/** Sends a poll with these fields, and returns the reply. Polls have no order, and can be repeated safely. */
	async #sendPoll(fields: [number, Value][], signal?: AbortSignal): Promise<Fields> {
		const { number, id } = this.#history.lastDone;
		const poll = encodeWithoutZeros([[PollField.LastDone, number], [PollField.LastDoneID, id], ...fields]);
		const heading = { topic: 'poll', sequence: 1, id: randomID(), previous: noID };
		const reply = await this.#exchange('poll', pollInfo, heading, () => poll, signal);
		const code = asString(reply.get(ReplyField.Code));
		if (code !== '' && code !== 'forked') throw refusalIn(reply);
		return reply;
	}

	/** Returns the time from the policy's clock, or else from the device's. The host controls neither. */
	#nowSeconds(): number {
		const now = this.#host.policy.now?.() ?? new Date();
		return Math.floor(now.getTime() / 1000);
	}

	/**
	 * Encodes the header of a message, after its length in four bytes. The header names the last post that is done. An enclave whose store
	 * was rolled back does not know that post, which reveals the rollback.
	 */
	#encodeFront(): Bytes {
		const { number, id } = this.#history.lastDone;
		const front = encodeWithoutZeros([[FrontField.LastDone, number], [FrontField.LastDoneID, id], [FrontField.Time, this.#nowSeconds()]]);
		return concat(Uint8Array.of(0, 0, 0, front.length), front);
	}

	/** Receives those posts in a reply that directly follow the last received one. The next poll fetches any others again. */
	#receivePosts(reply: Fields): void {
		const posts = reply.get(ReplyField.Posts);
		if (!Array.isArray(posts)) return;
		for (const fields of posts) {
			const number = this.#lastReceived + 1;
			if (fields instanceof Map && fields.get(PostField.Number) === number) this.#receivePost(number, fields);
		}
	}

	#receivePost(number: number, fields: Fields): void {
		const id = fields.get(PostField.ID);
		const answeredID = fields.get(PostField.Answers);
		const body = fields.get(PostField.Body) ?? new Uint8Array();
		if (!(id instanceof Uint8Array) || !(answeredID instanceof Uint8Array) || !(body instanceof Uint8Array)) throw malformedResponse();
		this.#lastReceived = number;
		if (this.#history.isDone(number)) return;

		const mark = { number, id: new Uint8Array(id), receivedAt: this.#nowSeconds(), postedAt: numberIn(fields, PostField.PostedAt) };
		const answers = equal(answeredID, noID) ? '' : toHex(answeredID);
		const done = () => {
			this.#history.markDone(mark);
			this.#history.removeCall(answers);
			return this.#history.save();
		};
		const post = { topic: asString(fields.get(PostField.Topic)), answers, body: new Uint8Array(body), done };
		if (this.#isLateResponse(post)) discardPost(post);
		else this.#inbox.push(post);
	}

	/**
	 * Encrypts and sends a message or poll, and returns the enclave's reply. It retries after transient errors, which is safe because the
	 * enclave accepts a message only once. If the enclave has a new key, the client first verifies new evidence.
	 */
	async #exchange(path: 'deliver' | 'poll', info: string, heading: Heading, getContents: () => Bytes, signal?: AbortSignal): Promise<Fields> {
		for (let attempt = 1; ; attempt++) {
			let gotResponse = false;
			try {
				if (this.#isEvidenceExpired()) this.#enclave = await attestEnclave(this.#host, this.#history, signal);
				const { keyType, key } = this.#enclave;
				const { letter, open } = await sealLetter(keyType, key, this.#sender, info, heading, getContents(), this.#padding);
				const response = await postToApp(this.#host, path, letter, signal);
				gotResponse = true;
				const reply = parseReply(await open(response));
				if (reply.get(ReplyField.OldKey) === true) this.#enclave.age = expired; // the key was rotated
				return reply;
			} catch (e) {
				if (signal?.aborted === true || attempt === maxAttempts) throw e;
				const keyHasChanged = e instanceof HostError && e.code === 'cannot_open';
				const isNetworkError = e instanceof TypeError && !gotResponse; // fetch reports these as a TypeError
				if (keyHasChanged) this.#enclave.age = expired;
				else if (isNetworkError || isTransientHostError(e)) await backOff(attempt, signal);
				else throw e;
			}
		}
	}

	#isEvidenceExpired(): boolean {
		if (isOutdated(this.#enclave)) return true;
		// A document of AWS can expire sooner.
		const { nitro } = this.#enclave.claims;
		return nitro !== undefined && this.#nowSeconds() * 1000 >= Date.parse(nitro.not_after);
	}
}

/** The enclave never records these refusals. Their errors keep the code instead of "unknown", because it tells a program what to correct. */
const neverRecordedCodes = ['topic', 'sender', 'clock'];

const isOutdated = ({ age, keyRotates }: Enclave) => age() >= (keyRotates ? keyMaxAgeMs : evidenceMaxAgeMs);

const randomID = () => crypto.getRandomValues(new Uint8Array(16));

/** Marks an unwanted post as done. If that cannot be saved, the next App with the same memory receives the post again. */
function discardPost(post: Post): void {
	post.done().catch(() => undefined);
}

const isTransientHostError = (e: unknown) => e instanceof HostError && (e.status >= 500 || e.status === 408 || e.status === 429);

/** Waits for 250 ms after the first attempt, and twice as long after each further one. */
function backOff(attempt: number, signal: AbortSignal | undefined): Promise<unknown> {
	return unlessAborted(new Promise((resolve) => setTimeout(resolve, 125 * 2 ** attempt)), signal);
}

/** Encodes a CBOR map. The protocol omits numbers that are zero, but not ids that are. */
const encodeWithoutZeros = (fields: [number, Value][]): Bytes => encode(new Map(fields.filter(([, value]) => value !== 0)));

const asString = (value: Value | undefined): string => typeof value === 'string' ? value : '';

const numberIn = (fields: Fields, key: number): number => Number(fields.get(key) ?? 0);

/** Reports whether this message is the last one that the enclave has recorded on its topic. */
function isLastRecorded(reply: Fields, { sequence, id }: SentMessage): boolean {
	const lastID = reply.get(ReplyField.LastID);
	return reply.get(ReplyField.Last) === sequence && lastID instanceof Uint8Array && equal(lastID, id);
}

const rolledBack = () => new AppError('rolled_back', 'the enclave’s state was rolled back or lost; ask the operator to restore it');

/** Returns the error for an enclave whose last message differs from the client's. If the enclave is ahead, the client's state is outdated. */
function mismatchError(reply: Fields, { sequence }: SentMessage): AppError {
	if (numberIn(reply, ReplyField.Last) <= sequence) return rolledBack();
	return new AppError('stale', 'this client’s state was rolled back, or another client uses it');
}

const refusalIn = (reply: Fields) => new AppError(asString(reply.get(ReplyField.Code)), asString(reply.get(ReplyField.Detail)));

/** Decodes a reply that follows its length in four bytes. */
function parseReply(raw: Bytes): Fields {
	if (raw.length < 4) throw malformedResponse();
	const end = 4 + viewOf(raw).getUint32(0);
	if (raw.length < end) throw malformedResponse();
	const reply = decode(raw.subarray(4, end));
	if (!(reply instanceof Map)) throw malformedResponse();
	return reply;
}

/**
 * Fetches and verifies evidence. It retries if the collateral is too old, because another instance of the app may have newer collateral.
 * It also retries once if the app is unavailable, as it is for the request at which it notices a rotation.
 */
async function attestEnclave(host: Host, history: History, signal: AbortSignal | undefined): Promise<Enclave> {
	const attestAt = async (url: string, raceSignal?: AbortSignal) => {
		const age = startTimer();
		const enclave = acceptEnclave(await fetchAttestation(host, url, raceSignal), age, history);
		if (isOutdated(enclave)) throw new AttestationError('replayed', 'key', 'the evidence took over a minute to arrive, so it may be outdated');
		return enclave;
	};
	for (let attempt = 1; ; attempt++) {
		try {
			return await host.endpoints.race(attestAt, signal);
		} catch (e) {
			const hasOldCollateral = e instanceof AttestationError && e.code === 'old_collateral';
			const mayHaveRotated = attempt === 1 && e instanceof HostError && e.code === 'unavailable';
			if ((!hasOldCollateral && !mayHaveRotated) || attempt === maxAttempts) throw e;
		}
	}
}

/**
 * Checks that the client can encrypt to the enclave's key, and that the collateral is not older than any that the client has seen, because
 * older collateral could hide a revocation. The new evaluation number goes into the history, and is saved with the next message.
 */
function acceptEnclave(attested: Attested, age: () => number, history: History): Enclave {
	const { keyType, claims } = attested;
	if (!isSuite(keyType)) throw new AttestationError('unsupported', 'key', `unsupported key type ${keyType}`);

	const isFromIntel = claims.snp === undefined && claims.nitro === undefined; // only Intel has evaluation numbers
	if (isFromIntel) {
		const evaluation = claims.tcb.evaluation_number;
		if (evaluation < history.evaluation) {
			throw new AttestationError('old_collateral', 'policy', `the TCB evaluation data number ${evaluation} is lower than the previous ${history.evaluation}`);
		}
		history.evaluation = evaluation;
	}
	return { ...attested, keyType, age };
}
