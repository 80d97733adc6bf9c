// Evidence of SEV-SNP machines: the report, the certificate of the key that signed it (VCEK or VLEK), and that of its issuer (ASK or ASVK).

import { concat, equal, fromBase64, fromHex, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import type { AMDRoots } from './amdroots.js';
import { checkTimes, commonName, importP256, oid, p256, parseCertificate, parseList, verifies, type Certificate, type Clock, type List } from './certificate.js';
import { checkRevoked, intelRoot } from './chain.js';
import { type Claims } from './claims.js';
import { Der, never, shown, tag } from './der.js';
import { Fault, step } from './errors.js';
import { firmware, lacks, productOf, type Fixes, type Product } from './firmware.js';
import { isDebug, snpClaims, type GuestReport } from './snp.js';

/** A report with the certificates of the key that signed it, in DER. */
export interface Guest { report: GuestReport; leaf: Bytes; issuer: Bytes }

const maxCertificate = 8 << 10;

/** The root of a product, and where it comes from. */
interface Root { key: CryptoKey; id: string; name: string; simulated: boolean }

/** A verified certificate that vouches for signing keys of one kind. */
interface Issuer { certificate: Certificate; product: Product; kind: string; root: Root }

/** What a signing key's certificate says of its machine. */
interface Machine { certificate: Certificate; kind: string; product: Product; tcb: Bytes; chip: Bytes; provider: string | undefined }

const untrusted = (what: string) => new Fault('untrusted', what, 'ask the operator to send AMD’s certificates for this machine unchanged');

const read = (der: Bytes, importInfo: (keyInfo: Bytes) => Promise<CryptoKey | undefined>): Promise<Certificate> => {
	if (der.length > maxCertificate) throw new Fault('malformed', `a certificate has ${der.length} bytes; the limit is ${maxCertificate}`);
	return parseCertificate(der, importInfo);
};

const importSPKI = (keyInfo: Bytes, algorithm: RsaHashedImportParams | EcKeyImportParams): Promise<CryptoKey | undefined> =>
	crypto.subtle.importKey('spki', keyInfo, algorithm, false, ['verify']).catch(() => undefined);

const importP384 = (keyInfo: Bytes) => importSPKI(keyInfo, { name: 'ECDSA', namedCurve: 'P-384' });

/** AMD's issuers have RSA keys. Those of simulators are on P-256. */
const importIssuer = async (keyInfo: Bytes) => await importP256(keyInfo) ?? importSPKI(keyInfo, { name: 'RSA-PSS', hash: 'SHA-384' });

/** Finds the trusted key of a product. Only the hash of a simulator's is known: its certificates name their issuer by the whole key. */
async function rootOf(product: Product, trusted: string, amd: AMDRoots, { extensions }: Certificate): Promise<Root> {
	const simulated = trusted !== intelRoot, modulus = amd[product], authority = extensions.get(oid.authority);
	let keyInfo: Bytes | undefined;
	if (!simulated && modulus !== undefined) keyInfo = concat(fromHex('30820222300d06092a864886f70d01010105000382020f003082020a0282020100', 33, 'a key'), fromBase64(modulus), Uint8Array.of(2, 3, 1, 0, 1));
	if (simulated && authority !== undefined) keyInfo = concat(fromHex(p256, 26, 'a key'), new Der(authority).only(tag.sequence).read(0x80).body);
	const key = keyInfo && await importIssuer(keyInfo), id = keyInfo ? toHex(await sha256(keyInfo)) : '';
	if (key === undefined || simulated && id !== trusted) throw new Fault('untrusted', `the evidence is not under the trusted root ${simulated ? trusted : 'of AMD'}`);
	return { key, id, name: simulated ? 'simulated' : `amd-${product}`, simulated };
}

/** Its names say what an issuer is for, and the signature of the root makes them true. */
async function openIssuer(der: Bytes, trusted: string, amd: AMDRoots): Promise<Issuer> {
	const certificate = await read(der, importIssuer), { name, issuer, extensions, signed, signature } = certificate, by = commonName(new Der(issuer).only(tag.sequence));
	const product = (['Milan', 'Genoa', 'Turin'] as const).find((p) => by === `ARK-${p}`), kind = name === `SEV-${product}` ? 'VCEK' : name === `SEV-VLEK-${product}` ? 'VLEK' : undefined;
	const constraints = extensions.get(oid.constraints), authority = constraints !== undefined && new Der(constraints).only(tag.sequence);
	if (product === undefined || kind === undefined || !authority || authority.next !== tag.bool || authority.read(tag.bool).body[0] !== 255) {
		throw untrusted(`the certificate “${name}”, issued by “${by}”, is not an AMD intermediate CA`);
	}
	const root = await rootOf(product, trusted, amd, certificate);
	if (!await verifies(root.key, signed, signature)) throw untrusted(`the root key of ${product} did not sign the certificate “${name}”`);
	return { certificate, product, kind, root };
}

/** AMD's extensions, and their place in the firmware's bytes: before Turin, and since. */
const amdExtensions = '2b060104019c7801', versions: Record<string, [number, number]> = { '0301': [0, 1], '0302': [1, 2], '0303': [6, 3], '0308': [7, 7], '0309': [-1, 0] };

async function openLeaf(der: Bytes): Promise<Machine> {
	const certificate = await read(der, importP384), field = (id: string) => certificate.extensions.get(amdExtensions + id);
	const one = <T>(id: string, value: (from: Der) => T): T => {
		const raw = field(id), from = new Der(raw ?? new Uint8Array());
		if (raw === undefined) throw untrusted(`the machine certificate has no AMD extension ${id}`);
		const v = value(from);
		from.end();
		return v;
	};
	const text = (from: Der) => new TextDecoder().decode(from.read([12, 19].includes(from.next) ? from.next : 22).body), name = one('02', text).split('-')[0];
	const product = (['Milan', 'Genoa', 'Turin'] as const).find((p) => p === name), turin = product === 'Turin', tcb = new Uint8Array(8);
	if (product === undefined || one('01', (from) => from.number()) !== (turin ? 1 : 0)) throw untrusted('the machine certificate is not for Milan, Genoa or Turin');
	for (const [id, places] of Object.entries(versions)) {
		const at = places[turin ? 1 : 0] ?? -1;
		if (at < 0) continue;
		const version = one(id, (from) => from.number());
		if (version > 255) throw untrusted('the machine certificate has an invalid version');
		tcb[at] = version;
	}
	const chip = field('04') ?? new Uint8Array(), provider = field('05') && one('05', text), isChip = chip.length === (turin ? 8 : 64) && !provider;
	if (!isChip && (chip.length > 0 || !provider)) throw untrusted('the machine certificate has no chip or cloud provider');
	return { certificate, kind: isChip ? 'VCEK' : 'VLEK', product, tcb, chip: concat(chip, new Uint8Array(64 - chip.length)), provider };
}

/** Verifies that the root's key signed a list, and that it is in force. */
async function openList(raw: Bytes, { product, root }: Issuer, clock: Clock): Promise<List> {
	const what = 'AMD’s revocation list', list = await step('revocation', async () => {
		const list = raw[0] === tag.sequence ? parseList(raw) : undefined;
		if (list === undefined || commonName(new Der(list.issuer).only(tag.sequence)) !== `ARK-${product}` || !await verifies(root.key, list.signed, list.signature)) {
			throw new Fault('wrong_collateral', `the revocation list is not AMD’s for ${product}`);
		}
		return list;
	});
	await step('chain', () => checkTimes(what, list.from, Infinity, clock));
	await step('revocation', () => checkTimes(what, -Infinity, list.to, clock));
	return list;
}

/** Verifies a report, and says what it proves. It may be that of a guest, or of the paravisor below a VM on Azure. */
export async function verifyGuest({ report, leaf: leafRaw, issuer: issuerRaw }: Guest, crl: Bytes, hash: string, trusted: string, amd: AMDRoots, clock: Clock): Promise<Claims> {
	const { issuer, leaf } = await step('chain', async () => {
		const issuer = await openIssuer(issuerRaw, trusted, amd), leaf = await openLeaf(leafRaw);
		if (!await verifies(issuer.certificate.key, leaf.certificate.signed, leaf.certificate.signature)) throw untrusted(`“${issuer.certificate.name}” did not sign the machine certificate`);
		if (leaf.kind !== issuer.kind || leaf.product !== issuer.product) throw untrusted(`“${issuer.certificate.name}” may not issue a ${leaf.kind} for ${leaf.product}`);
		for (const { name, from, to } of [issuer.certificate, leaf.certificate]) checkTimes(`the certificate “${name}”`, from, to, clock);
		return { issuer, leaf };
	});
	const list = await openList(crl, issuer, clock), { product, chip, provider } = leaf;
	await step('revocation', () => checkRevoked(list, issuer.certificate));
	await step('chain', () => {
		if (report.key !== leaf.kind) throw untrusted(`a ${report.key} signed the report, but the certificate is for a ${leaf.kind}`);
	});
	await step('signature', async () => {
		if (!await crypto.subtle.verify({ name: 'ECDSA', hash: 'SHA-384' }, leaf.certificate.key, report.signature, report.signed)) throw new Fault('forged', 'the signature of the SEV-SNP report does not verify');
	});
	await step('chain', () => {
		if (report.cpu && productOf(report.cpu) !== product) throw untrusted(`the certificate is for ${product}, but the report is from ${productOf(report.cpu)}`);
		if (!equal(report.reportedTCB, leaf.tcb)) throw untrusted('the certificate does not match the report’s firmware');
		// The host may mask the chip's id. The key is the chip's anyway.
		if (leaf.kind === 'VCEK' && report.chip.some((b) => b !== 0) && !equal(report.chip, chip)) throw untrusted('the certificate does not match the report’s chip');
	});
	return amdClaims(report, { ...issuer, chip, provider }, list, [issuer.certificate, leaf.certificate], hash, clock);
}

async function amdClaims(report: GuestReport, { product, root, chip, provider }: Issuer & Pick<Machine, 'chip' | 'provider'>, list: List, chain: Certificate[], hash: string, clock: Clock): Promise<Claims> {
	const { id, name, simulated } = root, { names, newest } = lacks(fixesOf(report, product), clock.now);
	const part = names.length > 0 ? { status: 'OutOfDate' as const, advisories: names } : { status: 'UpToDate' as const, advisories: [], date: newest };
	return {
		tee: 'snp', quote_version: report.version, root: { id, name, simulated }, debug: isDebug(report), report_data: toHex(report.reportData),
		snp: snpClaims(report, product, provider),
		platform: { id: toHex(await sha256(concat(utf8('claviger/platform/amd/v1'), chip))), product, chip_id: toHex(chip) } as Claims['platform'],
		tcb: { ...part, evaluation_number: 0, platform: part, qe: { status: '', advisories: [] } },
		collateral: {
			earliest_expiry: shown(Math.min(list.to, ...chain.map(({ to }) => to))), latest_issue: shown(Math.max(list.from, ...chain.map(({ from }) => from))),
			tcb_info_issue_date: never, qe_identity_issue_date: never, tcb_evaluation: 0, qe_evaluation: 0, root_crl_issue_date: never, pck_crl_issue_date: never,
			root_crl_number: '', pck_crl_number: '', hash, amd_crl_issue_date: shown(list.from), amd_crl_number: list.number,
		},
	};
}

/**
 * Three versions count: the reported one, to which the key belongs; the committed one, to which the host can go back; and the one that has launched
 * the guest and measured it.
 */
function fixesOf({ raw, cpu }: GuestReport, product: Product): Fixes {
	const v = new DataView(raw.buffer, raw.byteOffset, raw.length);
	return {
		product, cpu, versions: [0x180, 0x1e0, 0x1f0].map((at) => firmware(raw.subarray(at, at + 8), product)),
		mitigated: v.getBigUint64(0x1f8, true) & v.getBigUint64(0x200, true), // zeros before version 5
		aliasChecked: (v.getUint8(0x40) & 1 << 5) !== 0,
	};
}
