package kds

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// One debug enclave invents constraints by naming other builds beside its own. With the default quotas, it cannot use up the
// registers that other workloads need.
func TestOneMachineCannotExhaustRegisters(t *testing.T) {
	w, _ := newQuotaWorld(t, api.DefaultReleaseQuotas())
	attacker := w.newEvidence(w.newPlatform("stranger", attest.StatusUpToDate), appReport(enableDebug))
	begun, requests, taken := time.Now(), 0, 0
	// The attacker fills one invented constraint after another, until a new one gets no register.
	for binding, got := 1, 1; got > 0; binding++ {
		text := fmt.Sprintf("%s C:%064x SEC:INSECURE", code, binding)
		got = 0
		for n, full := 16, false; !full; n = api.MaxRegisterSteps {
			steps := make([]api.RegisterStep, n)
			for i := range steps {
				steps[i] = swapStep(fmt.Sprint(got+i), 1, 1)
			}
			reply, err := w.sendSteps(attacker, text, steps...)
			if err != nil && !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
				t.Fatalf("create registers: got %v, want success or CodeQuota", err)
			}
			requests, full = requests+1, err != nil || taken >= state.MaxRegisters/2*7/8 // a binding gets only 16 registers of the last eighth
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
	newcomer := w.newEvidence(w.newPlatform("newcomer", attest.StatusUpToDate), appReport())
	if got := w.stepOutcomes(newcomer, swapStep("db", 1, 1)); got[0] != api.RegisterDone {
		t.Errorf("one debug enclave has taken %d registers with %d requests in %v. A week later, the first store of an app: %s", taken, requests, took, got[0])
	}
}

// A machine with a quota of ten keys a day cannot flood the log with steps that always conflict.
func TestRefusedStepsHaveAQuota(t *testing.T) {
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	attacker := w.newEvidence(w.newPlatform("stranger", attest.StatusUpToDate), appReport(enableDebug))
	steps := make([]api.RegisterStep, api.MaxRegisterSteps)
	for i := range steps {
		steps[i] = swapStep("a", 1<<63, 1)
	}
	written := 0
	w.store.before = func(e state.Entry) error {
		written += len(must[[]byte](t)(state.Encode(e)))
		return nil
	}
	const requests = 200
	for range requests {
		reply, err := w.sendSteps(attacker, code+" SEC:INSECURE", steps...)
		if err != nil && !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
			t.Fatalf("swap at a wrong version: got %v, want a conflict or CodeQuota", err)
		}
		if err == nil && reply.Results[0].Outcome != api.RegisterConflict {
			t.Fatalf("swap at a wrong version: got %+v, want a conflict", reply.Results[0])
		}
	}
	if written > 1<<20 {
		t.Errorf("%d requests that change nothing have written %d KiB to the log, %d bytes each", requests, written>>10, written/requests)
	}
}

// After a debug enclave has exhausted its machine's quota, its existing registers still work, and so do production enclaves on
// that machine.
func TestTheQuotaOfStepsStopsOnlyCostlyOnes(t *testing.T) {
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	machine, text := w.newPlatform("shared", attest.StatusUpToDate), code+" SEC:INSECURE"
	attacker := w.newEvidence(machine, appReport(enableDebug))
	must[api.RegisterReply](t)(w.sendSteps(attacker, text, swapStep("a", 1, 1)))
	for range minStepQuota - bindingCost {
		must[api.RegisterReply](t)(w.sendSteps(attacker, text, swapStep("never", 2, 1)))
	}
	atQuota := func() int { return must[api.Cluster](t)(w.service.Cluster(t.Context())).Node.MachinesAtQuota }
	before := atQuota()
	if reply, err := w.sendSteps(attacker, text, swapStep("b", 1, 1)); err != nil || reply.Results[0].Outcome != api.RegisterFull {
		t.Errorf("a new register: got %+v, %v; want RegisterFull", reply.Results, err)
	}
	if counted := testutil.ToFloat64(w.service.metrics.stepsOverQuota); before != 0 || atQuota() != 1 || counted != 1 {
		t.Errorf("machines at their quota: got %d, then %d; %v steps counted; want 0, 1 and 1", before, atQuota(), counted)
	}
	hold := api.HoldRequest{Constraint: text, Holder: api.Holder{Kind: api.HolderProgram, Name: "db"}, Set: &api.Hold{Generation: 1, Counter: 1}}
	if _, err := w.service.Hold(t.Context(), attacker, hold); !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
		t.Errorf("a new hold: got %v, want CodeQuota", err)
	}
	if reply, err := w.sendSteps(attacker, text, swapStep("a", 2, 2)); err != nil || reply.Results[0].Outcome != api.RegisterDone {
		t.Errorf("a register in use: got %+v, %v; want RegisterDone", reply, err)
	}
	if got := w.stepOutcomes(w.newEvidence(machine, appReport()), swapStep("db", 1, 1)); got[0] != api.RegisterDone {
		t.Errorf("a production enclave: got %s, want RegisterDone", got[0])
	}
}

// A client sends the steps of all its stores in one request, and repeats all of it after CodeQuota. A new register above the quota must
// therefore fail alone, with RegisterFull, while the other steps take effect.
func TestANewRegisterAboveTheQuotaStopsNoOtherStep(t *testing.T) {
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	for i := range minStepQuota {
		w.stepOutcomes(ev, swapStep(fmt.Sprint(i), 1, 1))
	}
	read := func(name string) api.RegisterStep { return api.RegisterStep{Kind: api.RegisterRead, Name: name} }
	reply := must[api.RegisterReply](t)(w.sendSteps(ev, constraint, swapStep("new", 1, 1), swapStep("0", 2, 2), swapStep("other", 2, 1), read("0"), read("new")))
	for i, want := range []struct {
		outcome string
		version uint64
	}{{api.RegisterFull, 0}, {api.RegisterDone, 2}, {api.RegisterConflict, 0}, {api.RegisterDone, 2}, {api.RegisterDone, 0}} {
		if got := reply.Results[i]; got.Outcome != want.outcome || got.Version != want.version {
			t.Errorf("step %d: %s at version %d, want %+v", i, got.Outcome, got.Version, want)
		}
	}
}

// Hosts that share a store lose races, and repeat swaps whose replies were lost. Neither counts against the quota.
func TestLostRacesTakeNoQuota(t *testing.T) {
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	w.stepOutcomes(ev, swapStep("db", 1, 1))
	for range minStepQuota {
		if got := w.stepOutcomes(ev, swapStep("db", 1, 1), swapStep("db", 1, 2)); got[0] != api.RegisterDone || got[1] != api.RegisterConflict {
			t.Fatalf("repeated and competing swap: got %v, want done and a conflict", got)
		}
	}
	if got := w.stepOutcomes(ev, swapStep("new", 1, 1)); got[0] != api.RegisterDone {
		t.Errorf("a new register: got %s, want RegisterDone", got[0])
	}
}

func TestTheDefaultQuotaCoversAllRegistersOfAConstraint(t *testing.T) {
	w, _ := newQuotaWorld(t, api.DefaultReleaseQuotas())
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	steps := make([]api.RegisterStep, api.MaxRegisterSteps)
	for made := 0; made < state.MaxRegistersOf; made += len(steps) {
		for i := range steps {
			steps[i] = swapStep(fmt.Sprint(made+i), 1, 1)
		}
		if got := w.stepOutcomes(ev, steps...); got[len(got)-1] != api.RegisterDone {
			t.Fatalf("after %d registers: got %s, want RegisterDone", made, got[len(got)-1])
		}
	}
}

// A store treats a removed register as proof that its migration is complete, so a dropped register must not look removed.
func TestDroppedRegistersAreNotCalledRemoved(t *testing.T) {
	w, _ := newQuotaWorld(t, api.DefaultReleaseQuotas())
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	w.stepOutcomes(ev, swapStep("db", 1, 1))
	w.mustOperate(&api.RegistersDrop{Constraint: constraint})
	remove := swapStep("db", 1, 1)
	remove.Kind = api.RegisterRemove
	for _, step := range []api.RegisterStep{{Kind: api.RegisterRead, Name: "db"}, swapStep("db", 1, 1), swapStep("new", 1, 1), remove} {
		if reply, err := w.sendSteps(ev, constraint, step); err == nil || !strings.Contains(err.Error(), "dropped") {
			t.Errorf("%s %s: got %+v, %v; want an error that says dropped", step.Kind, step.Name, reply, err)
		}
	}
}

// As in TestRefusedStepsHaveAQuota, conflicting swaps must not flood the log. Here the attacker creates the register first.
func TestRefusedStepsOnAnOwnRegisterHaveAQuota(t *testing.T) {
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	attacker, text := w.newEvidence(w.newPlatform("stranger", attest.StatusUpToDate), appReport(enableDebug)), code+" SEC:INSECURE"
	must[api.RegisterReply](t)(w.sendSteps(attacker, text, swapStep("a", 1, 1)))
	steps := make([]api.RegisterStep, api.MaxRegisterSteps)
	for i := range steps {
		steps[i] = swapStep("a", 1<<63, 1)
	}
	written := 0
	w.store.before = func(e state.Entry) error {
		written += len(must[[]byte](t)(state.Encode(e)))
		return nil
	}
	const requests = 200
	for range requests {
		reply, err := w.sendSteps(attacker, text, steps...)
		if err != nil && !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
			t.Fatalf("swap at a wrong version: got %v, want a conflict or CodeQuota", err)
		}
		if err == nil && reply.Results[0].Outcome != api.RegisterConflict {
			t.Fatalf("swap at a wrong version: got %+v, want a conflict", reply.Results[0])
		}
	}
	if written > 1<<20 {
		t.Errorf("%d requests of a debug enclave that change nothing have written %d KiB to the log, %d bytes each", requests, written>>10, written/requests)
	}
}

// Each machine has a rate limit for register steps under constraints. The test leaves space for one request of 100 steps. A second is refused,
// but succeeds from another machine, or a second later.
func TestStepsOfConstraintsHaveARateLimit(t *testing.T) {
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 10, Binding: 10, Constraints: 10})
	on := w.newPlatform("fast", attest.StatusUpToDate)
	ev := w.newEvidence(on, appReport())
	w.stepOutcomes(ev, swapStep("db", 1, 1))
	for _, one := range w.service.quotas.stepRates.newer {
		one.used += 711_000 // the limit for one minute is 711,111
	}
	steps := slices.Repeat([]api.RegisterStep{swapStep("db", 9, 1)}, 100)
	w.stepOutcomes(ev, steps...)
	if _, err := w.sendSteps(ev, constraint, steps...); !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
		t.Errorf("above the rate limit: got %v, want CodeQuota", err)
	}
	w.stepOutcomes(w.newEvidence(w.newPlatform("other", attest.StatusUpToDate), appReport()), steps...)
	w.clock = w.clock.Add(time.Second)
	w.stepOutcomes(ev, steps...)
}

// A constraint's first register costs bindingCost steps of the machine's daily quota. With the default quotas, a machine can therefore invent
// only 260 constraints a day.
func TestOneMachineMakesFewBindings(t *testing.T) {
	w, _ := newQuotaWorld(t, api.DefaultReleaseQuotas())
	attacker, made := w.newEvidence(w.newPlatform("stranger", attest.StatusUpToDate), appReport()), 0
	for binding := range 300 {
		reply := must[api.RegisterReply](t)(w.sendSteps(attacker, fmt.Sprintf("%s C:%064x", constraint, binding+1), swapStep("db", 1, 1)))
		if reply.Results[0].Outcome == api.RegisterDone {
			made++
		}
	}
	if made != 260 {
		t.Errorf("one machine has made %d bindings in a day, want 260", made)
	}
}
