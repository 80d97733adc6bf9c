package node

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/raftstore"
)

// With three voters, a quorum is the same as any two nodes, and as one node with any witness. These attacks need five.

// The hosts of the leader and of one witness cut two running nodes off, while the fifth node stops.
func TestTwoHostsOfFiveCannotTakeVotes(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newRecoverySite(t)
		unreachable := map[string]*sync.Map{} // for each node's own address, the addresses that it cannot dial
		tune := s.tune
		s.tune = func(n *Node) {
			if tune != nil {
				tune(n)
			}
			unreachable[n.cfg.PeerListen] = new(sync.Map)
			n.cfg.network = droppingNetwork{n.cfg.network, unreachable[n.cfg.PeerListen]}
		}
		s.bootstrapCluster("a", "b", "c", "d", "e")
		nodes := s.leaderFirst()
		leader, accomplice, stopping, victims := nodes[0], nodes[1], nodes[2], nodes[3:]

		s.net.isolateNodes(victims...) // only from Raft; they still answer the stopping node
		for _, victim := range victims {
			unreachable[accomplice.cfg.PeerListen].Store(victim.PeerAddr(), true)
		}
		s.stopAtOnce(stopping)
		time.Sleep(leaveTimeout)
		if got := countVoters(leader); got != 5 {
			t.Errorf("voters = %d, want 5", got)
		}

		s.net.healPartition()
		s.awaitLeader()
	})
}

// Neither a node policy nor a new boot may leave the root secrets with two nodes of five.
func TestRemovalsLeaveAQuorumOfFive(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c", "d", "e")
		nodes := s.leaderFirst()
		leader := nodes[0]
		members := leader.replica.members()
		checkRemoval := func(lostSlot bool, leaving ...*runningNode) error {
			var due []pendingRemoval
			for _, n := range leaving {
				due = append(due, pendingRemoval{Member: raftstore.Member{ID: n.ServerID(), Voter: true}, lostSlot: lostSlot})
			}
			return leader.peers.checkRemoval(t.Context(), members, due, due[0])
		}
		const expelled, superseded = false, true

		if err := checkRemoval(expelled, nodes[3:]...); err != nil {
			t.Errorf("expelling two voters: %v", err)
		}
		if err := checkRemoval(expelled, nodes[2:]...); !errors.Is(err, errMinority) {
			t.Errorf("expelling three voters: got %v, want errMinority", err)
		}
		s.crash(nodes[1])
		if err := checkRemoval(superseded, nodes[4]); err != nil {
			t.Errorf("replacing a voter while one is down: %v", err)
		}
		s.crash(nodes[2])
		if err := checkRemoval(superseded, nodes[4]); !errors.Is(err, errMinority) {
			t.Errorf("replacing a voter while two are down: got %v, want errMinority", err)
		}
	})
}

// Hosts that withhold a firmware update must not end the quorum, and must not stay connected while it can do without them.
func TestTwoOutdatedMembersOfFiveAreCutOff(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c", "d", "e")
		nodes := s.leaderFirst()
		checks := nodes[0].gate.checks
		waitUntil(t, "all members have been checked", func() bool { return len(checks.checksOfOthers()) == 4 })
		outdated := errors.Join(ErrNodePolicy, nodepolicy.ErrOutdated)
		for i, wantCutOff := range []bool{true, true, false} {
			id := nodes[i+1].ServerID()
			err := checks.recordAndDecide(id, checks.checksOfOthers()[id].evidence, outdated)
			if isCutOff := err != nil; isCutOff != wantCutOff {
				t.Errorf("outdated member %d is cut off: %t, want %t", i+1, isCutOff, wantCutOff)
			}
		}
	})
}
