package node

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// failsOnlyOnCode is true if a denial's only cause is that the build is not listed. Any other cause, such as the SVN or the machine's
// configuration, makes it false.
func TestOnlyAnUnlistedBuildFailsOnCode(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		failures []api.Failure
		want     bool
	}{
		{nil, false},
		{[]api.Failure{{Clause: "C"}, {Clause: "TEE"}}, true},
		{[]api.Failure{{Clause: "allow", Got: "none"}}, true},
		{[]api.Failure{{Clause: "allow", Got: "an invalid entry"}}, false},
		{[]api.Failure{{Clause: "C"}, {Clause: "min_svn"}}, false},
		{[]api.Failure{{Clause: "RTMR1"}, {Clause: "RTMR0"}}, false},
		{[]api.Failure{{Clause: "MRCONFIGID"}}, false},
		{[]api.Failure{{Clause: "NITRO_PCR3"}}, false},
	} {
		if got := failsOnlyOnCode(c.failures); got != c.want {
			t.Errorf("failsOnlyOnCode(%+v) = %v, want %v", c.failures, got, c.want)
		}
	}
}
