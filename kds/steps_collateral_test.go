package kds

import (
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/state"
)

func TestStepsNameTheCollateralThatTheyBring(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var versions []uint64
	w.store.before = func(e state.Entry) error {
		if steps, ok := e.(*state.StepRegisters); ok {
			versions = append(versions, steps.Bases[0].CollateralVersion)
		}
		return nil
	}
	w.outcomes(w.evidence(w.platform("one", attest.StatusUpToDate), app()), swap("db", 1, 1))
	if len(versions) != 1 {
		t.Errorf("one swap took entries with the versions %v of the collateral", versions)
	}
}
