package verdict

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

var now = time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestCheck(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, func() time.Time { return now })
	verifier := must(attest.NewVerifier(attest.Config{Root: world.Root()}))
	verified := func(image sim.Image, status attest.Status) *attest.Verified {
		tee := must(must(world.Machine("m "+string(status), sim.WithTCB(status))).Launch(image))
		raw := must(tee.Quote(t.Context(), [64]byte{1}))
		return must(verifier.Verify(must(attest.ParseEvidence(raw)), must(world.Collateral(t.Context(), raw)), now))
	}
	under := func(text string) Want { return Want{Constraint: new(must(policy.ParseConstraint(text)))} }

	image := sim.Image{Kind: enclave.TDX, Name: "app"}
	debugImage := sim.Image{Kind: enclave.TDX, Name: "app", Debug: true}
	good, debug := verified(image, attest.StatusUpToDate), verified(debugImage, attest.StatusUpToDate)
	old := verified(image, attest.StatusOutOfDate)
	advisories := " ADVISORY:" + strings.Join(old.Claims().TCB.Advisories, " ADVISORY:")
	for name, c := range map[string]struct {
		evidence *attest.Verified
		want     Want
		refusal  string
	}{
		"no constraint":               {good, Want{}, ""},
		"a constraint":                {good, under(image.Recommended()), ""},
		"other code":                  {good, under(sim.App("app").Constraint()), "kind of TEE"},
		"the zero constraint":         {good, Want{Constraint: &policy.Constraint{}}, "want a constraint"},
		"a weak constraint":           {good, under(image.Constraint()), "lacks RTMR0"},
		"our report data":             {good, Want{ReportData: &api.ReportData{1}}, ""},
		"other report data":           {good, Want{ReportData: &api.ReportData{2}}, "other report data"},
		"debug":                       {debug, Want{}, "debug"},
		"debug under a constraint":    {debug, under(image.Recommended()), "debug"},
		"debug by name":               {debug, under(debugImage.Constraint()), ""},
		"a patched server":            {verified(sim.App("app"), attest.StatusSWHardeningNeeded), Want{}, ""},
		"a revoked TCB":               {verified(image, attest.StatusRevoked), Want{}, "Revoked"},
		"overdue":                     {old, Want{}, "overdue"},
		"overdue under SEC:STALE":     {old, under(image.Recommended()), "overdue"},
		"overdue with an exception":   {old, Want{Firmware: nodepolicy.AnyFirmware()}, ""},
		"overdue with its advisories": {old, under(image.Recommended() + advisories), ""},
		"overdue with another one":    {old, under(image.Recommended() + " ADVISORY:INTEL-SA-00001"), "ADVISORY"},
	} {
		err := Check(c.evidence, c.want, now)
		if (err == nil) != (c.refusal == "") || (err != nil && !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%s: got %v, want the refusal %q", name, err, c.refusal)
		}
	}
}
