package attest

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"

	"github.com/claviger/claviger/attest/snp"
)

// Claims are written member by member, without reflection. With encoding/json, the output of each nested MarshalJSON
// would be scanned and copied again for every object that encloses it.

// MarshalJSON encodes the claims with snake-case names, bytes as hex and times as RFC 3339. The output is for people and
// for other programs. There is no decoder, because claims must only come from verification.
func (c Claims) MarshalJSON() ([]byte, error) { return marshalObject(c.writeJSON) }

func (c *Claims) writeJSON(o *jsonWriter) {
	o.writeString("tee", string(c.TEE))
	o.writeInt("quote_version", int64(c.QuoteVersion))
	o.writeObject("root", func(o *jsonWriter) {
		id := c.Root.ID()
		o.writeHex("id", id[:])
		o.writeString("name", c.Root.Name)
		o.writeBool("simulated", c.Root.Simulated)
	})
	o.writeBool("debug", c.Debug)
	o.writeHex("report_data", c.ReportData[:])
	if c.SGX != nil {
		o.writeObject("sgx", c.SGX.writeJSON)
	}
	if c.TDX != nil {
		o.writeObject("tdx", c.TDX.writeJSON)
	}
	if c.SNP != nil {
		o.writeMarshaler("snp", c.SNP)
	}
	if c.Azure != nil {
		o.writeMarshaler("azure", c.Azure)
	}
	if c.Nitro != nil {
		o.writeObject("nitro", c.Nitro.writeJSON)
	}
	o.writeObject("platform", c.Platform.writeJSON)
	o.writeObject("tcb", c.TCB.writeJSON)
	o.writeObject("collateral", c.Collateral.writeJSON)
}

// MarshalJSON encodes the claims with bytes as hex.
func (c SGXClaims) MarshalJSON() ([]byte, error) { return marshalObject(c.writeJSON) }

func (c *SGXClaims) writeJSON(o *jsonWriter) {
	o.writeHex("mrenclave", c.MREnclave[:])
	o.writeHex("mrsigner", c.MRSigner[:])
	o.writeInt("isv_prod_id", int64(c.ISVProdID))
	o.writeInt("isv_svn", int64(c.ISVSVN))
	o.writeHex("attributes", c.Attributes[:])
	o.writeInt("misc_select", int64(c.MiscSelect))
	o.writeHex("cpu_svn", c.CPUSVN[:])
	o.writeHex("config_id", c.ConfigID[:])
	o.writeInt("config_svn", int64(c.ConfigSVN))
	o.writeHex("isv_family_id", c.ISVFamilyID[:])
	o.writeHex("isv_ext_prod_id", c.ISVExtProdID[:])
}

// MarshalJSON encodes the claims with bytes as hex.
func (c TDXClaims) MarshalJSON() ([]byte, error) { return marshalObject(c.writeJSON) }

func (c *TDXClaims) writeJSON(o *jsonWriter) {
	o.writeHex("mrtd", c.MRTD[:])
	o.writeArray("rtmr", len(c.RTMR), func(i int) { o.appendHex(c.RTMR[i][:]) })
	o.writeHex("mrseam", c.MRSEAM[:])
	o.writeHex("mrsignerseam", c.MRSignerSEAM[:])
	o.writeHex("seam_attributes", c.SEAMAttributes[:])
	o.writeHex("td_attributes", c.TDAttributes[:])
	o.writeHex("xfam", c.XFAM[:])
	o.writeHex("mrconfigid", c.MRConfigID[:])
	o.writeHex("mrowner", c.MROwner[:])
	o.writeHex("mrownerconfig", c.MROwnerConfig[:])
	o.writeHex("tee_tcb_svn", c.TEETCBSVN[:])
	if c.TEETCBSVN2 != nil {
		o.writeHex("tee_tcb_svn_2", c.TEETCBSVN2[:])
	}
	if c.MRServiceTD != nil {
		o.writeHex("mrservicetd", c.MRServiceTD[:])
	}
}

// MarshalJSON encodes the claims with the field names of snp.Describe.
func (c SNPClaims) MarshalJSON() ([]byte, error) {
	m := snp.Describe(&c.Report, c.Product)
	if c.Provider != "" {
		m["provider"] = c.Provider
	}
	return json.Marshal(m)
}

// MarshalJSON encodes the claims with bytes as hex.
func (c AzureClaims) MarshalJSON() ([]byte, error) {
	pcrs := make(map[int]hexBytes, len(c.PCRs))
	for n, value := range c.PCRs {
		pcrs[n] = value[:]
	}
	return json.Marshal(struct {
		PCRs     map[int]hexBytes           `json:"pcrs"`
		UserData hexBytes                   `json:"user_data,omitempty"`
		VM       map[string]json.RawMessage `json:"vm_configuration"`

		StatelessTPM bool `json:"stateless_tpm,omitempty"`
		BoundReport  bool `json:"bound_report,omitempty"`
	}{pcrs, c.UserData, c.VM, c.StatelessTPM, c.BoundReport})
}

// MarshalJSON encodes the claims with bytes as hex. It omits optional fields that the document does not have.
func (c NitroClaims) MarshalJSON() ([]byte, error) { return marshalObject(c.writeJSON) }

func (c *NitroClaims) writeJSON(o *jsonWriter) {
	o.writeString("module_id", c.ModuleID)
	o.writeTime("timestamp", c.Timestamp)
	o.writeTime("not_after", c.NotAfter)
	o.writeObject("pcrs", func(o *jsonWriter) {
		for _, n := range slices.Sorted(maps.Keys(c.PCRs)) {
			value := c.PCRs[n]
			o.writeHex(strconv.Itoa(n), value[:])
		}
	})
	o.writeOptionalHex("user_data", c.UserData)
	o.writeOptionalHex("nonce", c.Nonce)
	o.writeOptionalHex("public_key", c.PublicKey)
}

// MarshalJSON encodes the platform and its ID, with bytes as hex.
func (p Platform) MarshalJSON() ([]byte, error) { return marshalObject(p.writeJSON) }

func (p *Platform) writeJSON(o *jsonWriter) {
	id := p.ID()
	o.writeHex("id", id[:])
	if p.InstanceID != "" {
		o.writeString("instance_id", p.InstanceID)
		return
	}
	if p.Product != "" {
		o.writeString("product", string(p.Product))
		o.writeHex("chip_id", p.ChipID[:])
		return
	}
	o.writeHex("fmspc", p.FMSPC[:])
	o.writeHex("pce_id", p.PCEID[:])
	o.writeHex("cpu_svn", p.CPUSVN[:])
	o.writeInt("pce_svn", int64(p.PCESVN))
	o.writeHex("ppid", p.PPID[:])
	o.writeString("ca", p.CA)
}

// MarshalJSON encodes the evaluation.
func (c TCBClaims) MarshalJSON() ([]byte, error) { return marshalObject(c.writeJSON) }

func (c *TCBClaims) writeJSON(o *jsonWriter) {
	o.writeString("status", string(c.Status))
	o.writeStrings("advisories", c.Advisories)
	o.writeOptionalTime("date", c.Date)
	o.writeInt("evaluation_number", int64(c.EvaluationNumber))
	o.writeObject("platform", c.Platform.writeJSON)
	o.writeObject("qe", c.QE.writeJSON)
	if c.Module != nil {
		o.writeObject("module", c.Module.writeJSON)
	}
}

// MarshalJSON encodes the evaluation of one part.
func (p TCBPart) MarshalJSON() ([]byte, error) { return marshalObject(p.writeJSON) }

func (p *TCBPart) writeJSON(o *jsonWriter) {
	o.writeString("status", string(p.Status))
	o.writeOptionalTime("date", p.Date)
	o.writeStrings("advisories", p.Advisories)
}

// MarshalJSON encodes the claims about collateral.
func (c CollateralClaims) MarshalJSON() ([]byte, error) { return marshalObject(c.writeJSON) }

func (c *CollateralClaims) writeJSON(o *jsonWriter) {
	o.writeTime("earliest_expiry", c.EarliestExpiry)
	o.writeTime("latest_issue", c.LatestIssue)
	o.writeTime("tcb_info_issue_date", c.TCBInfoIssueDate)
	o.writeTime("qe_identity_issue_date", c.QEIdentityIssueDate)
	o.writeInt("tcb_evaluation", int64(c.TCBEvaluation))
	o.writeInt("qe_evaluation", int64(c.QEEvaluation))
	o.writeTime("root_crl_issue_date", c.RootCRLIssueDate)
	o.writeTime("pck_crl_issue_date", c.PCKCRLIssueDate)
	o.writeString("root_crl_number", c.RootCRLNumber)
	o.writeString("pck_crl_number", c.PCKCRLNumber)
	o.writeHex("hash", c.Hash[:])
	o.writeOptionalTime("amd_crl_issue_date", c.AMDCRLIssueDate)
	if c.AMDCRLNumber != "" {
		o.writeString("amd_crl_number", c.AMDCRLNumber)
	}
}
