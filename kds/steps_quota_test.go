package kds

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// One debug enclave shows one quote. It makes up constraints by naming other builds beside its own. The quotas are the default ones.
func TestOneMachineLeavesRoomForRegisters(t *testing.T) {
	w, _ := rationing(t, api.DefaultReleaseQuotas())
	stranger := w.evidence(w.platform("stranger", attest.StatusUpToDate), app(debug))
	begun, requests, taken := time.Now(), 0, 0
	for binding, got := 1, 1; got > 0; binding++ {
		text := fmt.Sprintf("%s C:%064x SEC:INSECURE", code, binding)
		got = 0
		for n, full := 16, false; !full; n = api.MaxRegisterSteps {
			steps := make([]api.RegisterStep, n)
			for i := range steps {
				steps[i] = swap(fmt.Sprint(got+i), 1, 1)
			}
			reply, err := w.steps(stranger, text, steps...)
			if err != nil && !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
				t.Fatal(err)
			}
			requests, full = requests+1, err != nil || taken >= state.MaxRegisters/2*7/8 // of the last eighth a binding gets 16
			for _, r := range reply.Results {
				if r.Outcome == api.RegisterDone {
					got, taken = got+1, taken+1
				} else {
					full = true
				}
			}
		}
	}
	took := time.Since(begun).Round(time.Second)
	w.clock = w.clock.Add(7 * 24 * time.Hour)
	newcomer := w.evidence(w.platform("newcomer", attest.StatusUpToDate), app())
	if got := w.outcomes(newcomer, swap("db", 1, 1)); got[0] != api.RegisterDone {
		t.Errorf("one debug enclave has taken %d registers with %d requests in %v. A week later, the first store of an app: %s", taken, requests, took, got[0])
	}
}

// A machine that may have ten keys in a day sends steps that cannot count.
func TestRefusedStepsHaveAQuota(t *testing.T) {
	w, _ := rationing(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	stranger := w.evidence(w.platform("stranger", attest.StatusUpToDate), app(debug))
	steps := make([]api.RegisterStep, api.MaxRegisterSteps)
	for i := range steps {
		steps[i] = swap("a", 1<<63, 1)
	}
	written := 0
	w.store.before = func(e state.Entry) error {
		written += len(must[[]byte](t)(state.Encode(e)))
		return nil
	}
	const requests = 200
	for range requests {
		if reply, err := w.steps(stranger, code+" SEC:INSECURE", steps...); err == nil && reply.Results[0].Outcome != api.RegisterConflict {
			t.Fatalf("%+v", reply.Results[0])
		}
	}
	if written > 1<<20 {
		t.Errorf("%d requests that change nothing have written %d KiB to the log, %d bytes each", requests, written>>10, written/requests)
	}
}
