package functions

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/persist"
)

// hangingRegister is a rollback register whose operations hang until their context ends, while on is set.
type hangingRegister struct {
	persist.Register
	on *atomic.Bool
}

func (s hangingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	if s.on.Load() {
		<-ctx.Done()
		return 0, [32]byte{}, ctx.Err()
	}
	return s.Register.Read(ctx)
}

func (s hangingRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if s.on.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	return s.Register.Swap(ctx, version, digest)
}

// While the cluster is unreachable, calls fail with ErrBusy: first after a timeout, and immediately once the host has noticed the
// outage. They succeed again when the cluster is back.
func TestCallsDuringAClusterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		s := newSite(t, 2, func(c *Config) {
			registers := c.Registers
			c.Registers = func(id client.ProjectID) persist.Register { return hangingRegister{registers(id), &on} }
		})
		time.Sleep(2 * site.Pulse) // until they know each other
		c := s.deployNext("p", "v1", client.Settings{})
		mustCall(t, c, "add", "count")
		time.Sleep(2 * time.Second) // a write soon after another would skip the register read, and fail only at its commit
		on.Store(true)
		for _, most := range []time.Duration{catalog.LookupTimeout, 0} {
			begin := time.Now()
			_, err := c.Call(t.Context(), "add", args("count"))
			if took := time.Since(begin); !errors.Is(err, client.ErrBusy) || errors.Is(err, client.ErrUnknown) || took > most {
				t.Errorf("after %v: %v, want ErrBusy within %v", took, err, most)
			}
			time.Sleep(site.Pulse + catalog.StoreTimeout)
		}
		if err := s.firstHost().Ready(); !errors.Is(err, persist.ErrRegister) {
			t.Errorf("Ready without the cluster = %v, want ErrRegister", err)
		}
		on.Store(false)
		time.Sleep(site.Pulse + catalog.StoreTimeout)
		if got := mustCall(t, c, "get", "count"); got != `"x"` {
			t.Errorf(`counter = %s, want "x": refused calls must have no effect`, got)
		}
	})
}

// A heartbeat that waits behind another commit only times out. Readiness must still name the cluster, and not the database.
func TestFirstFailedHeartbeatNamesTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		s := newSite(t, 1, func(c *Config) {
			registers := c.Registers
			c.Registers = func(id client.ProjectID) persist.Register {
				if id != hostsID { // a project can give up its own register only if that is not wrapped
					return registers(id)
				}
				return hangingRegister{registers(id), &on}
			}
		})
		c := s.deployNext("p", "v1", client.Settings{})
		time.Sleep(2*site.Pulse + time.Second)
		mustCall(t, c, "add", "count")
		mustCall(t, c, "add", "count")
		on.Store(true)
		go c.Call(t.Context(), "add", args("count")) // its commit waits for the cluster
		for range 60 {
			time.Sleep(time.Second)
			if err := s.firstHost().Ready(); err != nil && !errors.Is(err, persist.ErrRegister) {
				t.Errorf("Ready without the cluster = %v, want ErrRegister", err)
				break
			}
		}
		if s.firstHost().Ready() == nil {
			t.Error("the host is ready without the cluster")
		}
		on.Store(false)
		time.Sleep(time.Minute)
	})
}

// fullTable is a table that refuses commits with ErrNoRoom while on is set.
type fullTable struct {
	persist.Table
	on *atomic.Bool
}

func (c fullTable) Commit(ctx context.Context, store string, next *persist.Commit) error {
	if c.on.Load() {
		return persist.ErrNoRoom
	}
	return c.Table.Commit(ctx, store, next)
}

// A full database still serves reads. The first failed write has an unknown outcome, because the untrusted host could lie about
// the failure. Later writes are refused without effect.
func TestCallsWhileTheTableIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		s := newSite(t, 1, func(c *Config) { c.Table = fullTable{c.Table, &on} })
		c := s.deployNext("p", "v1", client.Settings{})
		mustCall(t, c, "add", "count")
		on.Store(true)
		if _, err := c.Call(t.Context(), "add", args("count")); !errors.Is(err, client.ErrUnknown) || !strings.Contains(err.Error(), "it is full") {
			t.Errorf("the first write: %v, want ErrUnknown with its cause", err)
		}
		time.Sleep(time.Second)
		if _, err := c.Call(t.Context(), "add", args("count")); !errors.Is(err, client.ErrRefused) || !errors.Is(err, client.ErrStorage) {
			t.Errorf("the next write: %v, want ErrRefused", err)
		}
		time.Sleep(2 * site.Pulse)
		if err := s.firstHost().Ready(); !errors.Is(err, persist.ErrNoRoom) {
			t.Errorf("Ready with a full database = %v, want ErrNoRoom", err)
		}
		if got := mustCall(t, c, "get", "count"); got != `"x"` {
			t.Errorf(`counter while the database is full = %s, want "x"`, got)
		}
		on.Store(false)
		time.Sleep(2 * site.Pulse)
		mustCall(t, c, "add", "count")
		if got := mustCall(t, c, "get", "count"); got != `"xx"` {
			t.Errorf(`counter after space was freed = %s, want "xx"`, got)
		}
	})
}
