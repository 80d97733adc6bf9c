// Lets tests skip time.

/** Moves the monotonic clock forward. */
export function wait(ms: number): void {
	const now = performance.now.bind(performance);
	performance.now = () => now() + ms;
}

/** Moves only the wall clock forward, as happens while a device sleeps. */
export function sleep(ms: number): void {
	const now = Date.now.bind(Date);
	Date.now = () => now() + ms;
}
