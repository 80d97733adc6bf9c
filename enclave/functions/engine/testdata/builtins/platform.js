// What Node lacks, or does with real input and output. These rows are only compared with themselves, at two sizes.
const ours = { ours: true, size: 20 };

loopRow('console', (i) => {
	for (const name of Object.getOwnPropertyNames(console)) console[name]('%d', i);
	reportError(i);
}, { ours: true, size: 3 });
row('console.log of records', (n) => { const records = recordsOf(n); return () => console.log(records); }, ours);
row('kv', (n) => async () => {
	await repeatAsync(n, (i) => kv.put(`k${i}`, '1', { ttl: 60 }));
	for await (const { key } of kv.list({ prefix: 'k', values: 'text' })) sink = [await kv.get(key), await kv.increment(key)];
	for (const key of await kv.list('k')) await kv.delete(key);
	await kv.release('ab'.repeat(32));
}, ours);
row('kv.update of many keys at once', (n) => () => Promise.all(listOf(n, (i) => kv.update(`u${i}`, async () => i))), { ours: true });
// kv.update encodes its value like a function's result.
row('a result', (n) => { const value = recordsOf(n); return () => kv.update('r', () => value).then(() => kv.delete('r')); }, { ours: true });
row('a result with an empty object', (n) => {
	const value = [recordsOf(n), {}];
	return () => kv.update('r', () => value).then(() => kv.delete('r'));
}, { ours: true });
loopRow('keys, caller and env', () => [crypto.getProjectKey(), crypto.getCodeKey(), crypto.getProjectKeyAt(crypto.newestKeyVersion()),
	caller.name, caller.schedule, { ...env }], ours);
row('fetch', (n) => { const body = bytesOf(n); return async () => (await fetch(requestOf(body))).bytes(); }, { ours: true, size: 20_000 });

const workerRow = (name, prepare, options = ours) => row(name, (n) => prepare(n, ClavigerWorker.bind([], ['STORE'])), options);
workerRow('worker with many headers', async (n) => {
	const { fetch: handle } = await ClavigerWorker.exports(class extends ClavigerWorker.WorkerEntrypoint {
		fetch({ headers }) {
			ClavigerWorker.waitUntil(scheduler.wait(1));
			return Response.json([headers.getAll('set-cookie'), crypto instanceof Crypto, crypto instanceof SubtleCrypto], { headers });
		}
	});
	return () => handle({ worker: 1, method: 'GET', url: 'https://example.com/', headers: pairsOf(n) });
});
workerRow('KV namespace', (n, { STORE }) => async () => {
	await repeatAsync(n, (i) => STORE.put(`k${i}`, 'v'));
	for (const { name } of (await STORE.list()).keys) sink = [await STORE.get(name), await STORE.getWithMetadata(name), await STORE.delete(name)];
});
workerRow('streams of workers', (n) => async () => {
	const digest = new crypto.DigestStream('SHA-256'), chunk = new Uint8Array(8);
	await streamOf(n, chunk).pipeThrough(new FixedLengthStream(8 * n)).pipeTo(digest);
	const reader = streamOf(n, chunk).pipeThrough(new IdentityTransformStream()).getReader({ mode: 'byob' });
	await repeatAsync(n, () => reader.read(new Uint8Array(5)));
	[digest, reader].forEach(readAttributes);
	await reader.cancel();
	reader.releaseLock();
}, { ours: true, size: 10 });
workerRow('subtle.timingSafeEqual', (n) => { const data = bytesOf(n); return () => crypto.subtle.timingSafeEqual(data, data); });
