// Tests the client against a real function host and a malicious one. It runs in Node and in browsers, started by integration/typescript/typescript_test.go.

import { CallError, Client, HostError, outcomeOf, StatementError, type Deployment, type KeyStatement } from '../src/index.js';

export interface Setting {
	host: string;
	cluster: string;
	/** The deployment of the project that 'claviger fn init --open' writes. */
	deployment: Deployment;
	/** The same without --open, and its developer's key. */
	closed: { deployment: Deployment; key: string };
}

type Fetch = typeof fetch;

const address = (to: RequestInfo | URL) => to instanceof Request ? to.url : to.toString();
const json = (v: unknown, headers?: Headers) => new Response(JSON.stringify(v), headers === undefined ? {} : { headers });

/** Runs everything and returns a line for each check that failed. */
export async function run({ host, cluster, deployment, closed }: Setting): Promise<{ checks: number; failed: string[] }> {
	const failed: string[] = [];
	let checks = 0;
	const check = (name: string, ok: boolean, got: unknown) => {
		checks++;
		if (!ok) failed.push(`${name}: ${got instanceof Error ? `${got.name}: ${got.message}` : JSON.stringify(got)}`);
	};
	const refused = async (name: string, want: (e: unknown) => boolean, work: Promise<unknown>) => {
		const got = await work.then((v: unknown) => ({ answered: v }), (e: unknown) => e);
		check(name, want(got), got);
	};
	const client = (change: Partial<{ cluster: string; deployment: Deployment; fetch: Fetch }> = {}) => new Client({ host, cluster, deployment, ...change });
	const token = 'a token for checks', honest = client();

	// The project accepts only the first token that it sees, so all runs use the same one.
	const stored = await honest.call('add', token, 'example.org', 'adä', 'hunter2');
	check('add', JSON.stringify(stored) === '{"stored":"example.org"}', stored);
	await honest.call('remove', token, 'long');
	const entry = await honest.call<{ user: string }>('get', token, 'example.org');
	check('get', entry.user === 'adä', entry);
	const many = await Promise.all(Array.from({ length: 8 }, () => client().call<string[]>('list', token)));
	check('concurrent calls', many.every((l) => l.length === 1), many);
	const long = 'x'.repeat(100_000);
	await honest.call('add', token, 'long', 'ada', long);
	const back = await honest.call<{ password: string }>('get', token, 'long');
	check('a long value', back.password === long, back.password.length);
	await refused('an exception', (e) => e instanceof CallError && e.code === 'script_error' && e.message.includes('wrong token') && e.functionStack === '', honest.call('list', 'another token'));
	const developer = new Client({ host, cluster, ...closed });
	await refused('a call without a key', (e) => e instanceof CallError && e.code === 'caller_not_allowed', client({ deployment: closed.deployment }).call('list', token));
	await refused('a stack for the developer', (e) => e instanceof CallError && e.functionStack.includes('bundle:'), developer.call('list', 'short'));
	await refused('a hint at the source lines', (e) => e instanceof CallError && e.hint?.includes('claviger fn trace') === true, developer.call('list', 'short'));
	const wrongOptions: [string, unknown][] = [
		['key', new Uint8Array(65)], ['cluster', { cluster_id: cluster }],
		['deployment', JSON.stringify(deployment)], ['deployment', new Uint8Array(9)], ['deployment', undefined],
	];
	for (const [option, value] of wrongOptions) {
		const construction = Promise.resolve().then(() => client({ [option]: value }));
		await refused(`${option} of the type ${typeof value}`, (e) => e instanceof TypeError && e.message.startsWith(`the option ${option} `), construction);
	}
	await refused('an unknown function', (e) => e instanceof CallError && e.code === 'function_not_found', honest.call('nothing'));
	await refused('an invalid function name', (e) => e instanceof TypeError, honest.call('../x'));
	await refused('other code', (e) => e instanceof CallError && e.code === 'code_hash_mismatch', client({ deployment: { ...deployment, code_hash: 'ab'.repeat(32) } }).call('list', token));
	await refused('more than was promised', (e) => e instanceof CallError && e.code === 'promise_not_made', client({ deployment: { ...deployment, data: 'sealed' } }).call('list', token));
	await refused('another runtime', (e) => e instanceof StatementError, client({ deployment: { ...deployment, runtime: `C:${'ab'.repeat(32)}` } }).call('list', token));
	await refused('another cluster', (e) => e instanceof StatementError, client({ cluster: 'ab'.repeat(32) }).call('list', token));
	const gone = new AbortController();
	gone.abort();
	await refused('aborted', (e) => (e as Error).name === 'AbortError', client().callWith({ signal: gone.signal }, 'list', token));

	// Asynchronous calls.
	const later = async (id: string): Promise<unknown> => {
		for (;;) {
			try {
				return await honest.result(id);
			} catch (e) {
				if (!(e instanceof CallError) || e.code !== 'not_ended') throw e;
				await new Promise((resolve) => setTimeout(resolve, 20));
			}
		}
	};
	const listed = await later(await honest.start('list', token));
	check('the result of an asynchronous call', Array.isArray(listed) && listed.length === 2, listed);
	await refused('the failure of an asynchronous call', (e) => e instanceof CallError && e.code === 'script_error', honest.start('list', 'another token').then(later));
	await refused('no such call', (e) => e instanceof CallError && e.code === 'invocation_not_found', honest.result('00'.repeat(16)));
	await refused('an invalid invocation id', (e) => e instanceof TypeError, honest.result('x'));
	await refused('a call that the host loses', (e) => (e as { invocation?: string }).invocation?.length === 32,
		client({ fetch: async (url, init) => init?.method === 'POST' ? new Response('', { status: 502 }) : fetch(url, init) }).start('list', token));

	// A gateway answers in place of the host.
	const page = { headers: { 'Content-Type': 'text/html' } };
	const moved = Object.defineProperties(new Response('', { status: 405 }), { redirected: { value: true }, url: { value: 'https://new.example/?token=secret' } });
	for (const [want, answer] of [['gateway', new Response('', { ...page, status: 504 })], ['web page', new Response('', page)], ['redirected', moved]] as const) {
		await refused(want, (e) => e instanceof HostError && e.message.includes(want) && e.message.includes('may have run') && !e.message.includes('secret'),
			client({ fetch: async (url, init) => init?.method === 'POST' ? answer : fetch(url, init) }).call('list', token));
	}
	await refused('a password in the URL', (e) => e instanceof TypeError && !e.message.includes('secret'),
		new Client({ host: host.replace('//', '//ada:secret@'), cluster, deployment }).call('list', token));

	const keyed = await new Client({ host, cluster, deployment: { ...deployment, logs: 'owner' }, key: 'ab'.repeat(32) }).call<string[]>('list', token);
	check('a key where none is needed', keyed.length === 2, keyed);

	// The host tampers with the cluster's key statement, in order to decrypt calls.
	const statement = await (await fetch(`${host}/v1/runtime/key`)).json() as KeyStatement;
	const lying = (s: unknown): Fetch => async (url, init) => address(url).endsWith('/v1/runtime/key') ? json(s) : fetch(url, init);
	const own = btoa('k'.repeat(32));
	const lies: [string, Partial<KeyStatement['key']>][] = [
		['its own key', { public_key: own }], ['a wider constraint', { constraint: `${deployment.runtime} SEC:INSECURE` }], ['another name', { name: 'functions/other' }],
		['another epoch', { epoch: statement.key.epoch + 1 }], ['a fractional epoch', { epoch: statement.key.epoch + 0.5 }], ['an epoch before the first', { epoch: statement.key.epoch - 256 }], ['a signature of its own', { signature: btoa('s'.repeat(64)) }], ['no signature', { signature: '' }],
		['another realm', { realm: 'production' }], ['another generation', { version: { ...statement.key.version, generation: 2 } }],
	];
	for (const [name, change] of lies) {
		await refused(`the host shows ${name}`, (e) => e instanceof Error && !(e instanceof HostError), client({ fetch: lying({ ...statement, key: { ...statement.key, ...change } }) }).call('list', token));
	}
	for (const s of [{ ...statement, identity_key: own }, { ...statement, manifest: btoa('x') }]) {
		await refused('the host shows a cluster of its own', (e) => e instanceof StatementError, client({ fetch: lying(s) }).call('list', token));
	}

	// A host that changes answers, swaps them or makes them up.
	let last: string | undefined;
	const answering = (f: (reply: string) => string): Fetch => async (url, init) => {
		const response = await fetch(url, init);
		if (init?.method !== 'POST') return response;
		const { reply } = await response.json() as { reply: string };
		return json({ reply: f(reply) });
	};
	await client({ fetch: answering((reply) => last = reply) }).call('list', token);
	const forgeries: [string, (reply: string) => string][] = [
		['an earlier answer', () => last ?? ''], ['a changed answer', (r) => `${r.slice(0, 100)}${r[100] === 'A' ? 'B' : 'A'}${r.slice(101)}`], ['a truncated answer', (r) => r.slice(0, 40)], ['an empty answer', () => ''],
	];
	for (const [name, forge] of forgeries) {
		await refused(`the host gives ${name}`, (e) => e instanceof Error && !(e instanceof CallError), client({ fetch: answering(forge) }).call('list', token));
	}

	// The host sends an endless response, or terminal control characters.
	for (const path of ['/v1/runtime', '/v1/runtime/key', '/list']) {
		for (const status of [200, 500]) {
			let sent = 0;
			const endless: Fetch = (url, init) => !new URL(address(url)).pathname.endsWith(path) ? fetch(url, init) : Promise.resolve(new Response(new ReadableStream({
				pull(to) {
					if ((sent += 1 << 20) > 64 << 20) to.close();
					else to.enqueue(new Uint8Array(1 << 20).fill(32));
				},
			}), { status }));
			await refused(`${path} without end`, (e) => e instanceof HostError && sent < 16 << 20, client({ fetch: endless }).call('list', token));
		}
	}
	const coloured: Fetch = () => Promise.resolve(new Response(JSON.stringify({ code: 'x\u001b[2J', detail: `\u202e\u0007${'é'.repeat(5000)}` }), { status: 500 }));
	await refused('a host that writes to a terminal', (e) => e instanceof HostError && e.code === 'x?[2J' && /^\?\?é{1000,1100} \(reported/.test(e.message), client({ fetch: coloured }).call('list', token));

	// The enclave refuses a forged session. That looks like a restart, so the call may have run, and the client does not repeat it.
	let asked = 0;
	const falsely = (times: number): Fetch => async (url, init) => {
		const response = await fetch(url, init);
		if (!address(url).endsWith(`/v1/runtime?project=${deployment.project_id}`)) return response;
		return ++asked <= times ? json({ ...await response.json() as object, session: btoa('s'.repeat(16)) }, response.headers) : response;
	};
	let sent = 0;
	const falseOnce = falsely(1);
	const careful = client({ fetch: (url, init) => { if (init?.method === 'POST') sent++; return falseOnce(url, init); } });
	await refused('a call that may have run', (e) => e instanceof CallError && e.code === 'stale_session' && e.unknown && sent === 1, careful.call('list', token));
	const afterwards = await careful.call<string[]>('list', token);
	check('the call after it', afterwards.length === 2 && sent === 2, { afterwards, sent });
	await refused('a refusal', (e) => e instanceof CallError && !e.unknown, careful.call('nothing'));
	await refused('an asynchronous call that may have been accepted', (e) => e instanceof CallError && e.unknown && 'invocation' in e, client({ fetch: falsely(1000) }).start('list', token));
	const ofRevision10: Fetch = async (url, init) => {
		const response = await fetch(url, init), headers = new Headers(response.headers);
		headers.set('Claviger-Revision', '10');
		return new Response(response.body, { status: response.status, headers });
	};
	await refused('an old host', (e) => e instanceof HostError && e.outcome === 'not_happened' && e.message.includes('upgrade it'), client({ fetch: ofRevision10 }).call('list', token));
	const busyFor = (method: string): Fetch => (url, init) => (init?.method ?? 'GET') === method ? Promise.resolve(new Response('{"code":"busy"}', { status: 503 })) : fetch(url, init);
	await refused('busy before the call was sent', (e) => outcomeOf(e) === 'not_happened', client({ fetch: busyFor('GET') }).call('list', token));
	await refused('an unauthenticated busy response', (e) => e instanceof HostError && e.outcome === 'unknown', client({ fetch: busyFor('POST') }).call('list', token));
	await refused('a result from a busy host', (e) => e instanceof HostError && e.outcome === 'unknown', client({ fetch: busyFor('GET') }).result('00'.repeat(16)));
	await refused('a URL that is not a function host', (e) => e instanceof HostError && e.status === 404, new Client({ host: `${host}/x`, cluster, deployment }).call('list', token));

	// Several hosts: the first one has a fault, and the second is the real one.
	const beside = async (fault: Fetch) => {
		let asked = 0;
		const c = new Client({ host: ['http://faulty.invalid', host], cluster, deployment, fetch: (url, init) => {
			if (!address(url).startsWith('http://faulty.invalid')) return fetch(url, init);
			asked++;
			return fault(address(url).replace('http://faulty.invalid', host), init);
		} });
		const list = () => c.call<string[]>('list', token).then((l) => l.length, (e: unknown) => e);
		const first = await list(), before = asked;
		return { first, next: await list(), askedAgain: asked > before };
	};
	for (const [name, fault] of Object.entries<Fetch>({
		'is frozen': () => new Promise(() => undefined),
		'refuses all': () => Promise.resolve(new Response('{"code":"not_found"}', { status: 404 })),
		'has a false key': (url) => address(url).includes('/runtime/key') ? Promise.resolve(json({})) : new Promise(() => undefined),
		'is busy': busyFor('POST'),
	})) {
		const got = await beside(fault);
		check(`the first host ${name}`, got.first === 2 && got.next === 2 && !got.askedAgain, got);
	}
	let failures = 1;
	const recovering = new Client({ host: ['http://frozen.invalid', host], cluster, deployment, fetch: (url, init) => {
		if (address(url).startsWith('http://frozen.invalid')) return new Promise(() => undefined);
		return failures-- > 0 ? Promise.reject(new TypeError('the host restarts')) : fetch(url, init);
	} });
	const recovered = await recovering.call<string[]>('list', token);
	check('a host that has failed is asked again beside a frozen one', recovered.length === 2, recovered);
	const lost = await beside((url, init) => init?.method === 'POST' ? Promise.reject(new TypeError('the answer is lost')) : fetch(url, init));
	check('a call without an answer goes to no second host', lost.first instanceof TypeError && lost.next === 2 && !lost.askedAgain, lost);
	return { checks, failed };
}
