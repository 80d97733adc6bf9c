// @ts-check
// The filter of the activity view.
import { byId } from './page.js';

/** @param {string} id */
const valueOf = (id) => /** @type {HTMLInputElement | HTMLSelectElement} */ (byId(id)).value.trim().toLowerCase();

/** Returns what the user has entered. An empty text selects everything. */
export const currentFilter = () => ({ policy: valueOf('filter-policy'), build: valueOf('filter-build'), outcome: valueOf('filter-outcome') });

/**
 * Reports whether the filter shows the events with an outcome.
 * @param {'released' | 'refused'} outcome
 */
export const showsOutcome = (outcome) => ['', outcome].includes(currentFilter().outcome);

/** @param {() => void} onChange */
export function setUpFilter(onChange) {
	const typingPauseMs = 300;
	/** @type {ReturnType<typeof setTimeout> | undefined} */
	let timer;
	byId('filter').addEventListener('input', () => {
		clearTimeout(timer);
		timer = setTimeout(onChange, typingPauseMs);
	});
}
