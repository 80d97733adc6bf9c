package stores_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/stores"
)

// The policy already has its own data, which its rollback register has adopted. A store that a build hands over must not
// replace that data.
func TestHandoverDoesNotReplaceThePolicysData(t *testing.T) {
	t.Parallel()
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	options := func(key string, files persist.Files, r persist.Register) persist.Options {
		k, err := secret.New([]byte(strings.Repeat(key, 32)))
		check(err)
		return persist.Options{Files: files, Name: "store", Key: k, Register: r, NoFreshnessUnsafe: r == nil, AdoptRegister: true}
	}
	// write makes a store that had no register yet, and then gets one.
	write := func(o persist.Options, value string) {
		before := o
		before.Register, before.NoFreshnessUnsafe = nil, true
		m, err := persist.Create(t.Context(), before)
		check(err)
		check(m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("k"), []byte(value)) }), m.Close())
		m, err = persist.Open(t.Context(), o)
		check(err)
		check(m.Close())
	}
	disk, theirs := persisttest.NewFiles(), persisttest.NewFiles()
	from, to := options("b", disk, new(persisttest.Register)), options("p", disk, new(persisttest.Register))
	live := to
	live.Files = theirs
	write(from, "old")
	write(live, "new")

	arriving := persisttest.NewFiles()
	move := stores.Handover{From: from, To: to, Copied: new(persisttest.Register), Arriving: arriving, Arrive: func(file string) error {
		disk.Set(file, arriving.Bytes(file))
		return nil
	}}
	check(move.Move(t.Context()))
	if _, err := persist.Open(t.Context(), to); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("what was handed over opens in place of the policy's own: %v", err)
	}
	m, err := persist.Open(t.Context(), live)
	check(err)
	check(m.Close())
}
