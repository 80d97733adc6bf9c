package raftstore

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// leaderWatch notifies waiters when the known leader or raft's state may have changed, and counts leader changes.
type leaderWatch struct {
	seen chan raft.Observation

	mu      sync.Mutex
	changed chan struct{} // closed and replaced at every change
	last    raft.ServerID // the most recently known leader; it stays set while no leader is known
	count   uint64        // number of leader changes
	lostAt  time.Time     // when the leader was lost; zero while a leader is known, and before the first one
}

func newLeaderWatch() *leaderWatch {
	return &leaderWatch{seen: make(chan raft.Observation, 64), changed: make(chan struct{})}
}

func (w *leaderWatch) nextChange() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

func (w *leaderWatch) changeCount() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count
}

// leaderlessFor returns how long no leader has been known.
func (w *leaderWatch) leaderlessFor() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lostAt.IsZero() {
		return 0
	}
	return time.Since(w.lostAt)
}

// observeLeader records the current leader, or none if id is empty. It reports whether the leader differs from the previous one.
func (w *leaderWatch) observeLeader(id raft.ServerID) (isNew bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.changed = make(chan struct{})
	if id != "" {
		w.lostAt = time.Time{}
	} else if w.lostAt.IsZero() {
		w.lostAt = time.Now()
	}
	isNew = id != "" && id != w.last
	if isNew {
		w.last = id
		w.count++
	}
	return isNew
}

// watchLeader follows raft's observations until the store stops. Observations that are dropped in a burst do no harm,
// because others are still queued, and for each of those the goroutine reads the current state.
func (s *Store) watchLeader() {
	const nonBlocking = false // raft drops an observation if the channel is full
	s.raft.RegisterObserver(raft.NewObserver(s.leaders.seen, nonBlocking, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.RaftState, raft.LeaderObservation:
			return true
		}
		return false
	}))
	go func() {
		for {
			select {
			case <-s.leaders.seen:
				addr, id := s.raft.LeaderWithID()
				if !s.leaders.observeLeader(id) {
					continue
				}
				if leader, _, err := parseRaftAddress(addr); err == nil {
					s.log.Info("leader changed", "leader", leader.short(), "term", s.raft.CurrentTerm(), "self", leader == s.cfg.ID)
				}
			case <-s.trans.ctx.Done():
				return
			}
		}
	}()
}

// leaderRetry paces the retries of one call while the cluster may be electing a leader.
type leaderRetry struct {
	s     *Store
	until time.Time // zero before the first failure
}

// leaderWaitTimeout is how long a call waits for a leader: twice the time of a failover, so 7 s by default. Followers notice
// the loss of a leader after up to three heartbeat timeouts, and one round of an election takes up to two election timeouts.
//
// After three times that long without a leader, the cluster is considered down. A call then waits for only one election
// timeout, so that callers with short deadlines get the real cause instead of their own timeout.
func (s *Store) leaderWaitTimeout() time.Duration {
	election := max(s.cfg.Timeouts.Election, s.cfg.Timeouts.Heartbeat)
	failover := 3*s.cfg.Timeouts.Heartbeat + 2*election
	timeout := 2 * failover
	if s.leaders.leaderlessFor() > 3*timeout {
		return election
	}
	return timeout
}

// waitForRetry waits until another attempt may succeed. It fails once leaderWaitTimeout has passed or ctx has ended.
func (q *leaderRetry) waitForRetry(ctx context.Context) error {
	now := time.Now()
	if q.until.IsZero() {
		q.until = now.Add(q.s.leaderWaitTimeout())
	}
	left := q.until.Sub(now)
	if left <= 0 {
		return q.timeoutError()
	}
	leaderChanged := q.s.leaders.nextChange()
	pause := left
	if _, _, known := q.s.Leader(); known {
		pause = min(left, leaderRetryInterval) // the leader may be about to take office, or to become reachable
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-leaderChanged:
		return nil
	case <-timer.C:
		return nil
	case <-q.s.trans.ctx.Done():
		return q.s.translateError(raft.ErrRaftShutdown)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// leaderRetryInterval is the delay between attempts if a leader is known but does not accept the request.
const leaderRetryInterval = 20 * time.Millisecond

// timeoutError returns the error after the last attempt. It names a known leader, which the client may be able to reach another way.
func (q *leaderRetry) timeoutError() error {
	if id, addr, ok := q.s.Leader(); ok && id != q.s.cfg.ID {
		return &NotLeaderError{Leader: id, Address: addr}
	}
	return ErrNoQuorum
}
