package functions

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// unreliableTable is a table that fails while down is set, and presents an older state while old is set.
type unreliableTable struct {
	persist.Table
	down atomic.Bool
	old  atomic.Pointer[persisttest.Table]
}

var errUnavailable = errors.New("no answer")

func (u *unreliableTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if u.down.Load() {
		return persist.Head{}, errUnavailable
	}
	if old := u.old.Load(); old != nil {
		return old.Head(ctx, store, version)
	}
	return u.Table.Head(ctx, store, version)
}

func (u *unreliableTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if u.down.Load() {
		return errUnavailable
	}
	return u.Table.Commit(ctx, store, c)
}

// CommitAll implements persist.Joint.
func (u *unreliableTable) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	if u.down.Load() {
		return errUnavailable
	}
	return u.Table.(persist.Joint).CommitAll(ctx, all)
}

// While the database is down, calls fail without damage, and they succeed again when it is back. A host that is shown an older
// state of the database reports a rollback, and refuses to use it.
func TestDatabaseOutageAndRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &unreliableTable{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) { c.Table = table })
		c := s.deployNext("p", "v1", client.Settings{})
		mustCall(t, c, "add", "count")
		old := table.Table.(*persisttest.Table).Clone()
		mustCall(t, c, "add", "count")
		table.down.Store(true)
		for range 4 {
			// A host that has cached all that the call reads notices the outage only at the commit.
			if _, err := c.Call(t.Context(), "add", args("count")); !errors.Is(err, client.ErrBusy) && !errors.Is(err, client.ErrUnknown) {
				t.Errorf("without the database: %v, want ErrBusy or ErrUnknown", err)
			}
		}
		time.Sleep(2 * site.Pulse)
		if err := s.hosts[0].host.Ready(); !errors.Is(err, errUnavailable) {
			t.Errorf("Ready during the outage = %v, want the database's error", err)
		}
		table.down.Store(false)
		time.Sleep(2 * site.Pulse)
		if err := s.hosts[0].host.Ready(); err != nil {
			t.Errorf("Ready after the outage = %v, want nil", err)
		}
		for range 2 {
			mustCall(t, c, "add", "count")
		}
		if got := mustCall(t, c, "get", "count"); got != `"xxxx"` {
			t.Errorf(`counter after the outage = %s, want "xxxx"`, got)
		}
		s.partitionHosts()
		mustCall(t, s.client("p", "v1"), "add", "count") // at the first host
		time.Sleep(2 * time.Second)                      // a write soon after another would skip the freshness check before its commit
		table.old.Store(old)
		for range 2 {
			expectRefusal(t, s.hosts[1].client("p", "v1"), client.CodeStorageRolledBack, "add", "count")
		}
		cfg := s.cfg
		cfg.Files = persisttest.NewFiles()
		if _, err := New(t.Context(), cfg); !errors.Is(err, persist.ErrRolledBack) {
			t.Errorf("a host that begins with the older state: %v, want ErrRolledBack", err)
		}
		table.old.Store(nil)
		s.healPartition()
		time.Sleep(2 * site.Pulse) // a host whose heartbeat saw the old state refuses calls until its next heartbeat
		for range 2 {
			if got := mustCall(t, c, "get", "count"); got != `"xxxxx"` {
				t.Errorf(`counter after the rollback was undone = %s, want "xxxxx"`, got)
			}
		}
	})
}

// cutRegister is a rollback register that fails whenever the table by is down.
type cutRegister struct {
	persist.Register
	by *unreliableTable
}

// Read implements persist.Register.
func (r cutRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	if r.by.down.Load() {
		return 0, [32]byte{}, errUnavailable
	}
	return r.Register.Read(ctx)
}

// Swap implements persist.Register.
func (r cutRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if r.by.down.Load() {
		return errUnavailable
	}
	return r.Register.Swap(ctx, version, digest)
}

// cutOffBy makes all registers of a host fail while network is down.
func cutOffBy(network *unreliableTable) func(*Config) {
	return func(c *Config) {
		registers := c.Registers
		c.Registers = func(id client.ProjectID) persist.Register { return cutRegister{registers(id), network} }
	}
}

// A schedule resumes after an outage of the database and the cluster, even if no host had the project open.
func TestSchedulesWaitForTheDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &unreliableTable{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Table, c.Registers = table, func(id client.ProjectID) persist.Register { return cutRegister{registers(id), table} }
		})
		c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("count")}}})
		time.Sleep(time.Minute + 10*time.Second)
		for _, w := range s.hosts {
			w.host.pool.Evict()
		}
		table.down.Store(true)
		time.Sleep(5 * time.Minute)
		table.down.Store(false)
		time.Sleep(2 * time.Minute)
		if got := mustCall(t, c, "get", "count"); len(got) < 3+2 { // three runs and two quotes; all missed runs count as one
			t.Errorf("schedule counter = %s, want at least 3 runs", got)
		}
	})
}
