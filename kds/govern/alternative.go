package govern

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/policy"
)

// Alternative is one way to satisfy a policy. It names the code in an SGX enclave, a TD or an SEV-SNP guest, and the
// acceptable TCB of the platform. If PCRs is set, the alternative names a VM on Azure, and TDX or SNP describes the
// VM's paravisor. NitroTPM and Nitro name code on AWS, and cannot be combined with any other field.
type Alternative struct {
	// Name tells people which build this is; see CheckBuildName. It is only the proposer's claim, and allows nothing. The entries
	// of one image share a name.
	Name string `json:"name,omitempty" yaml:"name,omitempty"`

	SGX  *SGX  `json:"sgx,omitempty" yaml:"sgx,omitempty,flow"`
	TDX  *TDX  `json:"tdx,omitempty" yaml:"tdx,omitempty,flow"`
	SNP  *SNP  `json:"snp,omitempty" yaml:"snp,omitempty,flow"`
	PCRs *PCRs `json:"pcrs,omitempty" yaml:"pcrs,omitempty,flow"`
	TCB  *TCB  `json:"tcb,omitempty" yaml:"tcb,omitempty,flow"` // nil: the default of an inline constraint, SEC:STALE

	// Further requirements for a VM on Azure.
	StatelessTPM bool `json:"stateless_tpm,omitempty" yaml:"stateless_tpm,omitempty"` // the virtual TPM must have no state from the host
	BoundReport  bool `json:"bound_report,omitempty" yaml:"bound_report,omitempty"`   // the hardware's report must be made for this evidence

	NitroTPM *NitroTPM `json:"nitro_tpm,omitempty" yaml:"nitro_tpm,omitempty,flow"`
	Nitro    *Nitro    `json:"nitro,omitempty" yaml:"nitro,omitempty,flow"`
}

// SGX names one enclave, or a signer's product with a minimum security version.
type SGX struct {
	Enclave string  `json:"enclave,omitempty" yaml:"enclave,omitempty"` // MRENCLAVE
	Signer  string  `json:"signer,omitempty" yaml:"signer,omitempty"`   // MRSIGNER
	Product *uint16 `json:"product,omitempty" yaml:"product,omitempty"` // ISVPRODID
	MinSVN  uint16  `json:"min_svn,omitempty" yaml:"min_svn,omitempty"` // minimum ISVSVN; a later document cannot lower it
}

// TDX names a TD by its measurements. MRTD covers only the firmware. So either RTMR1 and RTMR2 must be set too, or FirmwareOnly.
type TDX struct {
	MRTD         string `json:"mrtd" yaml:"mrtd"`
	RTMR0        string `json:"rtmr0,omitempty" yaml:"rtmr0,omitempty"`
	RTMR1        string `json:"rtmr1,omitempty" yaml:"rtmr1,omitempty"`
	RTMR2        string `json:"rtmr2,omitempty" yaml:"rtmr2,omitempty"`
	RTMR3        string `json:"rtmr3,omitempty" yaml:"rtmr3,omitempty"`
	FirmwareOnly bool   `json:"firmware_only_unsafe,omitempty" yaml:"firmware_only_unsafe,omitempty"`
	SEAMSigner   string `json:"mrsignerseam,omitempty" yaml:"mrsignerseam,omitempty"`
	ConfigID     string `json:"mrconfigid,omitempty" yaml:"mrconfigid,omitempty"`
	Owner        string `json:"mrowner,omitempty" yaml:"mrowner,omitempty"`
	OwnerConfig  string `json:"mrownerconfig,omitempty" yaml:"mrownerconfig,omitempty"`
	ServiceTD    string `json:"mrservicetd,omitempty" yaml:"mrservicetd,omitempty"`
	XFAM         string `json:"xfam,omitempty" yaml:"xfam,omitempty"`
}

// TCB specifies which platforms are acceptable.
type TCB struct {
	Accept        []string `json:"accept,omitempty" yaml:"accept,omitempty,flow"`            // statuses, as Intel spells them; empty: the statuses of SEC:STALE
	Advisories    []string `json:"advisories,omitempty" yaml:"advisories,omitempty,flow"`    // the only advisories that a platform may have; empty: no limit
	MinEvaluation uint64   `json:"min_evaluation,omitempty" yaml:"min_evaluation,omitempty"` // lowest TCB evaluation data number of Intel's collateral
	MaxAge        string   `json:"max_age,omitempty" yaml:"max_age,omitempty"`               // maximum age of the TCB info, such as P14D
}

// tdxField is one measurement field of a TDX alternative.
type tdxField struct {
	name  string // Intel's name, which approvers read
	token string // the token in an inline constraint
	value *string
}

// tokenFields returns all measurement fields with their tokens. An alternative is converted into an inline constraint,
// so that the same code parses and evaluates both policies and constraints.
func (t *TDX) tokenFields() []tdxField {
	return []tdxField{
		{"MRTD", "TD", &t.MRTD},
		{"RTMR0", "RTMR0", &t.RTMR0},
		{"RTMR1", "RTMR1", &t.RTMR1},
		{"RTMR2", "RTMR2", &t.RTMR2},
		{"RTMR3", "RTMR3", &t.RTMR3},
		{"MRSIGNERSEAM", "SEAM", &t.SEAMSigner},
		{"MRCONFIGID", "MRCONFIGID", &t.ConfigID},
		{"MROWNER", "MROWNER", &t.Owner},
		{"MROWNERCONFIG", "MROWNERCONFIG", &t.OwnerConfig},
		{"MRSERVICETD", "SERVICETD", &t.ServiceTD},
		{"XFAM", "XFAM", &t.XFAM},
	}
}

// normalizeHex converts a pasted measurement to lower case, without surrounding white space and without 0x.
func normalizeHex(s string) string {
	return strings.TrimPrefix(strings.ToLower(strings.TrimSpace(s)), "0x")
}

// normalForm returns the alternative in canonical form. It does not change the values that the receiver points to.
func (a Alternative) normalForm() Alternative {
	a.Name = strings.TrimSpace(a.Name)
	if a.SGX != nil {
		x := *a.SGX
		x.Enclave = normalizeHex(x.Enclave)
		x.Signer = normalizeHex(x.Signer)
		a.SGX = &x
	}
	if a.TDX != nil {
		x := *a.TDX
		for _, t := range x.tokenFields() {
			*t.value = normalizeHex(*t.value)
		}
		a.TDX = &x
	}
	if a.SNP != nil {
		x := *a.SNP
		x.Measurement = normalizeHex(x.Measurement)
		x.IDKey = normalizeHex(x.IDKey)
		x.HostData = normalizeHex(x.HostData)
		x.Processors = normalizeNames(x.Processors)
		x.MinTCB = normalizeNames(x.MinTCB)
		a.SNP = &x
	}
	if a.PCRs != nil {
		pcrs := make(PCRs)
		for n, value := range *a.PCRs {
			pcrs[n] = normalizeHex(value)
		}
		a.PCRs = &pcrs
		if len(pcrs) == 0 {
			a.PCRs = nil
		}
	}
	if a.TCB != nil {
		x := *a.TCB
		x.Accept = orNil(x.Accept)
		x.MaxAge = strings.TrimSpace(x.MaxAge)
		x.Advisories = orNil(slices.Clone(x.Advisories))
		for i, s := range x.Advisories {
			x.Advisories[i] = strings.TrimSpace(s)
		}
		a.TCB = &x
		if reflect.ValueOf(x).IsZero() {
			a.TCB = nil
		}
	}
	a.normalizeAWS()
	return a
}

// equal ignores the names.
func (a *Alternative) equal(b *Alternative) bool { return reflect.DeepEqual(a.Unnamed(), b.Unnamed()) }

// check returns the first fault of an alternative. An alternative that is not in canonical form is invalid.
func (a *Alternative) check() error {
	kindIsSet := []bool{a.SGX != nil, a.TDX != nil, a.SNP != nil, a.NitroTPM != nil, a.Nitro != nil}
	kinds := 0
	for _, isSet := range kindIsSet {
		if isSet {
			kinds++
		}
	}
	switch {
	case kinds == 0:
		return fmt.Errorf("name the code, with sgx, tdx, snp, nitro_tpm or nitro")
	case kinds > 1:
		return fmt.Errorf("these are two alternatives: write each of sgx, tdx, snp, nitro_tpm and nitro as a separate list item")
	}

	if err := a.checkName(); err != nil {
		return fmt.Errorf("name: %w", err)
	}
	if err := a.checkAWS(); err != nil {
		return err
	}
	if x := a.SGX; x != nil {
		switch {
		case x.Enclave != "" && (x.Signer != "" || x.Product != nil || x.MinSVN != 0):
			return fmt.Errorf("sgx: enclave names one build; signer, product and min_svn cannot be combined with it")
		case x.Signer != "" && x.Product == nil:
			return fmt.Errorf("sgx: a signer signs many products: add product")
		case x.Enclave == "" && x.Signer == "":
			return fmt.Errorf("sgx: name an enclave, or a signer and its product")
		}
	}
	if a.TCB != nil {
		if err := a.TCB.check(); err != nil {
			return fmt.Errorf("tcb: %w", err)
		}
	}

	c, err := a.toConstraint()
	if err != nil {
		return err
	}
	if n := a.normalForm(); !a.equal(&n) {
		return fmt.Errorf("write values without white space, and hexadecimal in lower case, as in %s", c)
	}
	return nil
}

func (t *TCB) check() error {
	for i, s := range t.Accept {
		if !slices.Contains(policy.Acceptable(), attest.Status(s)) {
			return fmt.Errorf("accept: %.60q is not an acceptable status; use %s", s, joinStatuses(policy.Acceptable()))
		}
		if slices.Contains(t.Accept[:i], s) {
			return fmt.Errorf("accept: %s appears twice", s)
		}
	}
	return nil
}

func joinStatuses(list []attest.Status) string {
	names := make([]string, len(list))
	for i, s := range list {
		names[i] = string(s)
	}
	return strings.Join(names, ", ")
}

// toConstraint returns the equivalent inline constraint. It leaves out TCB.Accept, which a constraint cannot express.
func (a *Alternative) toConstraint() (policy.Constraint, error) {
	tokens := a.awsTokens()
	if x := a.SGX; x != nil {
		if x.Enclave != "" {
			tokens = append(tokens, "C:"+x.Enclave)
		}
		if x.Signer != "" {
			tokens = append(tokens, "S:"+x.Signer)
		}
		if x.Product != nil {
			tokens = append(tokens, fmt.Sprintf("PROD:%d", *x.Product))
		}
		if x.MinSVN > 0 {
			// REVOKE names the highest security version that is refused, which is one below the minimum.
			tokens = append(tokens, fmt.Sprintf("REVOKE:%d", x.MinSVN-1))
		}
	}
	if x := a.TDX; x != nil {
		for _, t := range x.tokenFields() {
			if *t.value != "" {
				tokens = append(tokens, t.token+":"+*t.value)
			}
		}
		if x.FirmwareOnly {
			tokens = append(tokens, "FIRMWARE_ONLY_UNSAFE")
		}
	}
	if a.SNP != nil {
		tokens = append(tokens, a.SNP.constraintTokens()...)
	}
	if a.PCRs != nil {
		tokens = append(tokens, a.PCRs.constraintTokens()...)
	}
	if a.StatelessTPM {
		tokens = append(tokens, "STATELESS_TPM")
	}
	if a.BoundReport {
		tokens = append(tokens, "BOUND_REPORT")
	}
	if t := a.TCB; t != nil {
		if t.MaxAge != "" {
			tokens = append(tokens, "EXPIRE:"+t.MaxAge)
		}
		if t.MinEvaluation > 0 {
			tokens = append(tokens, fmt.Sprintf("EVALUATION:%d", t.MinEvaluation))
		}
		for _, s := range t.Advisories {
			tokens = append(tokens, "ADVISORY:"+s)
		}
	}
	// White space separates tokens, so a value with white space could inject tokens. Injected tokens could allow code that no
	// field of the document names.
	for _, token := range tokens {
		if strings.ContainsFunc(token, unicode.IsSpace) {
			return policy.Constraint{}, fmt.Errorf("%.80q: a value must not contain white space", token)
		}
	}
	return policy.ParseConstraint(strings.Join(tokens, " "))
}
