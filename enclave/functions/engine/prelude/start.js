// What is captured here first keeps the API working when a script changes the built-in prototypes; it does not protect
// anything. The files of this folder are the body of one function (prelude.go).
const G = globalThis;
const { Object, Array, Error, TypeError, RangeError, Promise, Map, Set, WeakMap, Date, RegExp, String, Number, Boolean,
	BigInt, Symbol, ArrayBuffer, Uint8Array, Uint32Array, DataView, Math, JSON, Reflect, DOMException } = G;
const apply = Reflect.apply, Math_min = Math.min;
const uncurry = (f) => Function.prototype.call.bind(f);
const getter = (proto, name) => uncurry(Object.getOwnPropertyDescriptor(proto, name).get);
const parse = JSON.parse, stringify = JSON.stringify;
const define = Object.defineProperty, protoOf = Object.getPrototypeOf, create = Object.create;
const push = uncurry(Array.prototype.push), splice = uncurry(Array.prototype.splice);
const join = uncurry(Array.prototype.join);
const slice = uncurry(String.prototype.slice), wellFormed = uncurry(String.prototype.toWellFormed);
const includes = uncurry(String.prototype.includes);
const lower = uncurry(String.prototype.toLowerCase), upper = uncurry(String.prototype.toUpperCase);
const objectTag = uncurry(Object.prototype.toString);
const TypedArray = protoOf(Uint8Array);
const taName = getter(TypedArray.prototype, Symbol.toStringTag);
const taBuffer = getter(TypedArray.prototype, 'buffer');
const taOffset = getter(TypedArray.prototype, 'byteOffset'), taBytes = getter(TypedArray.prototype, 'byteLength');
const taLength = getter(TypedArray.prototype, 'length');
const taSet = uncurry(TypedArray.prototype.set), taSlice = uncurry(TypedArray.prototype.slice);
const dvBuffer = getter(DataView.prototype, 'buffer'), dvU32 = uncurry(DataView.prototype.getUint32);
const dvOffset = getter(DataView.prototype, 'byteOffset'), dvBytes = getter(DataView.prototype, 'byteLength');
const abBytes = getter(ArrayBuffer.prototype, 'byteLength'), abSlice = uncurry(ArrayBuffer.prototype.slice);
const isView = ArrayBuffer.isView;
const wmGet = uncurry(WeakMap.prototype.get), wmSet = uncurry(WeakMap.prototype.set);
const mapGet = uncurry(Map.prototype.get), mapSet = uncurry(Map.prototype.set);
const mapHas = uncurry(Map.prototype.has);
const mapEach = uncurry(Map.prototype.forEach), setEach = uncurry(Set.prototype.forEach);
const setAdd = uncurry(Set.prototype.add);

// Operations of the host; the same numbers are in hostcalls.go.
const LOG = 0, RANDOM = 1, TIMER = 2, ADVANCE = 3, KV_GET = 4, KV_PUT = 5, KV_DELETE = 6, KV_LIST = 7,
	PROJECT_KEY = 8, DIGEST = 9, HMAC = 10, SEAL = 11, OPEN = 12, ENCODE = 13, DECODE = 14,
	CODE_KEY = 15, KV_RELEASE = 16, PART = 17, URL_PARSE = 18, URL_SET = 19,
	FETCH = 20, READ = 21, CANCEL = 22, WAIT = 23, RESULT = 24, CALLER = 25, WEB_CRYPTO = 26, CODEC = 27, ENCODING = 28, KV_ENTRIES = 29, PAST = 30,
	KEY_VERSION = 31, CAUSE = 32, CLASS = 33, ORDER = 34;

const dom = (message, name) => new DOMException(message, name);
// Where a refusal has several causes, the host says which.
const refusals = [
	null,
	() => new Error('host calls are off while a bundle is being evaluated: call this from inside a function'),
	() => new RangeError(host(CAUSE) ?? 'too large'),
	() => dom(host(CAUSE), 'QuotaExceededError'),
	() => dom('the host could not do it', 'OperationError'),
	() => new TypeError(host(CAUSE) ?? 'invalid argument'),
	() => dom('decryption failed: the key, iv or additionalData is wrong, or the ciphertext is damaged', 'OperationError'),
	() => new TypeError('the bytes are not valid UTF-8'),
	() => new TypeError('fetch failed: this function host has no way out'),
	() => new TypeError('the compressed data is damaged, cut short, or followed by something else'),
	() => new TypeError('the bytes are not valid in this encoding'),
];
const call = (op, a, b, c, d, e) => {
	const r = host(op, a, b, c, d, e);
	if (typeof r === 'number' && r < 0) throw refusals[-r]();
	return r;
};

const hide = (object, members) => {
	for (const name of Reflect.ownKeys(members)) {
		define(object, name, { value: members[name], writable: true, enumerable: false, configurable: true });
	}
};

// bytes gives a Uint8Array over the same memory as any ArrayBuffer or view.
const bytes = (v, wanted = 'want an ArrayBuffer or a view of one') => {
	if (isView(v)) {
		if (taName(v) === 'Uint8Array') return v;
		if (taName(v) !== undefined) return new Uint8Array(taBuffer(v), taOffset(v), taBytes(v));
		return new Uint8Array(dvBuffer(v), dvOffset(v), dvBytes(v));
	}
	try { abBytes(v); } catch { throw new TypeError(wanted); }
	return new Uint8Array(v);
};
const buffer = (u8) => taBuffer(u8);
const encode = (s) => call(ENCODE, wellFormed(s));
const decode = (u8, fatal, encoding) => call(DECODE, u8, fatal ? 1 : 0, encoding);
// lenient reports whether the bundle is from before the prelude refused what it does not know, byCodePoint whether it is from before texts
// had the order of a locale: see Bundle.
const lenient = () => (call(PAST) & 1) !== 0, byCodePoint = () => (call(PAST) & 2) !== 0;
