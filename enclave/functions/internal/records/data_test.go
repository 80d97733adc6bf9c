package records

import (
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// A takeover moves all entries even if each transaction runs twice, as it does after a conflict with another host.
func TestTakeOverSurvivesRepeatedTransactions(t *testing.T) {
	t.Parallel()
	key, err := secret.New(make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	store, err := persist.OpenOrCreate(t.Context(), persist.Options{Name: "p", Files: persisttest.NewFiles(), Key: key, NoFreshnessUnsafe: true})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	const entries = 5 // enough for several transactions
	err = store.Update(t.Context(), func(tx *persist.Tx) error {
		for i := range entries {
			if err := tx.Put([]byte{'a', byte(i)}, make([]byte, stepBytes/2)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	twice := func(fn func(*persist.Tx) error) error {
		tx, err := store.Begin(t.Context())
		if err != nil {
			return err
		}
		err = fn(tx)
		tx.Rollback()
		if err != nil {
			return err
		}
		return store.Update(t.Context(), fn)
	}
	if err := moveKeys(twice, "a", "a", "b"); err != nil {
		t.Fatal(err)
	}
	err = store.View(t.Context(), func(tx *persist.Tx) error {
		for i := range entries {
			if there, err := tx.Has([]byte{'b', byte(i)}); err != nil || !there {
				t.Errorf("entry %d is missing under the new prefix (error: %v)", i, err)
			}
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
