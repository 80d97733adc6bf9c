// What 'claviger fn move' deploys to both function hosts while it moves a project's data. It runs on every release, so it uses
// what the first one had. Whoever reaches a host may call it, so each function asks for the token that 'fn move'
// writes in front of this file as the constant 'owner'.

function admit(token) {
	if (token !== owner) throw new Error('this is for the owner, who moves the project');
}

// Keys that have arrived at the other host are renamed, so that the next ones come first: this character sorts last.
const moved = '\u{10FFFF}claviger/moved/';
const most = 1000; // keys of one list

// A long key leaves no place for that prefix. Its value moves to 'long' + hash, and its name to 'long' + hash + '/key'.
const long = moved + moved;
const maxKeyBytes = 1024;

const recordKey = long + 'claviger/move'; // at the old host: see moveRecord
const partKey = long + 'claviger/part'; // at the new host, while entries are missing
const kept = 'claviger/before-move/'; // values whose names were in use again when the move was given up

async function hash(bytes) {
	return new Uint8Array(await crypto.subtle.digest('SHA-256', bytes)).toBase64();
}

async function has(key) {
	return await kv.get(key, 'bytes') !== null;
}

async function putAside(key, value) {
	const bytes = new TextEncoder().encode(moved + key);
	let hidden = moved + key;
	if (bytes.length > maxKeyBytes) {
		hidden = long + await hash(bytes);
		await kv.put(hidden + '/key', JSON.stringify(key));
	}
	await kv.put(hidden, value);
	await kv.delete(key);
}

// formerName is null for the entry that holds a long key's name.
async function formerName(key) {
	return key.startsWith(long) ? await kv.get(key + '/key', 'json') : key.slice(moved.length);
}

// putBack returns the size of the value. It needs the keys in their order: a long key's value comes before its name.
async function putBack(key) {
	const name = await formerName(key), value = await kv.get(key, 'bytes');
	await kv.delete(key);
	if (name === null) return 0;
	const newer = await kv.get(name, 'bytes');
	if (newer === null) {
		await kv.put(name, value);
	} else if (await hash(value) !== await hash(newer)) {
		await kv.put(kept + [...name].slice(0, 200).join('') + '/' + await hash(value), value);
	}
	return value.length;
}

// waiting lists the first keys that are not renamed. Rare ones sort behind the renamed ones; the first release cannot list these.
async function waiting(limit) {
	const list = async (options) => (await kv.list('', options)).filter((key) => !key.startsWith(moved));
	const keys = await list({ limit });
	return keys.length > 0 ? keys : await list({ limit, cursor: moved.slice(0, -1) + '0' });
}

export async function record(token) {
	admit(token);
	return await kv.get(recordKey, 'json');
}

// recordOf stops a run whose move was given up or replaced.
async function recordOf(id) {
	const now = await kv.get(recordKey, 'json');
	if (now?.id !== id) throw new Error('another run of the command has taken over');
	return now;
}

// prepare names what is in the way at the new host.
export async function prepare(token) {
	admit(token);
	if ((await kv.list('', { limit: 2 })).some((key) => key !== recordKey)) {
		const earlier = await kv.get(recordKey, 'json');
		if (earlier && !earlier.ended) return 'leaving';
		return await has(partKey) ? 'abandoned' : 'occupied';
	}
	await kv.delete(recordKey); // of an empty project that has left
	return '';
}

// begin stores the record at the old host, or names what is in the way.
export async function begin(token, first) {
	admit(token);
	if (await has(partKey)) return 'part';
	if ((await kv.list(moved, { limit: 2 })).some((key) => key !== recordKey)) return 'hidden';
	await kv.put(recordKey, JSON.stringify(first));
	return '';
}

// page takes the keys that have arrived, and gives the next ones with their values: [key, Base64, size], of large values the
// beginning only.
export async function page(token, id, keys, budget) {
	admit(token);
	const now = await recordOf(id);
	for (const key of keys) {
		const value = await kv.get(key, 'bytes');
		if (value === null) continue; // another run was faster
		await putAside(key, value);
		[now.last, now.size] = [key, value.length];
	}
	if (keys.length > 0) await kv.put(recordKey, JSON.stringify(now));
	const out = [];
	for (const key of await waiting(most)) {
		const value = await kv.get(key, 'bytes');
		if (out.length > 0 && value.length + key.length > budget) break;
		if (value.length > budget) await kv.put(key, value); // it must not expire between its parts
		out.push([key, value.subarray(0, budget).toBase64(), value.length]);
		budget -= value.length + key.length;
		if (budget <= 0) break;
	}
	return out;
}

// part gives more of a large value.
export async function part(token, key, from, size) {
	admit(token);
	return (await kv.get(key, 'bytes')).subarray(from, from + size).toBase64();
}

// store takes what page gave. A repeated or late request changes nothing.
export async function store(token, entries) {
	admit(token);
	let added = false;
	for (const [key, text, size] of entries) {
		const value = Uint8Array.fromBase64(text), first = !await has(key);
		if (first || value.length === size) await kv.put(key, value); // another run may have appended more
		added ||= first;
	}
	if (added) await kv.put(partKey, '');
}

// append takes what part gave.
export async function append(token, key, from, text) {
	admit(token);
	const have = await kv.get(key, 'bytes'), more = Uint8Array.fromBase64(text);
	if (have.length > from) return;
	if (have.length < from) throw new Error('a part of a value is missing');
	const all = new Uint8Array(from + more.length);
	all.set(have);
	all.set(more, from);
	await kv.put(key, all);
}

// arrived says whether the new host has the last entry that the old host has put aside.
export async function arrived(token, key, size) {
	admit(token);
	return key === '' || (await kv.get(key, 'bytes'))?.length === size;
}

// complete tells the new host that it has all entries.
export async function complete(token) {
	admit(token);
	await kv.delete(partKey);
}

// end tells the old host the same.
export async function end(token, id) {
	admit(token);
	await kv.put(recordKey, JSON.stringify({ ...await recordOf(id), ended: true }));
}

// restore gives some of the renamed keys their names back.
export async function restore(token, budget) {
	admit(token);
	if (await has(partKey)) return { part: true };
	await kv.delete(recordKey);
	const keys = await kv.list(moved, { limit: most });
	for (const key of keys) {
		budget -= key.length + await putBack(key);
		if (budget <= 0) break; // a transaction has a limit
	}
	return { more: keys.length > 0, kept: (await kv.list(kept, { limit: 1 })).length > 0 ? kept : '' };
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
	return Object.entries(globalThis.env ?? {}).map((pair) => pair.map((part) => bytes(part).toBase64()));
}
