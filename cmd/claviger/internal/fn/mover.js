// What 'claviger fn move' deploys to both function hosts while it moves a project's data. It runs on every release, so it uses
// what the first one had. Whoever reaches a host may call it, so each function asks for the text that 'fn move' makes for one run and
// writes in front of this file as the constant 'owner'.

function admit(token) {
	if (token !== owner) throw new Error('this is for the owner, who moves the project');
}

// Keys that have arrived at the other host are renamed, so that the next ones come first: this character sorts last.
const moved = '\u{10FFFF}claviger/moved/';
const most = 1000; // keys of one list
const pageKeys = most - 1; // so that one list tells a page from more

// A long key leaves no place for that prefix. Its value moves to 'long' + hash, and its name to 'long' + hash + '/key'.
const long = moved + moved;
const maxKeyBytes = 1024;

const alphabet = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/';

function base64(bytes) {
	let text = '';
	for (let i = 0; i < bytes.length; i += 3) {
		const n = bytes[i] << 16 | (bytes[i + 1] ?? 0) << 8 | (bytes[i + 2] ?? 0);
		text += alphabet[n >> 18] + alphabet[n >> 12 & 63] + (i + 1 < bytes.length ? alphabet[n >> 6 & 63] : '=') + (i + 2 < bytes.length ? alphabet[n & 63] : '=');
	}
	return text;
}

function unbase64(text) {
	const size = text.length / 4 * 3 - (text.endsWith('==') ? 2 : text.endsWith('=') ? 1 : 0);
	const bytes = new Uint8Array(size);
	for (let i = 0, j = 0; i < text.length; i += 4) {
		let n = 0;
		for (let k = 0; k < 4; k++) n = n << 6 | Math.max(0, alphabet.indexOf(text[i + k]));
		for (let k = 2; k >= 0 && j < size; k--) bytes[j++] = n >> 8 * k & 255;
	}
	return bytes;
}

// rename returns the size of the value.
async function rename(from, to) {
	const value = await kv.get(from, 'bytes');
	if (value === null) return 0;
	await kv.put(to, value);
	await kv.delete(from);
	return value.length;
}

async function putAside(key) {
	const bytes = new TextEncoder().encode(moved + key);
	if (bytes.length <= maxKeyBytes) return await rename(key, moved + key);
	const short = long + base64(new Uint8Array(await crypto.subtle.digest('SHA-256', bytes)));
	await kv.put(short + '/key', JSON.stringify(key));
	return await rename(key, short);
}

// formerName is null for the entry that holds a long key's name.
async function formerName(key) {
	return key.startsWith(long) ? await kv.get(key + '/key', 'json') : key.slice(moved.length);
}

// putBack needs the keys in their order: a long key's value comes before its name.
async function putBack(key) {
	const name = await formerName(key);
	if (name !== null) return await rename(key, name);
	await kv.delete(key);
	return 0;
}

// waiting lists the first keys that are not renamed. Rare ones sort behind the renamed ones; the first release cannot list these.
async function waiting(limit) {
	const list = async (options) => (await kv.list('', options)).filter((key) => !key.startsWith(moved));
	const keys = await list({ limit });
	return keys.length > 0 ? keys : await list({ limit, cursor: moved.slice(0, -1) + '0' });
}

// remains says what this host has of the project.
export async function remains(token) {
	admit(token);
	const keys = await waiting(most), [renamed = ''] = await kv.list(moved, { limit: 1 });
	return { keys, many: keys.length > pageKeys, renamed: await formerName(renamed) ?? '' };
}

// page takes the keys that have arrived, and gives the next ones with their values: [key, Base64, size], of large values the
// beginning only.
export async function page(token, arrived, budget) {
	admit(token);
	for (const key of arrived) await putAside(key);
	const out = [];
	for (const key of await waiting(pageKeys)) {
		const value = await kv.get(key, 'bytes');
		if (out.length > 0 && value.length + key.length > budget) break;
		out.push([key, base64(value.subarray(0, budget)), value.length]);
		budget -= value.length + key.length;
		if (budget <= 0) break;
	}
	return out;
}

// part gives more of a large value.
export async function part(token, key, from, size) {
	admit(token);
	return base64((await kv.get(key, 'bytes')).subarray(from, from + size));
}

// store takes what page gave.
export async function store(token, entries) {
	admit(token);
	for (const [key, value] of entries) await kv.put(key, unbase64(value));
}

// append takes what part gave.
export async function append(token, key, value) {
	admit(token);
	const have = await kv.get(key, 'bytes'), more = unbase64(value);
	const all = new Uint8Array(have.length + more.length);
	all.set(have);
	all.set(more, have.length);
	await kv.put(key, all);
}

// restore gives some of the renamed keys their names back, and says how many there were.
export async function restore(token, budget) {
	admit(token);
	const keys = await kv.list(moved, { limit: most });
	for (const key of keys) {
		budget -= key.length + await putBack(key);
		if (budget <= 0) break; // a transaction has a limit
	}
	return keys.length;
}

// key is what functions have encrypted with.
export async function key(token) {
	admit(token);
	return await crypto.getProjectKey();
}

// secrets gives the project's secrets as [name, value], both in Base64. Earlier releases have no env.
export function secrets(token) {
	admit(token);
	const bytes = (value) => typeof value === 'string' ? new TextEncoder().encode(value) : value;
	return Object.entries(globalThis.env ?? {}).map((pair) => pair.map((part) => base64(bytes(part))));
}
