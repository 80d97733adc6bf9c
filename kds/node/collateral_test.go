package node

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// offsetClock is the current time plus an offset that the test controls.
type offsetClock struct{ by atomic.Int64 }

func (o *offsetClock) now() time.Time            { return time.Now().Add(time.Duration(o.by.Load())) }
func (o *offsetClock) advanceBy(d time.Duration) { o.by.Add(int64(d)) }
func (o *offsetClock) advanceDays(n int)         { o.advanceBy(time.Duration(n) * 24 * time.Hour) }

// newSiteWithClock returns a site whose world and nodes share an adjustable clock.
func newSiteWithClock(t *testing.T) (*site, *offsetClock) {
	o := &offsetClock{}
	s := newSite(t)
	seed := [32]byte{2}
	copy(seed[1:], t.Name())
	s.world = sim.NewWorld(seed, o.now)
	s.clock = o.now
	return s, o
}

// faultySource is a collateral source that a test can take down, or set to a fixed answer.
type faultySource struct {
	s     *site
	asked atomic.Int64
	down  atomic.Bool
	only  atomic.Pointer[attest.Collateral] // if set, the answer to every request
}

func (w *faultySource) getCollateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	w.asked.Add(1)
	if w.down.Load() {
		return nil, errors.New("unreachable")
	}
	if c := w.only.Load(); c != nil {
		return c, nil
	}
	return w.s.world.Collateral(ctx, quote)
}

func collateralOf(t *testing.T, s *site, e *sim.Enclave) *attest.Collateral {
	t.Helper()
	q, err := e.Quote(t.Context(), [64]byte{})
	if err != nil {
		t.Fatal(err)
	}
	c, err := s.world.Collateral(t.Context(), q)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// A platform was revoked nine days ago. Its host presents a bundle from ten days ago, which is genuine and valid for three more
// weeks. The leader asks its own source, and refuses the joiner.
func TestRevokedPlatformWithAnOldBundleGetsNoRoots(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	src := &faultySource{s: s}
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	cfg.Collateral = src.getCollateral
	s.configureGenesis(&cfg)
	a := s.runNewNode(cfg)
	s.awaitReady(a)
	bad := s.launchEnclave("machine-bad", nodeImage)
	old := collateralOf(t, s, bad)
	clock.advanceDays(1)
	bad.Machine().Revoke()
	clock.advanceDays(9)
	before := src.asked.Load()
	expectRevokedJoinFails(t, s, a, bad, old)
	if src.asked.Load() == before {
		t.Error("the leader did not ask its source")
	}
	// The leader remembers the revocation, also when its source is down.
	src.down.Store(true)
	expectRevokedJoinFails(t, s, a, bad, old)
	if slots := a.replica.machine.View().Members; len(slots) != 1 {
		t.Errorf("%d slots are taken, want 1", len(slots))
	}
	// An honest machine still joins.
	src.down.Store(false)
	clock.advanceBy(time.Hour)
	s.awaitReady(s.runNewNode(s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))))
}

// expectRevokedJoinFails tries to join from the revoked machine with an old bundle, and expects a final refusal.
func expectRevokedJoinFails(t *testing.T, s *site, leader *runningNode, bad *sim.Enclave, old *attest.Collateral) {
	t.Helper()
	n, err := New(s.nodeConfig("b", bad))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	n.prover.bundle, n.prover.rawBundle, n.prover.fetchedAt = old, marshalCollateral(t, old), time.Now()
	if _, err := n.joiner.dialAndAsk(t.Context(), leader.PeerAddr()); err == nil || !isFinalRefusal(err) || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("refused with %v, want a final refusal that names the revocation", err)
	}
	if n.replica.secrets != nil {
		t.Error("the revoked boot has the root secrets")
	}
}

// Collateral that is ten days old is not recent enough to transfer root secrets. While a source is down, the join is refused,
// but may be retried.
func TestRootTransferNeedsRecentCollateral(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	src := &faultySource{s: s}
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	cfg.Collateral = src.getCollateral
	s.configureGenesis(&cfg)
	a := s.runNewNode(cfg)
	s.awaitReady(a)
	b := s.launchEnclave("machine-b", nodeImage)
	old := collateralOf(t, s, b)
	clock.advanceDays(10)
	src.down.Store(true)
	theirs := &faultySource{s: s}
	theirs.only.Store(old)
	join := s.nodeConfig("b", b)
	join.Collateral = theirs.getCollateral
	n, err := New(join)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	// The joiner needs recent collateral for the member too.
	if _, err := n.joiner.dialAndAsk(t.Context(), a.PeerAddr()); !errors.Is(err, evidence.ErrStale) || isFinalRefusal(err) {
		t.Errorf("join with only old collateral for the member: %v, want a retryable ErrStale", err)
	}
	theirs.only.Store(nil) // the joiner now verifies with current collateral, but still presents the old bundle
	clock.advanceBy(2 * time.Minute)
	n.prover.bundle, n.prover.rawBundle, n.prover.fetchedAt = old, marshalCollateral(t, old), time.Now()
	_, err = n.joiner.dialAndAsk(t.Context(), a.PeerAddr())
	if err == nil || isFinalRefusal(err) || !strings.Contains(err.Error(), "too old") {
		t.Errorf("with the leader's source down: %v, want a retryable refusal because the collateral is too old", err)
	}
	if n.replica.secrets != nil || len(a.replica.machine.View().Members) != 1 {
		t.Error("the joiner was admitted with old collateral")
	}
	src.down.Store(false)
	clock.advanceBy(2 * time.Minute)
	if _, err := n.joiner.dialAndAsk(t.Context(), a.PeerAddr()); err != nil {
		t.Errorf("with the leader's source up: %v, want no error", err)
	}
}

func marshalCollateral(t *testing.T, c *attest.Collateral) []byte {
	t.Helper()
	raw, err := c.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// If newer collateral is committed between the decision on an admission and its entry, the entry is rejected.
func TestAdmissionIsBoundToItsCollateral(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	a := s.runNewNode(cfg)
	s.awaitReady(a)
	b := s.launchEnclave("machine-b", nodeImage)
	q, err := b.Quote(t.Context(), [64]byte{})
	if err != nil {
		t.Fatal(err)
	}
	decided, err := a.gate.judge.Assess(t.Context(), q, nil, evidence.ForRoots)
	if err != nil {
		t.Fatal(err)
	}
	if err := decided.Replicate(t.Context(), a.replica.store.Load().Propose, 1); err != nil {
		t.Fatal(err)
	}
	clock.advanceDays(1)
	b.Machine().Revoke()
	newer, err := a.gate.judge.Assess(t.Context(), mustQuote(t, a.cfg.TEE.(*sim.Enclave)), nil, evidence.ForMembers)
	if err != nil {
		t.Fatal(err)
	}
	if err := newer.Replicate(t.Context(), a.replica.store.Load().Propose, 1); err != nil {
		t.Fatal(err)
	}
	_, err = a.admissions.commitAdmission(t.Context(), [32]byte{5}, 1, decided, joinRequest{Version: 1, Slot: "b", RaftAddr: "b:1", APIAddr: "b:2", Level: state.KnownLevel()}, nil)
	if !errors.Is(err, state.ErrCollateral) || !refusalOf(err).Retry {
		t.Errorf("the entry of an old decision: %v, want a retryable ErrCollateral", err)
	}
	if slots := a.replica.machine.View().Members; len(slots) != 1 {
		t.Errorf("%d slots are taken, want 1", len(slots))
	}
}

func mustQuote(t testing.TB, e *sim.Enclave) []byte {
	t.Helper()
	q, err := e.Quote(t.Context(), [64]byte{})
	if err != nil {
		t.Fatal(err)
	}
	return q
}

// An admission is interrupted, and then the boot's platform is revoked. When the boot asks again, it is verified again and
// refused.
func TestResumedAdmissionIsVerifiedAgain(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	a := s.runNewNode(cfg)
	s.awaitReady(a)
	b := s.launchEnclave("machine-b", nodeImage)
	n, err := New(s.nodeConfig("b", b))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := abortAfterGrant(t, n, a, "b"); err != nil {
		t.Fatal(err)
	}
	old := collateralOf(t, s, b)
	clock.advanceDays(1)
	b.Machine().Revoke()
	clock.advanceBy(time.Hour)
	n.prover.bundle, n.prover.rawBundle, n.prover.fetchedAt = old, marshalCollateral(t, old), time.Now()
	if _, err := n.joiner.dialAndAsk(t.Context(), a.PeerAddr()); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("asked again: %v, want an error with %q", err, "revoked")
	}
	if n.replica.secrets != nil {
		t.Error("the revoked boot has the root secrets")
	}
}

// abortAfterGrant asks for admission and breaks off after the grant.
func abortAfterGrant(t *testing.T, n *Node, member *runningNode, slot string) error {
	t.Helper()
	var err error
	waitUntil(t, "the admission before is over", func() bool {
		c := dialJoin(t, n, member)
		defer c.Close()
		if err = frame.Send(c, kindRequest, joinRequest{Version: 1, Slot: slot, RaftAddr: n.listeners.peerAddr, APIAddr: n.listeners.apiAddr, Level: state.KnownLevel()}); err != nil {
			return true
		}
		var g joinGrant
		err = frame.Expect(c, kindGrant, &g)
		r, ok := errors.AsType[*frame.Refusal](err)
		return !ok || !r.Retry
	})
	waitUntil(t, "the member has noticed", func() bool { return len(member.admissions.configLock) == 0 })
	return err
}

// A machine that has a slot cannot take a second one.
func TestOneSlotPerPlatform(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	err := s.runRefusedNode(s.nodeConfig("b", s.launchEnclave("machine-a", nodeImage)))
	if err == nil || !strings.Contains(err.Error(), "another slot") {
		t.Errorf("a second slot for one machine: %v, want an error with %q", err, "another slot")
	}
	if slots := a.replica.machine.View().Members; len(slots) != 1 {
		t.Errorf("%d slots are taken, want 1", len(slots))
	}
}

// A member's platform is revoked. The others close its channels, refuse new
// ones, raise an alarm, and go on without it; it stays in the configuration.
func TestRevokedMemberIsCutOff(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	s.startNodes("a", "b", "c")
	leader := s.awaitLeader()
	var bad, good *runningNode
	for _, n := range s.nodes {
		switch {
		case n == leader:
		case bad == nil:
			bad = n
		default:
			good = n
		}
	}
	waitUntil(t, "the leader has judged both", func() bool { return len(leader.gate.checks.checksOfOthers()) == 2 })
	clock.advanceDays(1)
	bad.cfg.TEE.(*sim.Enclave).Machine().Revoke()
	clock.advanceBy(time.Hour)
	leader.sweeper.rejudgeMembers(t.Context())
	if got := counterValue(t, leader, "claviger_node_unfit_member_alarms_total"); got != 1 {
		t.Errorf("%v alarms, want 1", got)
	}
	if n := leader.peers.channels.closeChannelsTo(bad.boot.id); n != 0 {
		t.Errorf("%d channels were still open, want 0", n)
	}
	if c, err := leader.peers.Dial(t.Context(), bad.boot.id, bad.listeners.peerAddr); !errors.Is(err, pck.ErrRevoked) {
		t.Errorf("dial the revoked member from the leader: %v, want pck.ErrRevoked", err)
		if err == nil {
			c.Close()
		}
	}
	err := dialRaft(t.Context(), s, leader, bad.prover.proveForRoots, bad.boot)
	if err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("dial the leader from the revoked member: %v, want an error with %q", err, "revoked")
	}
	// The leader has replicated the revocation list, so the other follower reaches the same verdict.
	waitUntil(t, "the other follower has cut it off", func() bool {
		return counterValue(t, good, "claviger_node_unfit_member_alarms_total") == 1
	})
	if members, _ := leader.replica.store.Load().Members(); !containsServer(members, bad.boot.id) {
		t.Error("the revoked member was removed from the configuration without an operator statement")
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if _, _, err := s.newAppClient(leader.APIAddr(), good.APIAddr()).Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err != nil {
		t.Errorf("the cluster does not go on: %v", err)
	}
}

// With GRACE in the node policy, a node whose source is down keeps presenting its cached bundle until the grace period ends.
func TestNodeUsesItsBundleDuringTheGracePeriod(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSiteWithClock(t)
		c, err := policy.ParseConstraint(nodeImage.Constraint() + " GRACE:P14D")
		if err != nil {
			t.Fatal(err)
		}
		s.policy = []string{c.String()}
		src := &faultySource{s: s}
		cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
		cfg.Collateral = src.getCollateral
		s.configureGenesis(&cfg)
		a := s.runNewNode(cfg)
		s.awaitReady(a)
		s.mustGetKey(s.newAppClient(a.APIAddr()))
		src.down.Store(true)
		past := 0
		for _, day := range []int{20, 35, 50} { // valid, in the grace period, and after it
			clock.advanceDays(day - past)
			past = day
			a.prover.mu.Lock()
			a.prover.fetchedAt = time.Now().Add(-time.Hour) // expire the cache, which would otherwise last a minute
			a.prover.mu.Unlock()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			_, err := s.newAppClient(a.APIAddr()).Cluster(ctx)
			cancel()
			if (err == nil) != (day < 44) { // the bundle's 30 days, and 14 days of grace
				t.Errorf("day %d: %v, want success only before day 44", day, err)
			}
		}
	})
}
