package node

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

var testJoinKey = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{0x10}, 32))

func allowMoves(moves uint64) *api.MovesAllowance {
	return &api.MovesAllowance{Key: api.ID(testJoinKey.Public().(ed25519.PublicKey)), Allow: moves}
}

// newSiteWithJoinKey has these slots, no open one, and a join key.
func newSiteWithJoinKey(t *testing.T, moves uint64, slots ...string) *site {
	s := newSite(t)
	s.openSlots = uint64(len(slots) - 1)
	s.tune = func(n *Node) { n.tune.moveSilence = slow * 500 * time.Millisecond }
	s.startNodes(slots...)
	s.mustOperate(s.newAppClient(s.apiEndpoints()...), allowMoves(moves))
	return s
}

// joinKeyConfig configures a slot on another machine, with a join key.
func (s *site) joinKeyConfig(slot, machine string, key ed25519.PrivateKey) Config {
	cfg := s.nodeConfig(slot, s.launchEnclave(machine, nodeImage))
	cfg.JoinKey = func() (ed25519.PrivateKey, error) { return key, nil }
	return cfg
}

// crashFollower crashes a follower, and waits until the leader has noticed its silence.
func (s *site) crashFollower() *runningNode {
	s.t.Helper()
	leader := s.awaitLeader()
	n := s.nodes[slices.IndexFunc(s.nodes, func(n *runningNode) bool { return n != leader })]
	n.Close()
	s.nodes = slices.DeleteFunc(s.nodes, func(r *runningNode) bool { return r == n })
	waitUntil(s.t, "the leader misses the node", func() bool {
		return !s.awaitLeader().admissions.machineMoves.answeredRecently(state.Member{ServerID: n.ServerID()})
	})
	return n
}

// expectRetryRefusal checks that a boot gets a retryable refusal with the given text, receives no secrets and uses up no move.
func (s *site) expectRetryRefusal(words string, cfg Config) *Node {
	s.t.Helper()
	n, before := s.newIdleNode(cfg.Slot, cfg), s.awaitLeader().replica.view().Moves
	var r *RefusedError
	waitUntil(s.t, "the leader's decision", func() bool { // a busy machine may cause an election
		r, _ = errors.AsType[*RefusedError](s.requestAdmission(n, s.awaitLeader()))
		return n.replica.secrets != nil || (r != nil && r.Text != noLeaderText && !strings.Contains(r.Text, "could not complete"))
	})
	if r == nil || !r.Retry || !strings.Contains(r.Text, words) {
		s.t.Errorf("refused with %v, want %q", r, words)
	}
	if after := s.awaitLeader().replica.view().Moves; n.replica.secrets != nil || after.Count != before.Count || after.Left != before.Left {
		s.t.Errorf("%s: the boot has the roots, or has cost a move: %+v", words, after)
	}
	return n
}

// movesLeftOf returns a node's gauge claviger_node_moves_left, or -1 if the node does not export it.
func movesLeftOf(t *testing.T, n *runningNode) float64 {
	families, err := n.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "claviger_node_moves_left" {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	return -1
}

// A join key lets a slot be rescheduled to another machine without the operators. That needs the current key, an allowed build, and an
// existing slot whose node no longer answers. Each rescheduling uses up one of the key's moves.
func TestJoinKeyMovesASilentNode(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSiteWithJoinKey(t, 2, "a", "b", "c")
		key := s.mustGetKey(s.newAppClient(s.apiEndpoints()...))
		for _, n := range s.nodes { // the leader's own slot, too
			s.expectRetryRefusal("still answers", s.joinKeyConfig(n.slot, "cloud-1", testJoinKey))
		}
		slot := s.crashFollower().slot

		s.expectRetryRefusal("has no join key", s.nodeConfig(slot, s.launchEnclave("cloud-1", nodeImage)))
		s.expectRetryRefusal("is not the one in force", s.joinKeyConfig(slot, "cloud-1", s.operator))
		unreadable := s.joinKeyConfig(slot, "cloud-1", nil)
		unreadable.JoinKey = func() (ed25519.PrivateKey, error) { return nil, os.ErrNotExist }
		s.expectRetryRefusal("has no join key", unreadable)
		s.expectRetryRefusal("works only for existing slots", s.joinKeyConfig("d", "cloud-1", testJoinKey))
		otherCode := s.joinKeyConfig(slot, "cloud-1", testJoinKey)
		otherCode.TEE = s.launchEnclave("cloud-1", appImage)
		if err := s.runRefusedNode(otherCode); !strings.Contains(err.Error(), "node policy") {
			t.Errorf("a join key on a machine that fails the node policy: %v, want an error with %q", err, "node policy")
		}

		moved := s.runNewNode(s.joinKeyConfig(slot, "cloud-1", testJoinKey))
		s.awaitReady(moved)
		moves := s.awaitLeader().replica.view().Moves
		if moves.Left != 1 || len(moves.Recent) != 1 || moves.Recent[0].To != s.platformOf(s.launchEnclave("cloud-1", nodeImage)) {
			t.Errorf("after one move: %+v, want one move left, and one recorded to cloud-1", moves)
		}
		if !bytes.Equal(s.mustGetKey(s.newAppClient(moved.APIAddr())), key) {
			t.Error("the node that has moved gives another key")
		}
		waitUntil(t, "the node knows of its vote", moved.replica.isVoter)
		if with, without := movesLeftOf(t, moved), movesLeftOf(t, s.nodes[0]); with != 1 || without != -1 {
			t.Errorf("the metric is %v with a join key, and %v without, want 1 and -1 (absent)", with, without)
		}
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.MovesAllowance{}) // withdraws the join key
		waitUntil(t, "the metric shows the withdrawal", func() bool { return movesLeftOf(t, moved) == 0 })
		s.expectRetryRefusal("no join key is in force", s.joinKeyConfig(s.crashFollower().slot, "cloud-2", testJoinKey))
	})
}

// While a join key is in force, an open slot needs that key or a ticket. Otherwise an attacker's machine that satisfies the node
// policy could take the slot first.
func TestOpenSlotNeedsTheJoinKeyInForce(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.openSlots = 1
		s.startNodes("a")
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), allowMoves(5))
		s.expectRetryRefusal("is not the one in force", s.joinKeyConfig("b", "stranger", s.operator))
		keyless := s.launchEnclave("machine-c", nodeImage)
		n := s.expectRetryRefusal("has no join key", s.nodeConfig("c", keyless))
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.Ticket{Slot: "c", ServerID: api.ID(n.ServerID()), PlatformID: s.platformOf(keyless)})
		s.awaitReady(s.runNode(n))

		s.awaitReady(s.runNewNode(s.joinKeyConfig("b", "machine-b", testJoinKey)))
		if moves := s.awaitLeader().replica.view().Moves; moves.Left != 5 {
			t.Errorf("a new node has cost a move: %+v", moves)
		}
		s.expectRetryRefusal("works only for existing slots", s.joinKeyConfig("d", "machine-d", testJoinKey))
	})
}

// When the join key is used up, the leader lists the waiting boot for the operators, until a ticket admits it.
func TestTicketAdmitsABootAfterTheJoinKeyIsUsedUp(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSiteWithJoinKey(t, 1, "a", "b", "c")
		s.awaitReady(s.runNewNode(s.joinKeyConfig(s.crashFollower().slot, "cloud-1", testJoinKey)))
		slot := s.crashFollower().slot
		n := s.expectRetryRefusal("the join key is used up", s.joinKeyConfig(slot, "cloud-2", testJoinKey))
		leader := s.awaitLeader()
		want := api.WaitingNode{Slot: slot, ServerID: api.ID(n.ServerID()), PlatformID: s.platformOf(s.launchEnclave("cloud-2", nodeImage))}
		if got := leader.reportForOperators().Waiting; !slices.Equal(got, []api.WaitingNode{want}) {
			t.Errorf("waiting: %+v, want %+v", got, want)
		}
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.Ticket{Slot: slot, ServerID: want.ServerID, PlatformID: want.PlatformID})
		s.awaitReady(s.runNode(n))
		if got := leader.reportForOperators().Waiting; len(got) > 0 {
			t.Errorf("waiting after the admission: %+v, want none", got)
		}
	})
}

func TestWaitingBootsAreBoundedAndForgotten(t *testing.T) {
	t.Parallel()
	var w waitingBoots
	now := time.Unix(1000, 0)
	// Each machine sends two boots, and the newer one has the odd server id.
	for i := range byte(3 * maxQueue) {
		w.recordRequest(api.WaitingNode{Slot: "a", ServerID: api.ID{i}, PlatformID: api.ID{i / 2}}, now)
	}
	if list := w.stillWaiting(state.View{}, now); len(list) != maxQueue || list[0].ServerID[0]%2 != 1 {
		t.Errorf("want the newest boot of %d machines: %+v", maxQueue, list)
	}
	if list := w.stillWaiting(state.View{}, now.Add(waitingAge+1)); len(list) > 0 {
		t.Errorf("%d boots wait that have stopped asking", len(list))
	}
}

// Two machines with the join key claim a crashed node's slot at once. One is admitted, the other keeps waiting, and only one move is used.
func TestTwoMoversClaimOneSlot(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSiteWithJoinKey(t, 9, "a", "b", "c")
		slot := s.crashFollower().slot
		winner, loser := s.runNewNode(s.joinKeyConfig(slot, "cloud-1", testJoinKey)), s.runNewNode(s.joinKeyConfig(slot, "cloud-2", testJoinKey))
		waitUntil(t, "one is in", func() bool { return isClosed(winner.Ready()) || isClosed(loser.Ready()) })
		if isClosed(loser.Ready()) {
			winner, loser = loser, winner
		}
		waitUntil(t, "the other is told why it waits", func() bool {
			why := loser.joiner.lastRefusal.Load()
			return why != nil && strings.Contains((*why).Error(), "still answers")
		})
		if moves := s.awaitLeader().replica.view().Moves; moves.Count != 1 || loser.replica.member.Load() != nil {
			t.Errorf("%d moves, or both are members, want one move and one new member", moves.Count)
		}
		waitUntil(t, "the first one votes", winner.replica.isVoter)
	})
}

// While the host delays one node's rescheduling, no second node can be rescheduled.
func TestOneMoveAtATime(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSiteWithJoinKey(t, 9, "a", "b", "c", "d", "e")
		first, second := s.crashFollower().slot, s.crashFollower().slot
		n := s.newIdleNode(first, s.joinKeyConfig(first, "cloud-1", testJoinKey))
		granted, resume := make(chan struct{}), make(chan struct{})
		become, hold := n.joiner.becomeMember, true
		n.joiner.becomeMember = func(secrets *kds.Secrets, m *membership) error {
			if err := become(secrets, m); err != nil || !hold {
				return err
			}
			hold = false
			close(granted)
			<-resume
			return os.ErrDeadlineExceeded
		}
		broken := make(chan error)
		go func() { broken <- s.requestAdmission(n, s.awaitLeader()) }()
		<-granted
		defer n.replica.store.Load().Shutdown() // Run would do that
		s.expectRetryRefusal("only one can be at a time", s.joinKeyConfig(second, "cloud-2", testJoinKey))

		close(resume) // the admission breaks off, and the boot asks again
		if err := <-broken; err != nil {
			t.Fatal(err)
		}
		s.awaitReady(s.runNewNode(s.joinKeyConfig(second, "cloud-2", testJoinKey)))
		if moves := s.awaitLeader().replica.view().Moves; moves.Count != 2 {
			t.Errorf("%d moves of two nodes, want 2", moves.Count)
		}
	})
}

// The leader's address check rejects every address here. A node that is rescheduled with the join key is therefore refused with a new API
// address, but admitted with the slot's previous one.
func TestJoinKeyChangesAnAddressOnlyIfTheLeaderAllowsIt(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSiteWithJoinKey(t, 2, "a", "b", "c")
		gone := s.crashFollower()
		for _, n := range s.nodes {
			n.cfg.CheckMoveAddress = func(address string) error { return errors.New(address + " is not listed") }
		}
		s.expectRetryRefusal("is not listed", s.joinKeyConfig(gone.slot, "cloud-1", testJoinKey))

		rescheduled := s.joinKeyConfig(gone.slot, "cloud-1", testJoinKey)
		rescheduled.APIAdvertise = gone.APIAddr()
		s.awaitReady(s.runNewNode(rescheduled))
	})
}
