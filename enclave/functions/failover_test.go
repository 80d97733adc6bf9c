package functions

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// failoverTable simulates a database after a failover. Its former primary still answers, but has no projects.
type failoverTable struct {
	*persisttest.Table
	old    atomic.Bool // makes Head ask the former primary
	stays  atomic.Bool // makes Lasting reach it too, and so fail
	writes atomic.Int64
}

func (f *failoverTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if f.old.Load() && strings.HasPrefix(store, "project-") {
		return persist.Head{}, nil
	}
	return f.Table.Head(ctx, store, version)
}

func (f *failoverTable) Lasting(ctx context.Context, store string, version uint64) (persist.Head, error) {
	f.writes.Add(1)
	if f.stays.Load() {
		return persist.Head{}, errors.New("no standby answers")
	}
	return f.Table.Head(ctx, store, version)
}

// A project was deployed after a failover. A host that still reaches the replaced primary does not say that there is no such project.
func TestReplacedPrimaryDoesNotReportNewProjectMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &failoverTable{Table: new(persisttest.Table)}
		s := newSite(t, 1, func(c *Config) { c.Table = table })
		mustCall(t, s.deployNext("p", "v1", client.Settings{}), "add", "a")
		c := s.addHost().client("p", "v1")
		s.partitionHosts()
		table.old.Store(true)
		table.stays.Store(true)
		if _, err := c.Call(t.Context(), "get", args("a")); !errors.Is(err, client.ErrBusy) {
			t.Errorf("while only the replaced primary answers: %v, want ErrBusy", err)
		}
		before := table.writes.Load()
		expectRefusal(t, s.clientAt(1, "invented", "v1"), client.CodeProjectNotFound, "get", "a")
		if table.writes.Load() != before {
			t.Error("a call to a nonexistent project caused a database write")
		}
		table.stays.Store(false)
		mustCall(t, c, "get", "a")
	})
}

// A call to a nonexistent project holds a permit, so during a cluster outage it must fail as quickly as other calls.
func TestUnknownProjectFailsFastDuringAClusterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var on atomic.Bool
		s := newSite(t, 1, func(c *Config) {
			registers := c.Registers
			c.Table = &failoverTable{Table: new(persisttest.Table)}
			c.Registers = func(id client.ProjectID) persist.Register { return hangingRegister{registers(id), &on} }
		})
		c := s.client("invented", "v1")
		on.Store(true)
		for _, most := range []time.Duration{catalog.LookupTimeout, 0} {
			begin := time.Now()
			_, err := c.Call(t.Context(), "get", args("a"))
			if took := time.Since(begin); !errors.Is(err, client.ErrBusy) || took > most {
				t.Errorf("after %v: %v, want ErrBusy within %v", took, err, most)
			}
			time.Sleep(site.Pulse + catalog.StoreTimeout)
		}
	})
}

// The advice about addresses is for two running hosts with one address, and not for a host that has restarted.
func TestOnlyASharedAddressIsReportedAsWrong(t *testing.T) {
	for _, restarted := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var log logText
			s := newSite(t, 2, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			time.Sleep(2 * site.Pulse) // until they know each other
			if restarted {
				s.firstHost().shared.Load().Stop()
			}
			s.cfg.Files = persisttest.NewFiles()
			s.startHost() // requests for the first host now reach this process
			for i := range 30 {
				c := s.clientAt(1, fmt.Sprint("p", i), "v1")
				_, _ = c.Call(t.Context(), "echo", args()) // asks the project's owner for a session
				time.Sleep(time.Second)
			}
			log.mu.Lock()
			defer log.mu.Unlock()
			if got := strings.Contains(log.text.String(), "its own address"); got == restarted {
				t.Errorf("restarted = %v, and the log is:\n%s", restarted, &log.text)
			}
		})
	}
}
