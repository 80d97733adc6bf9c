package stock

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var nonMemberHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("stranger"), Addr: []byte("evil:1")}

// The attack: a non-member sends TimeoutNow. The receiver campaigns without a pre-vote, and deposes a healthy leader.
func TestStockTimeoutNow(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1")
		a := n.awaitLeader(nodes...)
		b, evil := nodesExcept(nodes, a)[0], n.listenAt("evil:1", "")
		n.mustWrite(a, "old")
		n.awaitApplied("old", nodes...)
		term := a.CurrentTerm()
		if err := evil.trans.TimeoutNow(b.id, b.addr, &raft.TimeoutNowRequest{RPCHeader: nonMemberHeader}, &raft.TimeoutNowResponse{}); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the attack deposes the leader", func() bool { return b.State() == raft.Leader && b.CurrentTerm() > term })
		faulttest.Outcome(t, "one message of a non-member deposes a healthy leader")
	})
}

// The attack: an error that contains a certain text counts as a granted pre-vote. An attacker who answers for a peer makes an
// isolated server raise its term, and depose the leader when it returns.
func TestStockPreVoteText(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1")
		a := n.awaitLeader(nodes...)
		c := nodesExcept(nodes, a)[0]
		before := c.CurrentTerm()
		liar := n.listenAt(a.addr, "")
		go func() {
			for {
				select {
				case rpc := <-liar.trans.Consumer():
					rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: nonMemberHeader}, errors.New("unexpected command"))
				case <-liar.gone:
					return
				}
			}
		}()
		n.setPartitions(nodesExcept(nodes, c), []*stockNode{c, liar})
		eventually(t, "the attack raises the term", func() bool { return c.CurrentTerm() > before+1 })
		liar.stop()
		n.setPartitions(nodes)
		eventually(t, "the leader is deposed", func() bool { return n.awaitLeader(nodes...).CurrentTerm() > before+1 })
		faulttest.Outcome(t, "the text counts as a granted pre-vote; the server's term rises, and deposes the leader later")
	})
}

// The attack: the library skips its membership check for a vote request without a server id, so a non-member gets every vote.
func TestStockVoteWithoutID(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1")
		evil := n.listenAt("evil:1", "")
		granted := 0
		for _, s := range nodes {
			req := &raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, Addr: []byte("evil:1")},
				Term: 1000, LastLogIndex: 1 << 40, LastLogTerm: 999, LeadershipTransfer: true}
			var resp raft.RequestVoteResponse
			if err := evil.trans.RequestVote(s.id, s.addr, req, &resp); err != nil {
				t.Fatal(err)
			}
			if resp.Granted {
				granted++
			}
		}
		if granted != 3 {
			t.Fatalf("the attack does not work any more: %d votes", granted)
		}
		faulttest.Outcome(t, "a non-member gets the votes of all three, past the leader and the configuration")
	})
}

// The attack: a server accepts entries from any sender with a higher term, even if they replace committed ones.
func TestStockForgedEntries(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1")
		a, evil := n.awaitLeader(nodes...), n.listenAt("evil:1", "")
		n.mustWrite(a, "old")
		n.mustWrite(a, "acknowledged")
		n.awaitApplied("acknowledged", nodes...)
		synctest.Wait()
		prev, target := a.indexOf("old"), a.indexOf("acknowledged")
		req := &raft.AppendEntriesRequest{RPCHeader: nonMemberHeader, Term: 1000, PrevLogEntry: prev.Index, PrevLogTerm: prev.Term,
			Entries: []*raft.Log{{Index: target.Index, Term: 1000, Data: []byte("forged")}}, LeaderCommitIndex: target.Index}
		for _, s := range nodes {
			var resp raft.AppendEntriesResponse
			if err := evil.trans.AppendEntries(s.id, s.addr, req, &resp); err != nil || !resp.Success {
				t.Fatalf("the attack does not work any more: %+v, %v", resp, err)
			}
		}
		for _, s := range nodes {
			if s.indexOf("forged").Index != target.Index {
				t.Fatalf("the attack does not work any more: %q", s.loggedCommands())
			}
		}
		expectLost(t, "acknowledged", nodes...)
		faulttest.Outcome(t, "a non-member replaces a committed entry in every log")
	})
}

// The attack: the library repeats a vote to the same address without checking the candidate's log. The host rolls a candidate's disk back
// after it was granted a vote. The candidate asks again, wins, and overwrites a committed entry.
func TestStockRepeatedVote(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "v:1", "c:1")
		a, v, c := nodes[0], nodes[1], nodes[2]
		n.makeLeader(a, nodes...)
		n.mustWrite(a, "old")
		n.awaitApplied("old", nodes...)
		synctest.Wait()
		before := n.copyDisk(c)
		n.mustWrite(a, "acknowledged")
		n.awaitApplied("acknowledged", nodes...) // by all three
		evil := n.listenAt("evil:1", "")
		timeout := func() {
			eventually(t, "TimeoutNow arrives", func() bool {
				return evil.trans.TimeoutNow(c.id, c.addr, &raft.TimeoutNowRequest{RPCHeader: nonMemberHeader}, &raft.TimeoutNowResponse{}) == nil
			})
		}
		n.setPartitions([]*stockNode{v, c, evil}, []*stockNode{a})
		release := n.holdReplies(c) // the vote is given and does not arrive
		timeout()
		eventually(t, "v votes for c", func() bool {
			cand, _ := v.store.Get([]byte("LastVoteCand"))
			return string(cand) == string(c.addr)
		})
		release()
		c.stop()
		c = n.startNode(c.addr, before, stockOptions{})
		timeout()
		n.mustWrite(n.awaitLeader(c), "another")
		n.setPartitions([]*stockNode{a, v, c, evil})
		eventually(t, "the old leader follows", func() bool { return slices.Contains(a.loggedCommands(), "another") })
		expectLost(t, "acknowledged", a, v, c)
		faulttest.Outcome(t, "one old disk is enough to lose a write that all three had acknowledged")
	})
}

// lateSnapshot starts a cluster in which the leader, nodes[0], has sent a snapshot to nodes[1]. again delivers that snapshot a second
// time.
func lateSnapshot(t *testing.T) (n *stockNet, nodes []*stockNode, again func()) {
	n = newStockNet(t)
	var req *raft.InstallSnapshotRequest
	var data []byte
	opt := stockOptions{slowClock: true, trailing: 1, wire: func(w *stockWire) {
		w.sniff = func(_ raft.ServerID, r *raft.InstallSnapshotRequest, d []byte) { req, data = r, d }
	}}
	nodes = n.startCluster(map[raft.ServerAddress]stockOptions{"a:1": opt}, "a:1", "b:1", "c:1")
	a, b := nodes[0], nodes[1]
	n.makeLeader(a, nodes...)
	n.setPartitions(nodesExcept(nodes, b), []*stockNode{b})
	for i := range 5 {
		n.mustWrite(a, fmt.Sprint("early-", i))
	}
	if err := a.Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	n.setPartitions(nodes)
	n.awaitApplied("early-4", b)
	if req == nil {
		t.Fatal("no snapshot was sent")
	}
	return n, nodes, func() {
		var resp raft.InstallSnapshotResponse
		wire := n.listenAt("wire:1", "").trans // the same bytes again
		if err := wire.InstallSnapshot(b.id, b.addr, req, &resp, bytes.NewReader(data)); err != nil || !resp.Success {
			t.Fatalf("the attack does not work any more: %+v, %v", resp, err)
		}
	}
}

// The attack: the host redirects the addresses of three followers to the fourth. Replies are not authenticated, so the leader counts that
// follower four times, and acknowledges a write that only two of five servers have.
func TestStockRedirected(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1", "d:1", "e:1")
		a, c := nodes[0], nodes[2]
		n.makeLeader(a, nodes...)
		n.mustWrite(a, "old")
		n.awaitApplied("old", nodes...)
		rest := nodesExcept(nodes, a, c)
		n.setPartitions([]*stockNode{a, c}, rest)
		n.setRoutes(map[raft.ServerAddress]raft.ServerAddress{"b:1": "c:1", "d:1": "c:1", "e:1": "c:1"})
		n.mustWrite(a, "left") // on a and c, which count as five
		n.setRoutes(nil)
		second := n.awaitLeader(rest...)
		n.mustWrite(second, "right")
		for _, s := range rest {
			if slices.Contains(s.loggedCommands(), "left") {
				t.Fatalf("%s has it", s.addr)
			}
		}
		n.setPartitions(nodes)
		eventually(t, "the two follow", func() bool {
			return slices.Contains(a.loggedCommands(), "right") && slices.Contains(c.loggedCommands(), "right")
		})
		expectLost(t, "left", nodes...)
		faulttest.Outcome(t, "two servers count as five: an acknowledged write is lost")
	})
}

// The attack: a snapshot that was sent long ago arrives late.
func TestStockLateSnapshot(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, nodes, again := lateSnapshot(t)
		b := nodes[1]
		n.mustWrite(nodes[0], "acknowledged")
		n.awaitApplied("acknowledged", nodes...)
		synctest.Wait()
		applied := b.AppliedIndex()
		again()
		if b.AppliedIndex() >= applied || slices.Contains(b.machine.appliedEntries(), "acknowledged") {
			t.Fatalf("the attack does not work any more: applied %d, then %d", applied, b.AppliedIndex())
		}
		faulttest.Outcome(t, "a follower's machine goes back to the state of the snapshot")
	})
}

// The attack: the late snapshot carries the configuration of its time, in which fewer voters are a majority.
func TestStockLateConfiguration(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n, nodes, again := lateSnapshot(t)
		a, b, c := nodes[0], nodes[1], nodes[2]
		for _, addr := range []raft.ServerAddress{"d:1", "e:1"} {
			s := n.startNode(addr, t.TempDir(), stockOptions{})
			nodes = append(nodes, s)
			if err := a.AddVoter(s.id, addr, 0, 0).Error(); err != nil {
				t.Fatal(err)
			}
		}
		n.mustWrite(a, "by five")
		n.awaitApplied("by five", nodes...)
		synctest.Wait()
		again()
		n.setPartitions(nodesExcept(nodes, b, c), []*stockNode{b, c})
		second := n.awaitLeader(b, c)
		n.mustWrite(second, "right")
		n.mustWrite(a, "left")
		n.mustWrite(second, "right again")
		if a.State() != raft.Leader || slices.Contains(a.machine.appliedEntries(), "right") || slices.Contains(second.machine.appliedEntries(), "left") {
			t.Fatal("the attack does not work any more: the cluster did not fork")
		}
		faulttest.Outcome(t, "a follower goes back to an older configuration: two leaders at once, each with a majority, acknowledge different writes")
	})
}

// The attack: the host delays the leader's messages to one voter during two leadership transfers to that voter, and lets the
// others elect a new leader. Then the messages arrive. The library's transfer waits for replication to the voter, and keeps
// waiting after the later term has ended that replication. When the old leader is elected again, it sends heartbeats but
// refuses every entry, for ever.
func TestStockHeldBackTransfer(t *testing.T) {
	testtier.Long(t)
	refused := false
	defer func() {
		// The blocked goroutine outlives the test, so synctest panics. Only that panic is expected.
		if r := recover(); r != nil && !strings.Contains(fmt.Sprint(r), "blocked goroutines remain") {
			panic(r)
		}
		if !refused {
			t.Fatal("the attack did not stop the cluster from taking entries")
		}
		faulttest.Outcome(t, "a leader is elected that takes no entry, for as long as it lives")
	}()
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		nodes := n.startCluster(nil, "a:1", "b:1", "c:1")
		a, b, c := nodes[0], nodes[1], nodes[2]
		n.makeLeader(a, nodes...)
		toB := func(m stockMessage) bool { return m.from == a.addr && m.to == b.addr }
		n.setFilter(func(m stockMessage) bool { return !toB(m) }) // a pipeline to b ends
		n.mustWrite(a, "b does not get this")
		time.Sleep(time.Second)
		gate := make(chan struct{})
		n.setFilter(func(m stockMessage) bool { return !toB(m) || n.awaitGate(gate) })
		time.Sleep(time.Second)
		for range 2 {
			if a.LeadershipTransferToServer(b.id, b.addr).Error() == nil {
				t.Fatal("leadership went to a server that hears nothing")
			}
			time.Sleep(time.Second)
		}
		n.setFilter(func(m stockMessage) bool {
			return (m.from != a.addr && m.to != a.addr) || (toB(m) && n.awaitGate(gate))
		})
		n.awaitLeader(b, c)
		n.setFilter(nil)
		close(gate)
		eventually(t, "a leads again", func() bool {
			for _, s := range nodes[1:] {
				if s.State() == raft.Leader {
					s.LeadershipTransferToServer(a.id, a.addr).Error()
				}
			}
			return a.State() == raft.Leader
		})
		for range 60 { // seconds
			if err := a.Apply([]byte("more"), time.Second).Error(); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
				t.Fatalf("the leader answers %v", err)
			}
			time.Sleep(time.Second)
		}
		refused = a.State() == raft.Leader
	})
}

// The attack: a candidate computes its quorum when it starts to ask for pre-votes. The host delays the one pre-vote until the
// leader has grown the cluster from three voters to five, and has sent the candidate a snapshot.
func TestStockHeldVotes(t *testing.T) {
	runAttack(t, func(t *testing.T) {
		n := newStockNet(t)
		slow := stockOptions{slowClock: true, trailing: 1}
		nodes := n.startCluster(map[raft.ServerAddress]stockOptions{"a:1": slow, "v:1": slow}, "a:1", "v:1", "c:1")
		a, v, c := nodes[0], nodes[1], nodes[2]
		n.makeLeader(a, nodes...)
		n.mustWrite(a, "old")
		n.awaitApplied("old", nodes...)
		synctest.Wait()
		ask, alone := make(chan struct{}), atomic.Bool{}
		n.setFilter(func(m stockMessage) bool {
			_, snapshot := m.request.(*raft.InstallSnapshotRequest)
			_, pre := m.request.(*raft.RequestPreVoteRequest)
			switch {
			case m.from == a.addr && m.to == v.addr: // v gets only snapshots from its leader
				return snapshot
			case m.from == v.addr && m.to == c.addr && pre:
				return n.awaitGate(ask)
			case m.from == c.addr:
				return false
			}
			return m.from == v.addr || m.to != c.addr || !alone.Load()
		})
		release := n.holdReplies(v)
		faulttest.Within(t, 2*time.Minute, "v campaigns", func() bool { return v.State() == raft.Candidate })
		alone.Store(true)
		eventually(t, "c has no leader", func() bool { return c.State() == raft.Candidate })
		close(ask)
		synctest.Wait() // the pre-vote is given
		alone.Store(false)
		for _, addr := range []raft.ServerAddress{"d:1", "e:1"} {
			s := n.startNode(addr, t.TempDir(), stockOptions{})
			nodes = append(nodes, s)
			if err := a.AddVoter(s.id, addr, 0, 0).Error(); err != nil {
				t.Fatal(err)
			}
		}
		alone.Store(true)
		eventually(t, "c has no leader", func() bool { return c.State() == raft.Candidate })
		n.mustWrite(a, "by a, d and e")
		if err := a.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the snapshot arrives", func() bool { return len(v.GetConfiguration().Configuration().Servers) == 5 })
		n.mustWrite(a, "acknowledged")
		if v.State() != raft.Candidate {
			t.Fatal("the attack does not work any more: the snapshot ended the campaign")
		}
		release()
		eventually(t, "v leads, elected by two of five", func() bool { return v.State() == raft.Leader })
		n.setFilter(nil)
		n.mustWrite(n.awaitLeader(v), "another")
		n.awaitApplied("another", nodes...)
		expectLost(t, "acknowledged", nodes...)
		faulttest.Outcome(t, "elected by two of five: an acknowledged write is lost")
	})
}
