package node

import (
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// The admission of the last slot's new build is interrupted, so its older boot is still a voter. That boot would halt at the
// next feature level, and may hold the last copy of the roots. The level rises only after it is replaced.
func TestLevelWaitsForTheOlderBootOfASlot(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		older := uint64(state.KnownLevel() - 1)
		s.tune = func(n *Node) { n.replica.level, n.tune.reconcileEvery = older, 50*time.Millisecond }
		s.startNodes("a", "b", "c")
		s.tune = func(n *Node) { n.tune.reconcileEvery = 50 * time.Millisecond }
		for _, slot := range []string{"a", "b"} {
			n := s.nodeInSlot(slot)
			n.stop()
			<-n.done
			s.restartNode(n, nodeImage)
		}
		old, l := s.nodeInSlot("c"), s.awaitLeader()
		for l == old {
			old.handOverLeadership()
			l = s.awaitLeader()
		}
		s.halfAdmittedBoot("c", l)
		if slices.ContainsFunc(l.replica.machine.View().Members, func(m state.Member) bool { return m.Level < state.KnownLevel() }) {
			t.Fatal("a slot is still of the old build")
		}
		for range 3 {
			if err := l.reconciler.reconcile(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if level := l.replica.machine.View().Level; level != older {
			t.Errorf("the level rose to %d while a voter of a build that knows %d was there", level, older)
		}
		s.awaitReady(s.runNewNode(s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))))
		waitUntil(t, "the level rises", func() bool { return s.awaitLeader().replica.machine.View().Level == state.KnownLevel() })
	})
}

// The largest possible state fits the store's limit for snapshots.
func TestLargestStateFitsTheStore(t *testing.T) {
	t.Parallel()
	if size := state.SnapshotLimit() + raftstore.SnapshotHeaderSize; size > raftstore.SnapshotLimit() {
		t.Errorf("a snapshot may have %d bytes, and the store takes %d", size, raftstore.SnapshotLimit())
	}
}
