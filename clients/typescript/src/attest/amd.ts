// Verifies evidence from SEV-SNP machines. It consists of the report, the certificate of the key that signed the report (a VCEK or
// VLEK), and the certificate of that key's issuer (an ASK or ASVK).

import { concat, equal, fromBase64, fromHex, isZero, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import type { AMDRoots } from './amdroots.js';
import {
	checkCertificateValidity, checkValidity, commonName, importP256, importP384, importSPKI, isSignedBy, isSignedWithSHA384By, OID, parseCertificate,
	parseCRL, readIsCA, simulatedRootKeyInfo, type Certificate, type Clock, type CRL, type KeyImporter,
} from './certificate.js';
import { checkNotRevoked, intelRoot } from './chain.js';
import { noIntelCollateral, type Claims } from './claims.js';
import { Der, formatTime, parseSequence, Tag } from './der.js';
import { Fault, step } from './errors.js';
import { findUnfixedBulletins, productOf, type Product } from './firmware.js';
import { fixesOf, isDebug, snpClaims, type GuestReport } from './snp.js';

/** A report, with the certificates of its signing key and of that key's issuer, in DER. */
export interface SNPEvidence { report: GuestReport; leaf: Bytes; issuer: Bytes }

/** The trusted root key of a product, and how the claims describe it. */
interface Root { key: CryptoKey; id: string; name: string; simulated: boolean }

/** A verified intermediate CA. It may certify only signing keys of one kind: VCEK or VLEK. */
interface Issuer { certificate: Certificate; product: Product; kind: string; root: Root }

/** The certificate of a signing key, and what its extensions say about the machine. */
interface Leaf {
	certificate: Certificate;
	kind: string;
	product: Product;
	/** The firmware versions, in the layout that a report uses. */
	tcb: Bytes;
	/** The chip id, padded with zeros to 64 bytes. It is all zeros for a VLEK. */
	chip: Bytes;
	/** The cloud provider that owns a VLEK. */
	provider: string | undefined;
}

const maxCertificateSize = 8 << 10;

const products = ['Milan', 'Genoa', 'Turin'] as const;

const untrusted = (what: string) => new Fault('untrusted', what, 'ask the operator to send AMD’s certificates for this machine unchanged');

function parseAMDCertificate(der: Bytes, importKey: KeyImporter): Promise<Certificate> {
	if (der.length > maxCertificateSize) throw new Fault('malformed', `a certificate has ${der.length} bytes; the limit is ${maxCertificateSize}`);
	return parseCertificate(der, importKey);
}

/** AMD's CAs have RSA keys, and those of a simulator have P-256 keys. */
const importCAKey: KeyImporter = async (keyInfo) => await importP256(keyInfo) ?? importSPKI(keyInfo, { name: 'RSA-PSS', hash: 'SHA-384' });

/** Returns the SubjectPublicKeyInfo of the RSA key with this 4096-bit modulus, in Base64, and the exponent 65537. */
function rsaKeyInfo(modulus: string): Bytes {
	const prefix = fromHex('30820222300d06092a864886f70d01010105000382020f003082020a0282020100', 33, 'a key');
	const exponent = Uint8Array.of(Tag.Integer, 3, 1, 0, 1);
	return concat(prefix, fromBase64(modulus), exponent);
}

/** Returns the trusted root for an intermediate CA: AMD's key for the product, or the simulator's key that rootID names. */
async function findRoot(product: Product, rootID: string, amdRoots: AMDRoots, { extensions }: Certificate): Promise<Root> {
	const simulated = rootID !== intelRoot;
	const modulus = amdRoots[product];
	const authorityKeyID = extensions.get(OID.AuthorityKeyID);
	let keyInfo: Bytes | undefined;
	if (!simulated && modulus !== undefined) keyInfo = rsaKeyInfo(modulus);
	if (simulated && authorityKeyID !== undefined) keyInfo = simulatedRootKeyInfo(authorityKeyID);

	const key = keyInfo && await importCAKey(keyInfo);
	const id = keyInfo ? toHex(await sha256(keyInfo)) : '';
	if (key === undefined || (simulated && id !== rootID)) {
		throw new Fault('untrusted', `the evidence is not under the trusted root ${simulated ? rootID : 'of AMD'}`);
	}
	return { key, id, name: simulated ? 'simulated' : `amd-${product}`, simulated };
}

/** Verifies an intermediate CA. Its names state its product and its kind of signing key, and the root's signature authenticates them. */
async function verifyIssuer(der: Bytes, rootID: string, amdRoots: AMDRoots): Promise<Issuer> {
	const certificate = await parseAMDCertificate(der, importCAKey);
	const { name, issuer, extensions, signed, signature } = certificate;
	const rootName = commonName(issuer);
	const product = products.find((p) => rootName === `ARK-${p}`);
	let kind: string | undefined;
	if (name === `SEV-${product}`) kind = 'VCEK';
	if (name === `SEV-VLEK-${product}`) kind = 'VLEK';

	const rawConstraints = extensions.get(OID.BasicConstraints);
	const constraints = rawConstraints && parseSequence(rawConstraints);
	if (product === undefined || kind === undefined || constraints === undefined || !readIsCA(constraints)) {
		throw untrusted(`the certificate “${name}”, issued by “${rootName}”, is not an AMD intermediate CA`);
	}

	const root = await findRoot(product, rootID, amdRoots, certificate);
	if (!await isSignedBy(root.key, signed, signature)) throw untrusted(`the root key of ${product} did not sign the certificate “${name}”`);
	return { certificate, product, kind, root };
}

/** The prefix of the object identifiers of AMD's extensions, in hexadecimal. */
const amdOID = '2b060104019c7801';

/** AMD's extensions, by the rest of their object identifiers. */
const enum Extension {
	StructVersion = '01',
	ProductName = '02',
	ChipID = '04',
	Provider = '05',
}

/** The extensions that hold a firmware version, each with the index of that version in the 8 bytes of a TCB: before Turin, and on Turin. */
const versionExtensions: [string, number | undefined, number][] = [
	['0301', 0, 1], // boot loader
	['0302', 1, 2], // TEE
	['0303', 6, 3], // SNP
	['0308', 7, 7], // microcode
	['0309', undefined, 0], // FMC
];

/** Reads a required extension of AMD, which must hold exactly one value. */
function readExtension<T>({ extensions }: Certificate, id: string, readValue: (from: Der) => T): T {
	const raw = extensions.get(amdOID + id);
	if (raw === undefined) throw untrusted(`the machine certificate has no AMD extension ${id}`);
	const from = new Der(raw);
	const value = readValue(from);
	from.end();
	return value;
}

const readNumber = (from: Der) => from.number();

function readText(from: Der): string {
	const { nextTag } = from;
	const tag = nextTag === Tag.UTF8String || nextTag === Tag.PrintableString ? nextTag : Tag.IA5String;
	return new TextDecoder().decode(from.read(tag).body);
}

/** Parses the certificate of a VCEK or VLEK. It does not verify the signature. */
async function parseLeaf(der: Bytes): Promise<Leaf> {
	const certificate = await parseAMDCertificate(der, importP384);
	const productName = readExtension(certificate, Extension.ProductName, readText).split('-')[0]; // without the stepping, as in Milan-B0
	const product = products.find((p) => p === productName);
	const isTurin = product === 'Turin';
	const wantStructVersion = isTurin ? 1 : 0;
	if (product === undefined || readExtension(certificate, Extension.StructVersion, readNumber) !== wantStructVersion) {
		throw untrusted('the machine certificate is not for Milan, Genoa or Turin');
	}

	const tcb = new Uint8Array(8);
	for (const [id, indexBeforeTurin, indexOnTurin] of versionExtensions) {
		const index = isTurin ? indexOnTurin : indexBeforeTurin;
		if (index === undefined) continue;
		const version = readExtension(certificate, id, readNumber);
		if (version > 255) throw untrusted('the machine certificate has an invalid version');
		tcb[index] = version;
	}

	// A VCEK names a chip and no cloud provider, and a VLEK names a cloud provider and no chip.
	const { extensions } = certificate;
	const chipID = extensions.get(amdOID + Extension.ChipID) ?? new Uint8Array();
	const provider = extensions.has(amdOID + Extension.Provider) ? readExtension(certificate, Extension.Provider, readText) : undefined;
	const isVCEK = chipID.length === (isTurin ? 8 : 64) && !provider;
	const isVLEK = chipID.length === 0 && !!provider;
	if (!isVCEK && !isVLEK) throw untrusted('the machine certificate has no chip or cloud provider');

	const chip = concat(chipID, new Uint8Array(64 - chipID.length));
	return { certificate, kind: isVCEK ? 'VCEK' : 'VLEK', product, tcb, chip, provider };
}

/** Verifies the chain from the signing key to the root, except for revocation. */
async function verifyChain(evidence: SNPEvidence, rootID: string, amdRoots: AMDRoots, clock: Clock): Promise<{ issuer: Issuer; leaf: Leaf }> {
	const issuer = await verifyIssuer(evidence.issuer, rootID, amdRoots);
	const leaf = await parseLeaf(evidence.leaf);
	const { key, name } = issuer.certificate;
	if (!await isSignedBy(key, leaf.certificate.signed, leaf.certificate.signature)) throw untrusted(`“${name}” did not sign the machine certificate`);
	if (leaf.kind !== issuer.kind || leaf.product !== issuer.product) throw untrusted(`“${name}” may not issue a ${leaf.kind} for ${leaf.product}`);
	checkCertificateValidity(issuer.certificate, clock);
	checkCertificateValidity(leaf.certificate, clock);
	return { issuer, leaf };
}

/** Verifies that the root key has signed the CRL, and that the CRL is valid now. */
async function verifyCRL(raw: Bytes, { product, root }: Issuer, clock: Clock): Promise<CRL> {
	const crl = await step('revocation', async () => {
		const crl = raw[0] === Tag.Sequence ? parseCRL(raw) : undefined; // only DER is accepted
		const namesRoot = crl !== undefined && commonName(crl.issuer) === `ARK-${product}`;
		if (!namesRoot || !await isSignedBy(root.key, crl.signed, crl.signature)) {
			throw new Fault('wrong_collateral', `the revocation list is not AMD’s for ${product}`);
		}
		return crl;
	});

	// As in Go, a CRL from the future and an expired one fail at different stages.
	const what = 'AMD’s revocation list';
	await step('chain', () => checkValidity(what, crl.from, Infinity, clock));
	await step('revocation', () => checkValidity(what, -Infinity, crl.to, clock));
	return crl;
}

/** Checks that the certificate is for the processor, firmware and chip that the report names. */
function checkLeafMatchesReport({ product, tcb, kind, chip }: Leaf, report: GuestReport): void {
	if (report.cpu && productOf(report.cpu) !== product) throw untrusted(`the certificate is for ${product}, but the report is from ${productOf(report.cpu)}`);
	if (!equal(report.reportedTCB, tcb)) throw untrusted('the certificate does not match the report’s firmware');
	// The host may replace the chip id in the report with zeros. The key still belongs to the chip that the certificate names.
	if (kind === 'VCEK' && !isZero(report.chip) && !equal(report.chip, chip)) throw untrusted('the certificate does not match the report’s chip');
}

/** Verifies a report, and returns its claims. The report is from a guest, or from the paravisor below a VM on Azure. */
export async function verifySNP(
	evidence: SNPEvidence, rawCRL: Bytes, collateralHash: string, rootID: string, amdRoots: AMDRoots, clock: Clock,
): Promise<Claims> {
	const { report } = evidence;
	const { issuer, leaf } = await step('chain', () => verifyChain(evidence, rootID, amdRoots, clock));
	const crl = await verifyCRL(rawCRL, issuer, clock);
	await step('revocation', () => checkNotRevoked(crl, issuer.certificate));
	await step('chain', () => {
		if (report.keyKind !== leaf.kind) throw untrusted(`a ${report.keyKind} signed the report, but the certificate is for a ${leaf.kind}`);
	});
	await step('signature', async () => {
		const isValid = await isSignedWithSHA384By(leaf.certificate.key, report.signed, report.signature);
		if (!isValid) throw new Fault('forged', 'the signature of the SEV-SNP report does not verify');
	});
	await step('chain', () => checkLeafMatchesReport(leaf, report));
	return amdClaims(report, issuer, leaf, crl, collateralHash, clock);
}

async function amdClaims(report: GuestReport, issuer: Issuer, leaf: Leaf, crl: CRL, collateralHash: string, clock: Clock): Promise<Claims> {
	const { product, chip, provider } = leaf;
	const { id, name, simulated } = issuer.root;
	const platformID = toHex(await sha256(concat(utf8('claviger/platform/amd/v1'), chip)));
	const { advisories, date } = findUnfixedBulletins(fixesOf(report, product), clock.now);
	const platformTCB = advisories.length > 0 ? { status: 'OutOfDate' as const, advisories } : { status: 'UpToDate' as const, advisories: [], date };
	return {
		tee: 'snp',
		quote_version: report.version,
		root: { id, name, simulated },
		debug: isDebug(report),
		report_data: toHex(report.reportData),
		snp: snpClaims(report, product, provider),
		platform: { id: platformID, product, chip_id: toHex(chip) } as Claims['platform'],
		tcb: { ...platformTCB, evaluation_number: 0, platform: platformTCB, qe: { status: '', advisories: [] } },
		collateral: {
			earliest_expiry: formatTime(Math.min(crl.to, issuer.certificate.to, leaf.certificate.to)),
			latest_issue: formatTime(Math.max(crl.from, issuer.certificate.from, leaf.certificate.from)),
			...noIntelCollateral,
			hash: collateralHash,
			amd_crl_issue_date: formatTime(crl.from),
			amd_crl_number: crl.number,
		},
	};
}
