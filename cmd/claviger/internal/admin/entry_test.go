package admin

import (
	"reflect"
	"strings"
	"testing"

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
		text, ok := RevokeArgument(entry)
		got, err := ParseBuildToRevoke(text)
		if !ok || err != nil || !reflect.DeepEqual(got, entry) || strings.Contains(text, "\n") {
			t.Errorf("RevokeArgument = %q, %v, which parses as %s, %v; want one line that parses as the original entry", text, ok, &got, err)
		}
	}
}

func TestPastedBuildsAreReadOrExplained(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"sgx: {enclave: aa}", "  - tdx: {mrtd: aa}\r\n    pcrs: {4: bb}\r\n"} {
		if _, err := ParseBuildToRevoke(text); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
	for text, want := range map[string]string{
		"212331a5b32228d1":  "claviger audit",
		"TDs with MRTD aa":  "--document",
		"{}":                "does not identify",
		"tdx: {mrtd: aa}":   "does not identify",
		"sgx: {signer: aa}": "does not identify",
		"- sgx: {enclave: aa}\n- sgx: {enclave: bb}": "not one entry",
	} {
		_, err := ParseBuildToRevoke(text)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestAllowingARevokedBuildWarns(t *testing.T) {
	t.Parallel()
	type entries = []govern.Alternative
	build := func(image, machine string) govern.Alternative {
		return govern.Alternative{TDX: &govern.TDX{MRTD: "aa", RTMR0: machine, RTMR1: image, RTMR2: image}}
	}
	revoked := build("01", "bb")
	kept := build("02", "bb")
	var history []govern.Event
	for _, allowed := range []entries{{revoked}, {revoked, build("02", "")}, {kept}} {
		history = append(history, govern.Event{Statement: &govern.Statement{Document: &govern.Document{Allow: allowed}}})
	}
	for name, c := range map[string]struct {
		added    govern.Alternative
		warnings int
	}{
		"the revoked entry":                       {revoked, 1},
		"without RTMR0, as a refusal suggests it": {build("01", ""), 1},
		"a new image":                             {build("03", "bb"), 0},
		"the current image on another machine":    {build("02", "cc"), 0},
	} {
		remarks := warnOfRevokedBuilds(history, &govern.Document{Allow: entries{kept, c.added}})
		if len(remarks) != c.warnings {
			t.Errorf("allow %s: warnings = %q, want %d", name, remarks, c.warnings)
		}
	}
}
