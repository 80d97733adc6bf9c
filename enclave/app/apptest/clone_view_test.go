package apptest

import (
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
)

// Map.View on files never shows a state that another copy of the app has replaced.
func TestCloneReadsNoReplacedValue(t *testing.T) {
	t.Parallel()
	ctx, cfg := t.Context(), app.Config{Name: "door"}
	put := func(r *Running, value string) {
		m := mustGet(r.App.Map(ctx, "rights"))(t)
		mustSucceed(t, m.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte("eve"), []byte(value)) }))
	}
	machine := New(t).Machine("m")
	old := machine.Start(cfg)
	put(old, "allowed")
	outdated := mustGet(old.App.Map(ctx, "rights"))(t)
	put(machine.Clone("twin").Start(cfg), "revoked")

	var got []byte
	err := outdated.View(ctx, func(tx *persist.Tx) (err error) {
		got, _, err = tx.Get([]byte("eve"))
		return err
	})
	if err == nil {
		t.Errorf("the old copy reads %q after the change was acknowledged; its Ready returns %v", got, old.App.Ready())
	}
}
