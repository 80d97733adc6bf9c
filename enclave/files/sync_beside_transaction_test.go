package files_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// heldSwap is a register whose next Swap takes its time.
type heldSwap struct {
	persisttest.Register
	meanwhile func()
}

func (r *heldSwap) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if act := r.meanwhile; act != nil {
		r.meanwhile = nil
		act()
	}
	return r.Register.Swap(ctx, version, digest)
}

func TestSyncWaitsForTheTransactionThatHasItsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, register := persisttest.NewFiles(), new(heldSwap)
		o := options(t, disk)
		o.Register, o.NoFreshnessUnsafe = register, false
		m, err := persist.Create(t.Context(), o)
		check(t, err)
		defer m.Close()
		f := open(t, m, quiet)
		defer f.Close()
		before := disk.Clone()

		check(t, f.WriteFile("upload", []byte("of somebody else"), 0o600))
		synced := make(chan error, 1)
		register.meanwhile = func() { // the cluster has not heard of the transaction yet
			go func() { synced <- f.Sync() }()
			synctest.Wait()
			select {
			case err := <-synced:
				synced <- err
				if err != nil {
					return
				}
			default:
				return // it waits, as it should
			}
			// The enclave ends here, and starts with the disk of before, which the register still names.
			next := o
			next.Files, next.Register = before, &register.Register
			m, err := persist.Open(t.Context(), next)
			check(t, err)
			defer m.Close()
			f := open(t, m, quiet)
			defer f.Close()
			if _, err := f.Stat("upload"); err != nil {
				t.Errorf("Sync has returned nil. After a restart: %v", err)
			}
		}
		check(t, m.Update(t.Context(), func(tx *persist.Tx) error {
			in, err := f.In(tx)
			if err != nil {
				return err
			}
			return in.WriteFile("letter", nil, 0o600)
		}))
		check(t, <-synced)
	})
}
