// Makes the calls that integration/packages sends as lines of JSON. Its driver_test.go describes them.

import assert from 'node:assert/strict';
import { Agent, request } from 'node:http';
import { createInterface } from 'node:readline';
import { buffer } from 'node:stream/consumers';
import { ClavigerError, Keys, file } from 'claviger';

const keys = new Keys('test', { timeout: Number(process.env.DRIVER_TIMEOUT_MS ?? 90_000) });
const lines = createInterface(process.stdin)[Symbol.asyncIterator]();
const send = (message) => console.log(JSON.stringify(message));
const inChunks = (data) => [data.subarray(0, 7), data.subarray(7, 7), new Uint8Array(data.subarray(7))];

async function passes(step) {
	send({ step });
	return JSON.parse((await lines.next()).value);
}

const steppingFile = (path) => ({
	load: () => file(path).load().then((blob) => passes('loaded').then(() => blob)),
	replace: async (old, next) => await passes('replacing') && await file(path).replace(old, next) && passes('replaced'),
});

const append = (name, store, text) => keys.updateState(name, store, (old) => {
	if (text === 'fail') throw new ClavigerError('own', 'the change has failed');
	return old + text;
});

async function abandonStreams(count) {
	for (let i = 0; i < count; i++) {
		const stream = keys.sealStream([Buffer.alloc(200_000)], '');
		await stream.next();
		await stream.return();
	}
}

async function compareSeals(count) {
	const { hostname, port } = new URL(process.env.CLAVIGER_AGENT);
	const headers = { Authorization: `Bearer ${process.env.CLAVIGER_AGENT_TOKEN}`, 'Additional-Data': 'cm93IDc=' };
	const options = { hostname, port, path: '/v1/claviger/seal/test', method: 'POST', headers, agent: new Agent({ keepAlive: true }) };
	const body = Buffer.alloc(1024);
	const sealBare = () => new Promise((resolve) => request(options, (response) => {
		const parts = [];
		response.on('data', (part) => parts.push(part)).on('end', () => resolve(Buffer.concat(parts)));
	}).end(body));
	const times = [[], []];
	for (let i = 0; i < 2 * count; i++) {
		const start = performance.now();
		const blob = await (i % 2 ? keys.seal(body, 'row 7') : sealBare());
		times[i % 2].push(1e6 * (performance.now() - start));
		assert(blob.length > body.length);
	}
	return JSON.stringify(times.map((each) => each.sort((a, b) => a - b)[count >> 1]));
}

const calls = {
	seal: (data, bound) => keys.seal(data, bound),
	unseal: (blob, bound) => keys.unseal(blob, bound),
	'seal-stream': (data, bound) => buffer(keys.sealStream(inChunks(data), bound)),
	'unseal-stream': (blob, bound) => buffer(keys.unsealStream(inChunks(blob), bound)),
	outdated: (blob) => keys.outdated(blob).then(String),
	ready: () => keys.ready(),
	key: (name, version) => keys.key(`${name}`, Number(version)),
	token: (audience, challenge, data) => keys.token(`${audience}`, `${challenge}`, data),
	sign: (key, payload) => keys.sign(`${key}`, `${payload}`),
	decrypt: (key, data) => keys.decrypt(`${key}`, data),
	identity: (key, version) => keys.identity(`${key}`, Number(version)),
	encrypt: (address, data) => keys.encrypt(`${address}`, data),
	recipient: (address) => keys.recipient(`${address}`),
	jwks: (address) => keys.jwks(`${address}`).then(JSON.stringify),
	read: (name, path) => keys.readState(`${name}`, file(`${path}`)),
	append: (name, path, text) => append(`${name}`, steppingFile(`${path}`), `${text}`),
	'append-at-once': (name, path, words) => Promise.all(`${words}`.split(' ').map((word) =>
		append(`${name}`, file(`${path}`), `${word} `).catch((error) => assert.equal(error.code, 'overtaken')))).then(() => ''),
	'append-forgetting-return': (name, path) => append(`${name}`, { ...file(`${path}`), replace: async (old, next) => {
		assert.equal(old.length, 0, 'the update is repeated');
		await file(`${path}`).replace(old, next);
	} }, 'a'),
	'append-returning-object': (name, path) => append(`${name}`, { ...file(`${path}`), replace: () => ({ changes: 0 }) }, 'b'),
	open: (name) => new Keys(`${name}`).name,
	'seal-number': () => keys.seal(7, ''),
	'abandon-streams': (count) => abandonStreams(Number(count)),
	'compare-seals': (count) => compareSeals(Number(count)),
};

for await (const line of lines) {
	const [call, ...args] = JSON.parse(line).map((text) => Buffer.from(text, 'base64'));
	try {
		send({ result: Buffer.from(await calls[call](...args) ?? '').toString('base64') });
	} catch (error) {
		send({ code: error instanceof ClavigerError ? error.code : error.name, detail: error.message });
	}
}
