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

// movingSite has these slots, no open one, and a join key.
func movingSite(t *testing.T, moves uint64, slots ...string) *site {
	s := newSite(t)
	s.openSlots = uint64(len(slots) - 1)
	s.tune = func(n *Node) { n.tune.moveSilence = slow * 500 * time.Millisecond }
	s.start(slots...)
	s.operate(s.client(s.endpoints()...), allowMoves(moves))
	return s
}

// mover configures a slot on another machine, with a join key.
func (s *site) mover(slot, machine string, key ed25519.PrivateKey) Config {
	cfg := s.config(slot, s.launch(machine, nodeImage))
	cfg.JoinKey = func() (ed25519.PrivateKey, error) { return key, nil }
	return cfg
}

// crashFollower crashes a follower, and waits until the leader has noticed its silence.
func (s *site) crashFollower() *running {
	s.t.Helper()
	leader := s.leader()
	n := s.nodes[slices.IndexFunc(s.nodes, func(n *running) bool { return n != leader })]
	n.Close()
	s.nodes = slices.DeleteFunc(s.nodes, func(r *running) bool { return r == n })
	poll(s.t, "the leader misses the node", func() bool {
		return !s.leader().admissions.machineMoves.answeredRecently(state.Member{ServerID: n.ServerID()})
	})
	return n
}

// waitsFor checks that a boot gets a retryable refusal with the given text, receives no secrets and uses up no move.
func (s *site) waitsFor(words string, cfg Config) *Node {
	s.t.Helper()
	n, before := s.boot(cfg.Slot, cfg), s.leader().replica.view().Moves
	var r *RefusedError
	poll(s.t, "the leader's decision", func() bool { // a busy machine may cause an election
		r, _ = errors.AsType[*RefusedError](s.knock(n, s.leader()))
		return n.replica.secrets != nil || (r != nil && r.Text != noLeaderText && !strings.Contains(r.Text, "could not complete"))
	})
	if r == nil || !r.Retry || !strings.Contains(r.Text, words) {
		s.t.Errorf("refused with %v, want %q", r, words)
	}
	if after := s.leader().replica.view().Moves; n.replica.secrets != nil || after.Count != before.Count || after.Left != before.Left {
		s.t.Errorf("%s: the boot has the roots, or has cost a move: %+v", words, after)
	}
	return n
}

// movesLeftOf is the metric of a node, or -1 without it.
func movesLeftOf(t *testing.T, n *running) float64 {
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

func TestJoinKeyMovesASilentNode(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := movingSite(t, 2, "a", "b", "c")
		key := s.key(s.client(s.endpoints()...))
		for _, n := range s.nodes { // the leader's own slot, too
			s.waitsFor("still answers", s.mover(n.slot, "cloud-1", testJoinKey))
		}
		slot := s.crashFollower().slot

		s.waitsFor("has no join key", s.config(slot, s.launch("cloud-1", nodeImage)))
		s.waitsFor("is not the one in force", s.mover(slot, "cloud-1", s.operator))
		unreadable := s.mover(slot, "cloud-1", nil)
		unreadable.JoinKey = func() (ed25519.PrivateKey, error) { return nil, os.ErrNotExist }
		s.waitsFor("has no join key", unreadable)
		s.waitsFor("works only for existing slots", s.mover("d", "cloud-1", testJoinKey))
		otherCode := s.mover(slot, "cloud-1", testJoinKey)
		otherCode.TEE = s.launch("cloud-1", appImage)
		if err := s.refused(otherCode); !strings.Contains(err.Error(), "node policy") {
			t.Errorf("a join key on a machine that fails the node policy: %v, want an error with %q", err, "node policy")
		}

		moved := s.run(s.mover(slot, "cloud-1", testJoinKey))
		s.awaitReady(moved)
		moves := s.leader().replica.view().Moves
		if moves.Left != 1 || len(moves.Recent) != 1 || moves.Recent[0].To != s.platformOf(s.launch("cloud-1", nodeImage)) {
			t.Errorf("after one move: %+v, want one move left, and one recorded to cloud-1", moves)
		}
		if !bytes.Equal(s.key(s.client(moved.APIAddr())), key) {
			t.Error("the node that has moved gives another key")
		}
		poll(t, "the node knows of its vote", moved.replica.isVoter)
		if with, without := movesLeftOf(t, moved), movesLeftOf(t, s.nodes[0]); with != 1 || without != -1 {
			t.Errorf("the metric is %v with a join key, and %v without, want 1 and -1 (absent)", with, without)
		}
		s.operate(s.client(s.endpoints()...), &api.MovesAllowance{})
		poll(t, "the metric shows the withdrawal", func() bool { return movesLeftOf(t, moved) == 0 })
		s.waitsFor("no join key is in force", s.mover(s.crashFollower().slot, "cloud-2", testJoinKey))
	})
}

// While a join key is in force, an open slot needs that key or a ticket. Otherwise an attacker's machine that satisfies the node
// policy could take the slot first.
func TestOpenSlotNeedsTheJoinKeyInForce(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.openSlots = 1
		s.start("a")
		s.operate(s.client(s.endpoints()...), allowMoves(5))
		s.waitsFor("is not the one in force", s.mover("b", "stranger", s.operator))
		keyless := s.launch("machine-c", nodeImage)
		n := s.waitsFor("has no join key", s.config("c", keyless))
		s.operate(s.client(s.endpoints()...), &api.Ticket{Slot: "c", ServerID: api.ID(n.ServerID()), PlatformID: s.platformOf(keyless)})
		s.awaitReady(s.runNode(n))

		s.awaitReady(s.run(s.mover("b", "machine-b", testJoinKey)))
		if moves := s.leader().replica.view().Moves; moves.Left != 5 {
			t.Errorf("a new node has cost a move: %+v", moves)
		}
		s.waitsFor("works only for existing slots", s.mover("d", "machine-d", testJoinKey))
	})
}

// When the join key is used up, the leader lists the waiting boot for the operators, until a ticket admits it.
func TestUsedUpJoinKeyLeavesTheTicket(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := movingSite(t, 1, "a", "b", "c")
		s.awaitReady(s.run(s.mover(s.crashFollower().slot, "cloud-1", testJoinKey)))
		slot := s.crashFollower().slot
		n := s.waitsFor("the join key is used up", s.mover(slot, "cloud-2", testJoinKey))
		leader := s.leader()
		want := api.WaitingNode{Slot: slot, ServerID: api.ID(n.ServerID()), PlatformID: s.platformOf(s.launch("cloud-2", nodeImage))}
		if got := leader.reportForOperators().Waiting; !slices.Equal(got, []api.WaitingNode{want}) {
			t.Errorf("waiting: %+v, want %+v", got, want)
		}
		s.operate(s.client(s.endpoints()...), &api.Ticket{Slot: slot, ServerID: want.ServerID, PlatformID: want.PlatformID})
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

func TestTwoMoversClaimOneSlot(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := movingSite(t, 9, "a", "b", "c")
		slot := s.crashFollower().slot
		winner, loser := s.run(s.mover(slot, "cloud-1", testJoinKey)), s.run(s.mover(slot, "cloud-2", testJoinKey))
		poll(t, "one is in", func() bool { return isClosed(winner.Ready()) || isClosed(loser.Ready()) })
		if isClosed(loser.Ready()) {
			winner, loser = loser, winner
		}
		poll(t, "the other is told why it waits", func() bool {
			why := loser.joiner.lastRefusal.Load()
			return why != nil && strings.Contains((*why).Error(), "still answers")
		})
		if moves := s.leader().replica.view().Moves; moves.Count != 1 || loser.replica.member.Load() != nil {
			t.Errorf("%d moves, or both are members, want one move and one new member", moves.Count)
		}
		poll(t, "the first one votes", winner.replica.isVoter)
	})
}

// While the host delays one node's rescheduling, no second node can be rescheduled.
func TestOneMoveAtATime(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := movingSite(t, 9, "a", "b", "c", "d", "e")
		first, second := s.crashFollower().slot, s.crashFollower().slot
		n := s.boot(first, s.mover(first, "cloud-1", testJoinKey))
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
		go func() { broken <- s.knock(n, s.leader()) }()
		<-granted
		defer n.replica.store.Load().Shutdown() // Run would do that
		s.waitsFor("only one can be at a time", s.mover(second, "cloud-2", testJoinKey))

		close(resume) // the admission breaks off, and the boot asks again
		if err := <-broken; err != nil {
			t.Fatal(err)
		}
		s.awaitReady(s.run(s.mover(second, "cloud-2", testJoinKey)))
		if moves := s.leader().replica.view().Moves; moves.Count != 2 {
			t.Errorf("%d moves of two nodes, want 2", moves.Count)
		}
	})
}

func TestJoinKeyChangesAnAddressOnlyIfTheLeaderAllowsIt(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := movingSite(t, 2, "a", "b", "c")
		gone := s.crashFollower()
		for _, n := range s.nodes {
			n.cfg.CheckMoveAddress = func(address string) error { return errors.New(address + " is not listed") }
		}
		s.waitsFor("is not listed", s.mover(gone.slot, "cloud-1", testJoinKey))

		rescheduled := s.mover(gone.slot, "cloud-1", testJoinKey)
		rescheduled.APIAdvertise = gone.APIAddr()
		s.awaitReady(s.run(rescheduled))
	})
}
