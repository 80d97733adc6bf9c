package policy

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
)

// Check decides whether verified evidence satisfies the constraint at the
// instant now, which must not be zero. It returns nil or a *Denied that names
// every failed clause of every alternative. One of the C, S and TD
// alternatives must hold, and all the rest that concerns the evidence's TEE.
func (c Constraint) Check(v *attest.Verified, now time.Time) error {
	return c.check(v.Claims(), now, false)
}

// CheckNode is Check for a node of a cluster, which holds root secrets: a TD
// that can migrate is denied even if its service TD is named, because the
// roots would follow it. So is a machine of AMD's that only its cloud provider's
// key vouches for: any other one could take its place in the cluster. A Nitro Enclave is never a node.
func (c Constraint) CheckNode(v *attest.Verified, now time.Time) error {
	return c.check(v.Claims(), now, true)
}

// checker collects failures over one set of claims.
type checker struct {
	*clauses
	claims   attest.Claims
	now      time.Time
	node     bool
	failures []Failure
}

func (c Constraint) check(claims attest.Claims, now time.Time, node bool) error {
	parsed, perr := read(c.canonical)
	if perr != nil { // the zero Constraint: nothing else gets here
		return &Denied{[]Failure{{Clause: "constraint", Want: "a constraint", Got: "none", Hint: perr.Hint}}}
	}
	if parsed.governed != nil {
		return &Denied{[]Failure{{Clause: governedToken, Want: "a constraint that names code", Got: c.canonical,
			Hint: "only the cluster can evaluate a policy: ask it for a key or a verdict"}}}
	}
	k := &checker{clauses: parsed.clauses, claims: claims, now: now, node: node}
	if now.IsZero() {
		k.fail("now", "the current time", "none", "the caller must supply a clock")
	}
	if k.aws != nil || claims.TEE.OnAWS() {
		k.checkAWSEvidence()
	} else {
		k.machine()
		k.security()
		k.age()
		k.collateral()
	}
	if len(k.failures) > 0 {
		return &Denied{k.failures}
	}
	return nil
}

// machine checks what depends on the kind of machine. A constraint with PCRs is for VMs on Azure, one without is not for them.
func (k *checker) machine() {
	c := &k.claims
	azure := c.TEE == attest.AzureSNP || c.TEE == attest.AzureTDX
	switch {
	case c.TEE == attest.SGX && c.SGX != nil:
		k.sgx(c.SGX)
		return
	case (c.TEE == attest.TDX || c.TEE == attest.AzureTDX) && c.TDX != nil:
		k.tdx(c.TDX)
	case (c.TEE == attest.SNP || c.TEE == attest.AzureSNP) && c.SNP != nil:
		k.snp(c.SNP)
	default:
		k.fail("TEE", "evidence of SGX, TDX, SEV-SNP or AWS Nitro", fmt.Sprintf("%q", c.TEE), "verify the evidence first")
		return
	}
	switch {
	case azure != k.azure():
		k.fail("PCR4", "PCRs in the constraint for VMs on Azure, and for no other machines", string(c.TEE)+" evidence",
			"name the PCRs of the virtual TPM for Azure VMs, and only for them: nothing else measures their kernel and command line")
	case azure && c.Azure != nil:
		k.pcrs(c.Azure)
		k.assurances(c.Azure)
	case azure:
		k.fail("TEE", "what the virtual TPM quoted", "nothing", "verify the evidence first")
	}
}

func (k *checker) fail(clause, want, got, hint string) {
	k.failures = append(k.failures, Failure{Clause: clause, Want: want, Got: got, Hint: hint})
}

// alternative records that one C, S or TD did not match.
func (k *checker) alternative(key string, want []byte, got, hint string) {
	text := hex.EncodeToString(want)
	k.failures = append(k.failures, Failure{Alternative: key + ":" + text, Clause: key, Want: text, Got: got, Hint: hint})
}

const (
	hintCode  = "this build has a different measurement or signer; add it to the policy or constraint, or run an allowed build"
	hintMRTD  = "the VM's firmware differs (MRTD); if the provider has replaced it, allow the constraint that 'claviger here' prints"
	hintSNP   = "the VM's firmware differs, or its number of vCPUs, or a kernel that is measured with it; if you expect that, allow the constraint that 'claviger here' prints"
	hintKind  = "an alternative is for a different kind of TEE"
	hintField = "a measured value differs; compare with the reference values of the image"
	hintPhase = "the VM booted a different image; add it to the policy or constraint, or boot an allowed image. " +
		"If the image is unchanged, systemd may have extended the register: measure and start the program after systemd-pcrphase.service, or mask systemd-pcrphase* in the image"
)

// hintOf is for a register or field that differs.
func hintOf(key string) string {
	if key == "RTMR2" || key == "PCR11" {
		return hintPhase
	}
	return hintField
}

func (k *checker) sgx(e *attest.SGXClaims) {
	code := slices.ContainsFunc(k.codes, func(b []byte) bool { return bytes.Equal(b, e.MREnclave[:]) })
	signer := slices.ContainsFunc(k.signers, func(b []byte) bool { return bytes.Equal(b, e.MRSigner[:]) })
	if !code && !signer {
		for _, want := range k.codes {
			k.alternative("C", want, hex.EncodeToString(e.MREnclave[:]), hintCode)
		}
		for _, want := range k.signers {
			k.alternative("S", want, hex.EncodeToString(e.MRSigner[:]), hintCode)
		}
		for _, want := range k.tds {
			k.alternative("TD", want, "sgx evidence", hintKind)
		}
		k.amdAlternatives("sgx")
	}
	if k.prod != nil && e.ISVProdID != *k.prod {
		k.fail("PROD", fmt.Sprint(*k.prod), fmt.Sprint(e.ISVProdID), "the enclave has a different product id")
	}
	if k.revoke != nil && uint32(e.ISVSVN) < uint32(*k.revoke)+1 {
		k.fail("REVOKE", fmt.Sprintf("ISVSVN of at least %d", uint32(*k.revoke)+1), fmt.Sprintf("ISVSVN %d", e.ISVSVN),
			"this version of the program has been revoked; deploy a newer one")
	}
}

func (k *checker) tdx(e *attest.TDXClaims) {
	if !slices.ContainsFunc(k.tds, func(b []byte) bool { return bytes.Equal(b, e.MRTD[:]) }) {
		k.otherKinds("tdx", true)
		for _, want := range k.tds {
			k.alternative("TD", want, hex.EncodeToString(e.MRTD[:]), hintMRTD)
		}
		k.amdAlternatives("tdx")
	}
	if names := k.unmeasured(); names != "" {
		k.fail(names, "registers that measure a kernel", "all zeros in the constraint", hintUnmeasured)
	}
	for _, key := range tdxFields {
		want, given := k.fields[key]
		if !given {
			continue
		}
		got, shown := tdxField(e, key), "absent from this version of the quote"
		if got != nil {
			shown = hex.EncodeToString(got)
		}
		if !bytes.Equal(got, want) {
			k.fail(key, hex.EncodeToString(want), shown, hintOf(key))
		}
	}
	k.tdAttributes(e)
}

// tdxField returns the field a token compares, nil if the evidence has none.
func tdxField(e *attest.TDXClaims, key string) []byte {
	switch key {
	case "RTMR0", "RTMR1", "RTMR2", "RTMR3":
		return e.RTMR[key[4]-'0'][:]
	case "SEAM":
		return e.MRSignerSEAM[:]
	case "MRCONFIGID":
		return e.MRConfigID[:]
	case "MROWNER":
		return e.MROwner[:]
	case "MROWNERCONFIG":
		return e.MROwnerConfig[:]
	case "XFAM":
		return e.XFAM[:]
	case "SERVICETD":
		if e.MRServiceTD != nil {
			return e.MRServiceTD[:]
		}
	}
	return nil
}

// stale lists the statuses that SEC:STALE and SEC:INSECURE accept. Revoked
// and NotSupported are in no list, and neither is the empty status.
var stale = []attest.Status{
	attest.StatusUpToDate, attest.StatusSWHardeningNeeded, attest.StatusConfigurationNeeded,
	attest.StatusConfigurationAndSWHardeningNeeded, attest.StatusOutOfDate, attest.StatusOutOfDateConfigurationNeeded,
	attest.StatusTDRelaunchAdvised, attest.StatusTDRelaunchAdvisedConfigurationNeeded,
}

// Acceptable lists the statuses that some constraint accepts.
func Acceptable() []attest.Status { return slices.Clone(stale) }

func (k *checker) security() {
	sec := "SEC:" + string(k.sec)
	switch {
	case k.sec == Insecure && !k.claims.Debug:
		k.fail(sec, "a debug enclave", "a production enclave",
			"INSECURE accepts debug enclaves only, so that their keys stay separate from production keys; use STALE or SECURE")
	case k.sec != Insecure && k.claims.Debug:
		k.fail(sec, "a production enclave", "a debug enclave",
			"the host can read a debug enclave; build it without debug, or name it with SEC:INSECURE for tests")
	}
	accepted := stale
	if k.sec == Secure {
		accepted = stale[:1]
	}
	status := k.claims.TCB.Status
	if slices.Contains(accepted, status) {
		return
	}
	names := make([]string, len(accepted))
	for i, s := range accepted {
		names[i] = string(s)
	}
	got, hint := string(status), statusHint(status)
	if got == "" {
		got = "no TCB status"
	}
	if unknown := k.claims.TCB.Unknown; unknown != "" {
		got, hint = fmt.Sprintf("%s: Intel calls this TCB level %q", got, unknown), "this version does not know that status; update it"
	}
	k.failures = append(k.failures, Failure{
		Clause: sec, Want: strings.Join(names, " or "), Got: got, Advisories: k.claims.TCB.Advisories,
		TCBDate: k.claims.TCB.Date, Hint: hint,
	})
}

func statusHint(s attest.Status) string {
	switch s {
	case attest.StatusRevoked:
		return "Intel has revoked this TCB level; move to another platform or update its firmware and microcode"
	case attest.StatusNotSupported, "":
		return "no Intel TCB level matches this platform; fetch current collateral, or use another platform"
	case attest.StatusTDRelaunchAdvised, attest.StatusTDRelaunchAdvisedConfigurationNeeded:
		return "the platform has been updated since the TD started; relaunch the TD"
	case attest.StatusConfigurationNeeded:
		return "change the platform's configuration as the advisories say, or accept the risk with SEC:STALE"
	case attest.StatusSWHardeningNeeded, attest.StatusConfigurationAndSWHardeningNeeded:
		return "harden program and platform as the advisories say, or accept the risk with SEC:STALE"
	}
	return "the platform's TCB is out of date; update its firmware and microcode, or accept the risk with SEC:STALE"
}

// age enforces EXPIRE: the TCB info in force may be so old and not older.
func (k *checker) age() {
	if k.expire == nil {
		return
	}
	issued := k.claims.Collateral.TCBInfoIssueDate // a zero one has expired long ago
	if k.claims.SNP != nil {
		issued = k.claims.Collateral.AMDCRLIssueDate
	}
	if !k.now.IsZero() && !k.now.After(k.expire.after(issued)) {
		return
	}
	k.failures = append(k.failures, Failure{
		Clause: "EXPIRE", Want: "TCB info no older than " + k.expire.String(),
		Got:     fmt.Sprintf("issued %s, now %s", issued.UTC().Format(time.RFC3339), k.now.UTC().Format(time.RFC3339)),
		TCBDate: k.claims.TCB.Date, Hint: "the collateral is too old; fetch current collateral and try again",
	})
}

// collateral enforces what is asked of Intel's evaluation, and of platforms that are not up to date by it.
func (k *checker) collateral() {
	tcb := &k.claims.TCB
	if k.evaluation != nil && k.claims.SNP == nil && int64(tcb.EvaluationNumber) < int64(*k.evaluation) {
		k.fail(evaluationToken, fmt.Sprint(*k.evaluation), fmt.Sprint(tcb.EvaluationNumber), "the collateral's TCB evaluation number is too low; fetch newer collateral")
	}
	if len(k.advisories) == 0 || tcb.Status == attest.StatusUpToDate {
		return
	}
	open := slices.DeleteFunc(slices.Clone(tcb.Advisories), func(a string) bool { return slices.Contains(k.advisories, a) })
	if len(open) > 0 {
		k.failures = append(k.failures, Failure{Clause: advisoryToken, Want: "none but " + strings.Join(k.advisories, " "), Got: strings.Join(open, " "),
			Advisories: tcb.Advisories, TCBDate: tcb.Date, Hint: "the platform is affected by security advisories; apply their mitigations, or accept them by name"})
	}
}
