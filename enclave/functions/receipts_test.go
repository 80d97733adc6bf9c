package functions

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// divergingRegister reports another state than the store's while diverged is set.
type divergingRegister struct {
	persist.Register
	diverged *atomic.Bool
}

func (r divergingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	version, digest, err := r.Register.Read(ctx)
	if r.diverged.Load() {
		digest[0] ^= 1
	}
	return version, digest, err
}

// An open store stops working if its rollback register reports a different state. No call would reopen the store of an idle project, so
// PresentReceipts must do that once the register agrees again.
func TestPresentReceiptsReopensAStoreThatHasStopped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var diverged atomic.Bool
		s, _ := newSiteWithFiles(t, func(c *Config) {
			registers := c.Registers
			c.Registers = func(id client.ProjectID) persist.Register { return divergingRegister{registers(id), &diverged} }
		})
		s.deploy("p", "v1", 1)
		mustCall(t, s.client("p", "v1"), "put", "k", "v")
		synctest.Wait()
		id := wire.ProjectID(s.projectID("p"))

		diverged.Store(true)
		if err := s.firstHost().pool.PresentReceipts(t.Context(), id); !errors.Is(err, persist.ErrConflict) {
			t.Fatalf("while the register has another state: %v, want ErrConflict", err)
		}
		diverged.Store(false)
		if err := s.firstHost().pool.PresentReceipts(t.Context(), id); err != nil {
			t.Fatalf("after the register agrees again: %v", err)
		}
		if got := mustCall(t, s.client("p", "v1"), "get", "k"); got != `"v"` {
			t.Errorf(`the project has %s, want "v"`, got)
		}
	})
}
