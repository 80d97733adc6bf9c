// @ts-check
// The fields that filter a view. Their values are part of the address, so a reload and a link keep them.
import { addressOf, byId, route, updateLinks } from './page.js';

const typingPauseMs = 300;

/**
 * Returns what the user has entered in a field. An empty text selects everything.
 * @param {'policy' | 'build' | 'outcome' | 'project'} name
 */
export const filterValue = (name) => route().filter.get(name)?.trim() ?? '';

/** Returns the query with which the command filters events. */
export const eventQuery = () => new URLSearchParams({ policy: filterValue('policy'), build: filterValue('build') }).toString();

/**
 * Reports whether the filter shows the events with an outcome.
 * @param {'released' | 'refused'} outcome
 */
export const showsOutcome = (outcome) => ['', outcome].includes(filterValue('outcome'));

/**
 * Keeps a field and its parameter in the address equal, and calls onChange when the user has changed either.
 * @param {Parameters<typeof filterValue>[0]} name
 * @param {() => unknown} onChange
 */
export function bindFilter(name, onChange) {
	const field = /** @type {HTMLInputElement | HTMLSelectElement} */ (byId(`filter-${name}`));
	let timer = 0;
	field.value = filterValue(name);
	field.addEventListener('input', () => {
		const { view, filter } = route();
		if (field.value) filter.set(name, field.value);
		else filter.delete(name);
		history.replaceState(null, '', addressOf(view, filter));
		updateLinks();
		clearTimeout(timer);
		timer = setTimeout(onChange, typingPauseMs);
	});
	addEventListener('hashchange', () => {
		if (field.value.trim() === filterValue(name)) return;
		field.value = filterValue(name);
		onChange();
	});
}
