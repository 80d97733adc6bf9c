package apptest

import (
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/blobs"
)

// A restore of the cluster loses a rotation that a running program has never seen, so the key versions look unchanged to it. It must still
// refuse to seal until the approvers confirm the policy. Unseal keeps working.
func TestRunningProgramSealsNothingUntilTheRepair(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := New(t)
	build := app.Config{Name: "orders"}
	p := site.Policy(build)
	build.Policy = p.Constraint()
	p.Rotate()
	keys := mustGet(site.Machine("m").Keys(build))(t)
	blob := mustGet(keys.Seal(t.Context(), nil, nil))(t)
	restore := cutPowerAndTakeSnapshot(t, site)
	p.Rotate()
	restore()
	mustSucceed(t, pause.For(t.Context(), blobs.VersionLease))

	checkAwaitsRepair(t, keys)
	mustGet(keys.Unseal(t.Context(), blob, nil))(t)
	confirmPolicy(t, p)
	mustGet(keys.Seal(t.Context(), nil, nil))(t)
}

// A new rotation takes the place of a lost one, so version 2 has another key than the one that the running programs hold.
// Blobs that they seal after the repair must use the new key, so that a restarted program can open them.
func TestRunningProgramsDoNotSealWithALostKey(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := New(t)
	build := app.Config{Name: "orders"}
	p := site.Policy(build)
	build.Policy = p.Constraint()
	restore := cutPowerAndTakeSnapshot(t, site)
	setRoot(t, p, 2, 2) // a rotation onto the newest root
	keys := mustGet(site.Machine("program").Keys(build))(t)
	a := site.Machine("app").Start(build).App
	sealWithBoth := func() map[string][]byte {
		return map[string][]byte{
			"Keys.Seal": mustGet(keys.Seal(t.Context(), nil, nil))(t),
			"App.Seal":  mustGet(a.Seal(t.Context(), nil, nil))(t),
		}
	}
	sealWithBoth()
	restore()
	setRoot(t, p, 2, 3)
	confirmPolicy(t, p)
	mustSucceed(t, pause.For(t.Context(), blobs.VersionLease))

	restarted := mustGet(site.Machine("other").Keys(build))(t)
	for method, blob := range sealWithBoth() {
		if _, err := restarted.Unseal(t.Context(), blob, nil); err != nil {
			t.Errorf("a blob that %s has returned after the repair does not open: %v", method, err)
		}
	}
}
