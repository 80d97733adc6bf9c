package node

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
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

// A lost member of an earlier release keeps the level down. The other nodes then say what to do instead of serving, but they
// describe the cluster and accept the member's removal. The level then rises, and the cluster serves.
func TestRemovalOfAnOldMemberLetsTheClusterServe(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.replica.level = api.ServingLevel - 2 }
		old := s.startNodes("a")[0]
		s.tune = nil
		s.startNodes("b", "c")
		old.Close()
		<-old.done
		s.nodes = s.nodes[1:]
		leader := s.awaitLeader()
		c := s.newAppClient(s.apiEndpoints()...)

		wantUpgradeStep := func(what string, err error) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), api.UpgradeStep) {
				t.Errorf("%s below the serving level: %v, want the upgrade step", what, err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, _, err := c.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
		wantUpgradeStep("a key", err)
		wantUpgradeStep("readiness", leader.checkReadiness(t.Context()))
		cluster, err := c.Cluster(t.Context())
		if err != nil {
			t.Fatalf("describe the cluster: %v", err)
		}
		wantUpgradeStep("the described level", api.CheckLevel(cluster.Level))

		s.mustOperate(c, &api.RemoveSlot{Slot: "a"})
		waitUntil(t, "the leader is ready", func() bool { return s.awaitLeader().checkReadiness(t.Context()) == nil })
		s.mustGetKey(c)
	})
}
