// Which states of a project's data were seen last, as marks that only the runtime can read. Each call shows them, and the enclave
// refuses it before anything runs if one is not in the history of what the host has given it.

import { fromBase64, toBase64, type Bytes } from './bytes.js';

/** Keeps a short text for the next Client, without secrets: in localStorage, or a file. */
export interface Memory {
	/** Returns what save was given last, or nothing. If it fails, so does the call. */
	load(): string | null | undefined | Promise<string | null | undefined>;
	/** The call has happened when it is called, and succeeds also if this fails. */
	save(text: string): unknown;
}

interface Saved { project_id: string; runtime_key: string; states: string[]; runtime?: string }

/** Whose marks they are. The key is in Base64. */
export interface Issuer { project: string; runtime: string; key: string; version: number }

const maxMark = 256, most = 64;

export class Seen {
	#states: string[] = []; // Base64
	#over: string[] = []; // for which newer ones stand
	#saving: Promise<unknown> = Promise.resolve();

	private constructor(readonly issuer: Issuer, readonly memory: Memory | undefined) {}

	static async of(issuer: Issuer, memory: Memory | undefined): Promise<Seen> {
		const seen = new Seen(issuer, memory);
		await seen.#load();
		return seen;
	}

	async #load(): Promise<void> {
		const text = await this.memory?.load();
		if (text === undefined || text === null || text === '') return;
		const saved = JSON.parse(text) as Partial<Saved>;
		if (!Array.isArray(saved.states)) throw new TypeError('the saved state is malformed');
		if (saved.states.some((s) => fromBase64(s).length > maxMark)) throw new TypeError('the saved state is too large');
		// Another project or runtime has a history of its own, but a rotation of a policy’s keys makes no other runtime. Earlier releases did not
		// save the runtime. In doubt the marks stay: the enclave refuses foreign ones aloud.
		const { project, runtime, key, version } = this.issuer;
		const rotated = runtime.startsWith('POLICY:') && (saved.runtime === undefined ? version > 1 : saved.runtime === runtime);
		if (saved.project_id === project && (saved.runtime_key === key || rotated)) saved.states.forEach((s) => this.#add(s));
	}

	/** The marks to show with a call. */
	get states(): string[] { return [...this.#states]; }

	#add(state: string): void {
		if (!this.#states.includes(state) && !this.#over.includes(state)) this.#states = [...this.#states, state].slice(-most);
	}

	/** Takes the mark of an answer in place of those that its call has shown: the runtime has found them in its history. */
	async learn(shown: string[], answer: Bytes): Promise<void> {
		if (answer.length > maxMark) throw new TypeError('the response is malformed');
		this.#over = [...this.#over, ...shown].slice(-4 * most);
		this.#states = this.#states.filter((s) => !shown.includes(s));
		this.#add(toBase64(answer));
		await this.#save();
	}

	/** Forgets everything. */
	async forget(): Promise<void> {
		this.#over = [...this.#over, ...this.#states].slice(-4 * most);
		this.#states = [];
		await this.#save(false);
	}

	/** Saves one after the other, with what another Client has saved meanwhile. */
	#save(merge = true): Promise<unknown> {
		const { memory, issuer: { project, runtime, key } } = this;
		if (memory === undefined) return Promise.resolve();
		const save = async () => {
			if (merge) await this.#load();
			await memory.save(JSON.stringify({ project_id: project, runtime_key: key, states: this.#states, runtime } satisfies Saved));
		};
		return this.#saving = this.#saving.then(save).catch(() => undefined);
	}
}
