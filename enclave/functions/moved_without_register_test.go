package functions

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// showing is a database that shows a version of a project as its newest, unless that is 0.
type showing struct {
	*persisttest.Table
	version atomic.Uint64
}

func (s *showing) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if version == 0 && strings.HasPrefix(store, "project-") {
		version = s.version.Load()
	}
	return s.Table.Head(ctx, store, version)
}

// movedAndChanged moves a project with a balance of 100 into a database, returns a copy of that, and sets the balance to 0.
func movedAndChanged(t *testing.T, w *world) *persisttest.Table {
	table := new(persisttest.Table)
	w.cfg.Table, w.cfg.Address = table, "http://host-0"
	w.reboot(t)
	call(t, w.client("p", "v1"), "get", "balance")
	synctest.Wait()
	old := table.Clone()
	call(t, w.client("p", "v1"), "put", "balance", "0")
	return old
}

// withoutRegisters starts a host with no_freshness_unsafe on the projects of a database.
func withoutRegisters(t *testing.T, w *world, table *persisttest.Table) (*world, *showing) {
	shown := &showing{Table: table.Clone()}
	if err := shown.Remove(t.Context(), catalog.HostsStore); err != nil {
		t.Fatal(err)
	}
	cfg := w.cfg
	cfg.Registers, cfg.NoFreshnessUnsafe, cfg.Table, cfg.Files = nil, true, shown, persisttest.NewFiles()
	unsafe := &world{t: t, cfg: cfg, runner: w.runner, owner: w.owner, target: w.target}
	unsafe.start()
	return unsafe, shown
}

// A project that has a register is never served by a host without registers.
func TestMovedProjectKeepsItsRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalWorld(t, withRegisters)
		w.deploy("p", "v1", 1)
		call(t, w.client("p", "v1"), "put", "balance", "100")
		old := movedAndChanged(t, w)
		for round := range 2 { // as often as the machine's host likes
			unsafe, shown := withoutRegisters(t, w, old)
			shown.version.Store(1)
			_, _ = unsafe.client("p", "v1").Call(t.Context(), "echo", args()) // opens the store
			shown.version.Store(0)

			c := unsafe.client("p", "v1")
			c.Target.Registered = true
			if got, err := c.Call(t.Context(), "get", args("balance")); err == nil {
				t.Errorf("round %d: the balance is 0, and a caller who demands a register reads %s", round, got.Value)
			}
			if _, err := c.Call(t.Context(), "put", args("paid", "yes")); err == nil {
				t.Errorf("round %d: this caller's change is confirmed, and the project has %s", round, call(t, w.client("p", "v1"), "get", "paid"))
			}
		}
	})
}

// A large project is copied in several versions. All but the last one have no register.
func TestHalfACopyIsNoProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalWorld(t, withRegisters)
		w.deploy("p", "v1", 1)
		call(t, w.client("p", "v1"), "put", "balance", "100")
		for _, name := range strings.Fields("0 1 2 3 4 5 6 7 8 9") {
			call(t, w.client("p", "v1"), "put", "picture"+name, strings.Repeat("v", 500<<10))
		}
		unsafe, shown := withoutRegisters(t, w, movedAndChanged(t, w))
		shown.version.Store(2)
		if got, err := unsafe.client("p", "v1").Call(t.Context(), "get", args("balance")); err == nil {
			t.Errorf("the balance is 0, and the function reads %s", got.Value)
		}
	})
}
