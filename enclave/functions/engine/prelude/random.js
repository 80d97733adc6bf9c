// --- randomness: every number comes from the host ----------------------------------------------------------------
let pool = null, poolNext = 0;
const random = () => {
	if (pool === null || poolNext >= 64) {
		pool = new Uint32Array(buffer(call(RANDOM, 64 * 8)));
		poolNext = 0;
	}
	const at = 2 * poolNext++;
	return (pool[at] >>> 5) / 134217728 + (pool[at + 1] >>> 6) / 9007199254740992;
};
hide(Math, { random });

const integers = { __proto__: null, Int8Array: 1, Uint8Array: 1, Uint8ClampedArray: 1, Int16Array: 1, Uint16Array: 1,
	Int32Array: 1, Uint32Array: 1, BigInt64Array: 1, BigUint64Array: 1 };
const getRandomValues = (view) => {
	if (!isView(view) || integers[taName(view)] === undefined) throw dom('want an integer typed array', 'TypeMismatchError');
	if (taBytes(view) > 65536) throw dom('getRandomValues fills at most 65536 bytes at a time; call it for each piece', 'QuotaExceededError');
	if (taBytes(view) > 0) taSet(bytes(view), call(RANDOM, taBytes(view)));
	return view;
};
const toHex = uncurry(Uint8Array.prototype.toHex);
const randomUUID = () => {
	const b = call(RANDOM, 16);
	b[6] = b[6] & 0x0f | 0x40;
	b[8] = b[8] & 0x3f | 0x80;
	const s = toHex(b);
	return `${slice(s, 0, 8)}-${slice(s, 8, 12)}-${slice(s, 12, 16)}-${slice(s, 16, 20)}-${slice(s, 20)}`;
};
