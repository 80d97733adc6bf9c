package persist_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A draft blocks no writer, reads one state until it ends, and cannot commit.
func TestDraft(t *testing.T) {
	for name, o := range map[string]persist.Options{
		"files": freshOptions(t, persisttest.NewFiles(), new(persisttest.Register)), "table": tableOptions(t, new(persisttest.Table), new(persisttest.Register)),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := mustCreate(t, o)
				mustPut(t, m, "a", "1")
				writer, err := m.Draft(t.Context(), time.Second)
				if err != nil || writer.Drafted() {
					t.Fatalf("Draft on an idle store did not get the write lock: %v", err)
				}
				draft, err := m.Draft(t.Context(), time.Second)
				if err != nil || !draft.Drafted() {
					t.Fatalf("Draft beside a writer did not return a draft: %v", err)
				}
				defer draft.Rollback()
				if err := draft.Put([]byte("b"), []byte("draft")); err != nil {
					t.Fatal(err)
				}
				writer.Yield()
				for i := range 100 {
					mustPut(t, m, "a", string(rune('a'+i%26)))
				}
				for _, tx := range []*persist.Tx{writer, draft} {
					if v, _, err := tx.Get([]byte("a")); err != nil || string(v) != "1" {
						t.Errorf("Get after other commits = %q, %v; want the old value 1", v, err)
					}
					if err := tx.Commit(t.Context()); !errors.Is(err, persist.ErrReadOnly) {
						t.Errorf("Commit of a draft = %v, want ErrReadOnly", err)
					}
					if _, _, err := tx.Get([]byte("a")); !errors.Is(err, persist.ErrTxDone) {
						t.Errorf("Get after Commit = %v, want ErrTxDone", err)
					}
				}
				if got := readContents(t, m); got != "a=v" {
					t.Errorf("final contents = %s, want a=v", got)
				}
			})
		})
	}
}
