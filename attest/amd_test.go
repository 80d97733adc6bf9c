package attest_test

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/internal/azure"
)

// vendorFixture is a simulated PKI and a verifier that trusts it, for tests with evidence from AMD, Azure and Intel.
type vendorFixture struct {
	pki      *simpki.PKI
	verifier *attest.Verifier
	now      time.Time
}

func newVendorFixture(t *testing.T) *vendorFixture {
	t.Helper()
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{7}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	v, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	return &vendorFixture{pki, v, now}
}

func (o *vendorFixture) newMachine(t *testing.T, name string, tcb attest.Status) *simpki.Platform {
	t.Helper()
	m, err := o.pki.Platform(simpki.PlatformConfig{Name: name, TCB: tcb})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (o *vendorFixture) verifyEvidence(t *testing.T, raw []byte, at time.Time) (attest.Claims, error) {
	t.Helper()
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return attest.Claims{}, err
	}
	c, err := o.pki.Collateral(q.TEE(), simpki.DefaultFMSPC, at)
	if err != nil {
		t.Fatal(err)
	}
	v, err := o.verifier.Verify(q, c, at)
	return v.Claims(), err
}

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func TestSimulatedSNP(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	r := snp.Report{Measurement: [48]byte{1, 2}, ReportData: [64]byte{3}, VMPL: 1}
	raw := must[[]byte](t)(o.newMachine(t, "a", "").QuoteSNP(r))
	c := must[attest.Claims](t)(o.verifyEvidence(t, raw, o.now))
	if c.TEE != attest.SNP {
		t.Fatalf("TEE = %s, want SNP", c.TEE)
	}
	if c.SNP.Measurement != r.Measurement {
		t.Fatalf("measurement = %x, want %x", c.SNP.Measurement, r.Measurement)
	}
	if c.ReportData != r.ReportData {
		t.Fatalf("report data = %x, want %x", c.ReportData, r.ReportData)
	}
	if c.SNP.VMPL != 1 {
		t.Fatalf("VMPL = %d, want 1", c.SNP.VMPL)
	}
	if c.Debug {
		t.Fatal("a production guest is reported as a debug guest")
	}
	if !c.Root.Simulated {
		t.Fatal("the root is not marked as simulated")
	}
	if c.TCB.Status != attest.StatusUpToDate {
		t.Fatalf("TCB status = %s, want UpToDate", c.TCB.Status)
	}
	if c.Platform.ID() == (attest.Platform{}).ID() {
		t.Fatal("the platform ID is that of the zero platform")
	}
	// Vulnerable firmware lets the host tamper with the launch, so updating it under the running guest does not help.
	updated := r
	updated.LaunchTCB = snp.Components{BootLoader: 1}.TCB(snp.Genoa)
	if c := must[attest.Claims](t)(o.verifyEvidence(t, must[[]byte](t)(o.newMachine(t, "a", "").QuoteSNP(updated)), o.now)); c.TCB.Status != attest.StatusOutOfDate {
		t.Errorf("launched by old firmware: status = %s, want OutOfDate", c.TCB.Status)
	}
	old := must[[]byte](t)(o.newMachine(t, "a", attest.StatusOutOfDate).QuoteSNP(r))
	if c := must[attest.Claims](t)(o.verifyEvidence(t, old, o.now)); c.TCB.Status != attest.StatusOutOfDate || len(c.TCB.Advisories) == 0 {
		t.Errorf("old firmware: %+v", c.TCB)
	}
	r.Policy = snp.PolicyDebug
	if c := must[attest.Claims](t)(o.verifyEvidence(t, must[[]byte](t)(o.newMachine(t, "a", "").QuoteSNP(r)), o.now)); !c.Debug {
		t.Error("a debug guest is reported as a production guest")
	}
}

func TestAMDRefusals(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	raw := must[[]byte](t)(o.newMachine(t, "a", "").QuoteSNP(snp.Report{}))
	refused := func(name string, raw []byte, at time.Time, stage attest.Stage) {
		t.Helper()
		_, err := o.verifyEvidence(t, raw, at)
		if e, ok := errors.AsType[*attest.Error](err); !ok || e.Stage != stage || e.Hint == "" {
			t.Errorf("%s: got %v, want a refusal at stage %s with a hint", name, err, stage)
		}
	}
	for i := range raw { // delimiters and lengths are parsed, and every other byte is signed
		if i%97 != 0 {
			continue
		}
		changed := append([]byte(nil), raw...)
		changed[i] ^= 0x40
		if _, err := o.verifyEvidence(t, changed, o.now); err == nil {
			t.Errorf("the evidence was accepted with byte %d changed", i)
		}
	}
	refused("truncated", raw[:len(raw)-1], o.now, attest.StageParse)
	refused("trailing", append(raw[:len(raw):len(raw)], 0), o.now, attest.StageParse)

	foreignPKI, err := simpki.New(simpki.Config{Seed: [32]byte{8}, Now: o.now})
	if err != nil {
		t.Fatal(err)
	}
	m := must[*simpki.Platform](t)(foreignPKI.Platform(simpki.PlatformConfig{Name: "a"}))
	refused("another root", must[[]byte](t)(m.QuoteSNP(snp.Report{})), o.now, attest.StageChain)

	// Intel's collateral cannot verify an AMD machine.
	q := must[*attest.Quote](t)(attest.ParseEvidence(raw))
	intel := must[*attest.Collateral](t)(o.pki.Collateral(attest.TDX, simpki.DefaultFMSPC, o.now))
	if _, err := o.verifier.Verify(q, intel, o.now); !errors.Is(err, attest.ErrMismatch) {
		t.Errorf("Intel's collateral for AMD's machine: %v", err)
	}
	list := must[*attest.Collateral](t)(o.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, o.now))
	if _, err := o.verifier.Verify(q, list, o.now.AddDate(0, 2, 0)); !errors.Is(err, snp.ErrCRLExpired) {
		t.Errorf("a list that is out of date: %v", err)
	}
	if _, err := o.verifier.Verify(q, list, o.now.AddDate(0, 0, -1)); !errors.Is(err, attest.ErrClock) {
		t.Errorf("a clock that is a day behind: %v", err)
	}
	if _, err := o.verifier.Verify(q, list, o.now.AddDate(0, 0, 30), attest.WithGrace(48*time.Hour)); err != nil {
		t.Errorf("within the grace: %v", err)
	}
	o.pki.RevokeAMD(o.now.Add(time.Hour))
	refused("revoked", raw, o.now.Add(2*time.Hour), attest.StageRevocation)
}

func TestSimulatedAzure(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	m := o.newMachine(t, "a", "")
	vm := simpki.AzureVM{PCRs: [azure.PCRs][32]byte{4: {4}, 11: {11}}}
	reportData := [64]byte{1, 2, 3}
	for tee, set := range map[attest.TEE]func(*simpki.AzureVM){
		attest.AzureSNP: func(vm *simpki.AzureVM) { vm.SNP = &snp.Report{Measurement: [48]byte{9}} },
		attest.AzureTDX: func(vm *simpki.AzureVM) { vm.TD = &tdx.Body{MRTD: [48]byte{9}} },
	} {
		vm := vm
		set(&vm)
		raw := must[[]byte](t)(m.QuoteAzure(vm, reportData))
		c := must[attest.Claims](t)(o.verifyEvidence(t, raw, o.now))
		if c.TEE != tee {
			t.Fatalf("TEE = %s, want %s", c.TEE, tee)
		}
		if c.ReportData != reportData {
			t.Errorf("%s: report data = %x, want %x", tee, c.ReportData, reportData)
		}
		if c.Azure.PCRs[4] != vm.PCRs[4] || len(c.Azure.PCRs) != azure.PCRs {
			t.Errorf("%s: PCRs = %x, want all %d, with PCR4 %x", tee, c.Azure.PCRs, azure.PCRs, vm.PCRs[4])
		}
		if (c.SNP != nil) == (c.TDX != nil) {
			t.Errorf("%s: claims = %+v, want either SNP or TDX claims", tee, c)
		}
		if text := string(must[[]byte](t)(json.Marshal(c))); !json.Valid([]byte(text)) {
			t.Errorf("%s: the claims marshal to invalid JSON: %s", tee, text)
		}
	}
	// Attack: the guest OS requests a report at a less privileged VMPL, to vouch for a virtual TPM that it emulates itself.
	vm.SNP = &snp.Report{VMPL: 1}
	raw := must[[]byte](t)(m.QuoteAzure(vm, reportData))
	if _, err := o.verifyEvidence(t, raw, o.now); !errors.Is(err, azure.ErrVMPL) {
		t.Errorf("a guest behind the paravisor passes as the paravisor: %v", err)
	}
}

// Genuine reports verify through the same API as simulated ones, under AMD's root for their product.
func TestReferenceSNP(t *testing.T) {
	t.Parallel()
	v := must[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: attest.IntelRoot()}))
	judged := 0
	for _, c := range vectortest.Platforms(t, "snp") {
		read := func(part string) []byte {
			t.Helper()
			return must[[]byte](t)(os.ReadFile(c.Files[part]))
		}
		if c.Base != "" || c.Files["crl"] == "" || strings.HasPrefix(c.ID, "signed-") {
			continue
		}
		raw := must[[]byte](t)(attest.SNPEvidence(read("report"), read("leaf"), read("intermediate")))
		q := must[*attest.Quote](t)(attest.ParseEvidence(raw))
		verified, err := v.Verify(q, &attest.Collateral{AMDCRL: read("crl")}, time.Unix(c.Time, 0))
		if err != nil {
			t.Errorf("%s: %v", c.ID, err)
			continue
		}
		root := verified.Claims().Root
		if root.Simulated {
			t.Errorf("%s: a genuine root is marked as simulated", c.ID)
		}
		if !attest.TrustCovers(attest.IntelRoot().ID(), root.ID()) {
			t.Errorf("%s: trust in Intel's root does not cover root %+v", c.ID, root)
		}
		if attest.TrustCovers([32]byte{1}, root.ID()) {
			t.Errorf("%s: trust in an unrelated root covers root %+v", c.ID, root)
		}
		if root.ID() == [32]byte{} {
			t.Errorf("%s: root %+v has no ID", c.ID, root)
		}
		if root.Name != "amd-"+c.Expect.Claims["product"].(string) {
			t.Errorf("%s: root name = %q, want amd-%v", c.ID, root.Name, c.Expect.Claims["product"])
		}
		judged++
	}
	if judged < 5 {
		t.Fatalf("verified %d genuine reports, want at least 5", judged)
	}
}
