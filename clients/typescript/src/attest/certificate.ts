// X.509 certificates and revocation lists in the profiles of Intel's PCK certificates (P-256 with SHA-256) and of AMD's (RSA-PSS with
// SHA-384). A caller can name AWS's algorithm instead. Nothing unknown is critical.

import { equal, fromBase64, fromHex, toBase64, toHex, type Bytes } from '../bytes.js';
import { Der, shown, tag } from './der.js';
import { Fault } from './errors.js';

/** When to verify: both in milliseconds. A clock may be wrong by so much. */
export interface Clock { now: number; tolerance: number }

export const oid = { name: '550403', keyUsage: '551d0f', constraints: '551d13', number: '551d14', authority: '551d23' };

const ecdsaWithSHA256 = '300a06082a8648ce3d040302';

/** RSA-PSS with SHA-384 and 48 bytes of salt: the last field has its default value, and may be there or not. */
const pss = 'a00f300d06096086480165030402020500a11c301a06092a864886f70d010108300d06096086480165030402020500a203020130';
const algorithms = [ecdsaWithSHA256, `304106092a864886f70d01010a3034${pss}`, `304606092a864886f70d01010a3039${pss}a303020101`];

/** What stands before the 65 bytes of a point in the encoding of a P-256 key. */
export const p256 = '3059301306072a8648ce3d020106082a8648ce3d030107034200';

export const usage = { sign: 0x80, certificates: 0x04, lists: 0x02 };

/** What an issuer has signed. */
interface Signed { signed: Bytes; signature: Bytes; issuer: Bytes }

export interface Certificate extends Signed {
	name: string;
	subject: Bytes;
	serial: string;
	from: number;
	to: number;
	key: CryptoKey;
	/** The SubjectPublicKeyInfo of the key. */
	keyInfo: Bytes;
	/** Whether it may sign certificates and revocation lists, or data and nothing else; undefined if it is neither. */
	authority: boolean | undefined;
	/** By object identifier, in hexadecimal. */
	extensions: Map<string, Bytes>;
	/** The identifiers of the critical extensions. */
	critical: string[];
}

/** A revocation list. */
export interface List extends Signed {
	from: number;
	to: number;
	/** Decimal. */
	number: string;
	revoked: Set<string>;
}

/** Reads what certificates and revocation lists have in common: content, algorithm, signature. */
function open(der: Bytes, allowed = algorithms): { content: Der; algorithm: string; signed: Bytes; signature: Bytes } {
	const outer = new Der(der).only(tag.sequence), content = outer.read(tag.sequence), algorithm = toHex(outer.read(tag.sequence).whole);
	if (!allowed.includes(algorithm)) throw new Fault('unsupported', 'a certificate or revocation list has an unexpected algorithm');
	const signature = bits(outer.only(tag.bits).body);
	return { content, algorithm, signed: content.whole, signature: algorithm === ecdsaWithSHA256 ? rawSignature(signature, 32) : signature };
}

/** Reads the algorithm in what is signed, which has to be the one beside it. */
function sameAlgorithm(content: Der, algorithm: string): void {
	if (toHex(content.read(tag.sequence).whole) !== algorithm) throw new Fault('malformed', 'a certificate or revocation list has two algorithms');
}

function bits(body: Bytes): Bytes {
	if (body[0] !== 0) throw new Fault('malformed', 'a signature has an invalid length');
	return body.subarray(1);
}

/** Turns SEQUENCE { r, s } into r ‖ s of size bytes each. What is no such thing becomes a signature that does not verify. */
export function rawSignature(der: Bytes, size: number): Bytes {
	try {
		const pair = new Der(der).only(tag.sequence), hex = [pair.unsigned(), pair.unsigned()].map((n) => n.padStart(2 * size, '0')).join('');
		pair.end();
		return fromHex(hex, 2 * size, 'a signature');
	} catch { /* see above */ }
	return new Uint8Array(2 * size);
}

/** Reads extensions by their object identifier. Each is there once, and what is critical is one of those known. */
function extensions(list: Der, ...known: string[]): { found: Map<string, Bytes>; critical: string[] } {
	const found = new Map<string, Bytes>(), marked: string[] = [];
	for (const extension of list.all(tag.sequence)) {
		const id = extension.oid(), critical = extension.next === tag.bool && toHex(extension.read(tag.bool).body);
		if (critical !== false && critical !== 'ff' || found.has(id)) throw new Fault('malformed', 'a certificate has a malformed or repeated extension');
		if (critical && !known.includes(id)) throw new Fault('unsupported', `a certificate has an unknown critical extension (${id})`);
		found.set(id, extension.only(tag.octets).body);
		if (critical) marked.push(id);
	}
	return { found, critical: marked };
}

/** Reads the common name in a distinguished name. */
export function commonName(name: Der): string {
	const names = name.all(tag.set).flatMap((set) => set.all(tag.sequence)).filter((pair) => pair.oid() === oid.name);
	const [only] = names;
	if (only === undefined || names.length > 1) throw new Fault('malformed', 'a certificate must have one common name');
	const text = new TextDecoder().decode(only.read(only.next).body);
	if (!/^[ -~]{1,64}$/.test(text)) throw new Fault('malformed', 'a certificate has an invalid name'); // it may end up in a message
	return text;
}

/** Reads a certificate whose key is of the kind that importInfo takes. */
export async function parseCertificate(der: Bytes, importInfo: (keyInfo: Bytes) => Promise<CryptoKey | undefined> = importP256, allowed = algorithms): Promise<Certificate> {
	const { content, algorithm, signed, signature } = open(der, allowed);
	if (content.read(0xa0).only(tag.int).body[0] !== 2) throw new Fault('unsupported', 'a certificate is not X.509 version 3');
	const serial = content.unsigned();
	sameAlgorithm(content, algorithm);
	const issuer = content.read(tag.sequence).whole, validity = content.read(tag.sequence), subject = content.read(tag.sequence);
	const from = validity.instant(), to = validity.instant(), keyInfo = content.read(tag.sequence).whole;
	validity.end();
	const key = await importInfo(keyInfo);
	if (key === undefined) throw new Fault('unsupported', 'a certificate has an unexpected key type');
	const { found, critical } = extensions(content.only(0xa3).only(tag.sequence), oid.keyUsage, oid.constraints);
	return {
		signed, signature, issuer, subject: subject.whole, serial, name: commonName(subject), from, to, key, keyInfo,
		authority: authority(found.get(oid.constraints), found.get(oid.keyUsage)), extensions: found, critical,
	};
}

function authority(constraints: Bytes | undefined, keyUsage: Bytes | undefined): boolean | undefined {
	if (constraints === undefined || keyUsage === undefined) return undefined;
	const basic = new Der(constraints).only(tag.sequence), isCA = basic.next === tag.bool && basic.read(tag.bool).body[0] === 255;
	if (!basic.done) basic.number(); // the length of paths, which is fixed here
	basic.end();
	const may = new Der(keyUsage).only(tag.bits).body[1] ?? 0, issues = usage.certificates | usage.lists;
	if (isCA) return (may & issues) === issues ? true : undefined;
	return (may & usage.sign) !== 0 && (may & issues) === 0 ? false : undefined;
}

/**
 * Reads so many PEM certificates and nothing else. White space may stand between them but need not, and the NUL that C code
 * appends may follow.
 */
export function parseChain(pem: Bytes, count: number): Promise<Certificate[]> {
	const parts = trimmed(pem).split('-----END CERTIFICATE-----');
	if (parts.pop() !== '' || parts.length !== count) throw new Fault('malformed', `expected ${count} PEM certificates`);
	return Promise.all(parts.map((part) => parseCertificate(unwrap(part, 'CERTIFICATE'))));
}

/** Decodes text without the white space and NULs at its end. */
function trimmed(pem: Bytes): string {
	let end = pem.length;
	while ([9, 10, 13, 32, 0].includes(pem[end - 1] ?? -1)) end--;
	return new TextDecoder('latin1').decode(pem.subarray(0, end));
}

function unwrap(part: string, kind: string): Bytes {
	const begin = `-----BEGIN ${kind}-----`, text = part.replace(/^[ \t\r\n]+/, '');
	if (!text.startsWith(begin)) throw new Fault('malformed', `expected “${begin}”`);
	return strictBase64(text.slice(begin.length).trim().replace(/[\r\n]/g, ''));
}

/** Reads Base64 in its one form: with padding, and nothing in unused bits. */
export function strictBase64(text: string): Bytes {
	let raw: Bytes | undefined;
	try { raw = fromBase64(text); } catch { /* see below */ }
	if (raw === undefined || toBase64(raw) !== text) throw new Fault('malformed', 'invalid Base64');
	return raw;
}

/** Reads one revocation list, in DER or PEM. It has to be complete: whatever narrows it is refused. */
export function parseList(raw: Bytes): List {
	const text = raw[0] === tag.sequence ? '' : trimmed(raw), end = '-----END X509 CRL-----';
	const { content, algorithm, signed, signature } = open(text.endsWith(end) ? unwrap(text.slice(0, -end.length), 'X509 CRL') : raw);
	if (content.number() !== 1) throw new Fault('unsupported', 'a revocation list is not version 2');
	sameAlgorithm(content, algorithm);
	const issuer = content.read(tag.sequence).whole, from = content.instant(), to = content.instant();
	const revoked = content.next === tag.sequence ? content.read(tag.sequence).all(tag.sequence) : [];
	const { found } = extensions(content.only(0xa0).only(tag.sequence), oid.authority, oid.number), number = found.get(oid.number);
	if (number === undefined || [...found.keys()].some((id) => id !== oid.authority && id !== oid.number) || to < from) {
		throw new Fault('unsupported', 'a revocation list is partial, or has no number or expiry');
	}
	return { signed, signature, issuer, from, to, number: BigInt(`0x${new Der(number).unsigned()}`).toString(), revoked: new Set(revoked.map(revokedSerial)) };
}

function revokedSerial(entry: Der): string {
	const serial = entry.unsigned();
	entry.instant();
	if (!entry.done) extensions(entry.only(tag.sequence));
	return serial;
}

/** Takes a SubjectPublicKeyInfo; undefined if its key is not of P-256. */
export async function importP256(keyInfo: Bytes): Promise<CryptoKey | undefined> {
	return toHex(keyInfo.subarray(0, 26)) === p256 ? importKey(keyInfo.subarray(26)) : undefined;
}

/** Takes an uncompressed point; undefined if it is none on P-256. */
export async function importKey(point: Bytes): Promise<CryptoKey | undefined> {
	if (point[0] !== 4) return undefined;
	return crypto.subtle.importKey('raw', point, { name: 'ECDSA', namedCurve: 'P-256' }, false, ['verify']).catch(() => undefined);
}

/** Verifies a signature by ECDSA with SHA-256 (r ‖ s) or, with a key for that, by RSA-PSS. */
export function verifies(key: CryptoKey, signed: Bytes, signature: Bytes): Promise<boolean> {
	return crypto.subtle.verify(key.algorithm.name === 'ECDSA' ? { name: 'ECDSA', hash: 'SHA-256' } : { name: 'RSA-PSS', saltLength: 48 }, key, signature, signed);
}

/** Verifies that the issuer, which has been verified, issued something. */
export async function checkIssued(what: string, by: Certificate, it: Signed): Promise<void> {
	if (!equal(it.issuer, by.subject)) throw new Fault('untrusted', `${what} is not issued by “${by.name}”`);
	if (!await verifies(by.key, it.signed, it.signature)) throw new Fault('forged', `the signature of ${what} does not verify`);
}

/** Says whether now lies within two times, both included. */
export function checkTimes(what: string, from: number, to: number, { now, tolerance }: Clock): void {
	const clock = `the clock of this device says ${shown(Math.floor(now / 1000) * 1000)}`;
	if (now + tolerance < from) throw new Fault('clock_behind', `${what} is not valid before ${shown(from)}, and ${clock}`);
	if (now - tolerance > to) throw new Fault('expired', `${what} expired at ${shown(to)}, and ${clock}`);
}
