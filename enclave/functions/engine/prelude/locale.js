// --- locales: a part of their own. Without a locale and options the methods have one form, which is that of the engine. Only the order of
// texts is another one. ------
const compareCodePoints = uncurry(String.prototype.localeCompare);
replace(String.prototype, 'localeCompare', { localeCompare(other, locales, options) {
	if ((locales !== undefined || options !== undefined) && !lenient()) return part('locale').compare(this, locales, options, other);
	if (this === undefined || this === null) throw new TypeError('localeCompare is a method of strings');
	const a = typeof this === 'string' ? this : `${this}`, b = typeof other === 'string' ? other : `${other}`;
	const order = host(ORDER, a, b);
	if (order !== undefined) return order;
	const code = compareCodePoints(a, b);
	return code === 0 || byCodePoint() ? code : part('locale').compare(a, undefined, undefined, b);
} }.localeCompare);
const withLocale = (proto, kind, names) => {
	for (const name of names) {
		const plain = proto[name];
		replace(proto, name, { [name](...args) {
			const locales = args[0], options = args[1];
			return (locales === undefined && options === undefined) || lenient() ? apply(plain, this, args) : part('locale')[kind](this, locales, options, name);
		} }[name]);
	}
};
withLocale(String.prototype, 'letters', ['toLocaleUpperCase', 'toLocaleLowerCase']);
withLocale(Number.prototype, 'number', ['toLocaleString']);
withLocale(BigInt.prototype, 'number', ['toLocaleString']);
withLocale(Date.prototype, 'date', ['toLocaleString', 'toLocaleDateString', 'toLocaleTimeString']);
withLocale(Array.prototype, 'list', ['toLocaleString']);
withLocale(TypedArray.prototype, 'list', ['toLocaleString']);
