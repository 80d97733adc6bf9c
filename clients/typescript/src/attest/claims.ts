// The claims of verified evidence. Their fields have the names that Claviger's commands print with --json.

import { zeroTime } from './der.js';
import type { Product } from './firmware.js';
import type { SNPClaims } from './snp.js';
import type { Status } from './tcbinfo.js';

/** What genuine evidence proves. Bytes are in lower-case hexadecimal, and times have the form 2026-01-31T12:00:00Z. */
export interface Claims {
	/** On Azure, the hardware below the VM is SEV-SNP or TDX. On AWS, nitro is a Nitro Enclave, and nitro-tpm an EC2 instance. */
	tee: 'sgx' | 'tdx' | 'snp' | 'azure-snp' | 'azure-tdx' | 'nitro' | 'nitro-tpm';
	quote_version: number;
	/** The root of trust. If it is simulated, anyone with the simulator can forge any evidence. */
	root: { id: string; name: string; simulated: boolean };
	/** Whether the host can read the enclave’s memory. */
	debug: boolean;
	report_data: string;
	sgx?: SGXClaims;
	/** tdx and snp describe the guest. On Azure, they describe the paravisor below the VM. */
	tdx?: TDXClaims;
	snp?: SNPClaims;
	azure?: AzureClaims;
	nitro?: NitroClaims;
	/** The machine. On SEV-SNP, only id, product and chip_id are present. On AWS, only id and instance_id are. */
	platform: {
		id: string;
		fmspc: string;
		pce_id: string;
		cpu_svn: string;
		pce_svn: number;
		ppid: string;
		ca: 'platform' | 'processor';
		product?: Product;
		chip_id?: string;
		instance_id?: string;
	};
	tcb: {
		status: Status;
		advisories: string[];
		/** The machine has the fixes for the vulnerabilities that were known at this date. */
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
		/** These two fields are present only on SEV-SNP, where the fields for Intel's collateral are empty. */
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

/** The claims of a TD. mrtd measures only the firmware, and rtmr measures the software that runs on it. */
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

/** The claims of the virtual TPM of a confidential VM on Azure. */
export interface AzureClaims {
	/** The PCRs of the SHA-256 bank, by number. */
	pcrs: Record<number, string>;
	/** 64 bytes that the guest chose at some earlier time. */
	user_data?: string;
	/** The VM's settings as the paravisor reports them, such as secure-boot. */
	vm_configuration: Record<string, unknown> | null;
	/** The virtual TPM has no state from the host. */
	stateless_tpm?: true;
	/** The hardware’s report was made for this report data. Without this claim, the report can be of any age. */
	bound_report?: true;
}

/** The claims of a Nitro Enclave, or of an instance with NitroTPM. The same PCR means different things in each, so check the claim tee first. */
export interface NitroClaims {
	module_id: string;
	timestamp: string;
	/** The earliest expiry of a certificate in the chain. The document is refused after this time. */
	not_after: string;
	pcrs: Record<number, string>;
	user_data?: string;
	nonce?: string;
	public_key?: string;
}

/** The TCB status of one component: the platform, the quoting enclave or the TDX module. */
export interface TCBPart { status: string; date?: string; advisories: string[] }

/** The values that the claims about Intel's collateral have for evidence from AMD or AWS. */
export const noIntelCollateral = {
	tcb_info_issue_date: zeroTime,
	qe_identity_issue_date: zeroTime,
	tcb_evaluation: 0,
	qe_evaluation: 0,
	root_crl_issue_date: zeroTime,
	pck_crl_issue_date: zeroTime,
	root_crl_number: '',
	pck_crl_number: '',
};
