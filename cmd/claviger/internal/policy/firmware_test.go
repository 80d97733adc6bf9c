package policy

import (
	"reflect"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

// Google's measurement beside kernel_hashes would let in any kernel. Builds that can run there keep all their demands.
func TestFirmwareEntries(t *testing.T) {
	t.Parallel()
	d := &govern.Document{Allow: []govern.Alternative{
		{TDX: &govern.TDX{MRTD: "aa", RTMR0: "00", RTMR1: "01", RTMR2: "02"}, TCB: &govern.TCB{Accept: []string{"UpToDate"}}},
		{SNP: &govern.SNP{Measurement: "bb", FirmwareOnly: true, Processors: []string{"genoa"}}},
		{SNP: &govern.SNP{Measurement: "cc", KernelHashes: true}},
		{SNP: &govern.SNP{IDKey: "dd", FirmwareOnly: true}},
		{TDX: &govern.TDX{MRTD: "ee"}, PCRs: &govern.PCRs{4: "04"}},
		{SGX: &govern.SGX{Enclave: "ff"}},
	}}
	entries := firmwareEntries(d)
	if again, err := alternativesOf(entries); err != nil || !reflect.DeepEqual(again, d.Allow[:2]) || !entries[0].RTMR0 {
		t.Errorf("%+v, %v", entries, err)
	}
}
