package functions

import (
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A store stops after a failed write. An idle project gets no call that would reopen it, so the rotation must do that.
func TestRotationReopensAStoreThatHasStopped(t *testing.T) {
	t.Parallel()
	for step, reached := 1, true; reached; step++ {
		synctest.Test(t, func(t *testing.T) {
			r := newRotatingSite(t, false)
			files := r.cfg.Files.(*persisttest.Files)
			r.deploy("p", "v1", 1)
			mustCall(t, r.client("p", "v1"), "put", "k", "v")
			const onlyOnce = false
			files.FailAt(step, onlyOnce)
			r.policy.Rotate()
			r.awaitKeyChange()
			reached = files.Ops() >= step
			files.FailAt(0, onlyOnce) // no more failures
			if err := r.policy.Retire(); err != nil {
				t.Fatalf("after a failure of step %d, the rotation has not finished: %v", step, err)
			}
			if got := mustCall(t, r.client("p", "v1"), "get", "k"); got != `"v"` {
				t.Errorf(`after a failure of step %d, the project has %s, want "v"`, step, got)
			}
		})
	}
}

// The disk fails permanently at each step of a rotation in turn, and then loses its files. An open project without data must keep serving
// calls.
func TestProjectWithoutDataServesAfterAFailedRotation(t *testing.T) {
	t.Parallel()
	for step, reached := 1, true; reached; step++ {
		synctest.Test(t, func(t *testing.T) {
			r := newRotatingSite(t, false)
			files := r.cfg.Files.(*persisttest.Files)
			r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
			mustCall(t, r.client("p", "v1"), "echo")
			const forGood = true
			files.FailAt(step, forGood)
			r.policy.Rotate()
			r.awaitKeyChange()
			reached = files.Ops() >= step
			for _, name := range files.Names() {
				files.Set(name, nil) // so that the store cannot be opened again
			}
			mustCall(t, r.client("p", "v1"), "echo")
			files.FailAt(0, forGood) // no more failures
		})
	}
}
