package admission

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// The suggested constraints exclude Milan processors, and the hint says how to allow them.
func TestHintNamesMilan(t *testing.T) {
	t.Parallel()
	build := "SNP:" + strings.Repeat("ab", 48) + " KERNEL_HASHES"
	if hint := Weakness(build); !strings.Contains(hint, "On Milan, add AMDCPU:milan") {
		t.Errorf("without a processor: %q; want advice about Milan", hint)
	}
	if hint := Weakness(build + " AMDCPU:genoa"); hint != "" {
		t.Errorf("with a processor: %q; want no hint", hint)
	}
}

func TestAllowIsSuggestedOnlyForUnlistedCode(t *testing.T) {
	t.Parallel()
	for clause, want := range map[string]bool{
		"C": true, "PROD": true, "RTMR2": true, "NITROTPM_PCR4": true,
		"tcb.accept": false, "SEC:STALE": false, "AMDTCB": false, "min_svn": false, "NITRO_PCR3": false,
	} {
		problem := api.NewProblem(api.CodePolicyDenied, "")
		problem.Failures = []api.Failure{
			{Alternative: "allow 1: C:aa", Clause: "C"},
			{Alternative: "allow 1", Clause: "tcb.accept"},
			{Alternative: "allow 2", Clause: clause},
		}
		err := AddHint(problem, "POLICY:ab", func() (string, error) { return "C:bb", nil }, "key")
		if got := strings.Contains(err.Error(), "policy allow"); got != want {
			t.Errorf("an entry fails on %s: suggests 'policy allow' = %t, want %t", clause, got, want)
		}
	}
}
