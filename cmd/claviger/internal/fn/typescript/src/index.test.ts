// Tests of index.ts: 'claviger fn test' runs the functions that this file exports. A test passes unless it throws.
import { call, equal, rejects } from 'claviger:test';

const token = 'a token for tests';

export async function anEntryIsKept() {
	await call('add', token, 'example.org', 'ada', 'hunter2');
	equal(await call('get', token, 'example.org'), { user: 'ada', password: 'hunter2' });
	equal(await call('list', token), ['example.org']);
}

export async function anotherTokenIsRefused() {
	await call('add', token, 'example.org', 'ada', 'hunter2');
	await rejects(call('get', 'another token', 'example.org'), 'wrong token');
}
