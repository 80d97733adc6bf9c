package node

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// dialJoin opens join/1 to a member as an attested node that may then misbehave.
func dialJoin(t testing.TB, n *Node, member *runningNode) *ratls.Conn {
	t.Helper()
	var c *ratls.Conn
	waitUntil(t, "a channel to a member", func() bool {
		raw, err := n.cfg.dial(t.Context(), member.PeerAddr(), 0)
		if err != nil {
			t.Fatal(err)
		}
		c, err = ratls.Client(t.Context(), raw, n.joiner.channelConfig(protocolJoin))
		if err != nil && isFinalRefusal(err) { // else the machine is slow
			t.Fatalf("open join/1: %v, want no final refusal", err)
		}
		return err == nil
	})
	t.Cleanup(func() { c.Close() })
	return c
}

// An admission that breaks off after the grant leaves the joiner outside the
// configuration, and is taken up again by the same boot.
func TestInterruptedAdmissionIsResumed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	n, err := New(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
	if err != nil {
		t.Fatal(err)
	}
	c := dialJoin(t, n, a)
	if err := frame.Send(c, kindRequest, joinRequest{Version: 1, Slot: "b", RaftAddr: n.listeners.peerAddr, APIAddr: n.listeners.apiAddr, Level: state.KnownLevel()}); err != nil {
		t.Fatal(err)
	}
	var g joinGrant
	if err := frame.Expect(c, kindGrant, &g); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if members, _ := a.replica.store.Load().Members(); len(members) != 1 {
		t.Fatalf("a joiner that acknowledged nothing is in the configuration: %v", members)
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &runningNode{Node: n, slot: "b", done: make(chan error, 1), stop: cancel}
	go func() { r.done <- n.Run(ctx) }()
	t.Cleanup(func() { n.Close(); cancel() })
	s.awaitReady(r)
	for _, m := range a.replica.machine.View().Members {
		if m.Slot == "b" && m.Incarnation != 1 {
			t.Errorf("the same boot was admitted again as incarnation %d", m.Incarnation)
		}
	}
}

// Malformed join requests from an attested node are refused, and take no slot.
func TestMalformedJoinRequests(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	n, err := New(s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	framed := func(k frame.Kind, body []byte) []byte {
		b := binary.BigEndian.AppendUint32(nil, uint32(len(body)))
		return append(append(b, byte(k)), body...)
	}
	good, err := api.MarshalCanonical(joinRequest{Version: 1, Slot: "b", RaftAddr: "x:1", APIAddr: "x:2", Level: state.KnownLevel()})
	if err != nil {
		t.Fatal(err)
	}
	for name, raw := range map[string][]byte{
		"oversized":     append(binary.BigEndian.AppendUint32(nil, frame.Max+1), byte(kindRequest)),
		"another kind":  framed(kindAck, good),
		"trailing byte": framed(kindRequest, append(good[:len(good):len(good)], 0)),
		"empty":         framed(kindRequest, nil),
		"not CBOR":      framed(kindRequest, []byte("request")),
	} {
		c := dialJoin(t, n, a)
		c.SetDeadline(time.Now().Add(waitTimeout))
		if _, err := c.Write(raw); err != nil {
			t.Fatal(err)
		}
		if k, body, err := frame.Receive(c); err == nil {
			t.Errorf("%s: answered with kind %d, %d bytes, want the connection closed", name, k, len(body))
		}
	}
	for name, req := range map[string]joinRequest{
		"another version": {Version: 2, Slot: "b", RaftAddr: "x:1", APIAddr: "x:2", Level: state.KnownLevel()},
		"bad slot":        {Version: 1, Slot: "../b", RaftAddr: "x:1", APIAddr: "x:2", Level: state.KnownLevel()},
		"bad address":     {Version: 1, Slot: "b", RaftAddr: "x 1", APIAddr: "x:2", Level: state.KnownLevel()},
		"no address":      {Version: 1, Slot: "b", RaftAddr: "x:1", Level: state.KnownLevel()},
		"no level":        {Version: 1, Slot: "b", RaftAddr: "x:1", APIAddr: "x:2"},
	} {
		c := dialJoin(t, n, a)
		if err := frame.Send(c, kindRequest, req); err != nil {
			t.Fatal(err)
		}
		var g joinGrant
		if r, ok := errors.AsType[*frame.Refusal](frame.Expect(c, kindGrant, &g)); !ok || r.Retry {
			t.Errorf("%s: got no final refusal", name)
		}
	}
	if slots := a.replica.machine.View().Members; len(slots) != 1 {
		t.Errorf("%d slots, want 1", len(slots))
	}
}

// A cluster takes MaxSlots slots and no more, however many genuine enclaves a host runs.
func TestSlotsAreBounded(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		a := s.startNodes("a")[0]
		for i := range MaxSlots - 1 { // admitted, never finished: the slots are taken all the same
			slot := "s" + string(rune('0'+i))
			n, err := New(s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage)))
			if err != nil {
				t.Fatal(err)
			}
			defer n.Close()
			c := dialJoin(t, n, a)
			if err := frame.Send(c, kindRequest, joinRequest{Version: 1, Slot: slot, RaftAddr: n.listeners.peerAddr, APIAddr: n.listeners.apiAddr, Level: state.KnownLevel()}); err != nil {
				t.Fatal(err)
			}
			var g joinGrant
			err = frame.Expect(c, kindGrant, &g)
			for r, ok := errors.AsType[*frame.Refusal](err); ok && r.Retry; r, ok = errors.AsType[*frame.Refusal](err) {
				c = dialJoin(t, n, a) // the one before may still be winding up
				frame.Send(c, kindRequest, joinRequest{Version: 1, Slot: slot, RaftAddr: n.listeners.peerAddr, APIAddr: n.listeners.apiAddr, Level: state.KnownLevel()})
				err = frame.Expect(c, kindGrant, &g)
			}
			if err != nil {
				t.Fatalf("slot %s: %v", slot, err)
			}
			c.Close()
		}
		waitUntil(t, "the last admission is over", func() bool { return len(a.admissions.configLock) == 0 })
		err := s.runRefusedNode(s.nodeConfig("one-more", s.launchEnclave("machine-more", nodeImage)))
		if err == nil || !strings.Contains(err.Error(), "slots already") {
			t.Errorf("join with one more slot: %v, want a refusal that names the limit", err)
		}
	})
}

// A join message that decodes has exactly one encoding, and a refusal never decodes as a grant.
func FuzzJoinMessages(f *testing.F) {
	seed := func(v any) {
		b, err := api.MarshalCanonical(v)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	seed(joinRequest{Version: 1, Slot: "a", RaftAddr: "x:1", APIAddr: "x:2", Level: state.KnownLevel()})
	seed(joinGrant{Statement: []byte{1}, Secrets: []byte{2}})
	seed([]any{false, false, "no"}) // a refusal
	seed(joinIndex{Index: 7})
	f.Fuzz(func(t *testing.T, b []byte) {
		var req joinRequest
		var g joinGrant
		var i joinIndex
		for _, v := range []any{&req, &g, &i} {
			clone := append([]byte(nil), b...)
			if frame.Decode(kindGrant, clone, kindGrant, v) == nil {
				again, err := api.MarshalCanonical(v)
				if err != nil || string(again) != string(b) {
					t.Fatalf("two encodings of one message: %x, %x", b, again)
				}
			}
		}
		if err := frame.Decode(frame.Refused, append([]byte(nil), b...), kindGrant, &g); err == nil {
			t.Fatal("a refusal passed as a grant")
		}
	})
}

// The joiner's only contact is partitioned, and has missed the node policy that allows the joiner's build. A final refusal would
// end the boot, so the member tells it to retry. It is admitted after the partition heals.
func TestLaggingMemberDoesNotEndAJoiner(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		network := &raftNetwork{cut: map[raftstore.ServerID]bool{}}
		s.tune = network.attachNode
		s.startNodes("a", "b", "c")
		behind := s.nodesExcept(s.awaitLeader())[0]
		network.isolateNodes(behind)
		var endpoints []string
		for _, n := range s.nodesExcept(behind) {
			endpoints = append(endpoints, n.APIAddr())
		}
		s.mustOperate(s.newAppClient(endpoints...), policyChange(1, nodeImage, newImage()))

		cfg := s.nodeConfig("d", s.launchEnclave("machine-d", newImage()))
		cfg.Join = []string{behind.PeerAddr()}
		before := testutil.ToFloat64(behind.metrics.refused)
		joiner := s.runNewNode(cfg)
		waitUntil(t, "the joiner is refused", func() bool { return testutil.ToFloat64(behind.metrics.refused) > before })
		network.healPartition()
		s.awaitReady(joiner)
	})
}

// A leader can crash between raising the feature level and committing the root ids. Until the next leader commits them, a joiner
// must be told to retry: a final refusal would end it over a condition that lasts a second.
func TestJoinerWaitsForTheRoots(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	m := state.New()
	for i, e := range []state.Entry{
		&state.Genesis{Level: state.LevelRoots, Manifest: s.pins.Manifest, IdentityKey: s.pins.IdentityKey, Epoch: 1, Generation: 1},
		&state.Admit{Epoch: 1, NodePolicy: 1, CollateralKey: state.CollateralKey{TEE: "sgx", CA: "platform"}, CollateralVersion: 1, Slot: "b", Incarnation: 1, ServerID: a.boot.id,
			PlatformID: [32]byte{1}, RaftAddr: "b:1", APIAddr: "b:2", Level: state.KnownLevel(), TEE: "sgx", Measurement: make([]byte, 32), TCBStatus: "UpToDate"},
	} {
		raw, err := state.Encode(e)
		if err != nil {
			t.Fatal(err)
		}
		err, _ = m.Apply(uint64(i+1), raw).(error)
		if (i == 0) != (err == nil) {
			t.Fatalf("apply %T: %v, want only the genesis accepted", e, err)
		}
		if i == 1 && (!errors.Is(err, state.ErrUncommitted) || !refusalOf(err).Retry) {
			t.Errorf("an admission before the roots are committed to: %v, told to ask again: %t, want a retryable ErrUncommitted", err, refusalOf(err).Retry)
		}
	}
}
