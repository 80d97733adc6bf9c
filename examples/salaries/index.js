// People compare their salaries without telling them: each learns how many of the others earn less, as much and more.
// No amount ever leaves the enclave, and no salary can be tried twice.

const smallest = 3, largest = 500; // people in a round

// badge lets people recognise each other: everybody sees it beside a name, and only the person with the secret has it.
async function badge(round, secret) {
	if (typeof secret !== 'string') throw new TypeError('a secret must be a string');
	const digest = new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(`salaries/${round}/${secret}`)));
	return Array.from(digest.slice(0, 8), (b) => b.toString(16).padStart(2, '0')).join('');
}

async function load(id) {
	const round = typeof id === 'string' && id !== '' ? await kv.get(`round/${id}`, 'json') : null;
	if (round === null) throw new Error('there is no such round');
	return round;
}

const save = (id, round) => kv.put(`round/${id}`, JSON.stringify(round));

async function find(id, round, secret) {
	const own = await badge(id, secret);
	const person = round.people.find((p) => p.badge === own);
	if (person === undefined) throw new Error('join the round first');
	return person;
}

// open starts a round for so many people. What is compared is part of it, so that everybody gives the same thing.
export async function open(what, size) {
	if (typeof what !== 'string' || what === '' || what.length > 200) throw new TypeError('say what is compared, such as "gross, EUR a year"');
	if (!Number.isInteger(size) || size < smallest || size > largest) throw new RangeError(`a round must have ${smallest} to ${largest} people`);
	const id = crypto.randomUUID();
	await save(id, { what, size, people: [] });
	return { round: id };
}

// look shows who takes part, with the badge that each person can confirm by another way, such as the telephone.
export async function look(id) {
	const { what, size, people } = await load(id);
	return { what, size, people: people.map(({ name, badge, salary }) => ({ name, badge, ready: salary !== null })) };
}

// join takes a place. The secret is for the person alone; the badge is to be told to the others.
export async function join(id, name) {
	const round = await load(id);
	if (typeof name !== 'string' || name.trim() === '' || name.length > 100) throw new TypeError('a name must have 1 to 100 characters');
	if (round.people.length >= round.size) throw new Error('the round is full');
	if (round.people.some((p) => p.name === name)) throw new Error('somebody has joined under this name; ask who');
	const secret = crypto.randomUUID(), person = { name, badge: await badge(id, secret), salary: null };
	round.people.push(person);
	await save(id, round);
	return { secret, badge: person.badge };
}

// submit gives the salary, once, and only when all places are taken: until then nobody can know with whom they compare.
export async function submit(id, secret, salary) {
	const round = await load(id), person = await find(id, round, secret);
	if (round.people.length < round.size) throw new Error(`${round.size - round.people.length} places are free; see who takes them first`);
	if (person.salary !== null) throw new Error('a salary can only be given once');
	if (!Number.isSafeInteger(salary) || salary < 0) throw new TypeError('a salary must be a whole number');
	person.salary = salary;
	await save(id, round);
	return { waiting: round.people.filter((p) => p.salary === null).length };
}

// compare tells a person their place, when everybody has given a salary.
export async function compare(id, secret) {
	const round = await load(id), { salary } = await find(id, round, secret);
	const waiting = round.people.filter((p) => p.salary === null).length;
	if (waiting > 0) throw new Error(`${waiting} salaries are missing`);
	const count = (test) => round.people.filter(test).length;
	return { of: round.size, less: count((p) => p.salary < salary), equal: count((p) => p.salary === salary) - 1, more: count((p) => p.salary > salary) };
}
