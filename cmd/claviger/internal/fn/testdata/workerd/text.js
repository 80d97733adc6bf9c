// URLs and encodings.
import { each, utf8, values } from './cases.js';

export const partsOf = (u) => [u.href, u.origin, u.username, u.password, u.host, u.pathname, u.search, u.hash];
each('URL', ['HTTP://A.example:80/a/./b/../c', 'https://ü.example/ü?ü#ü', 'https://faß.example', 'https://xn--a.example', 'http://0x7f.1', 'http://[::ffff:1.2.3.4]:0/', 'http://a:99999', 'http://u s:p@a/',
	' http://a/\tb\n ', 'http://a\\b\\c', 'http://a/^|`{}?^|`{}\'#^|`{}', 'http://a/%2e%2E/b', 'http://a b/', 'http:///a', 'file:///C|/a', 'mailto:a@b?c', 'data:a b #c', 'blob:https://a.example/1',
	'x://a/../b', 'ws://a:80', '//b', '?b', '#b', '../../b', '', 'http://', 'http://a/\ud800'], (text) => partsOf(new URL(text, 'https://base.example/a/b?c')));
each('URL is given', [['protocol', 'http'], ['protocol', 'x'], ['host', 'b.example:443'], ['hostname', 'ü.example'], ['port', '81a'], ['port', ''], ['pathname', 'a b?'], ['search', '?a b#'],
	['search', ''], ['hash', 'a b'], ['username', 'a@'], ['href', 'a']], ([name, text]) => Object.assign(new URL('https://a.example:8/a?b#c'), { [name]: text }).href);
each('params', ['?a=1&a=2&b', 'a+b=%2B%zz%C3', '=&&=', { a: 'ä ~*!', b: undefined }, [['a', 1]], [['a']], null], (init) => { const p = new URLSearchParams(init); return [p, `${p}`, p.size]; });
values('URL', {
	statics: () => [URL.canParse('a'), URL.canParse('a', 'http://b'), URL.parse('a'), `${URL.parse('http://a')}`, JSON.stringify(new URL('http://a'))],
	'live params'() { const u = new URL('http://a/?b=1 2&a=~&b=3'); u.searchParams.sort(); u.searchParams.delete('b', '3'); return [u.href, u.searchParams.has('b', '1 2')]; },
});
const sample = Uint8Array.of(0x41, 0x80, 0xa4, 0xb0, 0xa1, 0x00);
each('decoder', ['utf8', ' UTF-8 ', 'latin1', 'ascii', 'iso-8859-2', 'iso-8859-15', 'windows-1251', 'koi8-r', 'macintosh', 'utf-16le', 'utf-16be', 'shift_jis', 'euc-jp', 'euc-kr', 'gbk', 'gb18030', 'big5',
	'x-user-defined', 'replacement', 'utf-7'], (label) => { const d = new TextDecoder(label); return [d.encoding, d.decode(sample)]; });
each('UTF-8', [[0xef, 0xbb, 0xbf, 0x41], [0xc0, 0x80], [0xed, 0xa0, 0x80], [0xf0, 0x9f, 0x98], [0xf4, 0x90, 0x80, 0x80]], (b) => [false, true].map((ignoreBOM) => new TextDecoder('utf-8', { ignoreBOM }).decode(Uint8Array.from(b))));
each('UTF-16', [[0, 0xdc, 0, 0xdc], [0, 0xdc, 0], [0, 0xd8, 0], [0, 0xd8, 0, 0xd8, 0, 0xdc], [0xff, 0xfe, 0x41, 0]], (b) => new TextDecoder('utf-16le').decode(Uint8Array.from(b)));
each('atob', ['YQ==', 'YQ', ' Y Q\n==', 'YQ=', 'Y', '-_', '/w==', ''], atob);
each('btoa', ['a', 'ä', '€', '', null], btoa);
values('text', {
	fatal: () => new TextDecoder('utf-8', { fatal: true }).decode(sample),
	'decode of text': () => new TextDecoder().decode('a'),
	encode: () => [utf8('a\ud800😀'), utf8(), utf8(null)],
	encodeInto() { const to = new Uint8Array(4); return [new TextEncoder().encodeInto('aä€', to), to]; },
	'Base64 of bytes': () => [sample.toBase64(), sample.toBase64({ alphabet: 'base64url', omitPadding: true }), Uint8Array.fromBase64('YQ')],
	'hex of bytes': () => [sample.toHex(), Uint8Array.fromHex('00fF')],
});
