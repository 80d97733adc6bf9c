package functions

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// headFailingTable fails the queries for a store's newest version while failing is set.
type headFailingTable struct {
	persisttest.Table
	failing atomic.Bool
}

func (f *headFailingTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if f.failing.Load() {
		return persist.Head{}, errors.New("the database is down")
	}
	return f.Table.Head(ctx, store, version)
}

// A host that takes over hourly schedules only sets alarms for them. Each must still run once when it is due, also if the
// clock is changed or the database fails in between.
func TestSchedulesRunOnTimeAfterATakeover(t *testing.T) {
	testtier.Long(t)
	for name, tc := range map[string]struct {
		jump    time.Duration // of the host's clock, after the takeover
		outage  bool          // the projects are resumed again while the database is down
		checkAt time.Duration // real time since the start
	}{
		"undisturbed":    {checkAt: 61 * time.Minute},
		"clock forward":  {jump: time.Hour, checkAt: 3 * time.Minute},
		"clock back":     {jump: -24 * time.Hour, checkAt: 64 * time.Minute},
		"database error": {outage: true, checkAt: 61 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const projects = 40 // more than are woken at once
				start := time.Now()
				table := new(headFailingTable)
				var offset atomic.Int64
				s := newSite(t, 2, func(c *Config) {
					c.Table = table
					c.Clock = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
				})
				var ids []wire.ProjectID
				for i := range projects {
					project := fmt.Sprint("p", i)
					s.deployNext(project, "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "add", Args: args("count")}}})
					ids = append(ids, wire.ProjectID(s.projectID(project)))
					synctest.Wait()
				}
				time.Sleep(3 * site.Pulse)
				synctest.Wait()
				for s.firstHost().pool.Evict() {
				}
				s.killHost(1)
				time.Sleep(8 * site.Pulse)

				offset.Store(int64(tc.jump))
				if tc.outage {
					table.failing.Store(true)
					s.firstHost().pool.Worker.Resume(ids)
					time.Sleep(time.Minute)
					table.failing.Store(false)
				}
				time.Sleep(time.Until(start.Add(tc.checkAt)))
				for i := range projects {
					if got := mustCall(t, s.client(fmt.Sprint("p", i), "v1"), "get", "count"); got != `"x"` {
						t.Errorf(`after %v, project %d has the count %s, want "x" for one run`, tc.checkAt, i, got)
					}
				}
			})
		})
	}
}
