package policy_test

import (
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/policy"
)

// Of returns the image's constraint for each kind of evidence, and fails if the evidence does not identify a kernel.
func TestOf(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, func() time.Time { return time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC) })
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []enclave.Kind{enclave.SGX, enclave.TDX, enclave.SNP, enclave.AzureSNP, enclave.AzureTDX} {
		image := sim.Image{Kind: kind, Name: "app", Version: "1", Debug: kind == enclave.TDX}
		tee, err := machine.Launch(image)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := tee.Quote(t.Context(), [64]byte{})
		if err != nil {
			t.Fatal(err)
		}
		q, err := attest.ParseEvidence(raw)
		if err != nil {
			t.Fatal(err)
		}
		if c, err := policy.Of(q, true); err != nil || c.String() != image.Constraint() {
			t.Errorf("%s: %s, %v\nwant %s", kind, c, err, image.Constraint())
		}
	}
	// A host that boots what it likes under known firmware can give any host data to it.
	for name, r := range map[string]snp.Report{"unmeasured kernel": {}, "host data": {HostData: [32]byte{1}, VMPL: 2}} {
		r.Measurement = [48]byte{1}
		raw, err := machine.Platform().QuoteSNP(r)
		if err != nil {
			t.Fatal(err)
		}
		q, err := attest.ParseEvidence(raw)
		if err != nil {
			t.Fatal(err)
		}
		if c, err := policy.Of(q, false); !errors.Is(err, policy.ErrUnknownKernel) || !c.IsZero() {
			t.Errorf("%s: got %s, %v; want ErrUnknownKernel and no constraint", name, c, err)
		}
	}
}
