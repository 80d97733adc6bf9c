// A password manager as a confidential function.
//
// Calls are end-to-end encrypted, and kv is encrypted with a key of this project, so the host sees neither tokens nor
// entries. A project can be open to anyone, so every call must present a token. The first token that is used becomes the only
// valid one. Each call is a transaction: if it throws, none of its changes are stored.

export interface Entry {
	user: string;
	password: string;
}

async function checkToken(token: string): Promise<void> {
	if (typeof token !== 'string' || token.length < 8) throw new TypeError('the token needs at least 8 characters');
	const digest = new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(token)));
	const hash = btoa(String.fromCharCode(...digest));
	const storedHash = await kv.get('token');
	if (storedHash === null) await kv.put('token', hash);
	else if (storedHash !== hash) throw new Error('wrong token');
}

function keyOf(site: string): string {
	if (typeof site !== 'string' || site === '' || site.length > 256) throw new TypeError('a site has 1 to 256 characters');
	return `entry/${site}`;
}

export async function add(token: string, site: string, user: string, password: string): Promise<{ stored: string }> {
	await checkToken(token);
	const entry: Entry = { user, password };
	await kv.put(keyOf(site), JSON.stringify(entry));
	return { stored: site };
}

export async function get(token: string, site: string): Promise<Entry | null> {
	await checkToken(token);
	return kv.get<Entry>(keyOf(site), 'json');
}

export async function list(token: string): Promise<string[]> {
	await checkToken(token);
	const keys = await kv.list('entry/');
	return keys.map((key) => key.slice('entry/'.length));
}

export async function remove(token: string, site: string): Promise<{ removed: string }> {
	await checkToken(token);
	await kv.delete(keyOf(site));
	return { removed: site };
}
