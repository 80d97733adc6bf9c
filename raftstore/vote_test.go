package raftstore

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// The attack: leader a promotes c while b is isolated, and then dies. Only c has a log that can win, and it needs the vote of b, which
// does not know that c is a voter. The library would refuse that vote forever. Here the election must succeed.
func TestVoterIsElectedBeforePeerLearnsOfItsPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b")
		a, b := nodes[0], nodes[1]
		c := net.startNode(t, "c")
		_, prev := a.Members()
		index, err := a.AddNonvoter(t.Context(), c.id, c.addr, prev)
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "c follows", func() bool { return c.AppliedIndex() >= index })
		eventually(t, "b knows it", func() bool { return b.AppliedIndex() >= index })
		net.isolateNode(b.id)
		if _, err = a.AddVoter(t.Context(), c.id, c.addr, index); err != nil {
			t.Fatal(err)
		}
		if hasVoter(b, c) || !hasVoter(c, c) {
			t.Fatal("the attack has not been set up")
		}
		a.Shutdown()
		net.reconnectNode(b.id)
		leader := leaderOf(t, b, c)
		mustPropose(t, leader, "goes on")
	})
}

// As above, but b has never heard of the candidate.
func TestServerUnknownToAnotherIsElected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		net.isolateNode(b.id)
		d := net.joinVoter(t, a, "d") // committed without b
		if got := len(b.latestConfiguration().Servers); got != 3 {
			t.Fatalf("b knows %d servers; want 3", got)
		}
		_, prev := a.Members()
		if _, err := a.Remove(t.Context(), c.id, prev); err != nil {
			t.Fatal(err)
		}
		c.Shutdown()
		a.Shutdown()
		net.reconnectNode(b.id)
		leader := leaderOf(t, b, d) // a quorum of the voters a, b and d
		mustPropose(t, leader, "goes on")
	})
}

func hasVoter(n, who *testNode) bool {
	for _, s := range n.latestConfiguration().Servers {
		if s.ID == who.id.raftID() {
			return s.Suffrage == raft.Voter
		}
	}
	return false
}
