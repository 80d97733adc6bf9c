package raftstore

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// olderMachine halts at the entry "new". It simulates an old build that meets an entry written by a newer one.
type olderMachine struct {
	listMachine
	halted atomic.Bool
}

func (m *olderMachine) Halted() bool { return m.halted.Load() }

func (m *olderMachine) Apply(index uint64, entry []byte) any {
	if m.halted.Load() || string(entry) == "new" {
		m.halted.Store(true)
		return "halted"
	}
	return m.listMachine.Apply(index, entry)
}

func TestHaltedMachineServesNothingAndHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, old := newTestNet(), &olderMachine{}
		net.machines["a"] = old
		nodes := net.startCluster(t, "a", "b", "c")
		a, rest := nodes[0], nodes[1:]
		mustPropose(t, a, "before")
		at := a.AppliedIndex()
		if _, _, err := a.Propose(t.Context(), []byte("new")); !errors.Is(err, ErrHalted) {
			t.Fatalf("the entry that halts: %v; want ErrHalted", err)
		}
		for range 3 {
			if _, _, err := a.Propose(t.Context(), []byte("more")); !errors.Is(err, ErrHalted) {
				t.Fatalf("a proposal to the halted store: %v; want ErrHalted", err)
			}
			if err := a.SafeRead(t.Context()); !errors.Is(err, ErrHalted) {
				t.Fatalf("a read of the halted store: %v; want ErrHalted", err)
			}
		}
		next := leaderOf(t, rest...)
		if a.IsLeader() {
			t.Fatal("the halted store leads")
		}
		mustPropose(t, next, "after")
		time.Sleep(5 * time.Second)
		if got := a.AppliedIndex(); got != at {
			t.Errorf("the halted store counts as having applied %d, it is at %d", got, at)
		}
		if !slices.Equal(old.appliedEntries(), []string{"before"}) || !slices.Equal(next.machine.appliedEntries(), []string{"before", "new", "after"}) {
			t.Errorf("halted: %q, leader: %q", old.appliedEntries(), next.machine.appliedEntries())
		}
		// The halted server still counts towards the quorum, so the leader can commit after the third server stops.
		for _, n := range rest {
			if n != next {
				n.Shutdown()
			}
		}
		mustPropose(t, leaderOf(t, next), "with the halted one's vote")
	})
}

// A halted store that is elected gives leadership away again.
func TestHaltedStoreDoesNotKeepLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, old := newTestNet(), &olderMachine{}
		net.machines["b"] = old
		nodes := net.startCluster(t, "a", "b", "c")
		mustPropose(t, nodes[0], "new")
		eventually(t, "b is halted", nodes[1].Halted)
		if err := nodes[0].TransferLeadershipTo(t.Context(), nodes[1].id); err != nil {
			t.Fatal(err)
		}
		leader := leaderOf(t, nodes[0], nodes[2])
		mustPropose(t, leader, "served")
		if nodes[1].IsLeader() {
			t.Fatal("the halted store leads")
		}
	})
}

// If all servers have halted, they keep passing leadership on. They must back off, because each transfer adds an entry to every
// log and archive.
func TestHaltedClusterDoesNotFillItsLog(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		for _, name := range []string{"a", "b", "c"} {
			net.machines[name] = &olderMachine{}
		}
		nodes := net.startCluster(t, "a", "b", "c")
		nodes[0].Propose(t.Context(), []byte("new"))
		time.Sleep(time.Minute)
		for _, n := range nodes {
			if !n.Halted() {
				t.Fatal("a server did not halt")
			}
		}
		before, _ := nodes[0].journal.totals()
		time.Sleep(2 * time.Minute)
		after, _ := nodes[0].journal.totals()
		t.Logf("%d records", after-before)
		if grown := after - before; grown > 150 {
			t.Fatalf("%d records in two minutes of nobody serving; want at most 150", grown)
		}
	})
}

func TestSnapshotOfAHaltedMachineIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		net.machines["a"] = &olderMachine{}
		a := net.startCluster(t, "a")[0]
		a.Propose(t.Context(), []byte("new"))
		if err := a.Compact(t.Context()); err == nil {
			t.Fatal("a halted machine was written into a snapshot")
		}
	})
}

// A halted server stores its leader's snapshot and later entries, but does not apply them, and does not count as caught up.
func TestHaltedMachineIsNotRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeaderWithEntries(t)
		if rep := p.sendAppend(wireAppend{Term: 1, PrevIndex: 6, PrevTerm: 1, Commit: 7, Entries: makeCommands(7, 1, "panic")}); !rep.OK {
			t.Fatal("the entry was refused")
		}
		synctest.Wait()
		at, chain := p.n.Chain()
		if !p.n.Halted() || at != 6 {
			t.Fatalf("not halted, or it has applied %d", at)
		}
		if rep := p.sendSnapshot(1, 20, 1, "a", "b", "c", "d", "e", "f"); !rep.OK {
			t.Fatal("the snapshot was refused")
		}
		if rep := p.sendAppend(wireAppend{Term: 1, PrevIndex: 20, PrevTerm: 1, Commit: 21, Entries: makeCommands(21, 1, "g")}); !rep.OK {
			t.Fatal("entries behind the snapshot were refused")
		}
		synctest.Wait()
		if now, hash := p.n.Chain(); now != at || hash != chain {
			t.Errorf("the halted store counts as having applied %d, it is at %d", now, at)
		}
		if got := p.n.machine.appliedEntries(); len(got) != 5 {
			t.Errorf("the halted machine has %q", got)
		}
	})
}

// fragileMachine panics in Snapshot, WriteTo or Restore, if capture, write or restore is set.
type fragileMachine struct {
	listMachine
	capture, write, restore bool
}

func (m *fragileMachine) Snapshot() (io.WriterTo, error) {
	if m.capture {
		panic("no snapshot")
	}
	return m, nil
}

func (m *fragileMachine) WriteTo(w io.Writer) (int64, error) {
	if m.write {
		panic("no bytes")
	}
	return listSnapshot(m.appliedEntries()).WriteTo(w)
}

func (m *fragileMachine) Restore(r io.Reader) error {
	if m.restore {
		panic("no state")
	}
	return m.listMachine.Restore(r)
}

// A panic in the state machine never ends the process, whose memory holds the root keys.
func TestPanicsOfTheMachineEndNoProcess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		m, late := &fragileMachine{}, &fragileMachine{restore: true}
		net.machines["a"], net.machines["late"] = m, late
		a := net.startCluster(t, "a")[0]
		mustPropose(t, a, "before")
		for name, panics := range map[string]*bool{"captured": &m.capture, "written": &m.write} {
			*panics = true
			if err := a.Compact(t.Context()); err == nil || a.Halted() {
				t.Errorf("a state that cannot be %s: error %v, halted %v", name, err, a.Halted())
			}
			*panics = false
		}
		a.raft.ReloadConfig(reloadTrailing(a, 1))
		for _, e := range numberedEntries("more", 5) {
			mustPropose(t, a, e)
		}
		if err := a.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		b := net.startNode(t, "late")
		_, prev := a.Members()
		if _, err := a.AddNonvoter(t.Context(), b.id, b.addr, prev); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the server that cannot restore is halted", b.Halted)
		if b.AppliedIndex() != 0 || b.Err() != nil {
			t.Errorf("it counts as having applied %d, and says %v", b.AppliedIndex(), b.Err())
		}
	})
}
