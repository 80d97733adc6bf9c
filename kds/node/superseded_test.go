package node

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// halfAdmittedBoot returns a boot that has received its grant and the secrets, and whose admission was then interrupted.
func (s *site) halfAdmittedBoot(slot string, member *runningNode) *Node {
	s.t.Helper()
	n, err := New(s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage)))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		n.Close()
		if store := n.replica.store.Load(); store != nil { // without Run, Close does not expect a store
			store.Shutdown()
		}
	})
	waitUntil(s.t, "the admission before is over", func() bool {
		c := dialJoin(s.t, n, member)
		defer c.Close()
		if err := frame.Send(c, kindRequest, joinRequest{Version: 1, Slot: slot, RaftAddr: n.listeners.peerAddr, APIAddr: n.listeners.apiAddr, Level: state.KnownLevel()}); err != nil {
			s.t.Fatal(err)
		}
		var g joinGrant
		if err := frame.Expect(c, kindGrant, &g); err != nil {
			return false
		}
		m, err := parseMembership(g.Statement, n.cfg.ClusterID, 1, n.boot.id)
		if err != nil {
			s.t.Fatal(err)
		}
		secrets, err := kds.ParseSecrets(g.Secrets, m.identityKey)
		if err != nil {
			s.t.Fatal(err)
		}
		if err := n.becomeMember(secrets, m); err != nil {
			s.t.Fatal(err)
		}
		return true
	})
	waitUntil(s.t, "the member has noticed", func() bool { return len(member.admissions.configLock) == 0 })
	return n
}

// Boot x's admission is interrupted, and boot y supersedes it. When x asks again it must exit, so that the two do not keep
// displacing each other.
func TestSupersededBootGivesUp(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "c")
		a := s.awaitLeader()
		x := s.halfAdmittedBoot("b", a)
		y := s.runNewNode(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
		s.awaitReady(y)
		xr := s.runNode(x)
		select {
		case <-x.Ready():
			t.Fatal("the superseded boot got the slot back")
		case err := <-xr.done:
			if !errors.Is(err, ErrSuperseded) {
				t.Errorf("the superseded boot ended with %v, want ErrSuperseded", err)
			}
		case <-time.After(waitTimeout):
			t.Fatal("the superseded boot still retries, want it to exit")
		}
		for _, m := range a.replica.machine.View().Members {
			if m.Slot == "b" && (m.ServerID != y.ServerID() || m.Incarnation != 2) {
				t.Errorf("the slot is at incarnation %d, want 2, held by the newer boot", m.Incarnation)
			}
		}
		members, _ := a.replica.store.Load().Members()
		if containsServer(members, x.ServerID()) || !containsServer(members, y.ServerID()) || len(members) != 3 {
			t.Errorf("members: %v, want 3, with y and without x", members)
		}
		waitUntil(t, "the newer boot serves", func() bool { return y.checkReadiness(t.Context()) == nil })
	})
}

// Repeating the same grant has no effect. A second grant with another incarnation is refused.
func TestRepeatedGrant(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		a := s.startNodes("a")[0]
		x := s.halfAdmittedBoot("b", a)
		had := x.replica.member.Load()
		if err := x.becomeMember(x.replica.secrets, had); err != nil {
			t.Errorf("the same grant: %v, want no error", err)
		}
		other := *had
		other.Incarnation++
		if err := x.becomeMember(x.replica.secrets, &other); !errors.Is(err, ErrJoin) {
			t.Errorf("another incarnation: %v, want ErrJoin", err)
		}
		if x.replica.member.Load() != had {
			t.Error("the membership changed")
		}
	})
}

// A follower is superseded by a boot that never votes, and then the other nodes crash. It may hold the last copy of the roots,
// so it must keep running however long its peers are silent.
func TestSupersededNodeKeepsRunningIfPeersAreSilent(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.tune.supersedeGrace = 30 * time.Millisecond }
		s.startNodes("a", "b", "c")
		l := s.awaitLeader()
		var f []*runningNode
		for _, n := range s.nodes {
			if n != l {
				f = append(f, n)
			}
		}
		s.halfAdmittedBoot(f[0].slot, l)
		waitUntil(t, "the follower knows", func() bool { return errors.Is(f[0].checkReadiness(t.Context()), ErrSuperseded) })
		l.Close()
		f[1].Close()
		waitUntil(t, "it has asked in vain, three times", func() bool {
			return counterValue(t, f[0], "claviger_node_superseded_waits_total") >= 3
		})
		select {
		case err := <-f[0].done:
			t.Fatalf("the last holder of the roots ended: %v", err)
		default:
		}
		if _, err := f[0].replica.secrets.Reveal(); err != nil {
			t.Error(err)
		}
	})
}

// As long as a superseded boot is a voter, no peer tells it that it was removed.
func TestSupersededVoterIsNotToldItWasRemoved(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		l := s.awaitLeader()
		var f *runningNode
		for _, n := range s.nodes {
			if n != l {
				f = n
			}
		}
		s.halfAdmittedBoot(f.slot, l)
		waitUntil(t, "the follower knows", func() bool { return errors.Is(f.checkReadiness(t.Context()), ErrSuperseded) })
		if f.departure.askPeersIfRemoved(t.Context()) != nil {
			t.Error("a peer says that a voter is out")
		}
	})
}

// The older boot of a slot is elected in the middle of its successor's admission.
func TestSupersededLeaderDoesNotRemoveItself(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		nodes := s.leaderFirst()
		old := nodes[1]
		s.halfAdmittedBoot(old.slot, nodes[0])
		if err := nodes[0].replica.store.Load().TransferLeadershipTo(t.Context(), old.ServerID()); err != nil {
			t.Fatal(err)
		}
		if s.awaitLeader() != old {
			t.Fatal("the older boot was not elected")
		}
		if _, err := old.admissions.removeSuperseded(t.Context(), old.slot); err == nil || !refusalOf(err).Retry {
			t.Errorf("got %v, want a refusal that lets the joiner try again", err)
		}
		if leader := s.awaitLeader(); leader == old || countVoters(leader) != 3 {
			t.Errorf("%s leads %d voters, want another node and 3", leader.slot, countVoters(leader))
		}
	})
}

// Both running voters are superseded, and the third has crashed. They must not keep passing the leadership to each other, or the
// third slot would never get its voter back.
func TestTwoSupersededVotersAdmitTheThirdSlot(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		nodes := s.leaderFirst()
		successors := []*Node{s.halfAdmittedBoot(nodes[1].slot, nodes[0]), s.halfAdmittedBoot(nodes[2].slot, nodes[0])}
		nodes[0].Close()
		var boots []*runningNode
		for _, n := range successors {
			boots = append(boots, s.runNode(n))
		}
		third := nodes[0].slot
		boots = append(boots, s.runNewNode(s.nodeConfig(third, s.launchEnclave("machine-"+third, nodeImage))))
		waitUntil(t, "the three new boots vote", func() bool {
			members := boots[0].replica.members()
			lacksVote := func(b *runningNode) bool {
				return !slices.ContainsFunc(members, func(m raftstore.Member) bool { return m.ID == b.ServerID() && m.Voter })
			}
			return !slices.ContainsFunc(boots, lacksVote)
		})
	})
}

// The host impersonates a peer, and sends the refusal that would make a superseded boot exit. The node does not accept it.
func TestForgedRemovalIsIgnored(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	nodes := s.startNodes("a", "b")
	host, err := newBoot()
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := ratls.NewListener(ln, &ratls.Config{Protocols: []string{protocolRaft}, ClusterID: s.pins.ClusterID, Epoch: 1, Key: host.key,
		Attest: nodes[1].prover.proveForRoots,
		Verify: func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error) {
			return nil, &ratls.RefusedError{Code: codeSuperseded, Message: "you are out"}
		}})
	defer l.Close()
	go l.Accept()
	_, err = nodes[0].peers.Dial(t.Context(), nodes[1].boot.id, ln.Addr().String())
	if _, isRefusal := errors.AsType[*ratls.RefusedError](err); err == nil || isRefusal {
		t.Errorf("the host's answer: %v, want a failed handshake that does not count as a refusal", err)
	}
}

// If the store fails to open, the joiner keeps no partial state, and retries with a new archive directory.
func TestJoinSurvivesAStoreThatDoesNotOpen(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a")
		var dirs []string
		n, err := New(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
		if err != nil {
			t.Fatal(err)
		}
		open, attempts := n.openStore, 0
		n.openStore = failFirst(t, n, open, &attempts)
		r := s.runNode(n)
		s.awaitReady(r)
		if attempts != 2 {
			t.Errorf("%d attempts, want 2", attempts)
		}
		if dirs = archivesBelow(t, n.cfg.DataDir); len(dirs) != 2 {
			t.Errorf("archives: %v, want 2", dirs)
		}
	})
}

// The state machine halts at an entry that only a later build understands. The node then serves nothing and reports no progress, but keeps
// running with its roots.
func TestHaltedNode(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	_, _, err := a.replica.store.Load().Propose(t.Context(), []byte{0xff})
	if !errors.Is(translateStoreError(err), state.ErrHalted) {
		t.Errorf("propose an unknown entry: %v, want ErrHalted", err)
	}
	if !a.observedMachine.Halted() || !a.replica.store.Load().Halted() {
		t.Error("the store does not halt with its machine")
	}
	if err := translateStoreError(a.replica.store.Load().SafeRead(t.Context())); !errors.Is(err, state.ErrHalted) {
		t.Errorf("a read: %v, want state.ErrHalted", err)
	}
	if err := a.checkReadiness(t.Context()); err == nil {
		t.Error("the halted node is ready")
	}
	if err := a.joiner.reportProgress(t.Context(), nil, 1); !errors.Is(err, state.ErrHalted) || !isFinalRefusal(err) {
		t.Errorf("progress: %v, want a final ErrHalted", err)
	}
	select {
	case err := <-a.done:
		t.Errorf("the process ended: %v", err)
	default:
	}
	if _, err := a.replica.secrets.Reveal(); err != nil {
		t.Error(err)
	}
}

// failFirst is an Open that fails once, after the archive was made.
func failFirst(t *testing.T, n *Node, open func(raftstore.Config) (*raftstore.Store, error), attempts *int) func(raftstore.Config) (*raftstore.Store, error) {
	return func(c raftstore.Config) (*raftstore.Store, error) {
		if n.replica.secrets != nil || n.replica.member.Load() != nil || n.replica.store.Load() != nil {
			t.Error("the node has secrets, a membership or a store before the store is open")
		}
		if *attempts++; *attempts == 1 {
			return nil, errors.New("no threads left")
		}
		return open(c)
	}
}

func archivesBelow(t *testing.T, dir string) (list []string) {
	t.Helper()
	for _, pattern := range []string{"*/*.records", "*/*/*.records"} {
		found, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range found {
			if d := filepath.Dir(f); !slices.Contains(list, d) {
				list = append(list, d)
			}
		}
	}
	return list
}

// pausedRoster calls between before it reads the configuration, as if the host paused the node there.
type pausedRoster struct {
	roster
	between func()
}

func (d pausedRoster) inConfiguration(id raftstore.ServerID) bool {
	d.between()
	return d.roster.inConfiguration(id)
}

// The host pauses a member while it checks a boot. Meanwhile the boot becomes a voter, and is superseded. The member must not
// answer "superseded": that would end a voter that may hold the last copy of the roots.
func TestVoterIsNeverRefusedAsSuperseded(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b")
		l := s.awaitLeader()
		judge := s.nodesExcept(l)[0]
		x := s.halfAdmittedBoot("c", l)
		happened := false
		between := func() {
			s.awaitReady(s.runNode(x))
			s.halfAdmittedBoot("c", l)
			waitUntil(t, "the newer boot is known", func() bool {
				return slices.ContainsFunc(judge.replica.view().Members, func(m state.Member) bool { return slices.Contains(m.Former, [32]byte(x.boot.id)) })
			})
			happened = true
		}
		if err := checkStillMember(pausedRoster{judge.replica, between}, x.boot.id, x.replica.member.Load().Membership); err != nil {
			t.Errorf("membership check of the voter: %v, want no error", err)
		}
		if !judge.replica.inConfiguration(x.boot.id) || !happened {
			t.Error("the boot is no voter, or nothing happened in between")
		}
	})
}
