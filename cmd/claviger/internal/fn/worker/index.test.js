import { equal, request } from 'claviger:test';

export async function aNoteIsKept() {
	equal((await request('/milk')).status, 404);
	equal((await request('/milk', { method: 'PUT', body: 'two bottles' })).status, 204);
	equal(await (await request('/milk')).text(), 'two bottles');
	equal(await (await request('/')).json(), { greeting: 'hello', notes: ['milk'] });
}
