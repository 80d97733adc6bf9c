// Methods with a locale or options: the host knows the locales (package locale).
const { call, usv } = lib, LOCALE = 64;
const localized = (which, locales, options, a, b) => {
	const name = locales === undefined ? '' : `${Array.isArray(locales) ? locales[0] ?? '' : locales}`;
	const r = call(LOCALE, which, usv(name), options === undefined ? '{}' : usv(JSON.stringify(Object(options))), a, b);
	if (typeof r === 'string' && r[0] === '!') throw new RangeError(r.slice(1));
	return r;
};
const day = 86400000, dates = ['toLocaleString', 'toLocaleDateString', 'toLocaleTimeString'];
return {
	compare(self, locales, options, other) {
		if (self === undefined || self === null) throw new TypeError('not a string');
		return localized(0, locales, options, usv(self), usv(other)) - 1; // negative answers are refusals
	},
	letters(self, locales, options, name) {
		if (/^(?:tr|az|lt)\b/i.test(locales)) throw new RangeError(`${name} does not know ${locales}`);
		return String.prototype[name === 'toLocaleUpperCase' ? 'toUpperCase' : 'toLowerCase'].call(self);
	},
	number(self, locales, options) {
		const n = (typeof Object(self).valueOf() === 'bigint' ? BigInt : Number).prototype.valueOf.call(self);
		return localized(1, locales, options, Object.is(n, -0) ? '-0' : `${n}`);
	},
	date(self, locales, options, name) {
		const t = Date.prototype.getTime.call(self), days = Math.floor(t / day);
		return t === t ? localized(2 + dates.indexOf(name), locales, options, days | 0, t - days * day | 0) : 'Invalid Date';
	},
	list(self, locales, options) {
		return Array.from(self, (v) => v === undefined || v === null ? '' : v.toLocaleString(locales, options)).join(',');
	},
};
