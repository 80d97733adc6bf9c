// The state that the client of an app keeps in order to detect a rollback of the enclave's state. In this file, a message goes from the
// client to the app, and a post goes from the app to the client.

import { fromHex, toHex, type Bytes } from './bytes.js';

export const noID: Bytes = new Uint8Array(16);

/** The last message that the client has sent on a topic. */
export interface SentMessage {
	sequence: number;
	id: Bytes;
	/** The id of the message before it. */
	previous: Bytes;
	/** When the message was written, in seconds since 1970. */
	sentAt: number;
	/** Whether the client does not know yet if the enclave has accepted the message. */
	pending: boolean;
}

/** Identifies a post. Posts are numbered from 1, and both times are in seconds since 1970. */
export interface PostMark {
	number: number;
	id: Bytes;
	/** When the post arrived, by this device's clock. */
	receivedAt: number;
	/** When the post was sent, by the enclave's clock. */
	postedAt: number;
}

type SavedMessage = [sequence: number, id: string, previous: string, sentAt: number, pending: boolean];

/** The first release of this client did not save postedAt. */
type SavedMark = [number: number, id: string, receivedAt: number, postedAt?: number];

/** The JSON form of a History. */
interface Saved {
	topics: Record<string, SavedMessage>;
	post: SavedMark;
	later: SavedMark[];
	/** The first release of this client did not save these two fields. */
	calls?: string[];
	evaluation?: number;
}

/** The maximum number of unanswered calls that a History remembers. */
const maxCalls = 1000;

const noPost: PostMark = { number: 0, id: noID, receivedAt: 0, postedAt: 0 };

const parseID = (text: string): Bytes => fromHex(text, 16, 'an id');

function saveMessage({ sequence, id, previous, sentAt, pending }: SentMessage): SavedMessage {
	return [sequence, toHex(id), toHex(previous), sentAt, pending];
}

function loadMessage([sequence, id, previous, sentAt, pending]: SavedMessage): SentMessage {
	return { sequence, id: parseID(id), previous: parseID(previous), sentAt, pending };
}

const saveMark = ({ number, id, receivedAt, postedAt }: PostMark): SavedMark => [number, toHex(id), receivedAt, postedAt];

const loadMark = ([number, id, receivedAt, postedAt = receivedAt]: SavedMark): PostMark => ({ number, id: parseID(id), receivedAt, postedAt });

/** Stores a text for the next App of the same sender, for example in localStorage or a file. The text contains no secrets. */
export interface Keeper {
	/** Returns the text that was saved last, or nothing. */
	load(): string | null | undefined | Promise<string | null | undefined>;
	/** Stores the text. The client sends a message only after this has succeeded. */
	save(text: string): unknown;
}

/** Records which messages were sent, and which posts the user of the client has marked as done. */
export class History {
	/** The last message on each topic. */
	readonly topics = new Map<string, SentMessage>();
	/** The last post that is done, together with all posts before it. */
	lastDone = noPost;
	/** The highest of Intel's TCB evaluation data numbers that the app's evidence has had. */
	evaluation = 0;
	/** The ids of the messages that App.call has sent. A response to one of these belongs to that call, and App.next never returns it. */
	readonly #calls = new Set<string>();
	/** The posts that are done although an earlier one is not, by number. */
	readonly #doneOutOfOrder = new Map<number, PostMark>();
	readonly #keeper: Keeper | undefined;
	#lastSave: Promise<unknown> = Promise.resolve();

	private constructor(keeper: Keeper | undefined) { this.#keeper = keeper; }

	static async load(keeper: Keeper | undefined): Promise<History> {
		const history = new History(keeper);
		const text = await keeper?.load() ?? '';
		if (text !== '') history.#parse(text);
		return history;
	}

	get empty(): boolean { return this.topics.size === 0 && this.lastDone.number === 0; }

	#parse(text: string): void {
		try {
			const { topics, post, later, calls = [], evaluation = 0 } = JSON.parse(text) as Saved;
			for (const [topic, message] of Object.entries(topics)) this.topics.set(topic, loadMessage(message));
			this.lastDone = loadMark(post);
			for (const mark of later.map(loadMark)) this.#doneOutOfOrder.set(mark.number, mark);
			for (const id of calls) this.#calls.add(id);
			this.evaluation = evaluation;
		} catch {
			throw new TypeError('the saved state is malformed');
		}
	}

	/** Stores the history with the keeper. Saves run one after the other, so an older state never overwrites a newer one. */
	async save(): Promise<void> {
		const saved = this.#lastSave.then(() => this.#keeper?.save(this.#serialize()));
		this.#lastSave = saved.catch(() => undefined);
		await saved;
	}

	#serialize(): string {
		const saved: Saved = {
			topics: Object.fromEntries([...this.topics].map(([topic, message]) => [topic, saveMessage(message)])),
			post: saveMark(this.lastDone),
			later: [...this.#doneOutOfOrder.values()].map(saveMark),
			calls: [...this.#calls],
			evaluation: this.evaluation,
		};
		return JSON.stringify(saved);
	}

	/** Records that the message with this id belongs to a call. Beyond maxCalls, the oldest calls are forgotten. */
	addCall(id: string): void {
		this.#calls.add(id);
		for (const oldest of this.#calls) {
			if (this.#calls.size > maxCalls) this.#calls.delete(oldest);
		}
	}

	isCall(id: string): boolean { return this.#calls.has(id); }

	/** Forgets a call that has received its response, or will never receive one. */
	removeCall(id: string): void { this.#calls.delete(id); }

	isDone(number: number): boolean { return number <= this.lastDone.number || this.#doneOutOfOrder.has(number); }

	/** Marks a post as done, and advances lastDone over all consecutive posts that are done. */
	markDone(mark: PostMark): void {
		if (mark.number > this.lastDone.number) this.#doneOutOfOrder.set(mark.number, mark);
		for (;;) {
			const next = this.#doneOutOfOrder.get(this.lastDone.number + 1);
			if (next === undefined) return;
			this.lastDone = next;
			this.#doneOutOfOrder.delete(next.number);
		}
	}

	/** Treats this post and all posts before it as done. */
	skipTo(mark: PostMark): void {
		this.lastDone = mark;
		for (const number of this.#doneOutOfOrder.keys()) {
			if (number <= mark.number) this.#doneOutOfOrder.delete(number);
		}
		this.markDone(mark);
	}

	/** Forgets all posts, so that their numbers begin at 1 again. */
	resetPosts(): void {
		this.lastDone = noPost;
		this.#doneOutOfOrder.clear();
	}
}
