// What verified evidence says, with the names that the commands of Claviger print under --json.

import { concat, sha256, toHex, utf8, type Bytes } from '../bytes.js';
import type { List } from './certificate.js';
import { intelRoot, type Chain, type SigningChain } from './chain.js';
import { shown } from './der.js';
import type { QEIdentity, Status, TCBInfo } from './documents.js';
import type { Evaluation, Part } from './evaluate.js';
import type { Product } from './firmware.js';
import type { Quote, Report, TDReport } from './quote.js';
import type { SNPClaims } from './snp.js';

/** What a genuine quote proves. Bytes are in lower-case hexadecimal, times such as 2026-01-31T12:00:00Z. */
export interface Claims {
	/** On Azure, the hardware below the VM is SEV-SNP or TDX. On AWS, nitro is an enclave and nitro-tpm an instance. */
	tee: 'sgx' | 'tdx' | 'snp' | 'azure-snp' | 'azure-tdx' | 'nitro' | 'nitro-tpm';
	quote_version: number;
	/** The root of trust. Whoever simulates one can make any evidence. */
	root: { id: string; name: string; simulated: boolean };
	/** Whether the host can read the enclave’s memory. */
	debug: boolean;
	report_data: string;
	sgx?: SGXClaims;
	tdx?: TDXClaims;
	/** Of a guest; on Azure, of the paravisor below it. So is tdx there. */
	snp?: SNPClaims;
	azure?: AzureClaims;
	nitro?: NitroClaims;
	/** On SEV-SNP it has id, product and chip_id, and nothing else. On AWS it has only id and instance_id. */
	platform: {
		id: string; fmspc: string; pce_id: string; cpu_svn: string; pce_svn: number; ppid: string; ca: 'platform' | 'processor';
		product?: Product; chip_id?: string; instance_id?: string;
	};
	tcb: {
		status: Status;
		advisories: string[];
		/** Vulnerabilities that were known then are fixed. */
		date?: string;
		evaluation_number: number;
		platform: TCBPart;
		qe: TCBPart;
		module?: TCBPart;
	};
	collateral: {
		earliest_expiry: string;
		latest_issue: string;
		tcb_info_issue_date: string;
		qe_identity_issue_date: string;
		tcb_evaluation: number;
		qe_evaluation: number;
		root_crl_issue_date: string;
		pck_crl_issue_date: string;
		root_crl_number: string;
		pck_crl_number: string;
		hash: string;
		/** On SEV-SNP. What concerns Intel is empty there. */
		amd_crl_issue_date?: string;
		amd_crl_number?: string;
	};
}

export interface SGXClaims {
	mrenclave: string;
	mrsigner: string;
	isv_prod_id: number;
	isv_svn: number;
	attributes: string;
	misc_select: number;
	cpu_svn: string;
	config_id: string;
	config_svn: number;
	isv_family_id: string;
	isv_ext_prod_id: string;
}

/** mrtd alone measures firmware: what runs in the TD is in rtmr. */
export interface TDXClaims {
	mrtd: string;
	rtmr: string[];
	mrseam: string;
	mrsignerseam: string;
	seam_attributes: string;
	td_attributes: string;
	xfam: string;
	mrconfigid: string;
	mrowner: string;
	mrownerconfig: string;
	tee_tcb_svn: string;
	tee_tcb_svn_2?: string;
	mrservicetd?: string;
}

/** What the virtual TPM quoted, with the names that the commands of Claviger print under --json. */
export interface AzureClaims {
	/** The registers by number, of SHA-256. */
	pcrs: Record<number, string>;
	/** 64 bytes that the guest chose at some time before. */
	user_data?: string;
	/** What the paravisor says about the VM, such as secure-boot. */
	vm_configuration: Record<string, unknown> | null;
	/** The virtual TPM has no state from the host. */
	stateless_tpm?: true;
	/** The hardware’s report was made for this report data. Otherwise it can be of any age. */
	bound_report?: true;
}

/** Of a Nitro Enclave or of an instance with NitroTPM. A register means different things in each, so look at the claim tee first. */
export interface NitroClaims {
	module_id: string;
	timestamp: string;
	/** The first end of a certificate in the chain. The document is refused after it. */
	not_after: string;
	pcrs: Record<number, string>;
	user_data?: string;
	nonce?: string;
	public_key?: string;
}

export interface TCBPart { status: string; date?: string; advisories: string[] }

/** Collateral that has been verified. */
export interface Verified { info: TCBInfo; identity: QEIdentity; rootList: List; pckList: List; signer: SigningChain; hash: string }

export async function claims({ version, body }: Quote, chain: Chain, set: Verified, tcb: Evaluation, root: string): Promise<Claims> {
	const { machine, authority: ca } = chain, { info, identity, rootList, pckList, signer } = set, simulated = root !== intelRoot;
	const own = body.sgx ? { debug: debug(body.sgx.attributes, 2), sgx: sgxClaims(body.sgx) } : { debug: debug(body.tdx.attributes, 1), tdx: tdxClaims(body.tdx) };
	return {
		tee: body.sgx ? 'sgx' : 'tdx', quote_version: version, root: { id: root, name: simulated ? 'simulated' : 'intel', simulated }, ...own,
		report_data: toHex((body.sgx ?? body.tdx).reportData),
		platform: {
			id: toHex(await sha256(concat(utf8('claviger/platform/v1'), machine.ppid))), fmspc: toHex(machine.fmspc), pce_id: toHex(machine.pceID),
			cpu_svn: toHex(machine.cpuSVN), pce_svn: machine.pceSVN, ppid: toHex(machine.ppid), ca,
		},
		tcb: {
			status: tcb.status, advisories: tcb.advisories, ...date(tcb.date), evaluation_number: info.evaluation,
			platform: part(tcb.platform), qe: part(tcb.qe), ...tcb.module && { module: part(tcb.module) },
		},
		collateral: {
			earliest_expiry: shown(Math.min(info.next, identity.next, rootList.to, pckList.to, ...[signer.leaf, signer.root, chain.leaf, chain.ca, chain.root].map(({ to }) => to))),
			latest_issue: shown(Math.max(info.issued, identity.issued, rootList.from, pckList.from)),
			tcb_info_issue_date: shown(info.issued), qe_identity_issue_date: shown(identity.issued), tcb_evaluation: info.evaluation, qe_evaluation: identity.evaluation,
			root_crl_issue_date: shown(rootList.from), pck_crl_issue_date: shown(pckList.from), root_crl_number: rootList.number, pck_crl_number: pckList.number,
			hash: set.hash,
		},
	};
}

const debug = (attributes: Bytes, bit: number): boolean => ((attributes[0] ?? bit) & bit) !== 0;

const date = (at: number | undefined): { date?: string } => at === undefined ? {} : { date: shown(at) };

const part = (p: Part): TCBPart => ({ status: p.status, ...date(p.date), advisories: p.advisories });

function sgxClaims(r: Report): SGXClaims {
	return {
		mrenclave: toHex(r.enclave), mrsigner: toHex(r.signer), isv_prod_id: r.product, isv_svn: r.svn, attributes: toHex(r.attributes),
		misc_select: r.misc.reduceRight((n, b) => n * 256 + b, 0), cpu_svn: toHex(r.cpuSVN), config_id: toHex(r.configID), config_svn: r.configSVN,
		isv_family_id: toHex(r.familyID), isv_ext_prod_id: toHex(r.extProductID),
	};
}

function tdxClaims(r: TDReport): TDXClaims {
	return {
		mrtd: toHex(r.td), rtmr: r.registers.map(toHex), mrseam: toHex(r.seam), mrsignerseam: toHex(r.seamSigner), seam_attributes: toHex(r.seamAttributes),
		td_attributes: toHex(r.attributes), xfam: toHex(r.xfam), mrconfigid: toHex(r.configID), mrowner: toHex(r.owner), mrownerconfig: toHex(r.ownerConfig),
		tee_tcb_svn: toHex(r.tcbSVN), ...r.tcbSVN2 && { tee_tcb_svn_2: toHex(r.tcbSVN2) }, ...r.serviceTD && { mrservicetd: toHex(r.serviceTD) },
	};
}
