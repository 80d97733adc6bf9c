// Tests that the client detects a rollback. cmd/claviger/internal/fn/seen_test.go runs the function host, and rolls it back on request.

import { CallError, Client, type Deployment, type Memory } from '../src/index.js';

export interface Setting {
	host: string;
	cluster: string;
	deployment: Deployment;
}

/** Runs everything and returns a line for each check that failed. */
export async function run(setting: Setting): Promise<{ checks: number; failed: string[] }> {
	const failed: string[] = [];
	let checks = 0;
	const check = (name: string, ok: boolean, got: unknown) => {
		checks++;
		if (!ok) failed.push(`${name}: ${got instanceof Error ? `${got.name}: ${got.message}` : JSON.stringify(got)}`);
	};
	const notices = async (name: string, work: Promise<unknown>) => {
		const got = await work.then((v: unknown) => ({ answered: v }), (e: unknown) => e);
		check(name, got instanceof CallError && got.code === 'older_state', got);
	};
	const host = async (does: string) => {
		const response = await fetch(`${setting.host}/test/${does}`, { method: 'POST' });
		if (!response.ok) throw new Error(await response.text());
	};
	// After a restart, the first call of each client is refused for its session. The function does not exist, so nothing runs.
	const renewSessions = (...clients: Client[]) => Promise.allSettled(clients.map((c) => c.call('absent')));
	const kept = (): Memory & { text: string | undefined } => ({ text: undefined, load() { return this.text; }, save(text) { this.text = text; } });
	const token = 'a token for checks', memory = kept(), taken = kept();
	const client = new Client({ ...setting, memory }), reader = new Client(setting);
	const add = (c: Client, site: string) => c.call('add', token, site, 'ada', 'hunter2');

	await add(client, 'one');
	await host('copy');
	await add(client, 'two');
	const list = await reader.call<string[]>('list', token);
	check('list', list.length === 2, list);
	await host('restart');
	await renewSessions(client, reader);
	const again = await Promise.all([client, reader, new Client({ ...setting, memory })].map((c) => c.call<string[]>('list', token)));
	check('after a restart', again.every((l) => l.length === 2), again);

	// A host that hides its runtime's revision.
	const plain = new Client({ ...setting, fetch: async (url, init) => {
		const response = await fetch(url, init), headers = new Headers(response.headers);
		headers.delete('Claviger-Revision');
		return new Response(response.body, { status: response.status, headers });
	} });
	await plain.call('list', token);

	await host('put-back');
	await renewSessions(client, reader, plain);
	await notices('a call that reads', reader.call('list', token));
	await notices('a call that writes', add(client, 'three'));
	await notices('an asynchronous call', client.start('list', token));
	await notices('a result', client.result('00'.repeat(16)));
	await notices('a page that was loaded again', new Client({ ...setting, memory }).call('list', token));
	await notices('a runtime that looks older', plain.call('list', token));
	const old = await new Client(setting).call<string[]>('list', token);
	check('a new client cannot detect the rollback', old.length === 1, old);
	for (const site of ['a', 'b', 'c', 'd']) await add(new Client(setting), site);
	await notices('a rollback followed by new writes', reader.call('list', token));

	taken.text = memory.text;
	const accepts = new Client({ ...setting, memory: taken });
	await accepts.acceptOlderStateUnsafe();
	const accepted = await accepts.call<string[]>('list', token);
	check('accepted', accepted.length === 5, accepted);
	const later = await new Client({ ...setting, memory: taken }).call<string[]>('list', token);
	check('the acceptance is saved', later.length === 5, later);

	const spoilt = await new Client({ ...setting, memory: { load: () => '{', save: () => undefined } }).call('list', token).then(() => undefined, (e: unknown) => e);
	check('a corrupt saved state', spoilt instanceof Error, spoilt);
	const full = new Client({ ...setting, memory: { load: () => undefined, save: () => { throw new Error('full'); } } });
	const listed = await full.call<string[]>('list', token);
	check('a state that cannot be saved', listed.length === 5, listed);
	return { checks, failed };
}
