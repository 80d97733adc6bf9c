package policy

import (
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

func TestMatchBuild(t *testing.T) {
	t.Parallel()
	type entry = govern.Alternative
	sgx := entry{SGX: &govern.SGX{Enclave: "aa"}}
	tdx := entry{TDX: &govern.TDX{MRTD: "aa", RTMR1: "bb", RTMR2: "cc"}}
	snp := entry{SNP: &govern.SNP{Measurement: "aa", Processors: []string{"genoa", "turin"}}}
	azure := entry{SNP: snp.SNP, PCRs: &govern.PCRs{4: "bb"}, StatelessTPM: true}
	nitro := entry{Nitro: &govern.Nitro{PCR0: "aa", PCR1: "bb", PCR2: "cc"}}
	for name, c := range map[string]struct {
		entry, build    entry
		names, mayAllow bool
	}{
		"same enclave":       {sgx, sgx, true, true},
		"with TCB rules":     {entry{SGX: sgx.SGX, TCB: &govern.TCB{MaxAge: "P1D"}}, sgx, true, true},
		"pasted TCB rules":   {sgx, entry{SGX: sgx.SGX, TCB: &govern.TCB{MaxAge: "P1D"}}, true, true},
		"other enclave":      {entry{SGX: &govern.SGX{Enclave: "ab"}}, sgx, false, false},
		"signer":             {entry{SGX: &govern.SGX{Signer: "aa"}}, sgx, false, true},
		"other TEE":          {tdx, sgx, false, false},
		"other kernel":       {entry{TDX: &govern.TDX{MRTD: "aa", RTMR1: "bb", RTMR2: "dd"}}, tdx, false, false},
		"any kernel":         {entry{TDX: &govern.TDX{MRTD: "aa", FirmwareOnly: true}}, tdx, false, true},
		"other processors":   {entry{SNP: &govern.SNP{Measurement: "aa", Processors: []string{"milan"}}}, snp, true, true},
		"same Azure image":   {azure, azure, true, true},
		"other Azure image":  {entry{SNP: snp.SNP, PCRs: &govern.PCRs{4: "cc"}, StatelessTPM: true}, azure, false, false},
		"paravisor's signer": {entry{SNP: &govern.SNP{IDKey: "ee"}, PCRs: azure.PCRs}, azure, false, true},
		"with an IAM role":   {entry{Nitro: &govern.Nitro{PCR0: "aa", PCR1: "bb", PCR2: "cc", PCR3: "dd"}}, nitro, true, true},
	} {
		if names, mayAllow := matchBuild(c.entry, c.build); names != c.names || mayAllow != c.mayAllow {
			t.Errorf("%s: got %v and %v, want %v and %v", name, names, mayAllow, c.names, c.mayAllow)
		}
	}
}

func TestImageOf(t *testing.T) {
	t.Parallel()
	type entry = govern.Alternative
	for name, build := range map[string]func(machine, image string) entry{
		"TDX": func(m, i string) entry {
			return entry{TDX: &govern.TDX{MRTD: m, RTMR0: m, RTMR1: m + i, RTMR2: i, ConfigID: "00"}}
		},
		"TDX pod": func(m, i string) entry { return entry{TDX: &govern.TDX{MRTD: m, RTMR2: "ee", ConfigID: i}} },
		"SNP pod": func(m, i string) entry { return entry{SNP: &govern.SNP{Measurement: m, HostData: i}} },
		"Azure": func(m, i string) entry {
			return entry{SNP: &govern.SNP{Measurement: m}, PCRs: &govern.PCRs{2: m, 4: i}}
		},
		"NitroTPM": func(m, i string) entry { return entry{NitroTPM: &govern.NitroTPM{PCR2: m, PCR4: i}} },
		"Nitro":    func(m, i string) entry { return entry{Nitro: &govern.Nitro{PCR0: i, PCR3: m}} },
	} {
		image := imageOf(build("aa", "11"))
		if image != imageOf(build("bb", "11")) || image == imageOf(build("aa", "22")) {
			t.Errorf("%s: %q depends on the machine, or not on the image", name, image)
		}
	}
}
