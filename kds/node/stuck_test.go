package node

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// stallAdmission runs a new boot's admission up to the given message from the leader, and leaves that message unanswered.
func (s *site) stallAdmission(slot string, image sim.Image, l *runningNode, until frame.Kind) *ratls.Conn {
	s.t.Helper()
	n, err := New(s.nodeConfig(slot, s.launchEnclave("machine-"+slot, image)))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { n.Close() })
	var c *ratls.Conn
	waitUntil(s.t, "the boot is admitted", func() bool {
		c = dialJoin(s.t, n, l)
		err := errors.Join(frame.Send(c, kindRequest, n.joiner.newJoinRequest()), frame.Expect(c, kindGrant, &joinGrant{}))
		if err == nil && until == kindTarget {
			err = errors.Join(frame.Send(c, kindAck, joinIndex{}), frame.Expect(c, kindTarget, &joinIndex{}))
		}
		if r, ok := errors.AsType[*frame.Refusal](err); ok && !r.Retry {
			s.t.Fatalf("admission: %v, want no final refusal", r)
		}
		if err != nil {
			c.Close()
		}
		return err == nil
	})
	return c
}

// One host repeatedly starts boots in its own slot, and kills each before it votes. They must not fill the Raft configuration,
// whose limit is raftstore.MaxServers, and so block other slots.
func TestBootsThatNeverVoteKeepNobodyOut(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.tune.bootRefill = time.Millisecond }
		s.startNodes("a", "b", "c")
		l := s.awaitLeader()
		victim, bad := s.nodesExcept(l)[0], s.nodesExcept(l)[1]
		for range raftstore.MaxServers / slow { // under the race detector, too few to fill it, but enough to find races
			s.stallAdmission(bad.slot, nodeImage, l, kindTarget).Close()
		}
		victim.stop()
		<-victim.done
		s.restartNode(victim, nodeImage)
		// Four members remain: the three voters, and the last of the stalled boots.
		waitUntil(t, "only the newest of them is left", func() bool { return len(l.replica.members()) == 4 })
	})
}

// A joiner that stalls at any step does not delay the admission of another slot.
func TestSilentJoinersHoldNobodyUp(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	s.tune = func(n *Node) { n.tune.reachTimeout = waitTimeout }
	s.startNodes("a", "b", "c")
	l := s.awaitLeader()
	bad, other := s.nodesExcept(l)[0].slot, s.nodesExcept(l)[1].slot
	host, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer host.Close()
	for _, silent := range []struct {
		where string
		ask   func() *ratls.Conn
	}{
		{"after the grant", func() *ratls.Conn { return s.stallAdmission(bad, nodeImage, l, kindGrant) }},
		{"as a nonvoter", func() *ratls.Conn { return s.stallAdmission(bad, nodeImage, l, kindTarget) }},
		{"at its peer address", func() *ratls.Conn {
			n, err := New(s.nodeConfig(bad, s.launchEnclave("machine-"+bad, nodeImage)))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { n.Close() })
			n.listeners.peerAddr = host.Addr().String()
			c := dialJoin(t, n, l)
			if err := frame.Send(c, kindRequest, n.joiner.newJoinRequest()); err != nil {
				t.Fatal(err)
			}
			conn, err := host.Accept() // the leader asks there
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			if err := s.requestAdmission(s.newIdleNode(bad, s.nodeConfig(bad, s.launchEnclave("machine-"+bad, nodeImage))), l); err == nil || !strings.Contains(err.Error(), "in progress") {
				t.Errorf("another boot of that machine: %v, want an error with %q", err, "in progress")
			}
			return c
		}},
	} {
		c := silent.ask()
		s.stallAdmission(other, nodeImage, l, kindGrant)
		// The other slot has its grant now. A read that times out shows that the stalled admission is still open.
		c.SetDeadline(time.Now().Add(10 * time.Millisecond))
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("silent %s: the other node had to wait for the end of its admission: %v, want os.ErrDeadlineExceeded", silent.where, err)
		}
		c.Close()
	}
}

// A node whose build is revoked must be removed and exit. The host cannot prevent that by starting an allowed build in the same slot and
// stalling its admission before it becomes a voter.
func TestExpelledCodeLeavesBehindABootThatNeverVotes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		v2 := newImage()
		s.startNodes("a", "b", "c")
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), policyChange(1, nodeImage, v2))
		for _, slot := range []string{"a", "b"} {
			old := s.nodeInSlot(slot)
			old.stop()
			<-old.done
			s.restartNode(old, v2)
		}
		c := s.nodeInSlot("c")
		for s.awaitLeader() == c {
			c.handOverLeadership()
		}
		s.stallAdmission("c", v2, s.awaitLeader(), kindTarget).Close()
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), policyChange(2, v2))
		select {
		case err := <-c.done:
			if !errors.Is(err, ErrExpelled) && !errors.Is(err, ErrSuperseded) {
				t.Errorf("the revoked node ended with %v, want ErrExpelled or ErrSuperseded", err)
			}
		case <-time.After(waitTimeout):
			t.Fatal("the node of the old code goes on")
		}
	})
}

// A boot that cannot serve replaces no healthy node, and causes no change of leader.
func TestBootThatCannotServeTakesNoSlot(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		l := s.awaitLeader()
		old, other := s.nodesExcept(l)[0], s.nodesExcept(l)[1]
		noDirectory := filepath.Join(t.TempDir(), "data")
		if err := os.WriteFile(noDirectory, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		joiner := s.newIdleNode("d", s.nodeConfig("d", s.launchEnclave("machine-d", nodeImage)))
		for name, change := range map[string]func(*Node){
			"nobody listens at its address": func(n *Node) { n.listeners.peerAddr = s.reserveAddress() },
			"another node has its address":  func(n *Node) { n.listeners.peerAddr = other.PeerAddr() },
			"another joiner has it":         func(n *Node) { n.listeners.peerAddr = joiner.PeerAddr() },
			"it has no archive":             func(n *Node) { n.cfg.DataDir = noDirectory },
			"its disk is full":              func(n *Node) { useFillableDisk(&n.cfg).Store(true) },
			"its build is too old":          func(n *Node) { n.replica.level = state.KnownLevel() - 1 },
		} {
			for _, slot := range []string{old.slot, l.slot} {
				n, err := New(s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage)))
				if err != nil {
					t.Fatal(err)
				}
				defer n.Close()
				change(n)
				err = s.requestAdmission(n, l)
				if r, ok := errors.AsType[*RefusedError](err); !ok || (!strings.Contains(r.Text, "gets no answer") && !strings.Contains(r.Text, "newer build")) {
					t.Errorf("%s: %v, want a refusal for its address or its build", name, err)
				}
				if err := errors.Join(old.checkReadiness(t.Context()), l.checkReadiness(t.Context())); err != nil || s.awaitLeader() != l {
					t.Fatalf("%s: the healthy nodes: %v, want them ready under the same leader", name, err)
				}
				if name == "it has no archive" && slot == old.slot {
					defer func() { // the same boot joins once its disk is repaired
						if err := os.Remove(noDirectory); err != nil {
							t.Fatal(err)
						}
						s.awaitReady(s.runNode(n))
					}()
				}
			}
		}
		if n := counterValue(t, l, "claviger_node_clone_alarms_total"); n != 0 {
			t.Errorf("%v clone alarms, want 0", n)
		}
	})
}

// Joiners of older builds cannot prove their key at their peer address. They are admitted if something listens there.
func TestJoinerThatProvesNothing(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	n, err := New(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ask := func(addr string) error {
		raw, err := net.Dial("tcp", a.PeerAddr())
		if err != nil {
			t.Fatal(err)
		}
		channel := n.joiner.channelConfig(protocolJoin)
		channel.Attest = n.prover.proveWithoutStatement
		c, err := ratls.Client(t.Context(), raw, channel)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		req := n.joiner.newJoinRequest()
		req.RaftAddr = addr
		if err := frame.Send(c, kindRequest, req); err != nil {
			t.Fatal(err)
		}
		return frame.Expect(c, kindGrant, &joinGrant{})
	}
	if r, ok := errors.AsType[*frame.Refusal](ask(s.reserveAddress())); !ok || !r.Retry {
		t.Error("got no retryable refusal for a peer address where nothing listens")
	}
	if err := ask(n.PeerAddr()); err != nil {
		t.Errorf("at its own address: %v, want no error", err)
	}
}

// A node can join through a firewall that forwards only TLS.
func TestJoinThroughATLSOnlyFirewall(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	s.startNodes("a")
	cfg := s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage))
	firewall, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer firewall.Close()
	cfg.PeerAdvertise = firewall.Addr().String()
	go func() {
		for {
			outside, err := firewall.Accept()
			if err != nil {
				return
			}
			go func() {
				defer outside.Close()
				first := make([]byte, 1)
				if _, err := outside.Read(first); err != nil || first[0] != 22 { // a handshake record, RFC 8446, section 5.1
					return
				}
				inside, err := net.Dial("tcp", cfg.PeerListen)
				if err != nil {
					return
				}
				defer inside.Close()
				go func() {
					defer outside.Close()
					_, _ = io.Copy(outside, inside)
				}()
				_, _ = io.Copy(inside, io.MultiReader(bytes.NewReader(first), outside))
			}()
		}
	}()
	s.awaitReady(s.runNewNode(cfg))
}

// Idle connections to a joiner's peer address do not block the leader's check of that address.
func TestCrowdAtAJoinersAddress(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	n, err := New(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	for range 2 * maxPendingConns {
		conn, err := net.Dial("tcp", n.PeerAddr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	c := dialJoin(t, n, a)
	if err := errors.Join(frame.Send(c, kindRequest, n.joiner.newJoinRequest()), frame.Expect(c, kindGrant, &joinGrant{})); err != nil {
		t.Error(err)
	}
}
