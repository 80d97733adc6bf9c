import { equal, request } from 'claviger:test';

const person = (digit) => (method, path, body) => request(path, { method, body, headers: { authorization: `Bearer ${digit.repeat(64)}` } });
const ada = person('a'), bob = person('b'), eve = person('e');
const status = async (response) => (await response).status;
const json = async (response) => (await response).json();
const address = async (who) => (await json(who('GET', '/me'))).address;
const names = async (who) => (await json(who('GET', '/files'))).files.map((file) => file.name);
const begin = (name, size) => ada('POST', '/files', JSON.stringify({ name, size }));

async function sharedNote() {
	const file = `/files/${(await json(begin('note', 2))).id}`;
	equal(await status(ada('PUT', `${file}/parts/0`, 'hi')), 204);
	equal(await status(ada('PUT', `${file}/readers/${await address(bob)}`)), 204);
	return file;
}

export async function aShareIsTakenBack() {
	const file = await sharedNote();
	equal(await (await bob('GET', `${file}/parts/0`)).text(), 'hi');
	equal(await names(bob), ['note']);
	equal(await status(ada('DELETE', `${file}/readers/${await address(bob)}`)), 204);
	equal(await status(bob('GET', `${file}/parts/0`)), 404);
	equal([await names(ada), await names(bob)], [['note'], []]);
}

export async function othersHaveNoRights() {
	const file = await sharedNote(), readers = `${file}/readers/${await address(eve)}`;
	for (const [method, path] of [['PUT', readers], ['PUT', `${file}/parts/0`], ['DELETE', file], ['DELETE', `${file}/readers/${await address(ada)}`]]) {
		equal([await status(bob(method, path)), await status(eve(method, path))], [403, 404]);
	}
	equal(await status(eve('GET', `${file}/parts/0`)), 404);
	equal(await status(request(`${file}/parts/0`)), 401);
	equal(await status(request(`${file}/parts/0`, { headers: { authorization: `Bearer ${await address(ada)}` } })), 401);
	equal('readers' in (await json(bob('GET', '/files'))).files[0], false);
	equal(await status(bob('DELETE', `${file}/readers/${await address(bob)}`)), 204);
	equal(await names(bob), []);
}

export async function partsAreWholeAndFinal() {
	const { id, partSize, parts } = await json(begin('large', (512 << 10) + 1)), part = (n) => `/files/${id}/parts/${n}`;
	equal(parts, 2);
	equal([await status(ada('PUT', part(1), 'xy')), await status(ada('PUT', part(2), 'x'))], [400, 404]);
	equal([await status(ada('PUT', part(1), 'x')), await status(ada('PUT', part(1), 'x')), await status(ada('PUT', part(1), 'y'))], [204, 204, 409]);
	equal(await status(ada('GET', part(1))), 409);
	equal(await status(ada('PUT', part(0), new Uint8Array(partSize))), 204);
	equal(await (await ada('GET', part(1))).text(), 'x');
	for (const [name, size] of [['', 1], ['../a', 1], ['a\u202e', 1], ['a', -1], ['a', '1'], ['a', 33 << 20]]) equal(await status(begin(name, size)), 400);
}

export async function aDeletedFileIsGone() {
	const file = await sharedNote();
	equal(await status(ada('DELETE', file)), 204);
	equal(await status(bob('GET', `${file}/parts/0`)), 404);
	equal([await names(ada), await names(bob)], [[], []]);
}

export async function aLongListHasPages() {
	for (let i = 0; i < 101; i++) await begin('empty', 0);
	const first = await json(ada('GET', '/files')), second = await json(ada('GET', `/files?cursor=${encodeURIComponent(first.cursor)}`));
	equal([first.files.length, second.files.length, 'cursor' in second], [100, 1, false]);
}
