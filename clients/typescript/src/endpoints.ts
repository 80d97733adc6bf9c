// Chooses among the URLs of several hosts that offer the same service.

import { unlessAborted } from './abort.js';

/** How long a host may be silent before the next one is asked too. */
const hedgeDelayMs = 1000;

type Attempt<T> = (url: string, signal: AbortSignal | undefined) => Promise<T>;

export class Endpoints {
	/** The URLs in the order of preference. A host that was slow or has failed moves to the end. */
	#urls: string[];
	/** When the preferred host last answered, by performance.now. */
	#lastAnswerAt = -Infinity;

	constructor(urls: string | readonly string[]) {
		const withoutTrailingSlashes = [urls].flat().map((url) => url.replace(/\/+$/, ''));
		this.#urls = [...new Set(withoutTrailingSlashes)];
		if (this.#urls.length === 0) throw new TypeError('the list of hosts is empty');
	}

	get count(): number { return this.#urls.length; }

	/**
	 * Sends a request that has no side effects, and returns the first successful answer. If an attempt is slow or fails, the next host is
	 * tried too, in round-robin order. Once every host has failed, it throws the first error.
	 */
	async race<T>(attempt: Attempt<T>, signal?: AbortSignal): Promise<T> {
		const urls = this.#urls;
		if (urls.length === 1) return attempt(urls[0] as string, signal);

		const finished = new AbortController();
		const pending = new Set<number>(); // indices into urls
		const failed = new Set<number>();
		let timer: ReturnType<typeof setTimeout> | undefined;
		let turns = 0;
		let firstError: Error | undefined;
		const firstAnswer = new Promise<[number, T]>((resolve, reject) => {
			const tryNextHost = () => {
				if (finished.signal.aborted) return;
				const i = turns % urls.length;
				turns++;
				clearTimeout(timer);
				timer = setTimeout(tryNextHost, hedgeDelayMs);
				if (pending.has(i)) return;

				pending.add(i);
				const onFailure = (e: Error) => {
					firstError ??= e;
					pending.delete(i);
					failed.add(i);
					if (failed.size === urls.length) reject(firstError);
					else if (turns < urls.length) tryNextHost(); // after the first round, only the timer starts attempts
				};
				attempt(urls[i] as string, finished.signal).then((answer) => resolve([i, answer]), onFailure);
			};
			tryNextHost();
		});

		const [winner, answer] = await unlessAborted(firstAnswer, signal).finally(() => {
			clearTimeout(timer);
			finished.abort();
		});
		this.#urls = [...urls.slice(winner), ...urls.slice(0, winner)];
		this.#lastAnswerAt = performance.now();
		return answer;
	}

	/**
	 * Sends a request to the preferred host only, because two hosts must not work on it at once. If that host has not answered recently,
	 * a race with probe, which has no side effects, first finds one that does.
	 */
	async sendToOne<T>(probe: Attempt<unknown>, send: Attempt<T>, signal?: AbortSignal): Promise<T> {
		if (this.count > 1 && performance.now() - this.#lastAnswerAt > hedgeDelayMs) {
			// The request is sent even if all probes fail, because a host that is not ready may still serve reads.
			await this.race(probe, signal).catch(() => signal?.throwIfAborted());
		}

		// A concurrent request may change the order of the hosts while this one waits.
		const url = this.#urls[0] as string;
		try {
			const answer = await send(url, signal);
			if (url === this.#urls[0]) this.#lastAnswerAt = performance.now();
			return answer;
		} catch (e) {
			if (url === this.#urls[0]) {
				this.#urls = [...this.#urls.slice(1), url];
				this.#lastAnswerAt = -Infinity;
			}
			throw e;
		}
	}
}
