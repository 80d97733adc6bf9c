package govern_test

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// AlternativeOf converts a build's constraint, as copied from a log, only if one alternative expresses it exactly.
func TestAlternativeOf(t *testing.T) {
	t.Parallel()
	m, r := strings.Repeat("a1", 48), strings.Repeat("b2", 32)
	pcrs := " PCR4:" + r + " PCR8:" + r + " PCR9:" + r + " PCR11:" + r + " PCR12:" + r
	for text, one := range map[string]bool{
		"C:" + r: true,
		"TD:" + m + " RTMR1:" + m + " RTMR2:" + m:                                               true,
		"SNP:" + m + " KERNEL_HASHES":                                                           true,
		"SNP:" + m + " KERNEL_HASHES HOSTDATA:" + r + " VMPL:1":                                 true,
		"SNP:" + m + " PCR4:" + r + " PCR8:" + r + " PCR9:" + r + " PCR11:" + r + " PCR12:" + r: true,
		"TD:" + m + " PCR4:" + r + " PCR8:" + r + " PCR9:" + r + " PCR11:" + r + " PCR12:" + r:  true,
		"SNPKEY:" + m + " GUESTSVN:4" + pcrs:                                                    true,
		"SNP:" + m + " KERNEL_HASHES AMDCPU:genoa AMDCPU:turin":                                 true,
		"SNPKEY:" + m + " SNP:" + m + pcrs:                                                      false,
		"C:" + r + " SEC:SECURE":                                                                false,
		"C:" + r + " C:" + strings.Repeat("c3", 32):                                             false,
		"S:" + r + " PROD:1":                                                                    false,
		"SNPKEY:" + m + " KERNEL_HASHES":                                                        false,
		"SNP:" + m + " FIRMWARE_ONLY_UNSAFE":                                                    false,
		"SNP:" + m + " KERNEL_HASHES EXPIRE:P30D":                                               false,
		"SNP:" + m + " KERNEL_HASHES TD:" + m + " RTMR1:" + m + " RTMR2:" + m:                   false,
	} {
		c, err := policy.ParseConstraint(text)
		if err != nil {
			t.Fatal(err)
		}
		a, err := govern.AlternativeOf(c)
		if (err == nil) != one {
			t.Errorf("%s: got %+v, %v; want converted: %t", text, a, err, one)
		}
	}
}

// The description that approvers read names the measurements of AMD and Azure builds.
func TestDescriptionNamesAMDAndAzureMeasurements(t *testing.T) {
	t.Parallel()
	m, r := strings.Repeat("a1", 48), strings.Repeat("b2", 32)
	pcrs := &govern.PCRs{4: r, 11: r, 12: r}
	for _, c := range []struct {
		a    govern.Alternative
		says []string
	}{
		{govern.Alternative{SNP: &govern.SNP{Measurement: m, KernelHashes: true, HostData: r, VMPL: 1}}, []string{"MEASUREMENT " + m, "HOST_DATA " + r, "VMPL 1"}},
		{govern.Alternative{SNP: &govern.SNP{IDKey: m, MinGuestSVN: 3, FirmwareOnly: true}}, []string{m, "GUEST_SVN 3", "ANY kernel"}},
		{govern.Alternative{SNP: &govern.SNP{Measurement: m, MinTCB: []string{"genoa-snp23"}, Processors: []string{"genoa"}}, PCRs: pcrs}, []string{"Azure", "PCR4 " + r, "PCR11 " + r, "genoa-snp23", "on genoa"}},
		{govern.Alternative{TDX: &govern.TDX{MRTD: m}, PCRs: pcrs}, []string{"MRTD " + m, "Azure", "PCR12 " + r}},
	} {
		d := &govern.Document{Allow: []govern.Alternative{c.a}}
		description := strings.Join(d.Describe(), "\n")
		for _, want := range c.says {
			if !strings.Contains(description, want) {
				t.Errorf("%q does not say %q", description, want)
			}
		}
	}
}

// Every field of an SNP alternative affects the description that approvers read.
func TestDescriptionShowsEverySNPField(t *testing.T) {
	t.Parallel()
	full := govern.SNP{Measurement: "m1", IDKey: "k1", MinGuestSVN: 7, KernelHashes: true, HostData: "h1", VMPL: 2, FirmwareOnly: true,
		Processors: []string{"turin"}, MinTCB: []string{"genoa-snp23"}}
	all := (&govern.Alternative{SNP: &full}).String()
	for i := range reflect.TypeFor[govern.SNP]().NumField() {
		less := full
		reflect.ValueOf(&less).Elem().Field(i).SetZero()
		if text := (&govern.Alternative{SNP: &less}).String(); text == all || text == "" {
			t.Errorf("%s makes no difference: %s", reflect.TypeFor[govern.SNP]().Field(i).Name, text)
		}
	}
}

// An alternative that allows any kernel does not name the code of a guest.
func TestKnowsIgnoresFirmwareOnlyAlternatives(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	pki := must(simpki.New(simpki.Config{Seed: [32]byte{1}, Now: now.AddDate(0, -1, 0)}))
	platform, verifier := must(pki.Platform(simpki.PlatformConfig{Name: "one"})), must(attest.NewVerifier(attest.Config{Root: pki.Root()}))
	verified := func(tee attest.TEE, raw []byte) *attest.Verified {
		return must(verifier.Verify(must(attest.ParseEvidence(raw)), must(pki.Collateral(tee, simpki.DefaultFMSPC, now)), now))
	}
	register, m := [48]byte{0xa1}, "a1"+strings.Repeat("00", 47)
	td := verified(attest.TDX, must(platform.QuoteTDX(tdx.Body{TDAttributes: [8]byte{3: 0x10}, MRTD: register, RTMR: [4][48]byte{1: register, 2: register}})))
	guest := verified(attest.SNP, must(platform.QuoteSNP(snp.Report{Measurement: register})))
	for name, c := range map[string]struct {
		allow    govern.Alternative
		evidence *attest.Verified
		known    bool
	}{
		"a TD with its kernel":    {govern.Alternative{TDX: &govern.TDX{MRTD: m, RTMR1: m, RTMR2: m}}, td, true},
		"a TD with any kernel":    {govern.Alternative{TDX: &govern.TDX{MRTD: m, FirmwareOnly: true}}, td, false},
		"a guest with its kernel": {govern.Alternative{SNP: &govern.SNP{Measurement: m, KernelHashes: true}}, guest, true},
		"a guest with any kernel": {govern.Alternative{SNP: &govern.SNP{Measurement: m, FirmwareOnly: true}}, guest, false},
	} {
		rules := (&govern.Document{Allow: []govern.Alternative{c.allow}}).Enforce()
		if err := rules.Admit(c.evidence, now); err != nil || rules.Knows(c.evidence, now) != c.known {
			t.Errorf("%s: Admit returned %v, want success and Knows = %t", name, err, c.known)
		}
		if rules.Knows(&attest.Verified{}, now) {
			t.Errorf("%s: known without evidence", name)
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestDemandsOnAzure(t *testing.T) {
	t.Parallel()
	r := strings.Repeat("b2", 32)
	build := "TD:" + strings.Repeat("a1", 48) + " PCR4:" + r + " PCR8:" + r + " PCR9:" + r + " PCR11:" + r + " PCR12:" + r
	for token, says := range map[string]string{"STATELESS_TPM": "no state from the host", "BOUND_REPORT": "a fresh hardware report"} {
		a := must(govern.AlternativeOf(must(policy.ParseConstraint(build + " " + token))))
		d := &govern.Document{Allow: []govern.Alternative{a}}
		if a.StatelessTPM == a.BoundReport || !strings.Contains(a.String(), says) || d.FeatureLevel() != 13 {
			t.Errorf("%s: level %d, %s; want level 13 and only the requirement %q", token, d.FeatureLevel(), &a, says)
		}
		// Approvers see when a requirement is dropped.
		a.StatelessTPM, a.BoundReport = false, false
		changes := strings.Join(govern.Differences(d, &govern.Document{Allow: []govern.Alternative{a}}), "\n")
		if !strings.Contains(changes, "revokes") || strings.Count(changes, says) != 1 {
			t.Errorf("%s is dropped: got %s, want a revocation that mentions %q once", token, changes, says)
		}
	}
}
