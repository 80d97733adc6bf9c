package functions

import (
	"testing"
	"testing/synctest"
)

// A project that has a register is never served by a host without registers.
func TestHandedProjectKeepsItsRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEstate(t, true)
		e.deploy("p", "v1", 1)
		call(t, e.client("p", "v1"), "put", "tries left", "3")
		if err := e.host.Close(); err != nil {
			t.Fatal(err)
		}
		if moved, _, err := e.hands(e.files()); err != nil || moved != 1 {
			t.Fatalf("%d moved, %v", moved, err)
		}
		kept := e.files().Clone()
		e.boots(e.files(), e.policy)
		call(t, e.client("p", "v1"), "put", "tries left", "0")

		e.fresh = false // no_freshness_unsafe
		e.boots(kept, e.policy)
		if got, err := e.client("p", "v1").Call(t.Context(), "get", args("tries left")); err == nil {
			t.Errorf("no tries are left, and the function reads %s", got.Value)
		}
	})
}
