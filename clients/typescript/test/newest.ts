// Tests pages behind a hostile gateway while their host's keys are rotated. Started by integration/typescript/rotation_test.go.

import { Client, outcomeOf, type Deployment, type KeyStatement } from '../src/index.js';
import { sleep, wait } from './clock.js';

type Answer = (url: string) => Promise<Response>;

export async function run({ cluster, deployment }: { cluster: string; deployment: Deployment }, site: string) {
	const failed: string[] = [], host = `${site}/app/host`, token = 'a token for checks';
	let checks = 0;
	const check = (name: string, ok: boolean, got: unknown) => {
		checks++;
		if (!ok) failed.push(`${name}: ${String(got)}`);
	};

	// The gateway counts the encrypted calls, and answers the requests for the key as the test says.
	let calls = 0, recorded = '';
	const honest: Answer = (url) => fetch(url);
	let answer: Answer = async (url) => new Response(recorded = await (await fetch(url)).text());
	const gateway: typeof fetch = (url, init) => {
		if (init?.method === 'POST') calls++;
		return typeof url === 'string' && url.includes('/v1/runtime/key') ? answer(url) : fetch(url, init);
	};
	const load = (change: Partial<Deployment> = {}) => new Client({ host, cluster, deployment: { ...deployment, ...change }, fetch: gateway });
	const works = async (name: string, page: Client) => {
		const got = await page.call('list', token).catch((e: unknown) => e);
		check(name, Array.isArray(got), got);
	};
	const sendsNothing = async (name: string, page: Client, cause: string) => {
		const before = calls;
		const got = await page.call('add', token, 'example.org', 'ada', 'hunter2').catch((e: unknown) => e);
		check(name, calls === before && got instanceof Error && got.message.includes(cause), got);
		return got;
	};

	const open = load();
	await open.call('add', token, 'example.org', 'ada', 'hunter2');
	const old = JSON.parse(recorded) as KeyStatement;
	const version = Number(await (await fetch(`${site}/app/rotate`, { method: 'POST' })).text());

	answer = () => Promise.resolve(new Response(recorded));
	await sendsNothing('a new page, with a repeated answer', load(), 'another request');
	wait(60_000);
	await sendsNothing('an open page, with a repeated answer', open, 'another request');
	await sendsNothing('the same page again', open, 'another request');
	const nonceOf = (url: string) => new URL(url).searchParams.get('nonce');
	answer = (url) => Promise.resolve(Response.json({ ...old, key: { ...old.key, nonce: nonceOf(url) } }));
	await sendsNothing('a replaced nonce', open, 'signature');
	answer = (url) => Promise.resolve(Response.json({ ...old, nonce_path: [nonceOf(url)] }));
	await sendsNothing('a path of its own', open, 'another request');
	answer = (url) => fetch(url).finally(() => wait(60_000));
	await sendsNothing('a delayed answer', load(), 'over a minute');
	answer = (url) => fetch(url.replace(/\?.*/, ''));
	await sendsNothing('a host of 0.14.0, which ignores the nonce', load(), 'upgrade the host');
	answer = () => Promise.resolve(Response.json({ code: 'unavailable', detail: 'no cluster' }, { status: 503 }));
	const outage = await sendsNothing('an outage', open, 'no cluster');
	check('the outcome in an outage', outcomeOf(outage) === 'not_happened', outcomeOf(outage));

	answer = async (url) => new Response(recorded = await (await fetch(url)).text());
	await works('the open page, with an honest gateway', open);
	check('its key', (JSON.parse(recorded) as KeyStatement).key.version.counter === version, recorded);
	answer = () => Promise.resolve(new Response(recorded));
	await works('the open page, within the minute', open);
	sleep(60_000);
	await sendsNothing('the open page, after its device has slept', open, 'another request');

	answer = honest;
	await sendsNothing('nodes from before a recovery', load({ min_epoch: 2 }), 'min_epoch 2');
	await sendsNothing('an invalid minimum', load({ min_epoch: NaN }), 'min_epoch NaN');
	let longestPath = 0;
	answer = async (url) => {
		const statement = await (await fetch(url)).json() as KeyStatement;
		longestPath = Math.max(longestPath, statement.nonce_path?.length ?? 0);
		return Response.json(statement);
	};
	await Promise.all(Array.from({ length: 21 }, () => works('one of many pages', load())));
	check('pages share a request', longestPath > 0, longestPath);
	return { checks, failed };
}
