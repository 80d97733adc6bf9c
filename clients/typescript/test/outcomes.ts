// Tests that error codes have the same outcomes as in Go. Started by integration/typescript/typescript_test.go.

import { CallError, finalCodes, outcomeOf, type Outcome } from '../src/errors.js';

export function run(vectors: Record<string, Outcome>): { checks: number; failed: string[] } {
	const failed = finalCodes.filter((code) => vectors[code] !== 'not_happened');
	for (const [code, want] of Object.entries(vectors)) {
		if (outcomeOf(new CallError(code, '', '', '', [])) !== want) failed.push(code);
		if (outcomeOf(new CallError(code, '', '', '', [], true)) !== 'unknown') failed.push(`${code} after fetch`);
	}
	return { checks: Object.keys(vectors).length, failed };
}
