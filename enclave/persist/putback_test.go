package persist_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// acceptable is a register whose people can accept an older state.
type acceptable struct{ persist.Register }

func (acceptable) HowToAccept([32]byte) string { return "type this" }

// TestPutBackUnderOpenMaps puts back an older state while hosts have the store open. Whatever they do next, they say that it is old.
func TestPutBackUnderOpenMaps(t *testing.T) {
	t.Parallel()
	table, register := new(persisttest.Table), acceptable{new(persisttest.Register)}
	writer := mustCreate(t, tableOptions(t, table, register))
	long := strings.Repeat("x", 10_000) // on pages of its own
	if err := put(t.Context(), writer, "a", long); err != nil {
		t.Fatal(err)
	}
	old, idle := table.Clone(), mustOpen(t, tableOptions(t, table, register))
	if err := put(t.Context(), writer, "a", long, "b", long); err != nil {
		t.Fatal(err)
	}
	reader := mustOpen(t, tableOptions(t, table, register))
	table.PutBack("store", old)
	err := reader.View(t.Context(), func(tx *persist.Tx) error {
		_, _, err := tx.Get([]byte("b"))
		return err
	})
	wantOld := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, persist.ErrRolledBack) || errors.Is(err, persist.ErrCorrupt) || !strings.Contains(err.Error(), "type this") {
			t.Errorf("%s: %v", what, err)
		}
	}
	wantOld("reading a page that the old state lacks", err)
	wantOld("writing", put(t.Context(), writer, "a", "new"))
	_, err = persist.Open(t.Context(), tableOptions(t, table, register))
	wantOld("opening", err)
	wantOld("reading after a pause", idle.View(t.Context(), func(*persist.Tx) error { return nil }))
}
