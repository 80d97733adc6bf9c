// Rollback detection for functions. A reply can carry a mark, which identifies the state of the project's data and which only the runtime
// can read. The client sends its newest marks with each call. If a mark is not in the history of the data that the host has supplied,
// the enclave refuses the call before any code runs.

import { fromBase64, toBase64, type Bytes } from './bytes.js';
import { malformedResponse } from './errors.js';

/** Stores a short text for the next Client, for example in localStorage or a file. The text contains no secrets. */
export interface Memory {
	/** Returns the text that was saved last, or nothing. If it fails, the function call fails too. */
	load(): string | null | undefined | Promise<string | null | undefined>;
	/** Stores the text. The function has already run by then, so its call succeeds even if this fails. */
	save(text: string): unknown;
}

/** The JSON form of the marks. Earlier releases of this client did not save the runtime. */
interface Saved { project_id: string; runtime_key: string; states: string[]; runtime?: string }

/** The project and runtime that the marks belong to. key is the runtime's public key in Base64, and version is that key's version. */
export interface Issuer { project: string; runtime: string; key: string; version: number }

const maxMarkSize = 256;
const maxMarks = 64;
const maxSuperseded = 4 * maxMarks;

/** The marks of the newest states that the client has seen, in Base64. */
export class SeenStates {
	readonly #issuer: Issuer;
	readonly #memory: Memory | undefined;
	#marks: string[] = [];
	/** The marks that were replaced or forgotten. They are kept so that merging with the saved text does not add them again. */
	#superseded: string[] = [];
	#lastSave: Promise<unknown> = Promise.resolve();

	private constructor(issuer: Issuer, memory: Memory | undefined) {
		this.#issuer = issuer;
		this.#memory = memory;
	}

	static async load(issuer: Issuer, memory: Memory | undefined): Promise<SeenStates> {
		const seen = new SeenStates(issuer, memory);
		await seen.#mergeSaved();
		return seen;
	}

	async #mergeSaved(): Promise<void> {
		const text = await this.#memory?.load() ?? '';
		if (text === '') return;
		const saved = JSON.parse(text) as Partial<Saved>;
		if (!Array.isArray(saved.states)) throw new TypeError('the saved state is malformed');
		if (saved.states.some((mark) => fromBase64(mark).length > maxMarkSize)) throw new TypeError('the saved state is too large');
		if (!isFromIssuer(saved, this.#issuer)) return;
		for (const mark of saved.states) this.#add(mark);
	}

	/** The marks to send with a call. */
	get marks(): string[] { return [...this.#marks]; }

	#add(mark: string): void {
		if (this.#marks.includes(mark) || this.#superseded.includes(mark)) return;
		this.#marks = [...this.#marks, mark].slice(-maxMarks);
	}

	/** Replaces the marks that a call has sent with the mark in its reply. The runtime has found the old marks in the history of the new one. */
	async replace(sent: string[], newMark: Bytes): Promise<void> {
		if (newMark.length > maxMarkSize) throw malformedResponse();
		this.#superseded = [...this.#superseded, ...sent].slice(-maxSuperseded);
		this.#marks = this.#marks.filter((mark) => !sent.includes(mark));
		this.#add(toBase64(newMark));
		await this.#save(true);
	}

	/** Forgets all marks, including the saved ones. */
	async forget(): Promise<void> {
		this.#superseded = [...this.#superseded, ...this.#marks].slice(-maxSuperseded);
		this.#marks = [];
		await this.#save(false);
	}

	/** Saves the marks after all earlier saves, and ignores errors. With merge, it first adds those that another Client has saved meanwhile. */
	#save(merge: boolean): Promise<unknown> {
		const memory = this.#memory;
		if (memory === undefined) return Promise.resolve();
		const { project, runtime, key } = this.#issuer;
		const save = async () => {
			if (merge) await this.#mergeSaved();
			const saved: Saved = { project_id: project, runtime_key: key, states: this.#marks, runtime };
			await memory.save(JSON.stringify(saved));
		};
		this.#lastSave = this.#lastSave.then(save).catch(() => undefined);
		return this.#lastSave;
	}
}

/**
 * Reports whether saved marks belong to this project and runtime. Any other project or runtime has a separate history. In doubt the marks
 * are kept, because the enclave answers foreign marks with an error, which the user notices.
 */
function isFromIssuer(saved: Partial<Saved>, { project, runtime, key, version }: Issuer): boolean {
	if (saved.project_id !== project) return false;
	if (saved.runtime_key === key) return true;

	// A runtime under a policy gets a new key with each rotation, and remains the same runtime.
	if (!runtime.startsWith('POLICY:')) return false;
	return saved.runtime === undefined ? version > 1 : saved.runtime === runtime;
}
