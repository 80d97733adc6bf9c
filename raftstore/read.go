package raftstore

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// readRoundTimeout ends a round that neither reaches a quorum nor loses leadership.
	readRoundTimeout = 5 * time.Second
	// commitPoll is how often a new leader checks whether it has committed in its term. Raft has no notification for that.
	commitPoll = time.Millisecond
)

// SafeRead returns once a read of the machine is linearizable: everything
// committed before the call has been applied here. It writes nothing.
//
// It implements a read index (Ongaro, §6.4), and trusts no clock:
//
//   - This server leads term T and has committed an entry of T, so its commit index covers all earlier terms.
//   - The commit index is taken after the read began.
//   - A quorum of the latest appended configuration acknowledges, in term T, requests sent after the read began. None
//     of these voters can have helped a later leader to commit before the read.
//   - The state machine has applied that index.
//
// Reads are batched: all waiting reads share one round, and a read that arrives during a round waits for the next. The
// errors are those of Propose, except that no outcome is ever unknown.
func (s *Store) SafeRead(ctx context.Context) error {
	if err := s.checkLeader(ctx); err != nil {
		return err
	}
	r := s.reads.joinNextRound()
	if r == nil {
		return s.translateError(raft.ErrRaftShutdown)
	}
	select {
	case <-r.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	if r.err != nil {
		return r.err
	}
	return s.awaitApplied(ctx, r.index)
}

// awaitApplied waits until the machine has applied index.
func (s *Store) awaitApplied(ctx context.Context, index uint64) error {
	for {
		if s.Halted() {
			return ErrHalted
		}
		applied, changed := s.fsm.progress.watchApplied()
		if applied >= index {
			return nil
		}
		select {
		case <-changed:
		case <-s.fsm.haltedCh:
		case <-s.trans.ctx.Done():
			return s.translateError(raft.ErrRaftShutdown)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// readBatcher batches readers into rounds. One goroutine runs the rounds sequentially, and exits when no reader is waiting.
type readBatcher struct {
	prove func(*readRound) error // runs a round, and sets its index and term

	mu      sync.Mutex
	next    *readRound // readers of the next round; nil when nobody waits
	running bool
	closed  bool // no new round may begin
	rounds  uint64
	work    sync.WaitGroup
}

// close prevents new rounds, and waits for the running one.
func (b *readBatcher) close() {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.work.Wait()
}

type readRound struct {
	done  chan struct{}
	index uint64 // the read index; written before done is closed, like the fields below
	term  uint64 // the term in which leadership was proved
	err   error  // why the round failed
}

// joinNextRound returns the next round, which begins after this call. It returns nil after close.
func (b *readBatcher) joinNextRound() *readRound {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil
	}
	if b.next == nil {
		b.next = &readRound{done: make(chan struct{})}
	}
	if !b.running {
		b.running = true
		b.work.Go(b.runRounds)
	}
	return b.next
}

func (b *readBatcher) runRounds() {
	for {
		runtime.Gosched() // let the readers of the last round join the next one, which saves a round
		b.mu.Lock()
		r := b.next
		b.next = nil
		if r == nil {
			b.running = false
			b.mu.Unlock()
			return
		}
		b.rounds++
		b.mu.Unlock()
		r.err = b.prove(r)
		close(r.done)
	}
}

func (b *readBatcher) roundCount() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.rounds
}

// leaderTerm returns the term that this server leads. Raft leaves the Leader state before its term increases, and enters
// it in the term of its election. If the term is the same before and after reading the state, the state therefore
// belongs to that term.
func (s *Store) leaderTerm() (term uint64, ok bool) {
	term = s.raft.CurrentTerm()
	ok = s.raft.State() == raft.Leader
	return term, ok && s.raft.CurrentTerm() == term
}

func (s *Store) stillLeads(term uint64) bool {
	current, ok := s.leaderTerm()
	return ok && current == term
}

// proveLeadership runs one read round on the leader, with the steps that SafeRead describes.
func (s *Store) proveLeadership(r *readRound) error {
	term, ok := s.leaderTerm()
	if !ok {
		return s.translateError(raft.ErrNotLeader)
	}
	limit := time.NewTimer(readRoundTimeout)
	defer limit.Stop()
	if err := s.awaitCommitIn(term, limit.C); err != nil {
		return err
	}
	index := s.logs.lastApplicable(s.raft.CommitIndex())
	if index == 0 { // the entry was compacted, so it is applied here; followers still need an index to wait for
		index = s.AppliedIndex()
	}

	// The configuration may change during the round, so require a quorum of both the initial and the latest one.
	initial := s.latestConfiguration()
	initialConfiguration := func() raft.Configuration { return initial }
	if err := s.awaitQuorumAcks(term, limit.C, initialConfiguration, s.latestConfiguration); err != nil {
		return err
	}
	// This server counted itself, so check that it has not voted in a later term.
	if !s.stillLeads(term) {
		return s.translateError(raft.ErrNotLeader)
	}
	r.index = index
	r.term = term
	return nil
}

// latestConfiguration returns the latest appended configuration, committed or not.
func (s *Store) latestConfiguration() raft.Configuration {
	f := s.raft.GetConfiguration() // answered from memory, without the main loop
	return f.Configuration()
}

// awaitQuorumAcks waits until a quorum of each configuration has acknowledged requests that were sent after this call, in the
// given term.
func (s *Store) awaitQuorumAcks(term uint64, limit <-chan time.Time, configurations ...func() raft.Configuration) error {
	self := s.cfg.ID.raftID()
	round := s.trans.acks.beginRound(term)
	defer round.stopCounting()
	quorumMissing := func() bool {
		return slices.ContainsFunc(configurations, func(c func() raft.Configuration) bool { return !round.hasQuorum(c(), self) })
	}
	if quorumMissing() {
		s.triggerHeartbeats()
	}
	for quorumMissing() {
		if err := waitWhileLeader(s, term, round.acked, limit); err != nil {
			return err
		}
	}
	return nil
}

// triggerHeartbeats makes raft send heartbeats now, by calling VerifyLeader. The call runs in the background, because the host can
// stall raft's main loop on the disk while regular heartbeats still prove leadership.
//
// At most maxHeartbeatTriggers calls are outstanding, and each keeps its slot until raft has replied. Raft uses one queue for these
// calls and for their results. If that queue filled up, the heartbeat goroutines would block on it, and after Shutdown
// they would block forever.
func (s *Store) triggerHeartbeats() {
	select {
	case s.heartbeatTriggers <- struct{}{}:
	default:
		return
	}
	go func() { // ends with the store at the latest
		_ = s.futureError(s.raft.VerifyLeader()) // the result is not trusted; see ackTracker
		<-s.heartbeatTriggers
	}()
}

// maxHeartbeatTriggers is above the number of concurrent rounds, and far below the capacity of raft's queue, which is 64.
const maxHeartbeatTriggers = 8

// candidateState reports whether this server is a candidate, and returns the leader that raft still remembers, if any.
//
// A candidate should have no leader. But raft records the sender of a snapshot as leader, and also the sender of entries after
// a TimeoutNow. If that sender then dies, raft rejects all other candidates forever, because it believes that it has a leader.
// Raft skips this check in two cases: for a vote after a leadership transfer, and for a pre-vote from the leader itself. While
// this server is a candidate, handleVote therefore makes every vote and pre-vote look like one of those. This bypasses no other
// check.
//
// A follower whose leader is overdue counts as a candidate; see isLeaderOverdue.
func (s *Store) candidateState() (leader raft.ServerAddress, ok bool) {
	leader, _ = s.raft.LeaderWithID()
	return leader, s.raft.State() == raft.Candidate || s.isLeaderOverdue()
}

// isCompacted returns the applied index, and reports whether the entry at index is applied and no longer in the log.
func (s *Store) isCompacted(index uint64) (applied uint64, gone bool) {
	applied = s.raft.AppliedIndex()
	return applied, index > 0 && index <= applied && !s.logs.hasIndex(index)
}

// awaitCommitIn waits until an entry of the given term is committed. Raft appends such an entry as soon as it becomes leader.
// Until it is committed, the commit index may not cover all entries that an earlier leader has acknowledged.
func (s *Store) awaitCommitIn(term uint64, limit <-chan time.Time) error {
	committed := func() bool {
		first, ok := s.logs.firstIndexOfTerm(term)
		return ok && s.raft.CommitIndex() >= first
	}
	if committed() {
		return nil
	}
	tick := time.NewTicker(commitPoll)
	defer tick.Stop()
	for !committed() {
		if err := waitWhileLeader(s, term, tick.C, limit); err != nil {
			return err
		}
	}
	return nil
}

// waitWhileLeader waits for a value on the wake channel, or for a possible leader change, after which the caller checks its
// condition again. It fails if this server is no longer the leader of the given term, if the store stops, or if the limit
// timer fires.
func waitWhileLeader[T any](s *Store, term uint64, wake <-chan T, limit <-chan time.Time) error {
	changed := s.leaders.nextChange() // subscribe first, so that no change after the check is missed
	if !s.stillLeads(term) {
		return s.translateError(raft.ErrNotLeader)
	}
	select {
	case <-wake:
		return nil
	case <-changed:
		return nil
	case <-s.trans.ctx.Done():
		return s.translateError(raft.ErrRaftShutdown)
	case <-limit:
		return ErrNoQuorum
	}
}
