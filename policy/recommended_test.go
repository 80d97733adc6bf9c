package policy_test

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/policy"
)

// azureBoot is one start of a VM on Azure.
type azureBoot struct {
	pcrs      [azure.PCRs][32]byte
	persisted bool // the virtual TPM's state comes from a file of the host's
	userData  [64]byte
}

func usualBoot() azureBoot {
	return azureBoot{pcrs: [azure.PCRs][32]byte{2: {2}, 4: {4}, 7: {7}, 9: {9}, 11: {11}}}
}

// newEvidence returns what a boot shows, parsed and verified.
func (b azureBoot) newEvidence(t *testing.T) (*attest.Quote, *attest.Verified) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	now := time.Now()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{6}, Now: now})
	check(err)
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	check(err)
	ak, err := pki.AK()
	check(err)
	runtimeData := fmt.Sprintf(`{"keys":[{"kid":"HCLAkPub","kty":"RSA","e":"AQAB","n":%q}],"vm-configuration":{"tpm-enabled":true,"tpm-persisted":%t},"user-data":"%x"}`,
		base64.RawURLEncoding.EncodeToString(ak.N.Bytes()), b.persisted, b.userData)
	r, digest := snp.Report{Measurement: [48]byte{1}}, sha256.Sum256([]byte(runtimeData))
	copy(r.ReportData[:], digest[:])
	report, vcek, err := machine.ReportSNP(r)
	check(err)
	hcl := append(append([]byte("HCLA\x02"), make([]byte, 27)...), report...)
	for _, n := range []int{len(runtimeData) + 20, 1, 2, 1, len(runtimeData)} {
		hcl = binary.LittleEndian.AppendUint32(hcl, uint32(n))
	}
	chain, err := pki.AMDChain()
	check(err)
	ask, _ := pem.Decode(chain)
	parts := attest.AzureParts{HCLReport: append(hcl, runtimeData...), PCRs: b.pcrs, Leaf: vcek, Issuer: ask.Bytes}
	challenge := attest.AzureChallenge(parts.ReportData)
	parts.Message, parts.Signature, err = simpki.QuotePCRs(ak, b.pcrs, challenge[:])
	check(err)
	raw, err := attest.AzureEvidence(parts)
	check(err)
	q, err := attest.ParseEvidence(raw)
	check(err)
	collateral, err := pki.Collateral(attest.AzureSNP, simpki.DefaultFMSPC, now)
	check(err)
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	check(err)
	verified, err := verifier.Verify(q, collateral, now)
	check(err)
	return q, verified
}

// recommendConstraint returns the constraint that a new policy gets for a boot, and the verified evidence.
func (b azureBoot) recommendConstraint(t *testing.T) (policy.Constraint, *attest.Verified) {
	t.Helper()
	q, verified := b.newEvidence(t)
	c, err := policy.Recommended(q, false)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Check(verified, time.Now()); err != nil || c.Weaknesses() != nil {
		t.Fatalf("check a boot against its own constraint: got %v and weaknesses %v, want neither", err, c.Weaknesses())
	}
	return c, verified
}

// The firmware starts the drivers that the variable DriverOrder names before any boot loader, and measures them into PCR2. Such a driver
// can extend the later registers to whatever it likes.
func TestDriverBeforeTheBootLoader(t *testing.T) {
	t.Parallel()
	c, _ := usualBoot().recommendConstraint(t)
	other := usualBoot()
	other.pcrs[2] = [32]byte{0xD7}
	if _, evidence := other.recommendConstraint(t); c.Check(evidence, time.Now()) == nil {
		t.Error("a VM that has run another driver of UEFI satisfies the constraint of one that has not")
	}
}

// The attestation key follows from a seed in the TPM's state. A host that brings a state of its own knows that key.
func TestTPMWithAStateFromTheHost(t *testing.T) {
	t.Parallel()
	c, _ := usualBoot().recommendConstraint(t)
	other := usualBoot()
	other.persisted = true
	if _, evidence := other.recommendConstraint(t); c.Check(evidence, time.Now()) == nil {
		t.Error("a VM whose TPM has its state from the host satisfies the constraint of one whose TPM is made anew at each start")
	}
}

// An attacker who knows an attestation key shows an old report of it beside a new quote.
func TestOldReportOfTheHardware(t *testing.T) {
	t.Parallel()
	bound := usualBoot()
	bound.userData = attest.AzureUserData([64]byte{})
	demanding, boundEvidence := bound.recommendConstraint(t)
	for name, userData := range map[string][64]byte{"of a released guest": {}, "for other report data": attest.AzureUserData([64]byte{1})} {
		old := usualBoot()
		old.userData = userData
		plain, evidence := old.recommendConstraint(t)
		if err := demanding.Check(evidence, time.Now()); err == nil || !strings.Contains(err.Error(), "BOUND_REPORT: want") {
			t.Errorf("a report %s: got %v, want a BOUND_REPORT failure", name, err)
		}
		if err := plain.Check(boundEvidence, time.Now()); err != nil {
			t.Errorf("a constraint without the demand refuses a bound report: %v", err)
		}
	}
}

// PCR7 measures the Secure Boot lists, which are updated irreversibly while the code stays the same. So the constraint omits
// it.
func TestSecureBootListsAreUpdated(t *testing.T) {
	t.Parallel()
	before, _ := usualBoot().recommendConstraint(t)
	later := usualBoot()
	later.pcrs[7] = [32]byte{0xDB}
	if after, _ := later.recommendConstraint(t); after != before {
		t.Error("the same code has another constraint, and so other keys")
	}
}

// Reports of Milan can be forged with any measurement. So Milan must not satisfy a Genoa's constraint.
func TestConstraintOfGenoaNamesIt(t *testing.T) {
	t.Parallel()
	c, evidence := usualBoot().recommendConstraint(t)
	if evidence.Claims().SNP.Product != snp.Genoa {
		t.Fatal("the simulated processor is no Genoa")
	}
	if text := c.String(); !strings.Contains(text, "AMDCPU:genoa") || strings.Contains(text, "AMDCPU:milan") {
		t.Errorf("Milan satisfies %.20s…", text)
	}
}

// Keys without a policy are derived from this exact text, so it must never change.
func TestOfTextNeverChanges(t *testing.T) {
	t.Parallel()
	boot := usualBoot()
	boot.userData = attest.AzureUserData([64]byte{})
	q, _ := boot.newEvidence(t)
	c, err := policy.Of(q, false)
	want := fmt.Sprintf("SNP:%x PCR4:%x PCR7:%x PCR8:%x PCR9:%x PCR11:%x PCR12:%x SEC:STALE",
		[48]byte{1}, [32]byte{4}, [32]byte{7}, [32]byte{}, [32]byte{9}, [32]byte{11}, [32]byte{})
	if err != nil || c.String() != want {
		t.Errorf("Of = %s, %v; want %s", c, err, want)
	}
}

func TestWeaknesses(t *testing.T) {
	t.Parallel()
	m, r := strings.Repeat("a1", 48), strings.Repeat("b2", 32)
	guest, pcrs := "SNP:"+m+" KERNEL_HASHES", " PCR4:"+r+" PCR8:"+r+" PCR9:"+r+" PCR11:"+r+" PCR12:"+r
	for _, c := range []struct {
		text string
		want []error
	}{
		{"C:" + r, nil},
		{"POLICY:" + r, nil},
		{guest, []error{policy.ErrAnyProcessor}},
		{guest + " AMDCPU:milan", nil},
		{"SNPKEY:" + m + pcrs, []error{policy.ErrAnyProcessor, policy.ErrAnyDriver}},
		{"TD:" + m + pcrs, []error{policy.ErrAnyDriver}},
		{"TD:" + m + pcrs + " PCR2:" + r, nil},
		{"TD:" + m + " RTMR1:" + m + " RTMR2:" + m, []error{policy.ErrAnyACPI}},
		{"C:" + r + " TD:" + m + " RTMR1:" + m + " RTMR2:" + m + " MRCONFIGID:" + m, []error{policy.ErrAnyACPI}},
		{"TD:" + m + " RTMR0:" + m + " RTMR1:" + m + " RTMR2:" + m, nil},
		{"TD:" + m + " FIRMWARE_ONLY_UNSAFE", nil},
		{guest + " AMDTCB:turin-snp4", []error{policy.ErrAnyProcessor, policy.ErrAnyFirmware}},
		{guest + " AMDCPU:genoa AMDCPU:turin AMDTCB:turin-snp4", []error{policy.ErrAnyFirmware}},
		{guest + " AMDCPU:turin AMDTCB:turin-snp4", nil},
	} {
		parsed, err := policy.ParseConstraint(c.text)
		if got := parsed.Weaknesses(); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("weaknesses of %s: got %v, %v; want %v", c.text, got, err, c.want)
		}
	}
}
