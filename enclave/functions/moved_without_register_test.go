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

// fixedVersionTable is a table that presents the given version of a project as its newest. Version 0 turns that off.
type fixedVersionTable struct {
	*persisttest.Table
	version atomic.Uint64
}

func (s *fixedVersionTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if version == 0 && strings.HasPrefix(store, "project-") {
		version = s.version.Load()
	}
	return s.Table.Head(ctx, store, version)
}

// migrateAndZeroBalance migrates project "p" into a table, and then sets its balance to 0. It returns a snapshot of the table with the
// old balance.
func migrateAndZeroBalance(t *testing.T, w *testHost) *persisttest.Table {
	table := new(persisttest.Table)
	w.cfg.Table, w.cfg.Address = table, "http://host-0"
	w.restartLocal(t)
	mustCall(t, w.client("p", "v1"), "get", "balance")
	synctest.Wait()
	old := table.Clone()
	mustCall(t, w.client("p", "v1"), "put", "balance", "0")
	return old
}

// startWithoutRegisters starts a host with NoFreshnessUnsafe on the projects of a database.
func startWithoutRegisters(t *testing.T, w *testHost, table *persisttest.Table) (*testHost, *fixedVersionTable) {
	shown := &fixedVersionTable{Table: table.Clone()}
	if err := shown.Remove(t.Context(), catalog.HostsStore); err != nil {
		t.Fatal(err)
	}
	cfg := w.cfg
	cfg.Registers, cfg.NoFreshnessUnsafe, cfg.Table, cfg.Files = nil, true, shown, persisttest.NewFiles()
	unprotected := &testHost{t: t, cfg: cfg, runner: w.runner, owner: w.owner, target: w.target}
	unprotected.startHost()
	return unprotected, shown
}

// A migrated project that has a rollback register is never served by a host without registers, even if the database first presents
// version 1 of the copy.
func TestMovedProjectKeepsItsRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, withRegisters)
		w.deploy("p", "v1", 1)
		mustCall(t, w.client("p", "v1"), "put", "balance", "100")
		old := migrateAndZeroBalance(t, w)
		for round := range 2 { // the untrusted host can repeat the attack
			unprotected, shown := startWithoutRegisters(t, w, old)
			shown.version.Store(1)
			_, _ = unprotected.client("p", "v1").Call(t.Context(), "echo", args()) // opens the store
			shown.version.Store(0)

			c := unprotected.client("p", "v1")
			c.Target.Registered = true
			if got, err := c.Call(t.Context(), "get", args("balance")); err == nil {
				t.Errorf("round %d: a caller who requires a register read the old balance %s, want an error", round, got.Value)
			}
			if _, err := c.Call(t.Context(), "put", args("paid", "yes")); err == nil {
				t.Errorf("round %d: a write to the outdated copy succeeded, want an error; the real project has %s", round, mustCall(t, w.client("p", "v1"), "get", "paid"))
			}
		}
	})
}

// A large project is copied in several commits, and only the last one has a register. A host without registers must not serve an
// earlier, partial version.
func TestHalfACopyIsNoProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, withRegisters)
		w.deploy("p", "v1", 1)
		mustCall(t, w.client("p", "v1"), "put", "balance", "100")
		for _, name := range strings.Fields("0 1 2 3 4 5 6 7 8 9") {
			mustCall(t, w.client("p", "v1"), "put", "picture"+name, strings.Repeat("v", 500<<10))
		}
		unprotected, shown := startWithoutRegisters(t, w, migrateAndZeroBalance(t, w))
		shown.version.Store(2)
		if got, err := unprotected.client("p", "v1").Call(t.Context(), "get", args("balance")); err == nil {
			t.Errorf("a partial copy served the old balance %s, want an error", got.Value)
		}
	})
}
