package admin

import (
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/kds/govern"
)

func TestPrintedEntriesCanBeRevoked(t *testing.T) {
	t.Parallel()
	digits := strings.Repeat("01", 48) // YAML could take this for a number
	for _, entry := range []govern.Alternative{
		{SGX: &govern.SGX{Enclave: "aa"}, TCB: &govern.TCB{MaxAge: "P1D"}},
		{TDX: &govern.TDX{MRTD: digits, RTMR1: digits, RTMR2: digits, RTMR3: "1e10"}},
		{SNP: &govern.SNP{Measurement: "aa", KernelHashes: true, Processors: []string{"milan"}}},
		{SNP: &govern.SNP{IDKey: "aa"}, PCRs: &govern.PCRs{4: "bb", 11: digits}, StatelessTPM: true},
		{NitroTPM: &govern.NitroTPM{PCR4: "aa"}},
		{Nitro: &govern.Nitro{PCR0: "aa", PCR1: "bb", PCR2: "cc"}},
	} {
		entry.Name = "orders-1.4.2"
		text, err := yaml.Marshal([]govern.Alternative{entry})
		if err != nil {
			t.Fatal(err)
		}
		got, err := ParseTarget(string(text))
		if err != nil || !reflect.DeepEqual(got.Build, entry) {
			t.Errorf("%q parses as %s, %v; want the original entry", text, &got.Build, err)
		}
	}
}

func TestPastedBuildsAreReadOrExplained(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"sgx: {enclave: aa}", "  - tdx: {mrtd: aa}\r\n    pcrs: {4: bb}\r\n"} {
		if _, err := ParseTarget(text); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
	for text, want := range map[string]string{
		"TDs with MRTD aa":  "--document",
		"{}":                "does not identify",
		"tdx: {mrtd: aa}":   "does not identify",
		"sgx: {signer: aa}": "does not identify",
		"- sgx: {enclave: aa}\n- sgx: {enclave: bb}": "not one entry",
	} {
		_, err := ParseTarget(text)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
