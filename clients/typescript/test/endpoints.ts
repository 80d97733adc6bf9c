// Tests that Endpoints.race ends, however long each host takes to fail. Started by integration/typescript/typescript_test.go.

import { Endpoints } from '../src/endpoints.js';

/** Runs the work for a minute of fake time, and returns its result or error message. */
async function inFakeTime(work: () => Promise<unknown>): Promise<unknown> {
	const real = { setTimeout, clearTimeout }, timers = new Map<number, { due: number; fire: () => void }>();
	let now = 0, lastID = 0, outcome: unknown = 'no end';
	Object.assign(globalThis, {
		setTimeout(fire: () => void, delay: number) {
			timers.set(++lastID, { due: now + delay, fire });
			return lastID;
		},
		clearTimeout: (id: number) => timers.delete(id),
	});
	work().then((answer) => { outcome = answer; }, (e: Error) => { outcome = e.message; });
	for (; now < 60_000; now += 100) {
		for (const [id, timer] of timers) if (timer.due <= now && timers.delete(id)) timer.fire();
		for (let step = 0; step < 20; step++) await Promise.resolve(); // promises settle
	}
	Object.assign(globalThis, real);
	return outcome;
}

export async function run(): Promise<string[]> {
	const failed: string[] = [];
	for (const hosts of [['a', 'b'], ['a', 'b', 'c']]) {
		for (const delay of [0, 500, 1500, 2500, 7000, 7500, 10_500]) {
			const failLate = (url: string) => new Promise((_, reject) => setTimeout(() => reject(new Error(url)), delay));
			const got = await inFakeTime(() => new Endpoints(hosts).race(failLate));
			if (got !== 'a') failed.push(`${hosts.length} hosts that fail after ${delay} ms: ${String(got)}`);
		}
	}
	return failed;
}
