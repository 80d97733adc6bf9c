// --- crypto ------------------------------------------------------------------------------------------------------
const toBase64 = G.btoa;
const latin1 = (u8) => {
	let s = '';
	for (let i = 0; i < taLength(u8); i++) s += String.fromCharCode(u8[i]);
	return s;
};
// Conclave Functions' getProjectKey is synchronous and returns Base64 text, and code uses it as a passphrase.
// getProjectKey('raw') gives the bytes.
const keyAs = (key, format) => format === 'raw' ? key : toBase64(latin1(key));
const getProjectKey = (format) => keyAs(call(PROJECT_KEY), format);
// getCodeKey gives what only this code has, in the same forms: neither the project's next code nor its owner gets it.
const getCodeKey = (format) => keyAs(call(CODE_KEY), format);
// A rotation of the runtime's keys adds a version of the project's key. getProjectKey stays what it was.
const newestKeyVersion = () => call(KEY_VERSION, 0);
const getProjectKeyAt = (version, format) => {
	if (typeof version !== 'number' || (version | 0) !== version || version < 1) throw new TypeError('getProjectKeyAt: the version is a whole number from 1');
	return keyAs(call(KEY_VERSION, version | 0), format);
};

const crypto = create(Object.prototype, { subtle: { get: () => part('subtle').subtle, enumerable: true, configurable: true } });
hide(crypto, { getRandomValues, randomUUID, getProjectKey, getCodeKey, getProjectKeyAt, newestKeyVersion });
hide(G, { crypto });
