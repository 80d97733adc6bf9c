package stores_test

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

type oneKey struct{}

func (oneKey) Key(context.Context, string, string) (secret.Key, error) {
	return secret.New(bytes.Repeat([]byte{1}, 32))
}

// A store has migrated from files to a database, and was written there. A recovery then sets its rollback register back to the state of
// the files. Repeating the migration must fail, and leave the newer database intact.
func TestOldFilesDoNotReplaceADatabaseThatIsNewerThanItsRegister(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	register, keys := new(persisttest.Register), stores.Keys{Source: workloadkeys.Of(oneKey{}), Name: "store"}
	move := stores.Move{
		From: persist.Options{Files: persisttest.NewFiles(), Name: "store", Keys: keys, Register: register},
		To:   persist.Options{Table: new(persisttest.Table), Name: "store", Keys: keys, Register: register},
	}
	m, err := persist.Create(ctx, move.From)
	check(err)
	check(m.Close())
	version, digest, err := register.Read(ctx)
	check(err, move.Run(ctx))
	m, err = persist.Open(ctx, move.To)
	check(err)
	check(m.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte("k"), []byte("new")) }), m.Close())

	recovered := new(persisttest.Register)
	for n := range version {
		check(recovered.Swap(ctx, n+1, digest))
	}
	again := move
	again.From.Register, again.To.Register = recovered, recovered
	for range 3 { // no attempt may bring the register closer to the database's version
		if err := again.Run(ctx); !stores.IsNewer(err) {
			t.Fatalf("the migration of the old files: %v", err)
		}
	}
	m, err = persist.Open(ctx, move.To)
	check(err)
	check(m.Close())
}
