package ear

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/tdattributes"
)

// A result has a single submodule, which is labelled with the kind of evidence. Evidence that was not verified gets
// LabelUnverified, because its claim to be of some kind cannot be trusted.
const (
	LabelSGX        = string(attest.SGX)
	LabelTDX        = string(attest.TDX)
	LabelSNP        = string(attest.SNP)
	LabelAzureSNP   = string(attest.AzureSNP)
	LabelAzureTDX   = string(attest.AzureTDX)
	LabelNitro      = string(attest.Nitro)
	LabelNitroTPM   = string(attest.NitroTPM)
	LabelUnverified = "evidence"
)

// Failure is one clause of a policy that the evidence did not meet. The JSON names are those of the service's API.
type Failure struct {
	Alternative string    `json:"alternative,omitempty"`
	Clause      string    `json:"clause"`
	Want        string    `json:"want"`
	Got         string    `json:"got"`
	Advisories  []string  `json:"advisories,omitempty"`
	TCBDate     time.Time `json:"tcb_date,omitzero"`
	Hint        string    `json:"hint"`
	// Entry and Reason are not part of a token, so they are zero in a verified one.
	Entry  int    `json:"-"`
	Reason string `json:"-"`
}

// Policy is the outcome of checking genuine evidence against an appraisal policy. The zero Policy means that no policy was
// applied. Without a policy, an appraisal can warn or contraindicate, but not affirm.
type Policy struct {
	ID       string // collision-resistant name of the policy; empty if there was none
	Accepted bool   // the policy accepts the evidence
	// Executables is the outcome of comparing the code with the policy's reference values: ApprovedAtBoot, Unrecognized,
	// Contraindicating or NoClaim.
	Executables Value
	Failures    []Failure // why the evidence was not accepted
}

// Refusal says why evidence was refused. Appraisal.Refused copies its fields into the result's Verdict.
type Refusal struct {
	Code   string // one word
	Stage  string // one of attest's stages, or "binding"; empty if a policy refused
	Detail string // a sentence
}

// Appraisal is the result for one piece of evidence, before it is signed or after it was verified.
type Appraisal struct {
	Label         string // the label of the kind of evidence, or LabelUnverified
	Status        Status
	Vector        Vector
	PolicyIDs     []string        // the policies that were applied, in order; empty if there was none
	EvidenceNonce []byte          // the report data that the request required and the evidence carries; nil if none was required
	Claims        json.RawMessage // JSON form of attest.Claims without the PPID; nil unless the evidence is genuine
	Verdict       Verdict
}

// Verdict is the value of the claim ClaimVerdict. It gives the service's own answer, in addition to AR4SI's numeric claims.
type Verdict struct {
	// OK says that the evidence is genuine, carries the required report data, and is accepted by the policy, if any.
	// Only nodes of 0.14.0 and earlier set it together with the status Contraindicated.
	OK         bool      `json:"ok"`
	Code       string    `json:"code,omitempty"`
	Stage      string    `json:"stage,omitempty"`
	Error      string    `json:"error,omitempty"`
	Constraint string    `json:"constraint,omitempty"` // canonical text of the policy
	Failures   []Failure `json:"failures,omitempty"`
	Epoch      uint64    `json:"epoch,omitempty"` // the epoch of the cluster that issued the result
}

// Appraise maps the claims of genuine evidence and the outcome of a policy to a result. The claims must come from
// attest.Verified. It returns ErrInput for claims that are incomplete for their kind of evidence.
func Appraise(c attest.Claims, p Policy) (Appraisal, error) {
	if !isComplete(c) {
		return Appraisal{}, fmt.Errorf("%w: claims of TEE %q", ErrInput, c.TEE)
	}
	switch p.Executables {
	case NoClaim, ApprovedAtBoot, Unrecognized, Contraindicating: // the valid values
	default:
		return Appraisal{}, fmt.Errorf("%w: executables of %d", ErrInput, p.Executables)
	}
	if p.ID == "" && (p.Accepted || p.Executables != NoClaim || len(p.Failures) > 0) {
		return Appraisal{}, fmt.Errorf("%w: a policy without a name", ErrInput)
	}

	raw, err := marshalRedacted(c)
	if err != nil {
		return Appraisal{}, err
	}
	a := Appraisal{Label: string(c.TEE), Vector: vectorOf(c, p), Claims: raw}
	if p.ID != "" {
		a.PolicyIDs = []string{p.ID}
	}
	a.Status = statusOf(a.Vector.Worst(), p)
	a.Verdict = Verdict{OK: a.Status != Contraindicated, Failures: p.Failures}
	return a, nil
}

// isComplete reports whether the claims have all the parts that their kind of evidence provides.
func isComplete(c attest.Claims) bool {
	switch c.TEE {
	case attest.SGX:
		return c.SGX != nil
	case attest.TDX:
		return c.TDX != nil
	case attest.SNP:
		return c.SNP != nil
	case attest.AzureSNP:
		return c.SNP != nil && c.Azure != nil
	case attest.AzureTDX:
		return c.TDX != nil && c.Azure != nil
	case attest.Nitro, attest.NitroTPM:
		return c.Nitro != nil
	}
	return false
}

// statusOf returns the overall status, given the worst tier of the vector. If a policy refuses the evidence, the status is
// Contraindicated, whatever the vector says. An affirming vector gives Affirming only if a policy accepts the evidence.
func statusOf(worst Status, p Policy) Status {
	switch {
	case p.ID != "" && !p.Accepted:
		return Contraindicated
	case worst == Affirming && !p.Accepted: // no policy was applied
		return None
	}
	return worst
}

// Reject returns the appraisal for evidence that is not genuine, or that could not be evaluated, given the stage at which
// verification failed.
func Reject(stage attest.Stage) Appraisal {
	a := Appraisal{Label: LabelUnverified}
	switch stage {
	case attest.StageParse:
		a.Vector = uniformVector(UnknownElements)
	case attest.StageCollateral:
		// The vector makes no claim. The collateral is unusable, which says nothing against the evidence.
	case attest.StageTCB:
		a.Vector.Hardware = HardwareUnknown
	default: // chain, revocation, qe and signature; an unknown stage also gets this, the strictest result
		a.Vector = uniformVector(CryptoFailed)
	}
	a.Status = a.Vector.Worst()
	return a
}

// uniformVector returns a vector in which all four claims that this verifier makes have the value v.
func uniformVector(v Value) Vector {
	return Vector{Configuration: v, Executables: v, Hardware: v, RuntimeOpaque: v}
}

// Refused returns a copy of the appraisal with a refusal that the vector does not show. For genuine evidence, the status
// becomes Contraindicated.
func (a Appraisal) Refused(r Refusal) Appraisal {
	a.Verdict.OK = false
	a.Verdict.Code = r.Code
	a.Verdict.Stage = r.Stage
	a.Verdict.Error = r.Detail
	if a.Label != LabelUnverified {
		a.Status = Contraindicated
	}
	return a
}

// tcbValues maps a TCB status to two claims: first hardware, then configuration. DESIGN.md explains the table.
var tcbValues = map[attest.Status][2]Value{
	attest.StatusUpToDate:                             {Genuine, NoKnownVulnerabilities},
	attest.StatusSWHardeningNeeded:                    {KnownVulnerabilities, NoKnownVulnerabilities},
	attest.StatusConfigurationNeeded:                  {Genuine, KnownVulnerabilities},
	attest.StatusConfigurationAndSWHardeningNeeded:    {KnownVulnerabilities, KnownVulnerabilities},
	attest.StatusOutOfDate:                            {KnownVulnerabilities, NoClaim},
	attest.StatusOutOfDateConfigurationNeeded:         {KnownVulnerabilities, KnownVulnerabilities},
	attest.StatusTDRelaunchAdvised:                    {KnownVulnerabilities, NoClaim},
	attest.StatusTDRelaunchAdvisedConfigurationNeeded: {KnownVulnerabilities, KnownVulnerabilities},
	attest.StatusRevoked:                              {HardwareRefused, NoClaim},
	attest.StatusNotSupported:                         {HardwareUnknown, NoClaim},
}

// vectorOf returns the trustworthiness vector for genuine evidence.
func vectorOf(c attest.Claims, p Policy) Vector {
	v := Vector{Hardware: HardwareUnknown, Executables: p.Executables, RuntimeOpaque: Opaque}
	if values, known := tcbValues[c.TCB.Status]; known {
		v.Hardware = values[0]
		v.Configuration = values[1]
	}
	if c.TCB.Status == attest.StatusUpToDate && len(c.TCB.Advisories) > 0 {
		// Intel's advisories name what a level is vulnerable to, whatever its status.
		v.Hardware = KnownVulnerabilities
		v.Configuration = NoClaim
	}
	if c.TDX != nil {
		v.Configuration = worseOf(v.Configuration, appraiseTDAttributes(c.TDX, p))
	}
	if c.SNP != nil && c.SNP.Policy&snp.PolicyMigration != 0 {
		v.Configuration = worseOf(v.Configuration, ElementsUnavailable) // the migration agent cannot be appraised
	}
	if c.Nitro != nil {
		v.RuntimeOpaque = IsolatedByAWS
	}
	if isDebuggable(c) {
		v.Configuration = Unsupportable
		v.RuntimeOpaque = Visible
	}
	if c.Root.Simulated {
		// Simulated evidence must not pass for real evidence, so it gets none of the standard affirming values.
		for _, value := range v.namedFields() {
			if value.Tier() == Affirming {
				*value = UnderSimulatedRoot
			}
		}
	}
	return v
}

// sgxDebug is the DEBUG bit of SGX ATTRIBUTES.FLAGS.
const sgxDebug = 1 << 1

// appraiseTDAttributes returns the configuration claim that a TD's attributes lead to. A migratable TD depends on a
// service TD that cannot be appraised here. That service TD counts as known if a policy accepts the evidence, because
// package policy accepts a migratable TD only when the constraint names its service TD.
func appraiseTDAttributes(e *attest.TDXClaims, p Policy) Value {
	bits := binary.LittleEndian.Uint64(e.TDAttributes[:])
	hasUnknownBits := bits&^tdattributes.Supported != 0
	hasUnknownServiceTD := bits&tdattributes.Migratable != 0 && !p.Accepted
	switch {
	case bits&tdattributes.SeptVEDisable == 0:
		return KnownVulnerabilities
	case hasUnknownBits || hasUnknownServiceTD:
		return ElementsUnavailable
	}
	return NoClaim
}

// isDebuggable reports whether any field of the claims indicates debug mode.
func isDebuggable(c attest.Claims) bool {
	sgxBitSet := c.SGX != nil && c.SGX.Attributes[0]&sgxDebug != 0
	tdBitSet := c.TDX != nil && binary.LittleEndian.Uint64(c.TDX.TDAttributes[:])&tdattributes.Debug != 0
	return c.Debug || sgxBitSet || tdBitSet
}

// worseOf returns the value with the worse tier, or a if the tiers are equal.
func worseOf(a, b Value) Value {
	if b.Tier() > a.Tier() {
		return b
	}
	return a
}

// marshalRedacted returns the JSON form of the claims without the PPID, the chip id, and the ids of AWS and Azure. These
// would identify the machine, for its whole life, to anyone who sees the result. The field platform.id is enough to
// recognise a known machine.
func marshalRedacted(c attest.Claims) (json.RawMessage, error) {
	raw, err := json.Marshal(withoutAzureVMID(c))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInput, err)
	}
	var claims map[string]json.RawMessage
	if err := json.Unmarshal(raw, &claims); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInput, err)
	}
	for _, name := range []string{"platform", LabelSNP, LabelNitro} {
		if claims[name] == nil {
			continue
		}
		var part map[string]json.RawMessage
		if err := json.Unmarshal(claims[name], &part); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrInput, err)
		}
		for _, id := range []string{"ppid", "chip_id", "instance_id", "module_id"} {
			delete(part, id)
		}
		claims[name], err = json.Marshal(part)
		if err != nil {
			return nil, err
		}
	}
	return json.Marshal(claims)
}

// withoutAzureVMID returns the claims without the unique id of a VM on Azure, which identifies the VM for its whole life.
func withoutAzureVMID(c attest.Claims) attest.Claims {
	if c.Azure != nil {
		azure := *c.Azure
		azure.VM = maps.Clone(azure.VM)
		delete(azure.VM, "vmUniqueId")
		c.Azure = &azure
	}
	return c
}

// checkConsistency checks that the parts of an appraisal agree. Issue calls it before it signs, and Verify before it
// returns a result.
func (a *Appraisal) checkConsistency() error {
	genuineLabels := []string{LabelSGX, LabelTDX, LabelSNP, LabelAzureSNP, LabelAzureTDX, LabelNitro, LabelNitroTPM}
	genuine := slices.Contains(genuineLabels, a.Label)
	worst := a.Vector.Worst()
	acceptedByPolicy := a.Verdict.OK && len(a.PolicyIDs) > 0 && len(a.Verdict.Failures) == 0
	mayAffirm := genuine && worst == Affirming && acceptedByPolicy

	switch {
	case !genuine && a.Label != LabelUnverified:
		return fmt.Errorf("%w: submodule %.40q", ErrMalformed, a.Label)
	case genuine != (a.Claims != nil): // claims must be present exactly if the evidence is genuine
		return fmt.Errorf("%w: claims and submodule %s", ErrInconsistent, a.Label)
	case !statusFitsVector(a.Status, worst):
		return fmt.Errorf("%w: status %s does not match a vector of tier %s", ErrInconsistent, a.Status, worst)
	case a.Status == Affirming && !mayAffirm:
		return fmt.Errorf("%w: affirming without a policy that accepts genuine evidence", ErrInconsistent)
	case genuine && !a.Verdict.OK && a.Status != Contraindicated:
		return fmt.Errorf("%w: refused with status %s", ErrInconsistent, a.Status)
	case !genuine && a.Verdict.OK:
		return fmt.Errorf("%w: evidence that is not genuine was accepted", ErrInconsistent)
	case len(a.PolicyIDs) > maxPolicies || slices.Contains(a.PolicyIDs, ""):
		return fmt.Errorf("%w: %d policies, or one without a name", ErrMalformed, len(a.PolicyIDs))
	case a.EvidenceNonce != nil && !validNonceLength(a.EvidenceNonce):
		return fmt.Errorf("%w: nonce of the evidence of %d bytes", ErrMalformed, len(a.EvidenceNonce))
	}
	return nil
}

// statusFitsVector reports whether status is a defined tier that is no better than worst, the worst tier of the vector.
// The status None fits a vector that neither warns nor contraindicates.
func statusFitsVector(status, worst Status) bool {
	if statusNames[status] == "" {
		return false
	}
	if status == None {
		return worst <= Affirming // the tiers are ordered None, Affirming, Warning, Contraindicated
	}
	return status >= worst
}
