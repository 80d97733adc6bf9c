// Tests the marks in an app's attestation document. Started by integration/typescript/rotation_test.go.

import { App, type Code } from '../src/index.js';
import { wait } from './clock.js';

interface Setting { root: string; mrenclave: string; mrsigner: string; product: number }

export async function run({ root, mrenclave, mrsigner, product }: Setting, site: string) {
	const failed: string[] = [];
	let checks = 0, delay = 0;
	const expect = async (name: string, want: string, work: Promise<unknown>) => {
		const got = await work.then(() => 'accepted', String);
		checks++;
		if (!got.includes(want)) failed.push(`${name}: ${got}`);
	};
	// These apps have no mailbox, so the gateway answers every message.
	const gateway: typeof fetch = (url, init) => init?.method === 'POST'
		? Promise.resolve(Response.json({ code: 'test', detail: 'the message was sent' }, { status: 400 }))
		: fetch(url, init).finally(() => wait(delay));
	const connect = (name: string, code: Code) => App.at(`${site}/app/${name}`, { code, simulatedRoot: root }, { fetch: gateway });

	await expect('a signer’s key for a build', 'pin mrsigner', connect('signed', { mrenclave }));
	await expect('a signer’s key for that signer', 'accepted', connect('signed', { mrsigner, product, minSVN: 0 }));

	const fixed = await connect('signed', { mrsigner, product, minSVN: 0 }), rotating = await connect('rotating', { mrenclave });
	delay = 60_000;
	await expect('a recent key', 'was sent', rotating.send('a', 'text'));
	wait(60_000);
	await expect('a key that cannot be rotated', 'was sent', fixed.send('a', 'text'));
	await expect('delayed evidence for an old key', 'may be outdated', rotating.send('b', 'text'));
	return { checks, failed };
}
