package functions

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// hookedRegister calls a hook after each Read.
type hookedRegister struct {
	persist.Register
	after func()
}

// Read implements persist.Register.
func (r hookedRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	defer r.after()
	return r.Register.Read(ctx)
}

// forEachRegisterRead explores the interleavings of two hosts. It runs test repeatedly, and in run n it pauses the second host at its nth
// read of the register of project "p". The test passes to hold what the first host does during that pause.
func forEachRegisterRead(t *testing.T, test func(t *testing.T, s *testSite, hold func(meanwhile func()))) {
	for look, held := int64(1), true; held; look++ {
		held = false
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1, func(c *Config) { c.Table = struct{ persist.Table }{c.Table} }) // each project keeps its register
			var left atomic.Int64
			var meanwhile func()
			registers := s.cfg.Registers
			s.cfg.Registers = func(id client.ProjectID) persist.Register {
				return hookedRegister{registers(id), func() {
					if id == s.projectID("p") && left.Add(-1) == 0 {
						held = true
						meanwhile()
					}
				}}
			}
			s.addHost()
			s.partitionHosts()
			test(t, s, func(f func()) {
				meanwhile = f
				left.Store(look)
			})
		})
		if !held && look == 1 {
			t.Fatal("the second host never read the project's register, so nothing was interleaved")
		}
	}
}

// A deletion races with a deployment on another host. If the deletion is refused, the deployment stays, and a second deletion
// removes it. In no case can the deployment be replayed afterwards, or the sealed project get other code.
func TestDeletionRacesWithADeployment(t *testing.T) {
	forEachRegisterRead(t, func(t *testing.T, s *testSite, hold func(func())) {
		first, second := s.clientAt(0, "p", "v2"), s.clientAt(1, "p", "v1")
		s.deploy("p", "v1", 1)
		mustCall(t, second, "echo")
		deploy := func() error {
			_, err := first.DeployWith(t.Context(), s.owner, "p", []byte("v2"), 2, client.Settings{Data: client.DataSealed})
			return err
		}
		deployed := false
		hold(func() { deployed = deploy() == nil })
		_, err := second.Delete(t.Context(), s.owner, "p")
		if err != nil && deployed && client.OutcomeOf(err) == client.OutcomeNotHappened {
			mustCall(t, first, "echo")
			_, err = second.Delete(t.Context(), s.owner, "p")
		}
		if err != nil {
			t.Fatal(err)
		}
		if !deployed {
			return
		}
		if err := deploy(); !errors.Is(err, client.ErrStaleSequence) {
			t.Errorf("the deployment is delivered again: %v, want ErrStaleSequence", err)
		}
		if _, err := first.Deploy(t.Context(), s.owner, "p", []byte("v3"), 3); !errors.Is(err, client.ErrSealed) {
			t.Errorf("other code in a sealed project: %v, want ErrSealed", err)
		}
	})
}

// A host that is slow to finish one deletion must not mark a later deletion as finished while its data still exists.
func TestLateHostEndsNoOtherDeletion(t *testing.T) {
	forEachRegisterRead(t, func(t *testing.T, s *testSite, hold func(func())) {
		s.deploy("p", "v1", 1)
		var stores [2]*persist.Map
		for i := range stores {
			mustCall(t, s.clientAt(i, "p", "v1"), "echo")
			stores[i] = s.hosts[i].openStoreDirectly("p", nil)
		}
		key := []byte(records.PrefixUser + "k")
		begin := func() error { // stores an entry, and marks the project as being deleted
			return stores[0].Update(t.Context(), func(tx *persist.Tx) error {
				return errors.Join(tx.Put(key, nil), tx.Put([]byte(records.KeyDeleted), nil))
			})
		}
		err := begin()
		var others error
		hold(func() { others = errors.Join(records.FinishDeletion(t.Context(), stores[0]), begin()) })
		err = errors.Join(err, records.FinishDeletion(t.Context(), stores[1]), records.FinishDeletion(t.Context(), stores[0]))
		there := false
		err = errors.Join(err, others, stores[0].View(t.Context(), func(tx *persist.Tx) (err error) {
			there, err = tx.Has(key)
			return err
		}))
		if err != nil || there {
			t.Errorf("after both deletions, the entry exists: %v, error %v, want false and no error", there, err)
		}
	})
}

// Calls that were under way at another host leave neither data nor lines of the log in a deleted project.
func TestDeletedProjectsStayEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.partitionHosts()
		settings := client.Settings{Data: client.DataSealed, Logs: client.LogsOwner}
		s.deployNext("p", "v1", settings)
		first, second := s.clientAt(0, "p", "v1"), s.clientAt(1, "p", "v1")
		second.Target.TellOwner = true
		done := make(chan error)
		go func() {
			_, err := second.Call(t.Context(), "wait", args())
			done <- err
		}()
		s.awaitPausedCall()
		if _, err := first.Delete(t.Context(), s.owner, "p"); err != nil {
			t.Fatal(err)
		}
		s.resumeCall()
		if err := <-done; !errors.Is(err, client.ErrRefused) {
			t.Errorf("a call that writes after the deletion: %v, want ErrRefused", err)
		}
		s.hosts[1].host.pool.Evict() // closing the project flushes its log
		if lines, err := first.OwnerLog(t.Context(), s.owner, "p", 0); err != nil || len(lines) > 0 {
			t.Errorf("the log of a deleted project: %+v, %v, want no entries", lines, err)
		}
		s.deployNext("p", "v1", settings)
		if got := mustCall(t, first, "get", "late"); got != "null" {
			t.Errorf("the next instance of the project finds %s, want null", got)
		}
	})
}

// pausingTable is a table that pauses one commit of a store. It sends on at when it pauses, and continues when it receives from on.
type pausingTable struct {
	persist.Table
	store   string
	commits atomic.Int64 // counts down to the commit that pauses
	at, on  chan struct{}
}

func (h *pausingTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if store == h.store && h.commits.Add(-1) == 0 {
		h.at <- struct{}{}
		<-h.on
	}
	return h.Table.Commit(ctx, store, c)
}

// A host stalls in the middle of a deletion, and the owner deploys the project again on another host. When the first host
// continues, it must not delete the new data.
func TestDeletionsEndWithTheNextDeployment(t *testing.T) {
	// With open set, the second host has opened the project before the deletion begins.
	for _, open := range []bool{false, true} {
		t.Run(fmt.Sprint("open ", open), func(t *testing.T) {
			t.Parallel()
			table := &pausingTable{Table: new(persisttest.Table), at: make(chan struct{}), on: make(chan struct{})}
			s := newSite(t, 1, func(c *Config) { c.Table = table })
			id := s.projectID("p")
			table.store = storeName(id)
			s.cfg.Table = struct{ persist.Table }{table.Table} // hides persist.Joint, which the first host's table lacks too
			s.addHost()
			s.partitionHosts()
			s.deploy("p", "v1", 1)
			s.editStore("p", func(tx *persist.Tx) (err error) {
				for i := range 2 * records.SweepBatch {
					err = errors.Join(err, tx.Put(fmt.Appendf(nil, "%s%d", records.PrefixUser, i), nil))
				}
				return err
			})
			other := s.clientAt(1, "p", "v1")
			if open {
				mustCall(t, other, "get", "k")
			}
			table.commits.Store(3) // pause after the deletion marker and the first batch
			deleted := make(chan error)
			go func() {
				_, err := s.client("p", "v1").Delete(t.Context(), s.owner, "p")
				deleted <- err
			}()
			<-table.at
			if _, err := other.Deploy(t.Context(), s.owner, "p", []byte("v1"), 2); err != nil {
				t.Fatal(err)
			}
			mustCall(t, other, "put", "k", "new")
			table.on <- struct{}{}
			if err := <-deleted; err != nil {
				t.Logf("the deletion: %v", err)
			}
			if got := mustCall(t, other, "get", "k"); got != `"new"` {
				t.Errorf(`the new data: %s, want "new"`, got)
			}
			if got := mustCall(t, other, "get", "7"); got != "null" {
				t.Errorf("the old data: %s, want null", got)
			}
		})
	}
}
