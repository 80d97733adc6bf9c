// Parses X.509 certificates and revocation lists (CRLs) in two profiles: that of Intel's PCK certificates (P-256 with SHA-256), and
// that of AMD (RSA-PSS with SHA-384). A caller can allow AWS's algorithm instead. Unknown critical extensions are refused.

import { concat, equal, fromBase64, fromHex, toBase64, toHex, type Bytes } from '../bytes.js';
import { Der, formatTime, parseSequence, Tag } from './der.js';
import { Fault } from './errors.js';

/** The time of the verification, and by how much the clock may be wrong. Both are in milliseconds. */
export interface Clock { now: number; tolerance: number }

// Object identifiers are compared by their encodings, in hexadecimal.
const commonNameOID = '550403';

/** The object identifiers of extensions. */
export const enum OID {
	KeyUsage = '551d0f',
	BasicConstraints = '551d13',
	CRLNumber = '551d14',
	AuthorityKeyID = '551d23',
}

/** Bits in the first byte of the key usage extension. */
export const enum KeyUsage {
	DigitalSignature = 0x80,
	CertificateSign = 0x04,
	CRLSign = 0x02,
}

// Algorithm identifiers are compared by their encodings, in hexadecimal.
const ecdsaWithSHA256 = '300a06082a8648ce3d040302';

/** The parameters of RSA-PSS with SHA-384 and a salt of 48 bytes. The trailer field has its default value, so it may follow or not. */
const pssParameters = 'a00f300d06096086480165030402020500a11c301a06092a864886f70d010108300d06096086480165030402020500a203020130';

const defaultAlgorithms = [
	ecdsaWithSHA256,
	`304106092a864886f70d01010a3034${pssParameters}`,
	`304606092a864886f70d01010a3039${pssParameters}a303020101`,
];

/** The bytes that precede the 65 bytes of the point in the SubjectPublicKeyInfo of a P-256 key. */
const p256Prefix = '3059301306072a8648ce3d020106082a8648ce3d030107034200';
const p256PrefixSize = 26;

/** A certificate or CRL: the signed bytes, their signature, and the encoded name of the issuer. */
interface Signed { signed: Bytes; signature: Bytes; issuer: Bytes }

export interface Certificate extends Signed {
	/** The subject's common name. */
	name: string;
	subject: Bytes;
	serial: string;
	/** The validity period, in milliseconds since 1970. */
	from: number;
	to: number;
	key: CryptoKey;
	/** The SubjectPublicKeyInfo of the key. */
	keyInfo: Bytes;
	/** A CA may sign certificates and CRLs, and a leaf may sign only data. The role is undefined if the certificate is neither. */
	role: 'ca' | 'leaf' | undefined;
	/** The values of the extensions, by object identifier in hexadecimal. */
	extensions: Map<string, Bytes>;
	/** The object identifiers of the critical extensions. */
	critical: string[];
}

export interface CRL extends Signed {
	/** thisUpdate and nextUpdate, in milliseconds since 1970. */
	from: number;
	to: number;
	/** The CRL number, in decimal. */
	number: string;
	/** The revoked serial numbers. */
	revoked: Set<string>;
}

/** Imports a SubjectPublicKeyInfo. It returns undefined for a key of an unexpected type. */
export type KeyImporter = (keyInfo: Bytes) => Promise<CryptoKey | undefined>;

/** Parses the outer structure that certificates and CRLs share: content, algorithm and signature. */
function parseSigned(der: Bytes, algorithms = defaultAlgorithms): { content: Der; algorithm: string; signed: Bytes; signature: Bytes } {
	const outer = parseSequence(der);
	const content = outer.read(Tag.Sequence);
	const algorithm = toHex(outer.read(Tag.Sequence).whole);
	if (!algorithms.includes(algorithm)) throw new Fault('unsupported', 'a certificate or revocation list has an unexpected algorithm');

	// The first byte of a bit string counts its unused bits.
	const bitString = outer.readLast(Tag.BitString).body;
	if (bitString[0] !== 0) throw new Fault('malformed', 'a signature has an invalid length');
	let signature = bitString.subarray(1);
	if (algorithm === ecdsaWithSHA256) signature = rawSignature(signature, 32);
	return { content, algorithm, signed: content.whole, signature };
}

/** Reads the algorithm inside the signed content, which must equal the outer one. */
function checkInnerAlgorithm(content: Der, algorithm: string): void {
	if (toHex(content.read(Tag.Sequence).whole) !== algorithm) throw new Fault('malformed', 'a certificate or revocation list has two algorithms');
}

/** Converts an ECDSA signature from SEQUENCE { r, s } to r ‖ s, of size bytes each. Malformed input gives zeros, which never verify. */
export function rawSignature(der: Bytes, size: number): Bytes {
	try {
		const pair = parseSequence(der);
		const r = pair.unsigned().padStart(2 * size, '0');
		const s = pair.unsigned().padStart(2 * size, '0');
		pair.end();
		return fromHex(r + s, 2 * size, 'a signature');
	} catch {
		return new Uint8Array(2 * size);
	}
}

/** Parses a list of extensions. It refuses a repeated extension, and a critical one that is not among the known. */
function parseExtensions(list: Der, ...known: string[]): Pick<Certificate, 'extensions' | 'critical'> {
	const extensions = new Map<string, Bytes>();
	const critical: string[] = [];
	for (const extension of list.readAll(Tag.Sequence)) {
		const id = extension.oid();
		// DER omits the flag if it is false, so a flag that is present must be true.
		const isCritical = extension.nextTag === Tag.Boolean;
		const hasInvalidFlag = isCritical && toHex(extension.read(Tag.Boolean).body) !== 'ff';
		if (hasInvalidFlag || extensions.has(id)) throw new Fault('malformed', 'a certificate has a malformed or repeated extension');
		if (isCritical && !known.includes(id)) throw new Fault('unsupported', `a certificate has an unknown critical extension (${id})`);
		extensions.set(id, extension.readLast(Tag.OctetString).body);
		if (isCritical) critical.push(id);
	}
	return { extensions, critical };
}

/** Returns the common name in an encoded distinguished name. */
export function commonName(distinguishedName: Bytes): string {
	const attributes = parseSequence(distinguishedName).readAll(Tag.Set).flatMap((set) => set.readAll(Tag.Sequence));
	const [name, ...others] = attributes.filter((attribute) => attribute.oid() === commonNameOID);
	if (name === undefined || others.length > 0) throw new Fault('malformed', 'a certificate must have one common name');
	const text = new TextDecoder().decode(name.read(name.nextTag).body);
	// The name can appear in an error message, so it must be short and printable.
	if (!/^[ -~]{1,64}$/.test(text)) throw new Fault('malformed', 'a certificate has an invalid name');
	return text;
}

/** Parses a certificate. importKey decides which types of key it may have. */
export async function parseCertificate(der: Bytes, importKey: KeyImporter = importP256, algorithms = defaultAlgorithms): Promise<Certificate> {
	const { content, algorithm, signed, signature } = parseSigned(der, algorithms);
	const version = content.read(Tag.Explicit0).readLast(Tag.Integer).body[0]; // counted from 0
	if (version !== 2) throw new Fault('unsupported', 'a certificate is not X.509 version 3');
	const serial = content.unsigned();
	checkInnerAlgorithm(content, algorithm);
	const issuer = content.read(Tag.Sequence).whole;
	const validity = content.read(Tag.Sequence);
	const subject = content.read(Tag.Sequence).whole;
	const from = validity.time();
	const to = validity.time();
	const keyInfo = content.read(Tag.Sequence).whole;
	validity.end();

	const key = await importKey(keyInfo);
	if (key === undefined) throw new Fault('unsupported', 'a certificate has an unexpected key type');

	const extensionList = content.readLast(Tag.Explicit3).readLast(Tag.Sequence);
	const { extensions, critical } = parseExtensions(extensionList, OID.KeyUsage, OID.BasicConstraints);
	const name = commonName(subject);
	const role = roleOf(extensions);
	return { signed, signature, issuer, subject, serial, name, from, to, key, keyInfo, role, extensions, critical };
}

/** Reads the optional cA flag at the start of the basic constraints. */
export const readIsCA = (constraints: Der): boolean => constraints.nextTag === Tag.Boolean && constraints.read(Tag.Boolean).body[0] === 255;

/** Parses the basic constraints and the first byte of the key usage. A missing extension permits nothing. */
export function parseUsage(extensions: Map<string, Bytes>): { isCA: boolean; pathLength: number; keyUsage: number } {
	const rawConstraints = extensions.get(OID.BasicConstraints);
	const constraints = rawConstraints ? parseSequence(rawConstraints) : new Der(new Uint8Array());
	const isCA = readIsCA(constraints);
	const pathLength = constraints.done ? Infinity : constraints.number();
	constraints.end();

	const rawKeyUsage = extensions.get(OID.KeyUsage);
	const keyUsage = rawKeyUsage && new Der(rawKeyUsage).readLast(Tag.BitString).body[1];
	return { isCA, pathLength, keyUsage: keyUsage ?? 0 };
}

/** Returns the role of a certificate in Intel's profile. It ignores the path length, because Intel's chains have a fixed length. */
function roleOf(extensions: Map<string, Bytes>): Certificate['role'] {
	if (!extensions.has(OID.BasicConstraints) || !extensions.has(OID.KeyUsage)) return undefined;
	const { isCA, keyUsage } = parseUsage(extensions);
	const issuerBits = KeyUsage.CertificateSign | KeyUsage.CRLSign;
	if (isCA) return (keyUsage & issuerBits) === issuerBits ? 'ca' : undefined;
	const signsOnlyData = (keyUsage & KeyUsage.DigitalSignature) !== 0 && (keyUsage & issuerBits) === 0;
	return signsOnlyData ? 'leaf' : undefined;
}

/**
 * Returns the SubjectPublicKeyInfo of a simulator's root. A policy has only the hash of that key, so the certificates below the root
 * carry the whole key as their authority key identifier. The caller must compare the hash.
 */
export function simulatedRootKeyInfo(authorityKeyID: Bytes): Bytes {
	const point = parseSequence(authorityKeyID).read(Tag.Implicit0).body;
	return concat(fromHex(p256Prefix, p256PrefixSize, 'a key'), point);
}

/**
 * Parses exactly count PEM certificates, and refuses any other content. White space between them is optional, and the NUL that C code
 * appends may follow the last one.
 */
export function parseChain(pem: Bytes, count: number): Promise<Certificate[]> {
	const blocks = decodeTrimmed(pem).split('-----END CERTIFICATE-----');
	const trailing = blocks.pop();
	if (trailing !== '' || blocks.length !== count) throw new Fault('malformed', `expected ${count} PEM certificates`);
	return Promise.all(blocks.map((block) => parseCertificate(decodePEMBlock(block, 'CERTIFICATE'))));
}

/** Decodes text, without its trailing white space and NULs. */
function decodeTrimmed(pem: Bytes): string {
	const whiteSpaceAndNUL = [9, 10, 13, 32, 0];
	let end = pem.length;
	while (whiteSpaceAndNUL.includes(pem[end - 1] ?? -1)) end--;
	return new TextDecoder('latin1').decode(pem.subarray(0, end));
}

/** Decodes a PEM block whose END line the caller has removed. */
function decodePEMBlock(block: string, type: string): Bytes {
	const begin = `-----BEGIN ${type}-----`;
	const text = block.replace(/^[ \t\r\n]+/, '');
	if (!text.startsWith(begin)) throw new Fault('malformed', `expected “${begin}”`);
	return strictBase64(text.slice(begin.length).trim().replace(/[\r\n]/g, ''));
}

/** Decodes Base64. It accepts only the canonical form, which has padding, and zeros in the unused bits. */
export function strictBase64(text: string): Bytes {
	try {
		const raw = fromBase64(text);
		if (toBase64(raw) === text) return raw;
	} catch {
		// Invalid Base64 gets the same error as a form that is not canonical.
	}
	throw new Fault('malformed', 'invalid Base64');
}

/** Parses one CRL in DER or PEM. The CRL must be complete, so any extension that could narrow its scope is refused. */
export function parseCRL(raw: Bytes): CRL {
	const pemEnd = '-----END X509 CRL-----';
	const text = raw[0] === Tag.Sequence ? '' : decodeTrimmed(raw);
	const der = text.endsWith(pemEnd) ? decodePEMBlock(text.slice(0, -pemEnd.length), 'X509 CRL') : raw;

	const { content, algorithm, signed, signature } = parseSigned(der);
	const version = content.number(); // counted from 0
	if (version !== 1) throw new Fault('unsupported', 'a revocation list is not version 2');
	checkInnerAlgorithm(content, algorithm);
	const issuer = content.read(Tag.Sequence).whole;
	const from = content.time();
	const to = content.time();
	const entries = content.nextTag === Tag.Sequence ? content.read(Tag.Sequence).readAll(Tag.Sequence) : [];

	const known: string[] = [OID.AuthorityKeyID, OID.CRLNumber];
	const { extensions } = parseExtensions(content.readLast(Tag.Explicit0).readLast(Tag.Sequence), ...known);
	const rawNumber = extensions.get(OID.CRLNumber);
	const hasUnknownExtension = [...extensions.keys()].some((id) => !known.includes(id));
	if (rawNumber === undefined || hasUnknownExtension || to < from) {
		throw new Fault('unsupported', 'a revocation list is partial, or has no number or expiry');
	}

	const number = BigInt(`0x${new Der(rawNumber).unsigned()}`).toString();
	return { signed, signature, issuer, from, to, number, revoked: new Set(entries.map(parseRevokedSerial)) };
}

function parseRevokedSerial(entry: Der): string {
	const serial = entry.unsigned();
	entry.time(); // the date of the revocation
	if (!entry.done) parseExtensions(entry.readLast(Tag.Sequence));
	return serial;
}

/** Imports a SubjectPublicKeyInfo. It returns undefined if the key does not suit the algorithm. */
export const importSPKI = (keyInfo: Bytes, algorithm: RsaHashedImportParams | EcKeyImportParams): Promise<CryptoKey | undefined> =>
	crypto.subtle.importKey('spki', keyInfo, algorithm, false, ['verify']).catch(() => undefined);

/** Imports a SubjectPublicKeyInfo. It returns undefined unless the key is on P-384. */
export const importP384: KeyImporter = (keyInfo) => importSPKI(keyInfo, { name: 'ECDSA', namedCurve: 'P-384' });

/** Imports a SubjectPublicKeyInfo. It returns undefined unless the key is on P-256. */
export async function importP256(keyInfo: Bytes): Promise<CryptoKey | undefined> {
	if (toHex(keyInfo.subarray(0, p256PrefixSize)) !== p256Prefix) return undefined;
	return importP256Point(keyInfo.subarray(p256PrefixSize));
}

/** Imports an uncompressed point, which begins with the byte 4. It returns undefined unless the point is on P-256. */
export async function importP256Point(point: Bytes): Promise<CryptoKey | undefined> {
	if (point[0] !== 4) return undefined;
	return crypto.subtle.importKey('raw', point, { name: 'ECDSA', namedCurve: 'P-256' }, false, ['verify']).catch(() => undefined);
}

/** Reports whether a signature is valid. The type of the key selects ECDSA with SHA-256 (r ‖ s) or RSA-PSS. */
export function isSignedBy(key: CryptoKey, signed: Bytes, signature: Bytes): Promise<boolean> {
	const algorithm = key.algorithm.name === 'ECDSA' ? { name: 'ECDSA', hash: 'SHA-256' } : { name: 'RSA-PSS', saltLength: 48 };
	return crypto.subtle.verify(algorithm, key, signature, signed);
}

/** Reports whether an ECDSA signature with SHA-384 (r ‖ s) is valid. */
export function isSignedWithSHA384By(key: CryptoKey, signed: Bytes, signature: Bytes): Promise<boolean> {
	return crypto.subtle.verify({ name: 'ECDSA', hash: 'SHA-384' }, key, signature, signed);
}

/** Checks that a certificate or CRL names this issuer and has its signature. The caller has verified the issuer. */
export async function checkIssued(what: string, issuer: Certificate, issued: Signed): Promise<void> {
	if (!equal(issued.issuer, issuer.subject)) throw new Fault('untrusted', `${what} is not issued by “${issuer.name}”`);
	if (!await isSignedBy(issuer.key, issued.signed, issued.signature)) throw new Fault('forged', `the signature of ${what} does not verify`);
}

/** Throws unless the current time is between from and to, inclusive, within the clock's tolerance. */
export function checkValidity(what: string, from: number, to: number, { now, tolerance }: Clock): void {
	const clockSays = `the clock of this device says ${formatTime(Math.floor(now / 1000) * 1000)}`;
	if (now + tolerance < from) throw new Fault('clock_behind', `${what} is not valid before ${formatTime(from)}, and ${clockSays}`);
	if (now - tolerance > to) throw new Fault('expired', `${what} expired at ${formatTime(to)}, and ${clockSays}`);
}

export function checkCertificateValidity({ name, from, to }: Certificate, clock: Clock): void {
	checkValidity(`the certificate “${name}”`, from, to, clock);
}
