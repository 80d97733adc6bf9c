// Verifies the two certificate chains of Intel's PKI: that of a machine's PCK certificate, and that of the key that signs collateral.

import { equal, sha256, toHex, type Bytes } from '../bytes.js';
import { checkCertificateValidity, checkIssued, checkValidity, isSignedBy, parseChain, type Certificate, type Clock, type CRL } from './certificate.js';
import { parseSequence, Tag, type Der } from './der.js';
import { Fault } from './errors.js';

// The common names of Intel's certificates.
const rootName = 'Intel SGX Root CA';
const processorCAName = 'Intel SGX PCK Processor CA';
const platformCAName = 'Intel SGX PCK Platform CA';
const pckName = 'Intel SGX PCK Certificate';
const tcbSigningName = 'Intel SGX TCB Signing';

/** The id of Intel's root, which is the SHA-256 of its key. */
export const intelRoot = 'a0af031289f5d5d4132f9186068a7fc13628633ba235777472e29b6b6c67a49e';

/** The object identifier of the SGX extension in a PCK certificate. */
const sgxExtensionOID = '2a864886f84d010d01';

/** The machine and the TCB for which a PCK certificate was issued. */
export interface Machine {
	ppid: Bytes;
	components: Bytes;
	pceSVN: number;
	cpuSVN: Bytes;
	pceID: Bytes;
	fmspc: Bytes;
}

/** A verified chain from a PCK certificate to the root. */
export interface PCKChain {
	leaf: Certificate;
	ca: Certificate;
	root: Certificate;
	machine: Machine;
	caType: 'platform' | 'processor';
}

/** Verifies the certificate chain in a quote, except for revocation. rootID is the SHA-256 of the trusted key. */
export async function verifyPCKChain(pem: Bytes, rootID: string, clock: Clock): Promise<PCKChain> {
	const certificates = await parseChain(pem, 3);
	const findByName = (...names: string[]) => {
		const [found, ...others] = certificates.filter(({ name }) => names.includes(name));
		if (found === undefined || others.length > 0) throw new Fault('untrusted', `the quote does not carry one “${names.join('” or “')}”`);
		return found;
	};
	const leaf = findByName(pckName);
	const ca = findByName(platformCAName, processorCAName);
	const root = findByName(rootName);
	const machine = parseSGXExtension(leaf.extensions.get(sgxExtensionOID));

	await checkRoot(root, rootID);
	await checkIssued('the certificate of the PCK CA', root, ca);
	checkRole(ca, 'ca');
	await checkIssued('the PCK certificate', ca, leaf);
	checkRole(leaf, 'leaf');
	for (const certificate of [root, ca, leaf]) checkCertificateValidity(certificate, clock);
	return { leaf, ca, root, machine, caType: ca.name === platformCAName ? 'platform' : 'processor' };
}

/** A verified chain from the certificate that signs collateral to the root. */
export interface SigningChain { leaf: Certificate; root: Certificate }

/** Verifies the chain of the certificate that signs collateral, except for revocation, which checkSignerNotRevoked covers. */
export async function verifySigningChain(pem: Bytes, rootID: string, clock: Clock): Promise<SigningChain> {
	const [leaf, root] = await parseChain(pem, 2) as [Certificate, Certificate];
	if (leaf.name !== tcbSigningName) throw new Fault('untrusted', `collateral is signed by “${leaf.name}”`);
	await checkRoot(root, rootID);
	await checkIssued('the certificate that signs collateral', root, leaf);
	checkRole(leaf, 'leaf');
	for (const certificate of [root, leaf]) checkCertificateValidity(certificate, clock);
	return { leaf, root };
}

/**
 * Checks that the root's CRL does not revoke the certificate that signs collateral. The caller has verified the CRL's signature with the
 * root of the PCK chain. That is enough, because both chains end in the same key.
 */
export function checkSignerNotRevoked(rootCRL: CRL, { leaf, root }: SigningChain): void {
	checkCRLIssuer('the root’s revocation list', rootCRL, root);
	checkNotRevoked(rootCRL, leaf);
}

/** Checks a root certificate. The client pins the key and not the certificate, because Intel has issued two certificates for one key. */
async function checkRoot(certificate: Certificate, rootID: string): Promise<void> {
	const { key, keyInfo, name, issuer, subject, signed, signature } = certificate;
	const id = toHex(await sha256(keyInfo));
	if (id !== rootID) throw new Fault('untrusted', `the evidence is under the root ${id}, not under the trusted root ${rootID}`);
	if (name !== rootName || !equal(issuer, subject)) throw new Fault('untrusted', `unexpected root certificate “${name}”`);
	if (!await isSignedBy(key, signed, signature)) throw new Fault('forged', 'the signature of the root certificate does not verify');
	checkRole(certificate, 'ca');
}

function checkRole({ role, name }: Certificate, want: 'ca' | 'leaf'): void {
	if (role !== want) throw new Fault('untrusted', `the certificate “${name}” may not be used for this`);
}

/** Checks that the issuer has signed the CRL, and that the CRL is valid now. */
export async function checkCRL(what: string, crl: CRL, issuer: Certificate, clock: Clock): Promise<void> {
	checkCRLIssuer(what, crl, issuer);
	await checkIssued(what, issuer, crl);
	checkValidity(what, crl.from, crl.to, clock);
}

function checkCRLIssuer(what: string, crl: CRL, issuer: Certificate): void {
	if (!equal(crl.issuer, issuer.subject)) throw new Fault('wrong_collateral', `${what} is not issued by “${issuer.name}”`);
}

export function checkNotRevoked(crl: CRL, { serial, name }: Certificate): void {
	if (crl.revoked.has(serial)) throw new Fault('revoked', `the certificate “${name}” is revoked`);
}

/** The fields of the SGX extension, by the last number of their object identifiers. */
const enum SGXField {
	PPID = 1,
	TCB = 2,
	PCEID = 3,
	FMSPC = 4,
	SGXType = 5, // how memory is protected
	PlatformInstanceID = 6,
	Configuration = 7,
}

/** The fields inside SGXField.TCB. The numbers 1 to 16 are the SVNs of the components. */
const enum TCBField {
	PCESVN = 17,
	CPUSVN = 18,
}

const malformed = () => new Fault('malformed', 'the SGX extension of the PCK certificate is malformed');

/** Parses the SGX extension. It refuses a repeated field, and also an unknown one, which could change the meaning of the others. */
function parseSGXExtension(extension: Bytes | undefined): Machine {
	if (extension === undefined) throw malformed();
	const fields = parseFields(parseSequence(extension), sgxExtensionOID);
	const tcb = parseFields(takeField(fields, SGXField.TCB).readLast(Tag.Sequence), `${sgxExtensionOID}02`);
	const machine = {
		ppid: readOctets(takeField(fields, SGXField.PPID), 16),
		components: Uint8Array.from({ length: 16 }, (_, i) => readNumber(takeField(tcb, i + 1), 255)),
		pceSVN: readNumber(takeField(tcb, TCBField.PCESVN), 65535),
		cpuSVN: readOctets(takeField(tcb, TCBField.CPUSVN), 16),
		pceID: readOctets(takeField(fields, SGXField.PCEID), 2),
		fmspc: readOctets(takeField(fields, SGXField.FMSPC), 6),
	};

	// The other known fields must be well formed, but the client does not use their values.
	readNumber(takeField(fields, SGXField.SGXType), 2, Tag.Enumerated);
	if (fields.has(SGXField.PlatformInstanceID)) readOctets(takeField(fields, SGXField.PlatformInstanceID), 16);
	if (fields.has(SGXField.Configuration)) takeField(fields, SGXField.Configuration).readLast(Tag.Sequence);

	if (fields.size > 0 || tcb.size > 0) throw malformed();
	return machine;
}

/**
 * Parses a list of SEQUENCE { object identifier, value }. Each identifier must be parentOID with one more number. The result maps that
 * number to a reader for the value.
 */
function parseFields(list: Der, parentOID: string): Map<number, Der> {
	const fields = new Map<number, Der>();
	for (const field of list.readAll(Tag.Sequence)) {
		const id = field.oid();
		const number = parseInt(id.slice(parentOID.length), 16);
		const isChild = id.startsWith(parentOID) && id.length === parentOID.length + 2 && number < 128;
		if (!isChild || fields.has(number)) throw malformed();
		fields.set(number, field);
	}
	return fields;
}

/** Removes a required field from the map, and returns it. */
function takeField(fields: Map<number, Der>, number: number): Der {
	const field = fields.get(number);
	if (field === undefined) throw malformed();
	fields.delete(number);
	return field;
}

function readOctets(field: Der, size: number): Bytes {
	const { body } = field.readLast(Tag.OctetString);
	if (body.length !== size) throw malformed();
	return body;
}

function readNumber(field: Der, max: number, tag?: Tag): number {
	const n = field.number(tag);
	field.end();
	if (n > max) throw malformed();
	return n;
}
