// Measures how old the answer to a request is.

/** How long a sender may use a key that can be rotated, counted from its request for that key. */
export const keyMaxAgeMs = 60_000;

/** Returns a function that gives the milliseconds since now. It reads two clocks: one stops while the device sleeps, and one can be set back. */
export function startTimer(): () => number {
	const monotonic = performance.now();
	const wall = Date.now();
	return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

/** A timer for an answer that must not be used again. */
export const expired = (): number => Infinity;
