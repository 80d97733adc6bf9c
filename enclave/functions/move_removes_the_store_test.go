package functions

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// slowToRemove is a database at which something else happens before a removal arrives.
type slowToRemove struct {
	*persisttest.Table
	before func()
}

func (s *slowToRemove) Remove(ctx context.Context, store string) error {
	s.before()
	return s.Table.Remove(ctx, store)
}

// unreachedRegister takes no swaps while it is away.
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

// A host removes what an interrupted move has left in the Table only when nobody can confirm that any more.
func TestSecondTryOfAMoveRemovesNothingConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		s := newSite(t, 1, func(c *Config) { c.Table = table })
		id, other := s.project("p"), s.client("p", "v1")

		var away atomic.Bool
		cfg := s.cfg
		cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
		cfg.Registers = func(named ProjectID) persist.Register {
			if named != id {
				return s.cfg.Registers(named)
			}
			return unreachedRegister{s.cfg.Registers(named).(*persisttest.Register), &away}
		}
		w := &world{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
		w.start()
		w.deploy("p", "v1", 1)
		call(t, w.client("p", "v1"), "put", "k", "old")

		want := `"old"`
		next, err := w.host.MoveTo(t.Context(), &slowToRemove{table, func() {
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
			t.Fatal("it has moved without the cluster")
		}
		away.Store(false)
		t.Log("the second try:", next.MoveProject(t.Context(), id))
		synctest.Wait()

		got, err := s.join().client("p", "v1").Call(t.Context(), "get", args("k"))
		if err != nil || string(got.Value) != want {
			t.Errorf("the project has %s, %v; want %s", got.Value, err, want)
		}
	})
}
