// Tests the client against an enclave app and a malicious host. It runs in Node and in browsers, started by
// integration/typescript/app_test.go.

import { DhkemP256HkdfSha256, DhkemX25519HkdfSha256 } from '@hpke/core';

import { App, AppError, AttestationError, HostError, fixedPadding, movingMaximum, type AppOptions, type Padding, type Policy } from '../src/index.js';
import { openAnswer } from '../src/letter.js';
import { fromBase64, fromHex } from '../src/bytes.js';

export interface Setting {
	policy: Policy;
	/** enclave/mail/testdata/v2.json */
	vectors: { letters: { suite: string; answer_private_key: string; answer_secret: string; answers: { number: number; body: string; answer: string }[] }[] };
}

export async function run({ policy: fixed, vectors }: Setting, site: string): Promise<{ checks: number; failed: string[] }> {
	/** Advances the apps' clock by some days, and returns the new time. */
	const clock = async (days: number) => Number(await (await fetch(`${site}/app/clock?days=${days}`)).text()), now = await clock(0);
	const failed: string[] = [], policy = { ...fixed, now: () => new Date(now) }, url = `${site}/app/enclave/`, text = (raw: Uint8Array) => new TextDecoder().decode(raw);
	let checks = 0;
	const check = (name: string, ok: boolean, got: unknown) => {
		checks++;
		if (!ok) failed.push(`${name}: ${got instanceof Error ? `${got.name}: ${got.message}` : JSON.stringify(got)}`);
	};
	const outcome = (work: Promise<unknown>) => work.then((v) => v instanceof Uint8Array ? text(v) : v, (e: unknown) => e);
	const refused = async (name: string, code: string, work: Promise<unknown>, unknown = code === 'unknown') => {
		const got = await outcome(work);
		check(name, (got instanceof AppError && got.unknown === unknown || got instanceof HostError) && got.code === code, got);
	};

	for (const kind of ['', 'p256/', 'snp/', 'azure-snp/', 'azure-tdx/']) {
		const app = await App.at(`${url}${kind}`, policy);
		check(`a call ${kind}`, text(await app.call('echo', 'héllo')) === 'héllo', '');
		const big = new Uint8Array(300_000).map((_, i) => i % 251), back = await app.call('echo', big);
		check(`a large call ${kind}`, back.length === big.length && back.every((b, i) => b === big[i]), back.length);
	}
	/** Sends messages of these lengths, and returns the sizes that the host sees. */
	const sizesWith = async (padding: Padding | undefined, ...lengths: number[]) => {
		const sizes: number[] = [], app = await App.at(url, policy, { ...padding && { padding }, fetch: async (to, init) => {
			if (typeof to === 'string' && to.endsWith('/deliver')) sizes.push((await new Response(init?.body).arrayBuffer()).byteLength);
			return fetch(to, init);
		} });
		for (const n of lengths) check(`a padded message of ${n} bytes arrives`, (await app.call('echo', new Uint8Array(n))).length === n, n);
		return sizes;
	};
	for (const [name, padding, distinct] of [
		['default', undefined, 2], ['fixed', fixedPadding(20_000), 1], ['one byte beyond a chunk', fixedPadding(65_537), 1],
		['moving', movingMaximum(10), 1], ['too small', () => 0, 3],
	] as const) {
		const sizes = await sizesWith(padding, 9000, 1, 100);
		check(`padding: ${name}`, sizes.length === 3 && new Set(sizes).size === distinct, sizes);
	}
	const lastTwo = movingMaximum(2), recent = [5000, 1, 1].map((n) => lastTwo(n)), invalid = await outcome(sizesWith(() => NaN, 1));
	check('the moving maximum forgets old sizes', recent.join() === '5000,5000,1024', recent);
	check('an invalid padding', invalid instanceof RangeError, invalid);
	// Several instances: the first one gets a fault, before or after its evidence was verified.
	const faulty = 'http://faulty.invalid/', unavailable = () => Promise.resolve(new Response('{"code":"unavailable","detail":"no"}', { status: 503 }));
	for (const [name, fault, early] of [
		['is frozen', () => new Promise<Response>(() => undefined), true], ['has false evidence', () => Promise.resolve(new Response('{}')), true], ['fails later', unavailable, false],
	] as const) {
		let broken = early, asked = 0;
		const several = await App.at([faulty, url], policy, { fetch: (to, init) => {
			if (typeof to !== 'string' || !to.startsWith(faulty)) return fetch(to, init);
			if (!broken) return fetch(to.replace(faulty, url), init);
			asked++;
			return fault();
		} });
		broken = true;
		const got = [await outcome(several.call('echo', 'a')), await outcome(several.call('echo', 'b')), asked];
		check(`the first instance ${name}`, got.join() === 'a,b,1', got);
	}
	let proofs = 0;
	const rotating = await App.at(`${url}rotating/`, policy, { fetch: (to, init) => {
		if (typeof to === 'string' && to.includes('/attestation')) proofs++;
		return fetch(to, init);
	} });
	await rotating.call('add', 'a');
	await fetch(`${url}rotating/rotate`);
	check('a message to the older key', await outcome(rotating.call('add', 'b')) === 'ab' && proofs === 1, proofs);
	check('the next message uses the newest key', await outcome(rotating.call('add', 'c')) === 'abc' && proofs === 2, proofs);
	await fetch(`${url}rotating/rotate`);
	await fetch(`${url}rotating/retire`);
	check('a message to a retired key', await outcome(rotating.call('add', 'd')) === 'abcd' && proofs === 3, proofs);

	const app = await App.at(url, policy);
	const many = await Promise.all(Array.from({ length: 10 }, (_, i) => app.call('echo', `call ${i}`)));
	check('concurrent calls', many.every((b, i) => text(b) === `call ${i}`), many.map(text));
	await refused('a refusal', 'refused', app.call('deny', ''));
	check('after a refusal', text(await app.call('echo', 'again')) === 'again', '');
	// A refusal for the topic or the time is not recorded, so the host can still deliver the message later.
	await refused('an unknown topic', 'topic', app.send('nothing', ''), true);
	await refused('no second message while the first cannot be cancelled', 'topic', app.send('nothing', ''));
	let ahead = 0;
	const hasty = await App.at(url, { ...fixed, now: () => new Date(now + ahead) });
	ahead = 5 * 86_400_000;
	await refused('a clock that is ahead', 'clock', hasty.send('echo', ''), true);
	ahead = 0;
	check('the clock is set right', await outcome(hasty.call('echo', 'x')) === 'x', '');
	const id = await app.send('later', 'a question'), post = await app.next();
	check('an asynchronous response', post.answers === id && text(post.body) === 'an answer' && post.topic === 'later', post);

	// The host drops responses. The enclave must process each message exactly once.
	const losing = (times: number): typeof fetch => async (to, init) => {
		const response = await fetch(to, init);
		if (init?.method !== 'POST' || times-- <= 0) return response;
		throw new TypeError('fetch failed');
	};
	const lost = await App.at(url, policy, { fetch: losing(2) });
	check('answers get lost', text(await lost.call('count', '')) === '1' && text(await lost.call('count', '')) === '2', '');
	const down = await App.at(url, policy, { fetch: losing(4) });
	await outcome(down.call('count', ''));
	check('a message that was processed despite errors', text(await down.call('count', '')) === '2', '');

	// The host tampers with responses.
	const changing = (change: (raw: Uint8Array<ArrayBuffer>) => Uint8Array<ArrayBuffer>): typeof fetch => async (to, init) => {
		const response = await fetch(to, init);
		return init?.method === 'POST' ? new Response(change(new Uint8Array(await response.arrayBuffer()))) : response;
	};
	let first: Uint8Array<ArrayBuffer> | undefined;
	const forgeries: [string, (raw: Uint8Array<ArrayBuffer>) => Uint8Array<ArrayBuffer>][] = [
		['a changed answer', (raw) => raw.map((b, i) => i === raw.length - 20 ? b ^ 1 : b)], ['a truncated answer', (raw) => raw.subarray(0, raw.length - 1)], ['an empty answer', () => new Uint8Array(0)],
		['an earlier one', (raw) => first ??= raw],
	];
	for (const [name, change] of forgeries) {
		const host = await App.at(url, policy, { fetch: changing(change) });
		if (name === 'an earlier one') await host.send('echo', '');
		const got = await outcome(host.send('echo', 'x'));
		check(`the host gives ${name}`, got instanceof Error && !(got instanceof HostError), got);
	}
	// Another enclave of the same code takes over, with a key and a store of its own.
	let moved = false;
	const moving: typeof fetch = (to, init) => fetch(moved ? (to as string).replace('/enclave/', '/enclave/p256/') : to, init);
	const idle = await App.at(url, policy, { fetch: moving }), busy = await App.at(url, policy, { fetch: moving });
	await busy.call('echo', 'before');
	moved = true;
	check('another key', text(await idle.call('echo', 'after')) === 'after', '');
	await refused('an empty store', 'rolled_back', busy.call('echo', 'after'));
	await refused('an empty store, on another topic', 'rolled_back', busy.call('count', 'after'));

	// A sender keeps its key and its state across page reloads.
	const sender = await crypto.subtle.generateKey({ name: 'ECDSA', namedCurve: 'P-256' }, false, ['sign', 'verify']);
	let state: string | undefined;
	const again = (from = state, change: AppOptions = {}) => App.at(url, policy, { sender, memory: { load: () => from, save: (text) => { state = text; } }, ...change });
	check('a first visit', text(await (await again()).call('count', '')) === '1', state);
	const early = state, visit = await again();
	check('a second visit', text(await visit.call('count', '')) === '2', state);
	const asked = await visit.send('later', ''), unread = await visit.next(), read = await (await again()).next();
	check('an unacknowledged response is delivered again', unread.answers === asked && read.answers === asked, read);
	await read.done();
	const third = await again();
	check('an acknowledged response is not delivered again', text(await third.call('count', '')) === '3' && (await outcome(third.next(AbortSignal.timeout(200))) as Error).name === 'TimeoutError', state);
	const full = await again(state, { memory: { load: () => state, save: () => Promise.reject(new RangeError('full')) } });
	check('a state that cannot be saved', await outcome(full.call('count', '')) instanceof RangeError, '');
	check('nothing was sent', text(await (await again()).call('count', '')) === '4', state);
	await refused('an old state', 'stale', (await again(early)).call('count', ''));
	check('without a state', text(await App.at(url, policy, { sender }).then((a) => a.call('count', ''))) === '5', '');
	const elsewhere: typeof fetch = (to, init) => fetch((to as string).replace('/enclave/', '/enclave/p256/'), init);
	await refused('a store that was rolled back', 'rolled_back', (await again(state, { fetch: elsewhere })).call('echo', ''));
	check('a malformed state', await outcome(again('{}')) instanceof TypeError, '');
	let questions = 0; // the client retries, because another instance may have newer collateral
	const counting: typeof fetch = (to, init) => { questions++; return fetch(to, init); };
	const hidden = await outcome(again(state?.replace('"evaluation":', '"evaluation":9'), { fetch: counting }));
	check('older collateral than before', hidden instanceof AttestationError && hidden.code === 'old_collateral' && questions === 4, [hidden, questions]);
	const guest = await App.at(`${url}snp/`, policy, { sender, memory: { load: () => state, save: () => undefined } });
	check('the app moves to SEV-SNP, which has no evaluation number', guest.claims.tee === 'snp', guest.claims);

	// The response to an aborted call is discarded. It reaches no other caller, and does not count against the limit of five.
	const given = new AbortController(), few = await App.at(`${url}few/`, policy, { fetch: (to, init) => {
		if ((to as string).endsWith('/poll')) given.abort();
		return fetch(to, init);
	} });
	const late = await outcome(few.call('later', '', given.signal));
	check('a call is aborted while it polls', (late as Error).name === 'AbortError', late);
	const calls: unknown[] = [];
	for (let i = 0; i < 12; i++) calls.push(await outcome(few.call('echo', `${i}`)));
	check('calls after an aborted call', calls.every((got, i) => got === `${i}`), calls.map(String));
	const wanted = await few.send('echo', 'mine'), got = await few.next();
	check('the next response after an aborted call', got.answers === wanted && text(got.body) === 'mine', got);

	// A full mailbox evicts senders that have long been inactive. The test advances the clocks of both sides by days.
	const small = `${url}small/`;
	let time = await clock(9), kept: string | undefined;
	const later = { ...fixed, now: () => new Date(time) };
	const visitor = async () => (await App.at(small, later, { sender, memory: { load: () => kept, save: (text) => { kept = text; } } })).call('echo', 'x');
	const strangers = async () => {
		const all = [1, 2, 3, 4].map(async () => (await App.at(small, later)).call('echo', 'x'));
		return (await Promise.all(all.map(outcome))).filter((got) => got === 'x').length;
	};
	await visitor();
	await visitor();
	check('a full mailbox refuses new senders', await strangers() < 4, kept);
	// A full mailbox cannot record a refusal. The host can deliver that message later, unless the client cancels it first.
	const turned = await App.at(small, later);
	await refused('a refusal that is not recorded', 'unknown', turned.call('echo', 'x'));
	time = await clock(9);
	check('the refused message is cancelled before the next call', await outcome(turned.call('echo', 'x')) === 'x', kept);
	check('new senders are accepted after nine days', await strangers() > 0, kept);
	time = await clock(9);
	// The sequence restarts with one cancelled message and two calls, so it ends at 3. Without a restart it would end at 4.
	check('an evicted sender restarts its sequence', await outcome(visitor()) === 'x' && await outcome(visitor()) === 'x' && kept?.includes('"echo":[3,') === true, kept);

	// The host sets the enclave's clock ahead and sends its own messages, until the enclave evicts an active sender.
	const today = time, daily = await App.at(small, { ...fixed, now: () => new Date(today) }, { sender, memory: { load: () => kept, save: () => undefined } });
	check('a call of an active sender', await outcome(daily.call('echo', 'x')) === 'x', kept);
	time = await clock(9);
	check('new senders are accepted after the host advances the clock', await strangers() > 0, kept);
	await refused('an early eviction is reported as a rollback', 'rolled_back', daily.call('echo', 'x'));

	const aborted = await outcome(app.call('later', '', AbortSignal.abort()));
	check('aborted', (aborted as Error).name === 'AbortError', aborted);
	const waiting = new AbortController(), never = outcome(app.next(waiting.signal));
	waiting.abort();
	check('next is aborted while it waits', (await never as Error).name === 'AbortError', await never);

	for (const { suite, answer_private_key: secret, answer_secret: answers, answers: all } of vectors.letters) {
		if (suite !== 'x25519' && suite !== 'p256') continue;
		const key = await (suite === 'p256' ? new DhkemP256HkdfSha256() : new DhkemX25519HkdfSha256()).deserializePrivateKey(fromHex(secret, 32, 'a key').buffer);
		for (const { number, body, answer } of all) {
			const got = await outcome(openAnswer(suite, key, fromHex(answers, 32, 'a secret'), number, fromBase64(answer)));
			check(`answer ${number} for ${suite}`, got === body, got);
		}
	}
	return { checks, failed };
}
