// --- env: the project's secrets ----------------------------------------------------------------------------------
const SECRET = 65; // as in secrets.go
// The host refuses while a bundle loads. So these are filled during a call, and end with it.
let secrets;
const secretsOf = () => {
	if (secrets !== undefined) return secrets;
	const list = parse(decode(call(SECRET), true));
	secrets = create(null);
	for (let i = 0; i < list.length; i++) secrets[list[i]] = null;
	return secrets;
};
const isSecret = (name) => typeof name === 'string' && name in secretsOf();
// secret gives text, or bytes if the value is not UTF-8.
const secret = (name) => {
	if (secrets[name] === null) {
		const raw = call(SECRET, name), decoded = host(DECODE, raw, 1, undefined);
		secrets[name] = typeof decoded === 'number' ? raw : decoded;
	}
	return secrets[name];
};
// envOf adds the secrets to an object. Its own members come first, so a secret cannot replace a value that callers have pinned.
const envOf = (own) => {
	const hidden = (name) => !Object.hasOwn(own, name) && isSecret(name);
	// A log goes to the caller, so console.log(env) shows no secret.
	const toJSON = () => Object.fromEntries(membersOf(view).map((name) => [name, hidden(name) ? '[secret]' : own[name]]));
	const view = new Proxy(own, {
		get: (_, name) => hidden(name) ? secret(name) : name === 'toJSON' ? own.toJSON ?? toJSON : own[name],
		set: (_, name, v) => Reflect.set(own, name, v),
		has: (_, name) => name in own || isSecret(name),
		ownKeys: () => [...Reflect.ownKeys(own), ...membersOf(secretsOf()).filter(hidden)],
		getOwnPropertyDescriptor: (_, name) => hidden(name)
			? { get: () => secret(name), enumerable: true, configurable: true } : Reflect.getOwnPropertyDescriptor(own, name),
	});
	return view;
};
hide(G, { env: envOf({}) });
