package node

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore"
)

// The last voter stops while a returning node has not received the log yet.
func TestLastVoterHandsOverToAJoinerThatIsBehind(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		a := l.bootstrapCluster("a")[0]
		key := l.mustGetKey(l.newAppClient(a.APIAddr()))
		l.net.isolateNodes(a) // only from Raft, so the joiner stays behind
		b := l.runNewNode(l.nodeConfig("b", l.launchEnclave("machine-b", nodeImage)))
		waitUntil(t, "b is a nonvoter", func() bool { return len(a.replica.members()) == 2 })
		a.stop()
		waitUntil(t, "b has the notice", func() bool { return b.demotions.stopping.has(a.ServerID()) })
		time.Sleep(200 * time.Millisecond)
		l.net.healPartition()
		l.awaitReady(b)
		l.stopAtOnce(a)
		l.expectService(key, 1)
	})
}

type refusingNetwork struct {
	network
	refuse *atomic.Bool
}

func (r refusingNetwork) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	if r.refuse.Load() {
		return nil, errors.New("connection refused")
	}
	return r.network.DialContext(ctx, kind, addr)
}

// New connections fail for 300 ms, while Raft's channels continue.
func TestStopOutlastsShortRefusals(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		refuse := new(atomic.Bool)
		s.tune = func(n *Node) { n.cfg.network = refusingNetwork{n.cfg.network, refuse} }
		s.startNodes("a", "b", "c")
		nodes := s.leaderFirst()
		key := s.mustGetKey(s.newAppClient(s.apiEndpoints()...))
		refuse.Store(true)
		time.AfterFunc(300*time.Millisecond, func() { refuse.Store(false) })
		s.stopAtOnce(nodes[:2]...)
		s.expectService(key, 1)
	})
}

// An outdated member answers every dial. It must not count as crashed.
func TestOutdatedMemberKeepsItsVoteWhenAnotherStops(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offsetClock{}
		s.clock = clock.now
		s.policy = []string{strings.Replace(nodeImage.Constraint(), "SEC:STALE", "SEC:SECURE", 1)}
		s.startNodes("a", "c")
		machine := &agingEnclave{Enclave: s.launchEnclave("machine-b", nodeImage)}
		b := s.runNewNode(s.nodeConfig("b", machine))
		s.awaitReady(b)
		leader := s.awaitLeader()
		c := without(s.nodes, leader, b)[0]
		machine.behind.Store(s.launchEnclave("machine-b", nodeImage, sim.OutOfDateTCB()))
		clock.advanceBy(time.Hour)
		for _, n := range s.nodesExcept(b) {
			n.peers.channels.closeChannelsTo(b.boot.id)
		}
		waitUntil(t, "b is cut off", func() bool {
			return errors.Is(leader.peers.probeServer(t.Context(), b.boot.id, b.PeerAddr()), nodepolicy.ErrOutdated)
		})
		leader.peers.channels.closeChannelsTo(b.boot.id)
		time.Sleep(5 * time.Second)
		s.stopAtOnce(c)
		time.Sleep(2 * time.Minute)
		if !isVoter(leader.replica.members(), b.ServerID()) {
			t.Errorf("b runs and answers, but has no vote; %d voters", countVoters(leader))
		}
	})
}

// A node policy that nobody satisfies must remove no holder of the roots.
func TestUnsatisfiedNodePolicyKeepsADemotedMember(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		nodes := s.leaderFirst()
		leader, b := nodes[0], nodes[1]
		s.stopAtOnce(nodes[2])
		admin := s.newAppClient(leader.APIAddr())
		store := leader.replica.store.Load()
		_, index := store.Members()
		if _, err := store.Demote(t.Context(), b.ServerID(), index); err != nil { // as after a partition
			t.Fatal(err)
		}
		s.mustOperate(admin, policyChange(1, newImage()))
		select {
		case err := <-b.done:
			t.Errorf("the second holder of the roots has ended: %v", err)
		case <-time.After(time.Minute):
		}
		if got := countVoters(leader); got != 1 {
			t.Errorf("the cluster has %d voters, so a node with refused code has got its vote back", got)
		}
	})
}

// The other nodes have no power, so their addresses drop packets.
func TestLastNodeDoesNotWaitForDeadMachines(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		dropped := s.dropConnections()
		s.startNodes("a", "b", "c")
		nodes := s.leaderFirst()
		s.crash(nodes[1:]...)
		dropped.Store(nodes[1].PeerAddr(), true)
		dropped.Store(nodes[2].PeerAddr(), true)
		if took := s.stopAtOnce(nodes[0]); took >= leaveTimeout {
			t.Errorf("the stop took %v", took)
		}
	})
}

// A healthy node's listener is busy with idle connections, and the leader is cut off from it, while the third node stops.
func TestBusyListenerIsNoCrash(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b", "c")
		nodes := l.leaderFirst()
		l.net.isolateNodes(nodes[1]) // as in TestLeadersHostCannotMakeItTheOnlyVoter
		for range ratls.DefaultMaxHandshakes {
			c, err := l.dialNode(t.Context(), "tcp", nodes[1].PeerAddr())
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
		}
		l.stopAtOnce(nodes[2])
		if got := countVoters(nodes[0]); got != 3 {
			t.Errorf("the leader has %d voters", got)
		}
	})
}

// Code that the node policy refuses must not become the only voter.
func TestExpelledLeaderDemotesNobody(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b")
		nodes := s.leaderFirst()
		s.mustOperate(s.newAppClient(nodes[0].APIAddr()), policyChange(1, newImage()))
		waitUntil(t, "the leader is expelled", func() bool { return nodes[0].departure.reasonToLeave() != nil })
		s.stopAtOnce(nodes[1])
		if !nodes[0].demotions.stopping.has(nodes[1].ServerID()) {
			t.Fatal("the notice has not arrived")
		}
		if got := countVoters(nodes[0]); got != 2 {
			t.Errorf("the cluster has %d voters, want 2", got)
		}
	})
}

// A nonvoter that stops must not miss a promotion that is in progress.
func TestNoticeWaitsForAChangeInProgress(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b")
		nodes := s.leaderFirst()
		lock := nodes[0].demotions.configLock
		if err := lock.lock(t.Context()); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		time.AfterFunc(time.Second, lock.unlock)
		err := nodes[1].peers.askAboutVote(t.Context(), nodes[0].ServerID(), nodes[0].PeerAddr(), voteRequest{Action: actionStop})
		if took := time.Since(start); err != nil || took < time.Second {
			t.Errorf("the notice has ended after %v with %v, want success after the change", took, err)
		}
	})
}

// A crashed node has returned at its address on another machine, and waits for a ticket.
func TestWaitingSuccessorDoesNotKeepACrashedVote(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		key := s.mustGetKey(s.newAppClient(s.apiEndpoints()...))
		nodes := s.leaderFirst()
		s.crash(nodes[1])
		cfg := s.nodeConfig(nodes[1].slot, s.launchEnclave("machine-new", nodeImage))
		cfg.PeerListen = nodes[1].PeerAddr()
		s.runNewNode(cfg)
		s.stopAtOnce(nodes[2])
		s.expectService(key, 1)
	})
}

// A crashed node has restarted and is admitted, but needs longer to catch up than the stopping node waits.
func TestLaggingSuccessorDoesNotKeepACrashedVote(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b", "c")
		key := l.mustGetKey(l.newAppClient(l.apiEndpoints()...))
		nodes := l.leaderFirst()
		crashed := nodes[1]
		l.crash(crashed)
		cfg := l.nodeConfig(crashed.slot, l.launchEnclave("machine-"+crashed.slot, nodeImage))
		cfg.PeerListen = crashed.PeerAddr()
		successor := l.runNewNode(cfg)
		l.net.isolateNodes(successor) // only from Raft
		waitUntil(t, "the successor is a nonvoter", func() bool { return nodes[2].replica.inConfiguration(successor.ServerID()) })
		l.stopAtOnce(nodes[2])
		if got := countVoters(nodes[0]); got != 1 {
			t.Fatalf("the cluster has %d voters, of which one runs; want 1", got)
		}

		l.net.healPartition()
		l.awaitReady(successor)
		l.expectService(key, 2)
	})
}

// Of five nodes, one is frozen and one has crashed when a third stops. Only the crashed one can lose its vote.
func TestFrozenVoterDoesNotKeepACrashedVote(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b", "c", "d", "e")
		nodes := l.leaderFirst()
		followers := nodes[1:]
		position := func(n *runningNode) int {
			return slices.IndexFunc(nodes[0].replica.members(), func(m raftstore.Member) bool { return m.ID == n.ServerID() })
		}
		slices.SortFunc(followers, func(a, b *runningNode) int { return position(a) - position(b) })
		l.net.isolateNodes(followers[0]) // the leader tries this one first, and it still accepts connections
		l.crash(followers[1])
		time.Sleep(2 * demotionSilence)
		l.stopAtOnce(followers[2])
		if got := countVoters(nodes[0]); got != 3 {
			t.Fatalf("the cluster has %d voters, of which two work; want 3", got)
		}
		l.mustGetKey(l.newAppClient(nodes[0].APIAddr()))
	})
}
