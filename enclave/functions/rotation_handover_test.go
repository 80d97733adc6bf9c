package functions

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
)

// The handover runs again at each start, with a key source that has not contacted the cluster yet. That must work after version 1
// is retired.
func TestHandoverAfterARetirement(t *testing.T) {
	t.Parallel()
	policy := workloadkeystest.NewPolicy("p")
	h := &Handover{Files: persisttest.NewFiles(), From: newFakeBinding(t, buildRuntime, 'b').makeBinding(false), To: Binding{Runtime: policyRuntime, Keys: policy.Keys()}}
	policy.Rotate()
	policy.RetireUnsafe()
	if _, _, err := h.Run(t.Context()); err != nil {
		t.Error(err)
	}
}

// A handover preserves versioned project keys, and the key of a project without data ("beside") that was first deployed on another
// host.
func TestHandoverKeepsAllKeysOfFunctions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newHandoverFixture(t, true)
		for sequence := range uint64(2) {
			e.restartAs(persisttest.NewFiles(), e.build)
			if _, err := e.client("beside", "v1").DeployWith(t.Context(), e.owner, "beside", []byte("v1"), sequence+1, client.Settings{Data: client.DataNone}); err != nil {
				t.Fatal(err)
			}
		}
		e.deploy("p", "v1", 1)
		key, beside := mustCall(t, e.client("p", "v1"), "keyAt", "1"), mustCall(t, e.client("beside", "v1"), "key")
		if err := e.host.Close(); err != nil {
			t.Fatal(err)
		}
		if moved, left, err := e.runHandover(e.currentFiles()); err != nil || moved != 2 || left != 0 {
			t.Fatalf("handover: %d moved, %d left, %v, want 2 moved and 0 left", moved, left, err)
		}
		e.restartAs(e.currentFiles(), e.policy)
		if mustCall(t, e.client("p", "v1"), "keyAt", "1") != key {
			t.Error("version 1 of the project's key has changed")
		}
		if mustCall(t, e.client("beside", "v1"), "key") != beside {
			t.Error("the project without data has another key")
		}
	})
}

// A rotation begins while a host is migrating into a table. The old key version cannot be retired until the last project has left the files.
// After that only the table holds a key version, and the project key is unchanged.
func TestMoveIntoATableDuringARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deploy("p", "v1", 1)
		key := mustCall(t, r.client("p", "v1"), "key")
		r.moveTo(new(persisttest.Table), "http://host-0")
		r.policy.Rotate()
		r.awaitKeyChange()
		if r.policy.Retire() == nil {
			t.Fatal("the version is retired while a project is in the files")
		}
		r.moveAll()
		r.awaitKeyChange()
		want := map[workloadkeys.Holder]uint64{{Kind: workloadkeys.Store, Name: tableHolder}: 2}
		if err := r.policy.Retire(); err != nil || fmt.Sprint(r.policy.Holds()) != fmt.Sprint(want) {
			t.Fatalf("Retire = %v with the holds %v, want success with %v", err, r.policy.Holds(), want)
		}
		r.restartHost()
		if mustCall(t, r.client("p", "v1"), "key") != key {
			t.Error("the project has another key")
		}
	})
}

// A stopped host has put a project into the table, and another host still has a project with the same id in files. The rotation
// must not mistake those files for the table's store, which still needs version 1.
func TestProjectInFilesHidesNoStoreFromARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, table := newRotatingSite(t, false), new(persisttest.Table)
		r.deploy("p", "v1", 1)
		other := r.startOtherHost(persisttest.NewFiles())
		other.moveTo(table, "http://host-1")
		if _, err := other.client("p", "v1").DeployAnew(t.Context(), r.owner, "p", []byte("v1"), 2, client.Settings{}); err != nil {
			t.Fatal(err)
		}
		if err := other.host.Close(); err != nil {
			t.Fatal(err)
		}
		r.moveTo(table, "http://host-0")
		r.policy.Rotate()
		r.awaitKeyChange()
		holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: tableHolder}
		if needs := r.policy.Holds()[holder]; needs != 1 {
			t.Errorf("the table holds version %d, want 1 because one of its stores still needs it", needs)
		}
		r.moveAll()
		r.awaitKeyChange()
		if needs := r.policy.Holds()[holder]; needs != 2 {
			t.Errorf("after the move, the Table holds version %d, want 2", needs)
		}
	})
}

// failingTable fails once, at its nth change.
type failingTable struct {
	*persisttest.Table
	left int
}

func (f *failingTable) countChange() error {
	if f.left--; f.left == 0 {
		return errors.New("no answer")
	}
	return nil
}

func (f *failingTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if err := f.countChange(); err != nil {
		return err
	}
	return f.Table.Commit(ctx, store, c)
}

func (f *failingTable) Remove(ctx context.Context, store string) error {
	if err := f.countChange(); err != nil {
		return err
	}
	return f.Table.Remove(ctx, store)
}

// The handover of projects in a database is interrupted at each write to the database or the disk, and then resumed. Data and keys
// survive, and the old build cannot open the old database.
func TestHandoverOfATable(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for stop, stopped := 1, true; stopped; stop++ {
		synctest.Test(t, func(t *testing.T) {
			table := new(persisttest.Table)
			e := &handoverFixture{hasRegisters: true, build: newFakeBinding(t, buildRuntime, 'b'), policy: newFakeBinding(t, policyRuntime, 'p'), copied: newFakeBinding(t, "", 'c')}
			e.testHost = newLocalTestHost(t, func(c *Config) { e.configureHost(c, e.build); c.Table, c.Address = table, "http://host" })
			e.pinRuntime()
			var want string
			for _, name := range []string{"p", "q"} {
				e.deploy(name, "v1", 1)
				mustCall(t, e.client(name, "v1"), "put", "k", name)
				want += `"` + name + `"` + mustCall(t, e.client(name, "v1"), "key")
			}
			if err := e.host.Close(); err != nil {
				t.Fatal(err)
			}
			before := table.Clone()
			run := func(table persist.Table) (int, error) {
				h := &Handover{Files: e.currentFiles(), Table: table, From: e.build.makeBinding(true), To: e.policy.makeBinding(true), Copied: e.copied.registerFor, Logger: slog.New(slog.DiscardHandler)}
				_, left, err := h.Run(t.Context())
				return left, err
			}
			e.currentFiles().FailAt(stop, true)
			left, err := run(&failingTable{table, stop})
			stopped = left > 0 || err != nil
			e.cfg.Files = e.currentFiles().Clone()
			if left, err := run(table); left > 0 || err != nil {
				t.Fatalf("resume the handover after a stop at %d: %d left, %v, want none left", stop, left, err)
			}
			e.restartAs(e.currentFiles(), e.policy)
			got := ""
			for _, name := range []string{"p", "q"} {
				got += mustCall(t, e.client(name, "v1"), "get", "k") + mustCall(t, e.client(name, "v1"), "key")
			}
			if got != want || len(e.host.InFiles()) > 0 {
				t.Errorf("after a stop at %d: got %s with %d projects in files, want %s and none", stop, got, len(e.host.InFiles()), want)
			}
			build := catalog.Config{Keys: workloadkeys.Of(e.build.keys), Registers: byWireID(e.build.registerFor)}
			if _, err := catalog.OpenTable(t.Context(), &build, before, false); !stores.WentOn(err) {
				t.Errorf("the build opens the database of before the handover: %v", err)
			}
		})
	}
}
