package stock

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// slowLeader starts a cluster whose leader a:1 has a slow clock, so that its lease outlasts the others' election timeouts.
func slowLeader(t *testing.T) (n *stockNet, a *stockNode, rest []*stockNode) {
	n = newStockNet(t)
	nodes := n.startCluster(map[raft.ServerAddress]stockOptions{"a:1": {slowClock: true}}, "a:1", "b:1", "c:1")
	a, rest = nodes[0], nodes[1:]
	n.makeLeader(a, nodes...)
	n.mustWrite(a, "old")
	n.awaitApplied("old", nodes...)
	return n, a, rest
}

// expectStaleRead fails the test unless VerifyLeader vouches for a leader that lacks what another has acknowledged.
func expectStaleRead(t *testing.T, a *stockNode, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("the attack does not work any more: %v", err)
	}
	if slices.Contains(a.machine.appliedEntries(), "new") {
		t.Fatal("the old leader knows: nothing was shown")
	}
}

// The attack: an old leader is alone with a nonvoter while the voters have gone on without it.
func TestStockNonvoterAcks(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, a, rest := slowLeader(t)
		d := n.startNode("d:1", t.TempDir(), stockOptions{})
		if err := a.AddNonvoter(d.id, d.addr, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		n.awaitApplied("old", d)
		n.setPartitions([]*stockNode{a, d}, rest)
		n.mustWrite(n.awaitLeader(rest...), "new")
		expectStaleRead(t, a, a.VerifyLeader().Error())
		faulttest.Outcome(t, "VerifyLeader counts it: a deposed leader passes and the read misses an acknowledged write")
	})
}

// The attack: the host holds the replies to a leader's heartbeats until the others have elected a new leader and committed a write. It
// delivers them during a read on the old leader, and VerifyLeader accepts them.
func TestStockOldAcks(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, a, rest := slowLeader(t)
		release := n.holdReplies(a)
		a.VerifyLeader() // heartbeats go out and are answered
		synctest.Wait()
		n.setFilter(func(m stockMessage) bool { return m.from != a.addr && m.to != a.addr })
		n.mustWrite(n.awaitLeader(rest...), "new")
		read := a.VerifyLeader()
		synctest.Wait() // VerifyLeader now waits, and only the held replies can reach it
		release()
		expectStaleRead(t, a, read.Error())
		faulttest.Outcome(t, "VerifyLeader counts it: the read misses an acknowledged write")
	})
}

// The attack: a leader that is removing itself still counts itself, so VerifyLeader passes with only one of the two remaining voters.
func TestStockLeavingLeader(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, a, rest := slowLeader(t)
		n.setPartitions([]*stockNode{a, rest[0]}, rest[1:])
		release := n.holdReplies(a) // otherwise the follower's reply would commit the change under the old configuration
		a.RemoveServer(a.id, 0, 0)
		synctest.Wait()
		if got := len(a.GetConfiguration().Configuration().Servers); got != 2 {
			t.Fatalf("the change is not appended: %d servers", got)
		}
		release()
		if err := a.VerifyLeader().Error(); err != nil {
			t.Fatalf("the attack does not work any more: %v", err)
		}
		faulttest.Outcome(t, "VerifyLeader passes with one of two voters")
	})
}

// The attack: the host keeps a new leader from committing any entry, so it has not applied its predecessor's last acknowledged write.
// VerifyLeader still passes.
func TestStockNewLeader(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, a, rest := slowLeader(t)
		b := rest[0]
		carries := func(m stockMessage, entry string) bool {
			req, ok := m.request.(*raft.AppendEntriesRequest)
			return ok && slices.ContainsFunc(req.Entries, func(l *raft.Log) bool { return entry == "" || string(l.Data) == entry })
		}
		// b stores the entry and hears nothing after it; c hears nothing at all.
		seen := false
		n.setFilter(func(m stockMessage) bool {
			n.mu.Lock()
			defer n.mu.Unlock()
			if m.from != a.addr || m.to != b.addr || seen {
				return false
			}
			seen = carries(m, "new")
			return true
		})
		n.mustWrite(a, "new")
		a.stop()
		// Votes and heartbeats pass, entries do not.
		n.setFilter(func(m stockMessage) bool { return !carries(m, "") })
		eventually(t, "b leads", func() bool { return b.State() == raft.Leader })
		expectStaleRead(t, b, b.VerifyLeader().Error())
		faulttest.Outcome(t, "VerifyLeader passes before the first commit: the read misses an acknowledged write")
	})
}
