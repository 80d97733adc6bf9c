// Gives tests keys from a real agent and a simulated cluster. It needs Linux, and the program claviger on the PATH.

import { spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { createInterface } from 'node:readline';
import { ClavigerError, Keys } from './index.js';

// cat ends with its input, so the cluster stops even if this process is killed.
const script = 'echo "$CLAVIGER_AGENT $CLAVIGER_AGENT_TOKEN"; exec cat';

/** @type {Promise<{ address: string, token: string }> | undefined} */
let agent;

/** Returns Keys with a new name, and so with new keys and empty states. The first call starts a cluster, which ends with this process. */
export async function keys() {
	const name = `test-${randomBytes(8).toString('hex')}`;
	if (process.env.CLAVIGER_DEV_KEY) return new Keys(name); // under 'claviger dev -- COMMAND'; any other agent could belong to a real cluster
	agent ??= startAgent();
	return new Keys(name, await agent);
}

/** @returns {Promise<{ address: string, token: string }>} */
function startAgent() {
	return new Promise((resolve, reject) => {
		const dev = spawn('claviger', ['dev', '--', 'sh', '-c', script], { stdio: ['pipe', 'pipe', 'inherit'], detached: true });
		dev.on('error', (cause) => reject(new ClavigerError('unavailable', `tests need the program claviger on the PATH: ${cause.message}`, cause)));
		dev.on('exit', () => reject(new ClavigerError('unavailable', "'claviger dev -- COMMAND' has failed, and has written the cause to standard error")));
		createInterface(dev.stdout).once('line', (line) => {
			const [address = '', token = ''] = line.split(' ');
			dev.stdout.destroy();
			dev.unref();
			resolve({ address, token });
		});
	});
}
