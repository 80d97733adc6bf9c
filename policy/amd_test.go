package policy

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
)

var (
	launch  = strings.Repeat("5a", 48)
	idKey   = strings.Repeat("6b", 48)
	pcr     = strings.Repeat("7c", 32)
	zeroPCR = strings.Repeat("00", 32)
	// What real VMs on Azure have in PCR12, whatever they boot: two separators.
	twoSeparators = "f1a142c53586e7e2223ec74e5f4d1a4942956b1fd9ac78fafcdf85117aa345da"
)

func snpClaims() attest.Claims {
	c := sgxClaims()
	r := snp.Report{GuestSVN: 3, Policy: snp.PolicySMT, ReportedTCB: snp.Components{SNP: 23, Microcode: 84}.TCB(snp.Genoa)}
	r.CommittedTCB, r.LaunchTCB = r.ReportedTCB, r.ReportedTCB
	decodeHexInto(r.Measurement[:], launch)
	decodeHexInto(r.IDKeyDigest[:], idKey)
	decodeHexInto(r.HostData[:], pcr)
	c.TEE, c.SGX, c.SNP = attest.SNP, nil, &attest.SNPClaims{Report: r, Product: snp.Genoa}
	c.Collateral.TCBInfoIssueDate, c.Collateral.AMDCRLIssueDate = c.Collateral.AMDCRLIssueDate, c.Collateral.TCBInfoIssueDate
	return c
}

func azureClaims() attest.Claims {
	c := snpClaims()
	c.TEE, c.Azure = attest.AzureSNP, &attest.AzureClaims{PCRs: map[int][32]byte{}}
	for _, n := range []int{4, 11} {
		var value [32]byte
		decodeHexInto(value[:], pcr)
		c.Azure.PCRs[n] = value
	}
	for _, n := range []int{8, 9, 12} {
		c.Azure.PCRs[n] = [32]byte{}
	}
	return c
}

func TestCheckSNP(t *testing.T) {
	t.Parallel()
	good := "SNP:" + launch + " KERNEL_HASHES"
	report := func(change func(*snp.Report)) func(*attest.Claims) {
		return func(c *attest.Claims) { change(&c.SNP.Report) }
	}
	for _, c := range []struct {
		text   string
		change func(*attest.Claims)
		want   []string
	}{
		{good, nil, nil},
		{"SNPKEY:" + idKey + " KERNEL_HASHES HOSTDATA:" + pcr, nil, nil},
		{"SNP:" + launch + " FIRMWARE_ONLY_UNSAFE", nil, nil},
		{"SNP:" + idKey + " KERNEL_HASHES", nil, []string{"SNP"}},
		{"SNP:" + idKey + " SNPKEY:" + launch + " C:" + codeA + " KERNEL_HASHES", nil, []string{"C", "SNP", "SNPKEY"}},
		{"C:" + codeA, nil, []string{"C"}},
		{"SNPKEY:" + idKey + " KERNEL_HASHES HOSTDATA:" + strings.Repeat("11", 32), nil, []string{"HOSTDATA"}},
		{good + " GUESTSVN:3", nil, nil},
		{good + " GUESTSVN:4", nil, []string{"GUESTSVN"}},
		{good, report(func(r *snp.Report) { r.VMPL = 1 }), []string{"VMPL"}},
		{good + " VMPL:1", report(func(r *snp.Report) { r.VMPL = 1 }), nil},
		{good + " VMPL:1", nil, []string{"VMPL"}},
		{good, report(func(r *snp.Report) { r.Policy |= snp.PolicyMigration }), []string{"MIGRATE_MA"}},
		{good, enableDebug, []string{"SEC:STALE"}},
		{good + " SEC:SECURE", outOfDate, []string{"SEC:SECURE"}},
		{good + " AMDCPU:genoa", nil, nil},
		{good + " AMDCPU:turin AMDCPU:milan", nil, []string{"AMDCPU"}},
		{good + " AMDTCB:genoa-snp23-microcode84", nil, nil},
		{good + " AMDTCB:genoa-mit0-mit63", report(func(r *snp.Report) { r.Mitigations = &snp.Mitigations{Launch: 1<<63 | 1, Current: 1<<63 | 3} }), nil},
		{good + " AMDTCB:genoa-mit0-mit1", report(func(r *snp.Report) { r.Mitigations = &snp.Mitigations{Launch: 1, Current: 3} }), []string{"AMDTCB"}},
		{good + " AMDTCB:genoa-mit0-mit1", report(func(r *snp.Report) { r.Mitigations = &snp.Mitigations{Launch: 3, Current: 2} }), []string{"AMDTCB"}},
		{good + " AMDTCB:genoa-mit1", nil, []string{"AMDTCB"}}, // a report before version 5
		{good + " AMDTCB:genoa-aliascheck", report(func(r *snp.Report) { r.PlatformInfo = snp.PlatformAliasCheck }), nil},
		{good + " AMDTCB:genoa-aliascheck", nil, []string{"AMDTCB"}},
		{good + " AMDTCB:genoa-snp24", nil, []string{"AMDTCB"}},
		{good + " AMDTCB:milan-snp255", nil, nil}, // a minimum for another product
		{good + " AMDTCB:genoa-snp23", report(func(r *snp.Report) { r.CommittedTCB = snp.TCB{} }), []string{"AMDTCB"}},
		// Vulnerable firmware launched the guest, and was updated while the guest ran.
		{good + " AMDTCB:genoa-snp23", report(func(r *snp.Report) { r.LaunchTCB = snp.TCB{} }), []string{"AMDTCB"}},
		{good + " C:" + codeA + " EVALUATION:99", nil, nil}, // EVALUATION applies only to Intel
		{good + " EXPIRE:P9D", nil, []string{"EXPIRE"}},
		{"TD:" + mrtd + " RTMR1:" + rtmr + " RTMR2:" + rtmr, nil, []string{"TD"}},
	} {
		claims := snpClaims()
		if c.change != nil {
			c.change(&claims)
		}
		if got := failedClauses(t, c.text, claims); !slices.Equal(got, c.want) {
			t.Errorf("%s: failed %v, want %v", c.text, got, c.want)
		}
	}
}

// A machine that attests with its cloud provider's key has no chip ID. It cannot be a node, because its ticket would admit any
// such machine.
func TestNodesNeedAChip(t *testing.T) {
	t.Parallel()
	c, claims := mustParse(t, "SNP:"+launch+" KERNEL_HASHES"), snpClaims()
	claims.SNP.Provider = "cc-us-east-2.amazonaws.com"
	if got := clausesOf(t, c.checkClaims(claims, now, true)); !slices.Equal(got, []string{"CHIP_ID"}) {
		t.Errorf("a node: got %v, want a CHIP_ID failure", got)
	}
	if got := clausesOf(t, c.checkClaims(claims, now, false)); got != nil {
		t.Errorf("an app: got %v, want no failures", got)
	}
	claims.Platform.ChipID = snp.ChipID{1}
	if got := clausesOf(t, c.checkClaims(claims, now, true)); got != nil {
		t.Errorf("a node on a chip that is known: got %v, want no failures", got)
	}
}

// azureBootTokens returns the constraint tokens for the PCRs that measure an Azure VM's boot.
func azureBootTokens(pcr4, pcr8, pcr9, pcr11, pcr12 string) string {
	return " PCR4:" + pcr4 + " PCR8:" + pcr8 + " PCR9:" + pcr9 + " PCR11:" + pcr11 + " PCR12:" + pcr12
}

// A constraint for Azure must pin a PCR that measures the kernel. Otherwise it would allow whatever the host boots.
func TestRegistersOfAVM(t *testing.T) {
	t.Parallel()
	for text, good := range map[string]bool{
		azureBootTokens(pcr, pcr, pcr, zeroPCR, zeroPCR):                                 true,  // GRUB
		azureBootTokens(pcr, zeroPCR, pcr, zeroPCR, twoSeparators):                       true,  // the kernel's own stub
		azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR):                             true,  // a unified kernel image
		azureBootTokens(pcr, zeroPCR, zeroPCR, zeroPCR, twoSeparators):                   false, // seen on a real VM
		azureBootTokens(pcr, zeroPCR, zeroPCR, zeroPCR, pcr):                             false,
		azureBootTokens(pcr, twoSeparators, twoSeparators, twoSeparators, twoSeparators): false,
		azureBootTokens(zeroPCR, zeroPCR, pcr, zeroPCR, zeroPCR):                         false,
		" PCR4:" + pcr + " PCR12:" + twoSeparators:                                       false,
		" PCR4:" + pcr + " PCR8:" + pcr + " PCR9:" + pcr:                                 false,
	} {
		_, err := ParseConstraint("SNP:" + launch + text)
		if (err == nil) != good {
			t.Errorf("%s: got %v, want accepted: %t", text, err, good)
		}
		if !good && !errors.Is(err, ErrMissing) {
			t.Errorf("%s: got %v, want ErrMissing", text, err)
		}
	}
}

func TestCheckAzure(t *testing.T) {
	t.Parallel()
	good := "SNP:" + launch + azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR)
	for _, c := range []struct {
		text   string
		change func(*attest.Claims)
		want   []string
	}{
		{good, nil, nil},
		{good, func(c *attest.Claims) { c.Azure.PCRs[12] = [32]byte{1} }, []string{"PCR12"}}, // the host has added to the command line
		{"SNPKEY:" + idKey + azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR), nil, nil},
		{"SNP:" + launch + azureBootTokens(pcr, mrtd[:64], zeroPCR, pcr, zeroPCR), nil, []string{"PCR8"}},
		{good + " PCR7:" + pcr, nil, []string{"PCR7"}}, // not quoted
		// All Azure VMs share the paravisor's measurement, so it alone would allow any of them.
		{"SNP:" + launch + " KERNEL_HASHES", nil, []string{"PCR4"}},
		{"SNP:" + launch + " FIRMWARE_ONLY_UNSAFE", nil, []string{"PCR4"}},
		{good, func(c *attest.Claims) { c.Azure = nil }, []string{"TEE"}},
		{good, func(c *attest.Claims) { c.TEE, c.Azure = attest.SNP, nil }, []string{"PCR4"}},
		{good, func(c *attest.Claims) { *c = tdxClaims(); c.TEE = attest.AzureTDX }, []string{"SNP", "TEE"}},
	} {
		claims := azureClaims()
		if c.change != nil {
			c.change(&claims)
		}
		if got := failedClauses(t, c.text, claims); !slices.Equal(got, c.want) {
			t.Errorf("%s: failed %v, want %v", c.text, got, c.want)
		}
	}
	td := tdxClaims()
	td.TEE, td.Azure = attest.AzureTDX, azureClaims().Azure
	if got := failedClauses(t, "TD:"+mrtd+azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR), td); got != nil {
		t.Errorf("a TD on Azure: got %v, want no failures", got)
	}
	if got := failedClauses(t, "TD:"+mrtd+" RTMR1:"+rtmr+" RTMR2:"+rtmr, td); !slices.Equal(got, []string{"PCR4"}) {
		t.Errorf("a TD on Azure by its registers, which are the paravisor's: got %v, want a PCR4 failure", got)
	}
}

// Constraints for SEV-SNP and Azure have one canonical form, and invalid combinations of their tokens are refused.
func TestCanonicalFormForSNPAndAzure(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"VMPL:2 KERNEL_HASHES SNP:" + strings.ToUpper(launch):                                                                           "SNP:" + launch + " KERNEL_HASHES VMPL:2 SEC:STALE",
		"AMDTCB:turin-microcode71-fmc1 AMDTCB:genoa-snp23 AMDCPU:turin AMDCPU:genoa SNPKEY:" + idKey + " KERNEL_HASHES HOSTDATA:" + pcr: "SNPKEY:" + idKey + " KERNEL_HASHES HOSTDATA:" + pcr + " AMDCPU:genoa AMDCPU:turin AMDTCB:genoa-snp23 AMDTCB:turin-fmc1-microcode71 SEC:STALE",
		"PCR12:" + zeroPCR + " PCR11:" + pcr + " PCR9:" + zeroPCR + " PCR8:" + zeroPCR + " PCR4:" + pcr + " TD:" + mrtd:                 "TD:" + mrtd + azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR) + " SEC:STALE",
	} {
		c := mustParse(t, text)
		if c.String() != want || !c.OtherMakers() || mustParse(t, want) != c {
			t.Errorf("%s\n is %s\nwant %s", text, c, want)
		}
	}
	if mustParse(t, "C:"+codeA).OtherMakers() {
		t.Error("OtherMakers = true for an SGX constraint, want false")
	}
	for text, reason := range map[string]error{
		"SNP:" + launch:                                                                           ErrMissing,
		"SNP:" + launch + " HOSTDATA:" + pcr:                                                      ErrMissing, // the host can give the same data to any kernel
		"SNP:" + launch + " KERNEL_HASHES EVALUATION:20":                                          ErrUnused,
		"SNP:" + launch + " PCR4:" + pcr + " PCR11:" + pcr:                                        ErrMissing, // an external command line is not pinned
		"SNP:" + launch + " KERNEL_HASHES FIRMWARE_ONLY_UNSAFE":                                   ErrUnused,
		"SNP:" + strings.Repeat("0", 96) + " KERNEL_HASHES":                                       ErrValue,
		"KERNEL_HASHES:1 SNP:" + launch:                                                           ErrValue,
		"C:" + codeA + " KERNEL_HASHES":                                                           ErrUnused,
		"C:" + codeA + " PCR4:" + pcr:                                                             ErrUnused,
		"SNP:" + launch + " PCR4:" + pcr:                                                          ErrMissing,
		"SNP:" + launch + " PCR4:" + pcr + " PCR8:" + pcr:                                         ErrMissing,
		"SNP:" + launch + " PCR4:" + zeroPCR + " PCR11:" + pcr:                                    ErrMissing,
		"SNP:" + launch + " PCR4:" + pcr + " PCR11:" + zeroPCR:                                    ErrMissing,
		"SNP:" + launch + azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR) + " KERNEL_HASHES": ErrUnused,
		"TD:" + mrtd + azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR) + " RTMR1:" + rtmr:    ErrUnused,
		"SNP:" + launch + " KERNEL_HASHES PCR24:" + pcr:                                           ErrUnknown,
		"SNP:" + launch + " KERNEL_HASHES AMDCPU:rome":                                            ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa":                                           ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-mit64":                                     ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-mit01":                                     ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-mit1-mit1":                                 ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-aliascheck-aliascheck":                     ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-aliascheck1":                               ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-fmc1":                                      ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-snp256":                                    ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-snp1-snp2":                                 ErrValue,
		"SNP:" + launch + " KERNEL_HASHES AMDTCB:genoa-snp1 AMDTCB:genoa-microcode2":              ErrDuplicate,
		"SNP:" + launch + " KERNEL_HASHES VMPL:4":                                                 ErrValue,
		"TD:" + mrtd + " SNP:" + launch + " KERNEL_HASHES":                                        ErrMissing, // the TD's kernel is not pinned
		"TD:" + mrtd + " SNP:" + launch + " RTMR1:" + rtmr + " RTMR2:" + rtmr:                     ErrMissing, // the SNP guest's kernel is not pinned
		"TD:" + mrtd + " SNP:" + launch + " KERNEL_HASHES FIRMWARE_ONLY_UNSAFE AMDX:1":            ErrUnknown,
	} {
		if _, err := ParseConstraint(text); !errors.Is(err, reason) {
			t.Errorf("%s: %v, want %v", text, err, reason)
		}
	}
}

// Firmware that measures no kernel leaves the registers at zero, as Azure's paravisor does. A constraint that was made from such a
// quote would allow whatever the host boots.
func TestRegistersOfZeros(t *testing.T) {
	t.Parallel()
	zeros := strings.Repeat("0", 96)
	for _, text := range []string{
		"TD:" + mrtd + " RTMR1:" + zeros + " RTMR2:" + zeros,
		"TD:" + mrtd + " RTMR1:" + rtmr + " RTMR2:" + zeros,
	} {
		claims := tdxClaims()
		claims.TDX.RTMR[2] = [48]byte{}
		if strings.Contains(text, "RTMR1:"+zeros) {
			claims.TDX.RTMR[1] = [48]byte{}
		}
		if got := failedClauses(t, text, claims); len(got) != 1 || !strings.Contains(got[0], "RTMR2") {
			t.Errorf("%s: got %v, want one failure for RTMR2", text, got)
		}
		if _, err := ReadConstraint(text); !errors.Is(err, ErrValue) || !strings.Contains(err.Error(), "prove nothing") {
			t.Errorf("ReadConstraint: got %v, want ErrValue that says that zeros prove nothing", err)
		}
	}
}

func TestTokensOfLevel13(t *testing.T) {
	t.Parallel()
	guest, azure := "SNP:"+launch+" KERNEL_HASHES", "TD:"+mrtd+azureBootTokens(pcr, zeroPCR, zeroPCR, pcr, zeroPCR)
	for text, level := range map[string]uint64{
		"C:" + codeA:                       1,
		"C:" + codeA + " EVALUATION:17":    5,
		guest + " ADVISORY:INTEL-SA-00334": 8,
		guest + " AMDTCB:genoa-mit1":       12,
		guest + " ADVISORY:AMD-SB-3020":    13,
		azure + " STATELESS_TPM":           13,
		azure + " BOUND_REPORT":            13,
	} {
		c, err := ReadConstraint(strings.ToLower(text))
		if err != nil || c.FeatureLevel() != level || !strings.Contains(c.String(), text[strings.LastIndex(text, " ")+1:]) {
			t.Errorf("%s: read as %s, level %d, %v; want level %d with the last token kept", text, c, c.FeatureLevel(), err, level)
		}
	}
	for text, reason := range map[string]error{
		guest + " STATELESS_TPM":               ErrUnused,
		guest + " BOUND_REPORT":                ErrUnused,
		azure + " STATELESS_TPM:false":         ErrValue,
		azure + " BOUND_REPORT BOUND_REPORT":   ErrDuplicate,
		azure + " ADVISORY:AMD-SB-3020":        ErrUnused,
		guest + " ADVISORY:AMD-SB-302":         ErrValue,
		guest + " ADVISORY:AMD-SB-3020-INTEL-": ErrValue,
	} {
		if _, err := ParseConstraint(text); !errors.Is(err, reason) {
			t.Errorf("%s: %v, want %v", text, err, reason)
		}
	}
}

// A machine may be affected by the bulletins that a constraint names, but by no others.
func TestBulletinsAsAdvisories(t *testing.T) {
	t.Parallel()
	claims := snpClaims()
	c, err := ParseConstraint("SNP:" + launch + " KERNEL_HASHES ADVISORY:AMD-SB-3020")
	if err != nil {
		t.Fatal(err)
	}
	claims.TCB.Status, claims.TCB.Advisories = attest.StatusOutOfDate, []string{"AMD-SB-3020"}
	if err := c.checkClaims(claims, time.Unix(1, 0), false); err != nil {
		t.Error(err)
	}
	claims.TCB.Advisories = []string{"AMD-SB-3020", "AMD-SB-3027"}
	if err := c.checkClaims(claims, time.Unix(1, 0), false); err == nil || !strings.Contains(err.Error(), "got AMD-SB-3027") {
		t.Errorf("another bulletin is open: got %v, want a denial that names AMD-SB-3027", err)
	}
}
