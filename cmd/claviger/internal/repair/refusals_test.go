package repair

import (
	"maps"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestRevokedPodDoesNotHideTheReportOfItsSuccessor(t *testing.T) {
	t.Parallel()
	d := &govern.Document{Allow: []govern.Alternative{{TDX: &govern.TDX{MRTD: "aa", ConfigID: "02"}}, {SNP: &govern.SNP{Measurement: "bb", HostData: "02"}}}}
	guest := api.Build{TEE: "tdx", Measurement: "aa"} // the same for the revoked pod and its successor
	usage := &api.Usage{Evidence: []api.PolicyWitness{{Build: guest, Would: false}}}
	for build, want := range map[*api.Build]bool{
		&guest:                          false,
		{TEE: "tdx", Measurement: "cc"}: true,
		{TEE: "snp", Measurement: "bb", HostData: "01"}: true,
		{TEE: "snp", Measurement: "bb", HostData: "02"}: false,
	} {
		if got := isRevoked(d, usage, build); got != want {
			t.Errorf("%+v: revoked: %t, want %t", *build, got, want)
		}
	}
}

// The repair takes no advice from the reports of revoked builds. That must hold on every platform.
func TestRevokedBuildIsRecognizedByEveryMeasurement(t *testing.T) {
	t.Parallel()
	azure := api.Build{TEE: "azure-snp", Measurement: "aa", PCRs: map[int]string{4: "01", 11: "01"}}
	// A node's list of evidence also has PCR2, which a hold lacks.
	azureEvidence := azure
	azureEvidence.PCRs = maps.Clone(azure.PCRs)
	azureEvidence.PCRs[2] = "cc"

	for name, c := range map[string]struct {
		entry    govern.Alternative
		build    api.Build
		evidence []api.PolicyWitness
	}{
		"another image on Azure, whose evidence the node would refuse": {
			entry:    govern.Alternative{SNP: &govern.SNP{Measurement: "aa"}, PCRs: &govern.PCRs{4: "02", 11: "02"}},
			build:    azure,
			evidence: []api.PolicyWitness{{Build: azureEvidence, Would: false}},
		},
		"another RTMR0 on TDX": {
			entry: govern.Alternative{TDX: &govern.TDX{MRTD: "aa", RTMR0: "02", RTMR1: "bb", RTMR2: "cc"}},
			build: api.Build{TEE: "tdx", Measurement: "aa", RTMR: []string{"01", "bb", "cc", "00"}},
		},
		"another kernel command line on AWS": {
			entry: govern.Alternative{NitroTPM: &govern.NitroTPM{PCR4: "aa", PCR12: "02"}},
			build: api.Build{TEE: "nitro-tpm", Measurement: "aa", PCRs: map[int]string{4: "aa", 12: "01"}},
		},
		"a TD under a policy that allows only an SGX signer": {
			entry: govern.Alternative{SGX: &govern.SGX{Signer: "dd"}},
			build: api.Build{TEE: "tdx", Measurement: "aa", RTMR: []string{"01", "bb", "cc", "00"}},
		},
	} {
		document := &govern.Document{Allow: []govern.Alternative{c.entry}}
		if !isRevoked(document, &api.Usage{Evidence: c.evidence}, &c.build) {
			t.Errorf("%s: isRevoked = false, want true", name)
		}
	}
}

func TestEvidenceDecidesWhatAReportDoesNotRecord(t *testing.T) {
	t.Parallel()
	document := &govern.Document{Allow: []govern.Alternative{{SNP: &govern.SNP{Measurement: "aa"}, PCRs: &govern.PCRs{2: "02", 4: "bb"}}}}
	report := api.Build{TEE: "azure-snp", Measurement: "aa", PCRs: map[int]string{4: "bb"}}
	evidenceOf := func(pcr2, pcr4 string, accepted bool) api.PolicyWitness {
		return api.PolicyWitness{Build: api.Build{TEE: "azure-snp", Measurement: "aa", PCRs: map[int]string{2: pcr2, 4: pcr4}}, Would: accepted}
	}
	for name, c := range map[string]struct {
		evidence []api.PolicyWitness
		want     bool
	}{
		"no evidence":              {nil, false},
		"another image is refused": {[]api.PolicyWitness{evidenceOf("02", "cc", false)}, false},
		"only on revoked firmware": {[]api.PolicyWitness{evidenceOf("01", "bb", false)}, true},
		"also on allowed firmware": {[]api.PolicyWitness{evidenceOf("01", "bb", false), evidenceOf("02", "bb", true)}, false},
	} {
		if got := isRevoked(document, &api.Usage{Evidence: c.evidence}, &report); got != c.want {
			t.Errorf("%s: isRevoked = %t, want %t", name, got, c.want)
		}
	}
}
