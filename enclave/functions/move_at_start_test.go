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
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A host with files restarts with a table. Its projects keep their data, code, keys, schedules, results and history, and hosts
// that join later serve them too.
func TestProjectsMoveIntoTheTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		table := s.cfg.Table
		if err := s.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		files := persisttest.NewFiles()
		s.cfg.Files, s.cfg.Table, s.cfg.Address = files, nil, ""
		s.startHost()
		c := s.deployNext("p", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "add", Args: args("ticks")}}})
		redeployed := s.deployNext("q", "v1", client.Settings{})
		mustCall(t, redeployed, "put", "k", "v")
		mustCall(t, c, "add", "count")
		key := mustCall(t, c, "key")
		ended, err := c.Start(t.Context(), "add", args("count"))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(150 * time.Second)
		before := files.Clone()
		if err := s.firstHost().Close(); err != nil {
			t.Fatal(err)
		}

		s.cfg.Table, s.cfg.Address = table, "http://host-0"
		s.startHost()
		if got := mustCall(t, c, "get", "count"); got != `"xx"` {
			t.Errorf(`counter right after the restart = %s, want "xx"`, got)
		}
		synctest.Wait()
		if left := s.firstHost().InFiles(); len(left) > 0 {
			t.Errorf("left in files: %v, want none", left)
		}
		s.addHost()
		time.Sleep(2*time.Minute + 10*time.Second)
		for range 3 {
			if got := mustCall(t, c, "get", "ticks"); got != `"xxxx"` {
				t.Errorf(`schedule counter = %s, want "xxxx"`, got)
			}
			if mustCall(t, c, "key") != key {
				t.Error("the project key changed in the migration")
			}
			if _, err := c.Result(t.Context(), ended); err != nil {
				t.Errorf("result from before the migration: %v", err)
			}
			if got := mustCall(t, redeployed, "get", "k"); got != `"v"` {
				t.Errorf(`the other project has %s, want "v"`, got)
			}
		}

		// Another host cannot serve a copy of the files from before the migration.
		cfg := s.cfg
		cfg.Files, cfg.Table, cfg.Address = before, nil, ""
		old := &testHost{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
		old.startHost()
		expectRefusal(t, old.client("p", "v1"), client.CodeStorage, "get", "count")
	})
}

// Two hosts each have their own branch of one project, and both join a table. The first branch is served, and the files of the
// second are set aside instead of deleted.
func TestTwoHostsBringOneProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		table := s.cfg.Table
		if err := s.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		var hosts []*testHost
		for i := range 2 {
			cfg := s.cfg
			cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
			w := &testHost{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
			w.startHost()
			c := w.client("p", "v1")
			_, err := c.DeployWith(t.Context(), s.owner, "p", []byte("v1"), 1, client.Settings{})
			if errors.Is(err, client.ErrElsewhere) && i == 1 {
				_, err = c.DeployAnew(t.Context(), s.owner, "p", []byte("v1"), 2, client.Settings{})
			}
			if err != nil {
				t.Fatal(err)
			}
			mustCall(t, c, "put", "k", fmt.Sprint("of host ", i))
			if err := w.host.Close(); err != nil {
				t.Fatal(err)
			}
			hosts = append(hosts, w)
		}
		for i, w := range hosts {
			w.cfg.Table, w.cfg.Address = table, fmt.Sprintf("http://host-%d", i)
			w.startHost()
			synctest.Wait()
		}
		for i, w := range hosts {
			if got := mustCall(t, w.client("p", "v1"), "get", "k"); got != `"of host 0"` {
				t.Errorf(`host %d has %s, want "of host 0"`, i, got)
			}
		}
		if there, err := persist.Exists(hosts[1].cfg.Files, catalog.Apart+storeName(s.projectID("p"))); err != nil || !there {
			t.Errorf("the second host's store was not set aside (error: %v)", err)
		}
	})
}

// removeHookTable is a table that calls a hook before each Remove.
type removeHookTable struct {
	*persisttest.Table
	before func()
}

func (s *removeHookTable) Remove(ctx context.Context, store string) error {
	s.before()
	return s.Table.Remove(ctx, store)
}

// unreachedRegister fails each Swap while away is set.
type unreachedRegister struct {
	*persisttest.Register
	away *atomic.Bool
}

func (r unreachedRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if r.away.Load() {
		return errors.New("the cluster does not answer")
	}
	return r.Register.Swap(ctx, version, digest)
}

// The first attempt at a migration fails, and leaves a copy in the table. Just before the second attempt removes that copy, another host
// tries to write to it. That write may fail, but if it is confirmed, it must not be lost.
func TestSecondTryOfAMoveRemovesNothingConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		s := newSite(t, 1, func(c *Config) { c.Table = table })
		id, other := s.projectID("p"), s.client("p", "v1")

		var away atomic.Bool
		cfg := s.cfg
		cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
		cfg.Registers = func(named client.ProjectID) persist.Register {
			if named != id {
				return s.cfg.Registers(named)
			}
			return unreachedRegister{s.cfg.Registers(named).(*persisttest.Register), &away}
		}
		w := &testHost{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
		w.startHost()
		w.deploy("p", "v1", 1)
		mustCall(t, w.client("p", "v1"), "put", "k", "old")

		want := `"old"`
		next, err := w.host.MoveTo(t.Context(), &removeHookTable{table, func() {
			if _, err := other.Call(t.Context(), "put", args("k", "confirmed")); err == nil {
				want = `"confirmed"`
			}
		}}, "http://host-1", func() error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		defer next.Close()
		away.Store(true)
		if err := next.MoveProject(t.Context(), id); err == nil {
			t.Fatal("MoveProject succeeded without the cluster, want an error")
		}
		away.Store(false)
		t.Log("the second try:", next.MoveProject(t.Context(), id))
		synctest.Wait()

		got, err := s.addHost().client("p", "v1").Call(t.Context(), "get", args("k"))
		if err != nil || string(got.Value) != want {
			t.Errorf("the project has %s, %v; want %s", got.Value, err, want)
		}
	})
}
