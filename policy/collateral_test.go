package policy

import (
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

func TestCollateralTokens(t *testing.T) {
	t.Parallel()
	behind := func(advisories ...string) func(*attest.Claims) {
		return func(c *attest.Claims) { c.TCB.Status, c.TCB.Advisories = attest.StatusSWHardeningNeeded, advisories }
	}
	// In these cases one part is outdated without advisories, and another part has the accepted advisory.
	outdated := attest.TCBPart{Status: attest.StatusOutOfDate}
	unexplained := func(setPart func(*attest.TCBClaims)) func(*attest.Claims) {
		return func(c *attest.Claims) {
			c.TCB.Status = attest.StatusOutOfDate
			c.TCB.Advisories = []string{"INTEL-SA-00615"}
			setPart(&c.TCB)
		}
	}
	code := "C:" + codeA
	for _, c := range []struct {
		text   string
		change func(*attest.Claims)
		want   []string
	}{
		{code + " EVALUATION:17", func(c *attest.Claims) { c.TCB.EvaluationNumber = 17 }, nil},
		{code + " EVALUATION:18", func(c *attest.Claims) { c.TCB.EvaluationNumber = 17 }, []string{"EVALUATION"}},
		{code + " EVALUATION:1", func(c *attest.Claims) { c.TCB.EvaluationNumber = -1 }, []string{"EVALUATION"}},
		{code + " ADVISORY:INTEL-SA-00334", behind("INTEL-SA-00334"), nil},
		{code + " ADVISORY:INTEL-SA-00334 ADVISORY:INTEL-SA-00615", behind("INTEL-SA-00615"), nil},
		{code + " ADVISORY:INTEL-SA-00334", behind("INTEL-SA-00334", "INTEL-SA-00615"), []string{"ADVISORY"}},
		{code, behind("INTEL-SA-00615"), nil},
		{code, behind(), nil},
		{code + " ADVISORY:INTEL-SA-00615", behind(), []string{"ADVISORY"}},
		{code + " ADVISORY:INTEL-SA-00615", unexplained(func(t *attest.TCBClaims) { t.Platform = outdated }), []string{"ADVISORY"}},
		{code + " ADVISORY:INTEL-SA-00615", unexplained(func(t *attest.TCBClaims) { t.QE = outdated }), []string{"ADVISORY"}},
		{code + " ADVISORY:INTEL-SA-00615", unexplained(func(t *attest.TCBClaims) { t.Module = &outdated }), []string{"ADVISORY"}},
		{code + " ADVISORY:INTEL-SA-00334", func(c *attest.Claims) { c.TCB.Advisories = []string{"INTEL-SA-00615"} }, nil}, // up to date all the same
		{code + " GRACE:P14D", func(*attest.Claims) {}, nil},
	} {
		claims := sgxClaims()
		c.change(&claims)
		if got := failedClauses(t, c.text, claims); !slices.Equal(got, c.want) {
			t.Errorf("%s: failed %v, want %v", c.text, got, c.want)
		}
	}
}

func TestGrace(t *testing.T) {
	t.Parallel()
	code := "C:" + codeA
	if got := GraceOf([]string{code, code + " GRACE:P3D", code + " GRACE:P2W", "what comes later"}); got != 14*24*time.Hour {
		t.Errorf("grace of %s, want the longest one, 14 days", got)
	}
	for text, recent := range map[string]bool{code: false, code + " EXPIRE:P1D": false, code + " GRACE:P1D": true, code + " EVALUATION:2": true, code + " ADVISORY:INTEL-SA-00334": true} {
		if c := mustParse(t, text); c.Recent() != recent {
			t.Errorf("%s: recent %t, want %t", text, c.Recent(), recent)
		}
	}
}
