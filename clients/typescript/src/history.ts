// What the client of an app remembers, so that it notices when the enclave’s memory is put back to an older one.

import { fromHex, toHex, type Bytes } from './bytes.js';

export const noID: Bytes = new Uint8Array(16);

/** The last letter on a topic, written at a time in seconds. It is open while nobody knows whether the enclave has taken it. */
export interface Place { sequence: number; id: Bytes; previous: Bytes; at: number; open: boolean }

/** A post of the app’s, when it arrived by this device’s clock, and when it was sent by the enclave’s. They are numbered from 1. */
export interface Mark { number: number; id: Bytes; at: number; posted: number }

/** The first release has written no time of sending. */
type SavedMark = [number, string, number, number?];

interface Saved {
	topics: Record<string, [number, string, string, number, boolean]>;
	post: SavedMark;
	later: SavedMark[];
	/** The first release has not written these. */
	calls?: string[];
	evaluation?: number;
}

/** How many calls without an answer are remembered. */
const maxCalls = 1000;

const save = ({ number, id, at, posted }: Mark): SavedMark => [number, toHex(id), at, posted];

const load = ([number, own, at, posted = at]: SavedMark): Mark => ({ number, id: id(own), at, posted });

const nothing: Mark = { number: 0, id: noID, at: 0, posted: 0 };

const id = (text: string): Bytes => fromHex(text, 16, 'an id');

/** Keeps a text for the next App of the same sender, without secrets: in localStorage, or a file. */
export interface Keeper {
	/** Returns what save was given last, or nothing. */
	load(): string | null | undefined | Promise<string | null | undefined>;
	/** Messages leave only after it has succeeded. */
	save(text: string): unknown;
}

/** The letters that were sent, and the posts that were acted on. */
export class History {
	readonly topics = new Map<string, Place>();
	/** The last post that was acted on, with all before it. */
	post = nothing;
	/** The highest TCB evaluation data number of Intel’s that evidence had. */
	evaluation = 0;
	/** Letters whose answers are for a call alone. */
	readonly #calls = new Set<string>();
	/** Posts that were acted on before others. */
	readonly #later = new Map<number, Mark>();
	#saving: Promise<unknown> = Promise.resolve();

	private constructor(private readonly keeper: Keeper | undefined) {}

	static async of(keeper: Keeper | undefined): Promise<History> {
		const history = new History(keeper), saved = await keeper?.load();
		if (saved !== undefined && saved !== null && saved !== '') history.#read(saved);
		return history;
	}

	/** Whether there is nothing in it. */
	get empty(): boolean { return this.topics.size === 0 && this.post.number === 0; }

	#read(saved: string): void {
		try {
			const { topics, post, later, calls = [], evaluation = 0 } = JSON.parse(saved) as Saved;
			for (const [topic, [sequence, own, previous, at, open]] of Object.entries(topics)) this.topics.set(topic, { sequence, id: id(own), previous: id(previous), at, open });
			this.post = load(post);
			for (const mark of later.map(load)) this.#later.set(mark.number, mark);
			for (const letter of calls) this.#calls.add(letter);
			this.evaluation = evaluation;
		} catch {
			throw new TypeError('the saved state is malformed');
		}
	}

	/** Has it kept, the latest one last. */
	async save(): Promise<void> {
		const saved = this.#saving.then(() => this.keeper?.save(this.#text()));
		this.#saving = saved.catch(() => undefined);
		await saved;
	}

	#text(): string {
		const topics: Saved['topics'] = Object.fromEntries([...this.topics].map(([topic, p]) => [topic, [p.sequence, toHex(p.id), toHex(p.previous), p.at, p.open]]));
		const saved: Saved = { topics, post: save(this.post), later: [...this.#later.values()].map(save), calls: [...this.#calls], evaluation: this.evaluation };
		return JSON.stringify(saved);
	}

	/** Remembers a letter whose answer is for a call alone. */
	called(letter: string): void {
		this.#calls.add(letter);
		for (const oldest of this.#calls) if (this.#calls.size > maxCalls) this.#calls.delete(oldest);
	}

	isCall(letter: string): boolean { return this.#calls.has(letter); }

	/** Forgets such a letter: it has its answer, or gets none. */
	hungUp(letter: string): void { this.#calls.delete(letter); }

	hasActed(number: number): boolean { return number <= this.post.number || this.#later.has(number); }

	/** Notes that a post was acted on. */
	done(mark: Mark): void {
		if (mark.number > this.post.number) this.#later.set(mark.number, mark);
		for (let next = this.#later.get(this.post.number + 1); next !== undefined; next = this.#later.get(this.post.number + 1)) {
			this.post = next;
			this.#later.delete(next.number);
		}
	}

	/** Goes on behind a post, whatever was before; from the first one on if there is none. */
	skip(to: Mark = nothing): void {
		this.post = to;
		if (to === nothing) this.#later.clear();
		for (const number of this.#later.keys()) if (number <= to.number) this.#later.delete(number);
		this.done(to);
	}
}
