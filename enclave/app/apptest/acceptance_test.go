package apptest

import (
	"errors"
	"runtime"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// lockMap locks the files of a closed map, as another process does that has the map open.
func (v *vault) lockMap(name string) (unlock func()) {
	v.t.Helper()
	for {
		release, err := persist.Dir(v.machine.Dir()).Lock("vault-" + name + ".lock")
		if errors.Is(err, persist.ErrLocked) { // the app's rotation is trying the map
			runtime.Gosched()
			continue
		}
		mustSucceed(v.t, err)
		return func() { mustSucceed(v.t, release()) }
	}
}

// Two maps are restored, and the approvers accept one. The other is locked at that moment, so its state is unknown, and the app
// must not apply the acceptance yet.
func TestLockedMapDecidesNoAcceptance(t *testing.T) {
	t.Parallel()
	v, ctx := newVault(t, nil), t.Context()
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("a", "b")
	v.rotateAndRestart()
	before := v.takeSnapshot("a", "b")
	v.writeToMaps("a", "b")
	mustSucceed(t, v.App.MoveKey(ctx, "db", 2))
	v.writeToMaps("a", "b")
	lastOfA, _ := v.readRegister("a")
	lastOfB, _ := v.readRegister("b")
	v.putBack(before, false)
	v.restartUntilLogged("msg=ready")

	unlock := v.lockMap("b")
	v.acceptState("a", before.states["a"], lastOfA)
	if _, err := v.App.Map(ctx, "a"); !errors.Is(err, persist.ErrLocked) {
		t.Fatalf("the accepted map, beside a locked one: %v", err)
	}
	unlock()

	v.acceptState("b", before.states["b"], lastOfB)
	v.writeToMaps("a", "b")
	v.wantVersion("db", 1, "after both maps were accepted")
}

// The app cannot see whether the approvers have accepted a restore of a locked map, so it must not hand out a key.
func TestAppDoesNotStartIfAMapsStateIsUnknown(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("a")
	v.rotateAndRestart()
	before := v.takeSnapshot("a")
	v.writeToMaps("a")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	v.putBack(before, true)

	unlock := v.lockMap("a")
	if err := v.machine.Refused(v.cfg); !errors.Is(err, persist.ErrLocked) {
		t.Errorf("the start beside a locked map: %v", err)
	}
	unlock()
	v.restartUntilLogged("msg=ready")
	v.wantVersion("db", 1, "after the map has opened")
}
