package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// A Raft channel is closed after two thirds to all of its maximum age. A channel that closes earlier is no longer tracked.
func TestChannelsCloseByTheirMaximumAge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cs := newChannels()
		here, there := net.Pipe()
		cs.trackChannel(raftstore.ServerID{1}, here, 15*time.Minute)
		closed, _ := net.Pipe()
		cs.trackChannel(raftstore.ServerID{2}, closed, 15*time.Minute).Close()
		if n := peersOf(cs); n != 1 {
			t.Errorf("%d peers with channels, want 1", n)
		}
		ended := make(chan error, 1)
		go func() {
			_, err := there.Read(make([]byte, 1))
			ended <- err
		}()
		start := time.Now()
		err := <-ended
		if age := time.Since(start); err == nil || age < 10*time.Minute-time.Second || age > 15*time.Minute {
			t.Errorf("closed after %v: %v, want an error after 10 to 15 minutes", age, err)
		}
		synctest.Wait()
		if n := peersOf(cs); n != 0 {
			t.Errorf("%d peers with channels, want 0", n)
		}
	})
}

func peersOf(cs *raftChannels) int {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return len(cs.open)
}

// quoteCountingTEE counts the quotes of an enclave.
type quoteCountingTEE struct {
	enclave.TEE
	quotes atomic.Int64
}

func (q *quoteCountingTEE) Quote(ctx context.Context, reportData [64]byte) ([]byte, error) {
	q.quotes.Add(1)
	return q.TEE.Quote(ctx, reportData)
}

// With very short-lived channels, members attest to each other repeatedly and the cluster keeps serving. They reuse one quote.
func TestMembersAreAttestedAgain(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var shown atomic.Int64
	s.tune = func(n *Node) {
		n.tune.channelAge = 150 * time.Millisecond
		n.prover.boot.Complete = func(ctx context.Context, ev ratls.Evidence) (ratls.Evidence, error) {
			shown.Add(1)
			return n.prover.completeEvidence(ctx, ev)
		}
	}
	s.startNodes("a")
	b := &quoteCountingTEE{TEE: s.launchEnclave("machine-b", nodeImage)}
	s.awaitReady(s.runNewNode(s.nodeConfig("b", b)))
	quotes, before := b.quotes.Load(), shown.Load()
	waitUntil(t, "they have attested twelve times more", func() bool { return shown.Load() >= before+12 })
	if n := b.quotes.Load() - quotes; n > 1 {
		t.Errorf("the repeated attestations made %d quotes, want at most 1", n)
	}
	if k := s.mustGetKey(s.newAppClient(s.apiEndpoints()...)); len(k) != 32 {
		t.Errorf("key has %d bytes, want 32", len(k))
	}
}

// blockingSource is a collateral source that blocks until its gate is closed.
type blockingSource struct {
	s     *site
	mu    sync.Mutex
	asked int
	gate  chan struct{} // nil: answer at once
	err   error
}

func (h *blockingSource) getCollateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	h.mu.Lock()
	h.asked++
	gate, err := h.gate, h.err
	h.mu.Unlock()
	if gate != nil {
		select {
		case <-gate:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if err != nil {
		return nil, err
	}
	return h.s.world.Collateral(ctx, quote)
}

// An offline site keeps using expired collateral for as long as the node policy allows. The node still caches it, instead of
// reading the source for each connection.
func TestExpiredCollateralIsNotFetchedPerConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
		cfg.ClusterID, cfg.Join = api.ID{1}, []string{"127.0.0.1:1"}
		var carried *attest.Collateral
		read := 0
		cfg.Collateral = func(ctx context.Context, quote []byte) (c *attest.Collateral, err error) {
			if read++; carried == nil {
				carried, err = s.world.Collateral(ctx, quote)
			}
			return carried, err
		}
		verifier, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
		if err != nil {
			t.Fatal(err)
		}
		p := newProver(&cfg, newQuoteQueue(cfg.TEE, prometheus.NewRegistry()), verifier, slog.New(slog.DiscardHandler))
		p.grace = func() time.Duration { return 60 * 24 * time.Hour }
		for _, after := range []time.Duration{0, 40 * 24 * time.Hour} {
			time.Sleep(after)
			read = 0
			for range 10 {
				if _, err := p.proveForRoots(t.Context(), [64]byte{1}); err != nil {
					t.Fatal(err)
				}
			}
			if read != 1 || (after > 0 && p.collateralTimeLeft() >= 0) {
				t.Errorf("after %v: read %d times for 10 connections, %v left, want one read, and expired collateral in the second round", after, read, p.collateralTimeLeft())
			}
		}
	})
}

// When the node's collateral source hangs or fails, the prover keeps using a valid cached bundle. Without one, callers share a
// single fetch, and each waits only until its own deadline.
func TestProverSurvivesACollateralOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		h := &blockingSource{s: s, gate: make(chan struct{})}
		cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
		cfg.ClusterID, cfg.Join, cfg.Collateral = api.ID{1}, []string{"127.0.0.1:1"}, h.getCollateral
		verifier, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
		if err != nil {
			t.Fatal(err)
		}
		p := newProver(&cfg, newQuoteQueue(cfg.TEE, prometheus.NewRegistry()), verifier, slog.New(slog.DiscardHandler)) // a whole node listens, which stops the bubble's clock
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := p.proveForRoots(ctx, [64]byte{1}); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("a hanging source without a cached bundle: %v, want context.DeadlineExceeded", err)
		}
		results := make(chan error, 5)
		for range cap(results) {
			go func() {
				_, err := p.proveForRoots(t.Context(), [64]byte{1})
				results <- err
			}()
		}
		synctest.Wait()
		if h.asked != 1 || len(results) != 0 {
			t.Errorf("the source was asked %d times and %d callers returned, want 1 and 0", h.asked, len(results))
		}
		close(h.gate)
		for range cap(results) {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
		h.gate = make(chan struct{})
		time.Sleep(2 * bundleAge)
		begun := time.Now()
		ev, err := p.proveForRoots(t.Context(), [64]byte{1})
		if err != nil || len(ev.Collateral) == 0 || time.Since(begun) > slowSourceTimeout {
			t.Errorf("a hanging source and a bundle in hand: %d bytes after %v, %v, want the cached bundle within slowSourceTimeout", len(ev.Collateral), time.Since(begun), err)
		}
		close(h.gate)
		synctest.Wait()
		h.mu.Lock()
		h.gate, h.err = nil, errors.New("unreachable")
		h.mu.Unlock()
		time.Sleep(2 * bundleAge)
		if ev, err = p.proveForRoots(t.Context(), [64]byte{1}); err != nil || len(ev.Collateral) == 0 {
			t.Errorf("a failing source and a bundle in hand: %v, want the cached bundle", err)
		}
		time.Sleep(40 * 24 * time.Hour)
		if _, err = p.proveForRoots(t.Context(), [64]byte{1}); err == nil || !strings.Contains(err.Error(), "unreachable") {
			t.Errorf("a bundle that has expired: %v, want an error with %q", err, "unreachable")
		}
	})
}

// After a TCB recovery by Intel, all members fail the node policy at once. The leader raises alarms, but keeps the connections
// that its quorum needs.
func TestOutdatedMembersKeepTheMajority(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	s.policy = []string{strings.Replace(nodeImage.Constraint(), "SEC:STALE", "SEC:SECURE", 1)}
	if !strings.Contains(s.policy[0], "SECURE") {
		t.Fatalf("policy %q, want it to require SEC:SECURE", s.policy[0])
	}
	s.startNodes("a", "b", "c")
	l := s.awaitLeader()
	waitUntil(t, "the leader has judged both", func() bool { return len(l.gate.checks.checksOfOthers()) == 2 })
	clock.advanceDays(1)
	if err := s.world.PKI().Recover(clock.now()); err != nil {
		t.Fatal(err)
	}
	clock.advanceBy(time.Hour)
	l.sweeper.rejudgeMembers(t.Context())
	if got := counterValue(t, l, "claviger_node_unfit_member_alarms_total"); got != 2 {
		t.Errorf("%v alarms, want 2", got)
	}
	for _, n := range s.nodes {
		if n != l {
			// Poll, because the other node may believe that it has a quorum without the leader until it has verified its own peers again.
			waitUntil(t, "a member that the majority needs is connected", func() bool {
				c, err := l.peers.Dial(t.Context(), n.boot.id, n.listeners.peerAddr)
				if err == nil {
					c.Close()
				}
				return err == nil
			})
		}
	}
	// A new node with an outdated TCB still gets no root secrets.
	if err := s.runRefusedNode(s.nodeConfig("d", s.launchEnclave("machine-d", nodeImage, sim.OutOfDateTCB()))); !errors.Is(err, ErrNodePolicy) && !strings.Contains(err.Error(), "node policy") {
		t.Errorf("a new node: %v, want a refusal by the node policy", err)
	}
}

// An outdated member is cut off only if the others are a quorum without it. Disallowed code and non-members are never tolerated.
func TestOutdatedMemberIsCutOffWhenItCanBe(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	nodes := s.startNodes("a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	waitUntil(t, "b and c have been judged", func() bool { return len(a.gate.checks.checksOfOthers()) == 2 })
	behind := errors.Join(ErrNodePolicy, nodepolicy.ErrOutdated)
	for _, n := range nodes { // so that no background check interferes
		n.Close()
	}
	open, end := net.Pipe()
	defer end.Close()
	defer a.peers.channels.trackChannel(c.boot.id, open, time.Hour).Close()
	ev := a.gate.checks.checksOfOthers()[b.boot.id].evidence
	if err := a.gate.checks.recordAndDecide(b.boot.id, ev, behind); !errors.Is(err, nodepolicy.ErrOutdated) {
		t.Errorf("one outdated member of three: %v, want nodepolicy.ErrOutdated", err)
	}
	if err := a.gate.checks.recordAndDecide(c.boot.id, ev, behind); err != nil {
		t.Errorf("a second outdated member, which the quorum needs: %v, want no error", err)
	}
	if err := a.gate.checks.recordAndDecide(b.boot.id, ev, behind); err != nil {
		t.Errorf("now both are needed: %v, want no error", err)
	}
	if err := a.gate.checks.recordAndDecide(c.boot.id, ev, ErrNodePolicy); err == nil {
		t.Error("other code is tolerated")
	}
	if err := a.gate.checks.recordAndDecide(raftstore.ServerID{9}, ev, behind); err == nil {
		t.Error("an outdated server that is no member is tolerated")
	}
	if err := a.gate.checks.recordAndDecide(b.boot.id, ev, nil); err != nil || a.gate.checks.checksOfOthers()[b.boot.id].unfit != nil {
		t.Errorf("repaired: %v, want the member to be fit again", err)
	}
}

// agingEnclave is an enclave whose TCB the test can make outdated.
type agingEnclave struct {
	*sim.Enclave
	behind atomic.Pointer[sim.Enclave]
}

func (a *agingEnclave) Quote(ctx context.Context, reportData [64]byte) ([]byte, error) {
	if e := a.behind.Load(); e != nil {
		return e.Quote(ctx, reportData)
	}
	return a.Enclave.Quote(ctx, reportData)
}

// An outdated member is cut off, because the other two are a quorum. When one of those crashes, its last good evidence must not
// count any more, so that the outdated member is reconnected.
func TestOutdatedMemberIsNeededWhenAnotherEnds(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	s.policy = []string{strings.Replace(nodeImage.Constraint(), "SEC:STALE", "SEC:SECURE", 1)}
	s.startNodes("a", "c")
	machine := &agingEnclave{Enclave: s.launchEnclave("machine-b", nodeImage)}
	b := s.runNewNode(s.nodeConfig("b", machine))
	s.awaitReady(b)
	for s.awaitLeader() == b {
		b.handOverLeadership()
	}
	l := s.awaitLeader()
	machine.behind.Store(s.launchEnclave("machine-b", nodeImage, sim.OutOfDateTCB()))
	clock.advanceBy(time.Hour) // quotes are made anew
	for _, n := range s.nodesExcept(b) {
		n.peers.channels.closeChannelsTo(b.boot.id)
	}
	waitUntil(t, "the member that is behind is cut off", func() bool {
		c, err := l.peers.Dial(t.Context(), b.boot.id, b.PeerAddr())
		if err == nil {
			c.Close()
		}
		return errors.Is(err, nodepolicy.ErrOutdated)
	})
	for _, n := range s.nodesExcept(l) {
		if n != b {
			n.Close()
		}
	}
	waitUntil(t, "two of three are a majority", func() bool {
		return l.replica.store.Load().SafeRead(t.Context()) == nil || b.replica.store.Load().SafeRead(t.Context()) == nil
	})
}
