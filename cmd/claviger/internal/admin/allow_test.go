package admin

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// ParseBuild accepts only a constraint that identifies exactly one build, so that 'policy allow' cannot allow more than that build.
func TestParseBuild(t *testing.T) {
	t.Parallel()
	code, guest := strings.Repeat("4f", 32), strings.Repeat("7a", 48)
	for text, want := range map[string]govern.Alternative{
		"C:" + code: {SGX: &govern.SGX{Enclave: code}},
		"TD:" + guest + " RTMR1:" + guest + " RTMR2:" + guest: {TDX: &govern.TDX{MRTD: guest, RTMR1: guest, RTMR2: guest}},
	} {
		if got, _, err := ParseBuild("BUILD", text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("ParseBuild(%q) = %+v, %v; want %+v", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "S:" + code + " PROD:1", "C:" + code + " SEC:INSECURE", "C:" + code + " PROD:1", "TD:" + guest, "TD:" + guest + " RTMR1:" + guest,
		"POLICY:" + code,
	} {
		if got, _, err := ParseBuild("BUILD", text); err == nil {
			t.Errorf("ParseBuild(%q) = %+v, want an error", text, got)
		} else if _, usage := errors.AsType[*cli.UsageError](err); !usage {
			t.Errorf("ParseBuild(%q): got %v, want a usage error", text, err)
		}
	}
}
