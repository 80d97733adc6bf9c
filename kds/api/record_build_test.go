package api

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
)

// A saved record may be from an earlier release, or edited.
func TestBuildOfShortMeasurements(t *testing.T) {
	t.Parallel()
	earlier := Record{TEE: "tdx", Measurement: bytes.Repeat([]byte{0xab}, 48)}
	want := Build{TEE: "tdx", Measurement: strings.Repeat("ab", 48)}
	if got := earlier.Build(); !reflect.DeepEqual(got, want) {
		t.Errorf("a record with only MRTD gives %+v, want %+v", got, want)
	}
	for _, tee := range []string{"sgx", "tdx", "snp", "azure-snp", "azure-tdx", "nitro-tpm", "nitro", "later"} {
		for size := range 300 {
			record := Record{TEE: tee, Measurement: make([]byte, size)}
			if build := record.Build(); build.TEE != tee {
				t.Fatalf("%d bytes of %s give %+v", size, tee, build)
			}
		}
	}
}
