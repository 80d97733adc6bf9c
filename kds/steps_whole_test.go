package kds

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

func TestBusyStepsHaveChangedNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		ours := w.evidence(w.platform("one", attest.StatusUpToDate), app())
		other := app(func(r *sgx.Report) { r.MREnclave = [32]byte{0xee} })
		theirs, their := w.evidence(w.platform("two", attest.StatusUpToDate), other), fmt.Sprintf("C:%x", other.MREnclave)
		w.release(ours, request())
		slow := make(chan struct{})
		w.store.before = func(e state.Entry) error {
			<-slow
			for _, s := range e.(*state.StepRegisters).Steps {
				if s.Name == api.RegisterName("b") {
					return ErrBusy // the leader has too much that is not committed
				}
			}
			return nil
		}
		var all sync.WaitGroup
		for _, n := range []int{1, 1, state.MaxSteps - 1} { // two entries are under way, and the next one is nearly full
			steps := make([]api.RegisterStep, n)
			for i := range steps {
				steps[i] = swap(fmt.Sprint("other", i), 1, 1)
			}
			all.Go(func() { _, _ = w.steps(theirs, their, steps...) })
			synctest.Wait()
		}
		var err error
		all.Go(func() { _, err = w.steps(ours, constraint, swap("a", 1, 1), swap("b", 1, 1)) })
		synctest.Wait()
		close(slow)
		all.Wait()
		synctest.Wait()
		a := must[api.RegisterCount](t)(w.service.CountRegisters(t.Context(), api.RegisterCountRequest{Constraint: constraint, Name: "a"}))
		if errors.Is(err, &api.Problem{Code: api.CodeBusy}) && a.Version != 0 {
			t.Errorf("register a is at version %d, and the answer is: %v", a.Version, err)
		}
	})
}
