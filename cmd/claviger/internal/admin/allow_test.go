package admin

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// TestParseBuild: a refused app names one build, and 'policy allow' lets in no more than that.
func TestParseBuild(t *testing.T) {
	t.Parallel()
	code, guest := strings.Repeat("4f", 32), strings.Repeat("7a", 48)
	for text, want := range map[string]govern.Alternative{
		"C:" + code: {SGX: &govern.SGX{Enclave: code}},
		"TD:" + guest + " RTMR1:" + guest + " RTMR2:" + guest: {TDX: &govern.TDX{MRTD: guest, RTMR1: guest, RTMR2: guest}},
	} {
		if got, _, err := ParseBuild("BUILD", text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	for _, text := range []string{
		"", "S:" + code + " PROD:1", "C:" + code + " SEC:INSECURE", "C:" + code + " PROD:1", "TD:" + guest, "TD:" + guest + " RTMR1:" + guest,
		"POLICY:" + code,
	} {
		if got, _, err := ParseBuild("BUILD", text); err == nil {
			t.Errorf("%q lets in %+v", text, got)
		} else if _, usage := errors.AsType[*cli.UsageError](err); !usage {
			t.Errorf("%q: %v", text, err)
		}
	}
}
