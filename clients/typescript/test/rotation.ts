// Tests the client while the keys of a function host are rotated and retired. Started by integration/typescript/rotation_test.go.

import { Client, type Deployment, type Memory } from '../src/index.js';

export interface Setting { cluster: string; deployment: Deployment }

export async function run({ cluster, deployment }: Setting, site: string): Promise<{ checks: number; failed: string[] }> {
	const failed: string[] = [], host = `${site}/app/host`, token = 'a token for checks';
	let checks = 0;
	const check = (name: string, ok: boolean, got: unknown) => {
		checks++;
		if (!ok) failed.push(`${name}: ${got instanceof Error ? `${got.name}: ${got.message}` : JSON.stringify(got)}`);
	};
	/** Makes the approvers rotate or retire keys, and returns the newest version. */
	const approvers = async (does: string) => Number(await (await fetch(`${site}/app/${does}`, { method: 'POST' })).text());
	const outcome = (work: Promise<unknown>) => work.catch((e: unknown) => e);
	const kept = (text?: string): Memory & { text: string | undefined } => ({ text, load() { return this.text; }, save(next) { this.text = next; } });
	const lists = async (name: string, c: Client) => {
		const got = await outcome(c.call('list', token));
		check(name, Array.isArray(got) && got.length > 0, got);
	};

	let refusals = 0;
	const counts: typeof fetch = async (url, init) => {
		const response = await fetch(url, init);
		if (response.status === 400) refusals++;
		return response;
	};
	const memory = kept(), open = new Client({ host, cluster, deployment, memory }), idle = new Client({ host, cluster, deployment, fetch: counts });
	await open.call('add', token, `site ${Math.random()}`, 'ada', 'hunter2');
	await lists('before the rotation', idle);
	const saved = memory.text ?? '';

	const of0140 = { ...deployment, key_version: await approvers('rotate') };
	await lists('a new page, with a field that 0.14.0 wrote', new Client({ host, cluster, deployment: of0140 }));
	await lists('a page with the older key', open);

	await approvers('retire');
	await lists('a page that was idle, with a mark from before the rotation', idle);
	check('the retired key opens nothing', refusals === 1, refusals);
	await lists('a new page after the retirement', new Client({ host, cluster, deployment }));

	// The client still sends its saved rollback marks, so the enclave refuses a changed one. Earlier releases saved no runtime.
	const { runtime, ...released } = JSON.parse(saved) as { runtime: string; states: string[] };
	for (const [name, doc] of [['a memory', { ...released, runtime }], ['a memory of an earlier release', released]] as const) {
		await lists(name, new Client({ host, cluster, deployment, memory: kept(JSON.stringify(doc)) }));
		const changed = kept(JSON.stringify({ ...doc, states: [btoa('x'.repeat(80))] }));
		const got = await outcome(new Client({ host, cluster, deployment, memory: changed }).call('list', token));
		check(`${name}, changed`, got instanceof Error && got.message.startsWith('older_state'), got);
	}
	return { checks, failed };
}
