package functions

import (
	"context"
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
)

// headCountingTable counts the queries for a store's newest version.
type headCountingTable struct {
	*persisttest.Table
	heads atomic.Int64
}

func (c *headCountingTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	c.heads.Add(1)
	return c.Table.Head(ctx, store, version)
}

type readCountingRegister struct {
	*persisttest.Register
	reads *atomic.Int64
}

func (r readCountingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.reads.Add(1)
	return r.Register.Read(ctx)
}

// A host that starts with 200 projects, none of whose schedules is due, does not query the database or a register for each of them.
func TestStartAmongDistantSchedulesIsCheap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const projects = 200
		table := &headCountingTable{Table: new(persisttest.Table)}
		var reads atomic.Int64
		s := newSite(t, 1, func(c *Config) {
			c.Table, c.MaxProjects = table, 1<<20
			registers := c.Registers
			c.Registers = func(id client.ProjectID) persist.Register {
				return readCountingRegister{registers(id).(*persisttest.Register), &reads}
			}
		})
		for i := range projects {
			s.deployNext(fmt.Sprint("p", i), "v1", client.Settings{Schedules: []client.Schedule{{Every: 24 * time.Hour, Function: "add", Args: args("count")}}})
			synctest.Wait()
		}
		if err := s.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		table.heads.Store(0)
		reads.Store(0)
		s.startHost()
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if table.heads.Load() > projects/4 || reads.Load() > projects/4 {
			t.Errorf("a start among %d projects with nothing due made %d queries and %d reads of a register, want at most 50 of each", projects, table.heads.Load(), reads.Load())
		}
	})
}

func TestHostTakesOverDistantSchedulesCheaply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const projects = 2000
		table := &headCountingTable{Table: new(persisttest.Table)}
		s := newSite(t, 2, func(c *Config) { c.Table, c.MaxProjects = table, 1<<20 })
		s.addIdleProjects(t, projects)
		time.Sleep(2 * site.Pulse)
		synctest.Wait()
		table.heads.Store(0)
		leaving := s.hosts[1].host.pool.Site().Self()
		s.killHost(1)
		time.Sleep(8 * site.Pulse)
		synctest.Wait()
		if s.firstHost().pool.Site().Alive(leaving) {
			t.Fatal("the remaining host has not noticed that the other one has left")
		}
		if queries := table.heads.Load(); queries > projects/20 {
			t.Errorf("taking over %d projects with nothing due made %d queries, want at most %d", projects, queries, projects/20)
		}
	})
}

// slowLookupTable takes a second to find out that it lacks a store.
type slowLookupTable struct {
	*persisttest.Table
	slow    atomic.Bool
	lookups atomic.Int64
}

func (s *slowLookupTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	head, err := s.Table.Head(ctx, store, version)
	if head.Version == 0 && s.slow.Load() {
		s.lookups.Add(1)
		time.Sleep(time.Second)
	}
	return head, err
}

// The worker has a backlog of 2000 projects to resume, and each lookup takes a second. A new asynchronous call must not wait for the whole
// backlog, and the worker must still visit every project.
func TestNewJobOvertakesResumedProjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const projects = 2000
		table := &slowLookupTable{Table: new(persisttest.Table)}
		s := newSite(t, 1, func(c *Config) { c.Table = table })
		c := s.deployNext("p", "v1", client.Settings{})
		table.slow.Store(true)
		ids := make([]wire.ProjectID, projects) // they have no entries, so the worker must look at each
		for i := range ids {
			copy(ids[i][:], fmt.Sprint(i))
		}
		s.firstHost().pool.Worker.Resume(ids)
		synctest.Wait()
		if _, err := c.Start(t.Context(), "add", args("count")); err != nil {
			t.Fatalf("start a job: %v", err)
		}
		for i := 0; i < projects && mustCall(t, c, "get", "count") != `"x"`; i++ {
			time.Sleep(time.Second)
		}
		if ahead := table.lookups.Load(); ahead > projects/4 {
			t.Errorf("the job waited for %d of %d resumed projects, want at most %d", ahead, projects, projects/4)
		}
		time.Sleep(5 * time.Minute)
		if visited := table.lookups.Load(); visited != projects {
			t.Errorf("the worker looked at %d projects, want all %d", visited, projects)
		}
	})
}
