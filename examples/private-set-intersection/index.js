// Two parties learn which entries their lists have in common, and nothing else about the other's list but its length.
// Neither has to trust the other, or the machine that runs this.

const largest = 20_000; // entries of a list

// One entry, written in two ways, is one: by Unicode's composed form and without white space around it.
const normal = (entry) => {
	if (typeof entry !== 'string') throw new TypeError('a list must have strings only');
	const text = entry.normalize('NFC').trim();
	if (text === '') throw new TypeError('a list must not have an empty entry');
	return text;
};

// check takes a list as it is: each party gets the common entries back as it wrote them itself.
function check(list, most) {
	if (!Array.isArray(list) || list.length === 0) throw new TypeError('a list must have at least one entry');
	if (list.length > most) throw new RangeError(`this session takes lists of up to ${most} entries`);
	list.forEach(normal);
	return list;
}

async function digest(secret) {
	if (typeof secret !== 'string') throw new TypeError('a secret must be a string');
	return btoa(String.fromCharCode(...new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(secret)))));
}

async function load(id) {
	const session = typeof id === 'string' && id !== '' ? await kv.get(`session/${id}`, 'json') : null;
	if (session === null) throw new Error('there is no such session; a result is given out once');
	return session;
}

const save = (id, session) => kv.put(`session/${id}`, JSON.stringify(session));

// open starts a session with the first party's list. No list may be longer than most: whoever could show every possible
// entry would learn the whole of the other's list. The session is for the second party, the secret for the first.
export async function open(list, most) {
	if (!Number.isInteger(most) || most < 1 || most > largest) {
		throw new RangeError(`say how long the lists may be: 1 to ${largest} entries`);
	}
	const session = crypto.randomUUID(), secret = crypto.randomUUID();
	await save(session, { owner: await digest(secret), most, entries: list.length, list: check(list, most), common: null });
	return { session, secret };
}

// look tells the second party what it would take part in.
export async function look(id) {
	const { most, entries, common } = await load(id);
	return { most, entries, joined: common !== null };
}

// join shows the second party's list, once, and returns the common entries. The lists are forgotten; what the first party
// has in common with it stays until it is fetched.
export async function join(id, list) {
	const session = await load(id);
	if (session.common !== null) throw new Error('somebody has joined this session already');
	const theirs = new Map(session.list.map((entry) => [normal(entry), entry])), common = new Map();
	for (const entry of check(list, session.most)) {
		const n = normal(entry);
		if (theirs.has(n) && !common.has(n)) common.set(n, entry);
	}
	await save(id, { ...session, list: [], common: [...common.keys()].map((n) => theirs.get(n)) });
	return [...common.values()];
}

// result gives the first party the common entries, and ends the session.
export async function result(id, secret) {
	const { owner, common } = await load(id);
	if (await digest(secret) !== owner) throw new Error('only the party that opened the session gets its result');
	if (common === null) return { joined: false };
	await kv.delete(`session/${id}`);
	return { joined: true, common };
}
