package raftstore

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// Raft makes a leader step down if no quorum has replied within Timeouts.Lease. On overloaded machines replies take
// longer than that although nothing is broken, and the next leader does no better. The lease therefore adapts to the
// observed latency: while a heartbeat's reply is late, the transport reports success to raft, for up to a few times the
// recent peak latency.
//
// This affects only when a leader steps down. Reads and changes of the voters count real acknowledgements; see ackTracker.
const (
	leaseRounds  = 8               // the lease, as a multiple of the peak latency
	maxLease     = 3 * time.Second // a partitioned leader gives up after this time, whatever the latency was
	latencyDecay = 0.98            // factor by which the peak latency decays with each heartbeat

	beatsPerTimeout = 5               // an idle leader sends at most this many heartbeats per heartbeat timeout; see hasRecentAck
	idleAfter       = 5 * time.Second // time without entries after which a cluster is idle
)

// heartbeatState tracks a leader's heartbeats to one peer. Create it with newHeartbeatState.
type heartbeatState struct {
	inflight       chan struct{} // holds a token while a heartbeat is in flight
	slowRoundTrips atomic.Int64  // number of consecutive slow round trips
	preVotes       preVoteRate

	mu          sync.Mutex
	sent        time.Time     // when the newest acknowledged heartbeat was sent
	term        uint64        // its term
	stamp       uint64        // the newest ackRound when it was sent; see ackTracker
	peakLatency time.Duration // the slowest recent round trip
	rejected    bool          // the peer rejected the newest heartbeat
}

func newHeartbeatState() *heartbeatState { return &heartbeatState{inflight: make(chan struct{}, 1)} }

// recordAck records a successful reply to a heartbeat.
func (p *heartbeatState) recordAck(sent time.Time, term, stamp uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent = sent
	p.term = term
	p.stamp = stamp
	p.rejected = false
	decayedPeak := time.Duration(latencyDecay * float64(p.peakLatency))
	p.peakLatency = max(time.Since(sent), decayedPeak)
}

// recordRejection records that the peer does not accept this server as leader.
func (p *heartbeatState) recordRejection() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rejected = true
}

// isResponsive reports whether the peer follows this leader, its round trips take less than an eighth of the heartbeat timeout,
// and it has acknowledged a heartbeat from the last half of that timeout. Messages are skipped only for such a peer, because on
// overloaded machines any reply could be the one that keeps the lease.
func (p *heartbeatState) isResponsive(timeout time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.rejected && p.peakLatency < timeout/8 && time.Since(p.sent) < timeout/2
}

// coversLateReply reports whether the last acknowledgement is recent enough to substitute for a late one.
func (p *heartbeatState) coversLateReply(term uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return term == p.term && time.Since(p.sent) < p.extendedLease()
}

// mayCoverReply reports whether coversLateReply can be true for a reply that is late by the given time.
func (p *heartbeatState) mayCoverReply(lateAfter time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.extendedLease() > lateAfter && time.Since(p.sent) < p.extendedLease()
}

// extendedLease returns for how long an acknowledgement covers late replies. The caller holds mu.
func (p *heartbeatState) extendedLease() time.Duration {
	return min(leaseRounds*p.peakLatency, maxLease)
}

// lateAfter returns the time after which the reply to a heartbeat counts as late.
func (t *transport) lateAfter() time.Duration { return t.timeouts.Lease / 3 }

// hasRecentAck reports whether the next heartbeat can be skipped. Raft's interval between heartbeats is a tenth to a fifth of the
// timeout, and they are most of an idle cluster's work. A heartbeat is never skipped if an ackRound has begun since the last one
// was sent, which changes the stamp.
func (p *heartbeatState) hasRecentAck(term, stamp uint64, timeout time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return term == p.term && stamp == p.stamp && time.Since(p.sent) < timeout/beatsPerTimeout
}

// canSkipRepeats reports whether redundant requests to a peer may be skipped: the cluster is idle, and the peer is responsive.
func (t *transport) canSkipRepeats(p *heartbeatState, now time.Time) bool {
	lastEntriesAt := t.lastEntriesAt.Load()
	idle := lastEntriesAt == nil || now.Sub(*lastEntriesAt) > idleAfter
	return idle && p.isResponsive(t.timeouts.Heartbeat)
}

// isHeartbeat reports whether args is a pure heartbeat.
func isHeartbeat(args *raft.AppendEntriesRequest) bool {
	return len(args.Entries) == 0 && args.PrevLogEntry == 0 && args.LeaderCommitIndex == 0
}

// sendHeartbeat keeps at most one heartbeat in flight to a peer. It returns the reply, or an early success if the reply is
// late and coversLateReply allows it. In an idle cluster it sends nothing while the last acknowledgement is recent.
func (t *transport) sendHeartbeat(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	p := t.heartbeatStateOf(id)
	if t.canSkipRepeats(p, monotonic.Now()) && p.hasRecentAck(args.Term, t.acks.currentStamp(), t.timeouts.Heartbeat) {
		*resp = raft.AppendEntriesResponse{Term: args.Term, Success: true}
		return nil
	}

	late := time.NewTimer(t.lateAfter())
	defer late.Stop()
	request := *args // a copy, because the request may outlive this call
	// trySucceedEarly fills in a successful reply, and reports whether it may be returned. If not, the real reply overwrites it.
	trySucceedEarly := func() bool {
		*resp = raft.AppendEntriesResponse{Term: request.Term, Success: true}
		return p.coversLateReply(request.Term)
	}

	// Wait until the previous heartbeat has ended.
	select {
	case p.inflight <- struct{}{}:
	case <-late.C:
		if trySucceedEarly() {
			return nil
		}
		p.inflight <- struct{}{} // the previous heartbeat ends at its deadline at the latest
	}

	done := make(chan heartbeatResult, 1)
	go func() {
		defer func() { <-p.inflight }()
		done <- t.exchangeHeartbeat(id, target, &request, p)
	}()
	var result heartbeatResult
	select {
	case result = <-done:
	case <-late.C:
		if trySucceedEarly() {
			return nil
		}
		result = <-done
	}
	*resp = result.resp
	return result.err
}

type heartbeatResult struct {
	resp raft.AppendEntriesResponse
	err  error
}

// exchangeHeartbeat sends one heartbeat, waits for the reply, and records it in p. It may change args.
func (t *transport) exchangeHeartbeat(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, p *heartbeatState) heartbeatResult {
	sent := time.Now()
	if t.hasPlainLease(p, sent) {
		args.PrevLogTerm = plainLeaseMark
	}
	stamp := t.acks.currentStamp()
	var result heartbeatResult
	result.err = t.sendEntries(id, target, args, &result.resp)
	if result.err != nil {
		return result
	}
	if result.resp.Success && result.resp.Term == args.Term {
		p.recordAck(sent, args.Term, stamp)
		t.noteRoundTrip(id, sent)
	} else {
		p.recordRejection()
	}
	return result
}

// slowRoundTripsToWarn is how many consecutive slow round trips cause a warning.
const slowRoundTripsToWarn = 8

// noteRoundTrip logs a warning if the round trips to a peer are too long for the timeouts. Only one heartbeat is in flight at a
// time, and the next is sent up to a fifth of the heartbeat timeout after the reply. The peer therefore starts to time out once
// round trips take about three quarters of that timeout.
func (t *transport) noteRoundTrip(id raft.ServerID, sent time.Time) {
	p := t.heartbeatStateOf(id)
	took := time.Since(sent)
	limit := t.timeouts.Heartbeat * 3 / 4
	if took <= limit {
		p.slowRoundTrips.Store(0)
		return
	}
	consecutive := p.slowRoundTrips.Add(1)
	if consecutive >= slowRoundTripsToWarn && !t.warnThrottle.isRepeat("round trips", time.Now()) {
		t.log.Warn("round trips are too long for the timeouts, so elections can fail; raise timeout_scale on all nodes",
			"peer", fmt.Sprintf("%.12s", id), "took", took.Round(time.Millisecond), "limit", limit)
	}
}

func (t *transport) heartbeatStateOf(id raft.ServerID) *heartbeatState {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.heartbeats[id]
	if p == nil {
		p = newHeartbeatState()
		t.heartbeats[id] = p
	}
	return p
}
