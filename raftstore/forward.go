package raftstore

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// forwardTimeout limits the wait for the leader's reply to a proposal, and separately the wait for its local result.
const forwardTimeout = 10 * time.Second

// errNotAppended means that a proposal was certainly not appended, so it is safe to retry.
var errNotAppended = errors.New("raftstore: the proposal was not appended")

// Submit commits entry through the current leader, waits until it is applied locally, and returns its index and the
// local result of Apply. It works on any member. Its errors are those of Propose.
//
// A proposal that no leader accepted is retried for up to the duration of two failovers. Submit then returns
// ErrNoQuorum, or a *NotLeaderError if a leader is known but unreachable from here.
//
// A proposal that may have been accepted is never sent again. Submit returns ErrOutcomeUnknown if a remote leader or
// the connection to it is lost before the reply. It returns the same error if the entry committed but has no local result,
// because this server skipped it by installing a snapshot. If this server was the leader and is deposed, Submit waits until
// the next leader's log shows the outcome.
func (s *Store) Submit(ctx context.Context, entry []byte) (uint64, any, error) {
	if err := checkEntrySize(entry); err != nil {
		return 0, nil, err
	}
	retry := &leaderRetry{s: s}
	for {
		if err := s.checkRunning(ctx); err != nil {
			return 0, nil, err
		}
		index, result, err := s.submitOnce(ctx, entry)
		if !errors.Is(err, errNotAppended) {
			return index, result, err
		}
		if err := retry.waitForRetry(ctx); err != nil {
			return 0, nil, err
		}
	}
}

func (s *Store) submitOnce(ctx context.Context, entry []byte) (uint64, any, error) {
	if s.raft.State() != raft.Leader {
		return s.forwards.submitToLeader(ctx, entry)
	}
	return s.submitAsLeader(ctx, entry)
}

// checkRunning fails if ctx has ended, the state machine has halted, or the store has stopped.
func (s *Store) checkRunning(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.Halted() {
		return ErrHalted
	}
	if s.fence.check() != nil || s.isStopped() {
		return s.translateError(raft.ErrRaftShutdown)
	}
	return nil
}

// proposal is an entry on its way to the leader.
type proposal struct {
	ctx   context.Context // the submitter's context; the entry is not sent after it has ended
	entry []byte
	done  chan struct{}

	index, term uint64 // the position at which the leader committed the entry; written before done is closed
	err         error  // written before done is closed
}

// forwarder sends this server's proposals to the leader in batches, with several frames in flight. One goroutine sends,
// and exits when the queue is empty.
type forwarder struct {
	s     *Store
	slots chan struct{} // one token for each frame in flight

	mu      sync.Mutex
	queue   []*proposal
	pending int  // proposals whose submitters are still waiting
	bytes   int  // total size of the pending proposals
	running bool // sendLoop is running
	closed  bool
	total   uint64 // number of proposals sent so far
	work    sync.WaitGroup

	stream *forwardStream // used only by sendLoop
}

func newForwarder(s *Store) *forwarder {
	return &forwarder{s: s, slots: make(chan struct{}, maxForwardsInFlight)}
}

// submitToLeader sends entry to the leader and waits for its result here.
func (f *forwarder) submitToLeader(ctx context.Context, entry []byte) (uint64, any, error) {
	hash := sha256.Sum256(entry)
	// Start watching before the entry is sent, because it may be applied here before the leader's reply arrives.
	unwatch := f.s.fsm.results.watchHash(hash)
	defer unwatch()
	p := &proposal{ctx: ctx, entry: bytes.Clone(entry), done: make(chan struct{})}
	if err := f.enqueueProposal(p); err != nil {
		return 0, nil, err
	}
	defer f.releaseProposal(p)

	start := monotonic.Now()
	select {
	case <-p.done:
	case <-ctx.Done():
		return 0, nil, ctx.Err()
	case <-f.s.fsm.haltedCh:
		return 0, nil, f.s.unknownOutcome(ctx, ErrHalted)
	}
	if p.err != nil {
		return 0, nil, p.err
	}
	result, err := f.s.awaitResult(ctx, hash, p.index, p.term)
	if err != nil {
		return 0, nil, err
	}
	f.s.metrics.submits.Observe(time.Since(start).Seconds())
	return p.index, result, nil
}

func (f *forwarder) enqueueProposal(p *proposal) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.closed:
		return f.s.translateError(raft.ErrRaftShutdown)
	case f.pending >= maxPending || f.bytes+len(p.entry) > maxPendingBytes:
		return ErrBusy
	}
	f.pending++
	f.bytes += len(p.entry)
	f.queue = append(f.queue, p)
	if !f.running {
		f.running = true
		f.work.Go(f.sendLoop)
	}
	return nil
}

// releaseProposal is called when a submitter stops waiting. It drops the proposal if it is still queued, so that the limits of
// enqueueProposal also bound the queue.
func (f *forwarder) releaseProposal(p *proposal) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pending--
	f.bytes -= len(p.entry)
	select {
	case <-p.done: // a finished proposal is no longer queued
	default:
		if i := slices.Index(f.queue, p); i >= 0 {
			f.queue = slices.Delete(f.queue, i, i+1)
		}
	}
}

// queueStats returns the number of queued proposals, of frames in flight, and of proposals sent so far.
func (f *forwarder) queueStats() (queued, frames int, total uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.queue), len(f.slots), f.total
}

// close rejects new proposals and waits for the goroutines. The transport must already be closed.
func (f *forwarder) close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.work.Wait()
}

func (f *forwarder) sendLoop() {
	for {
		runtime.Gosched() // let submitters that just finished queue their next proposal, for larger batches
		if !f.acquireSlot() {
			f.failQueued()
			return
		}
		batch := f.nextBatch()
		if batch == nil {
			<-f.slots
			return
		}
		f.sendBatch(batch)
	}
}

// nextBatch removes as many proposals from the queue as fit in one frame. If it returns nil, sendLoop must exit.
func (f *forwarder) nextBatch() []*proposal {
	f.mu.Lock()
	defer f.mu.Unlock()
	var batch []*proposal
	size := 0
	for len(f.queue) > 0 && len(batch) < maxForwardEntries {
		p := f.queue[0]
		if p.ctx.Err() != nil { // the submitter has given up, so the proposal is never sent
			f.queue = f.queue[1:]
			continue
		}
		size += len(p.entry)
		if size > maxForwardBytes {
			break
		}
		batch = append(batch, p)
		f.queue = f.queue[1:]
	}
	if batch == nil {
		f.queue = nil
		f.running = false
	}
	f.total += uint64(len(batch))
	return batch
}

// failQueued fails the unsent proposals when the store stops.
func (f *forwarder) failQueued() {
	f.mu.Lock()
	queue := f.queue
	f.queue = nil
	f.running = false
	f.mu.Unlock()
	for _, p := range queue {
		p.finish(f.s.translateError(raft.ErrRaftShutdown))
	}
}

func (p *proposal) finish(err error) {
	p.err = err
	close(p.done)
}

func finishAll(batch []*proposal, err error) {
	for _, p := range batch {
		p.finish(err)
	}
}

// sendBatch sends a frame on the stream to the current leader. The stream releases the slot when the frame is answered.
func (f *forwarder) sendBatch(batch []*proposal) {
	id, addr, ok := f.s.Leader()
	if !ok || id == f.s.cfg.ID {
		finishAll(batch, errNotAppended)
		<-f.slots
		return
	}
	if f.stream != nil && f.stream.peer == id && time.Since(f.stream.openedAt) > maxStreamAge {
		f.drainStream()
	}
	if f.stream == nil || f.stream.peer != id || f.stream.isBroken() {
		st, err := f.s.openForwardStream(id, addr, f.slots)
		if err != nil {
			finishAll(batch, errNotAppended) // nothing was sent
			<-f.slots
			return
		}
		f.stream = st
		f.work.Go(st.receiveLoop)
		f.work.Go(st.watchLeader)
	}
	f.stream.sendBatch(batch)
}

// maxStreamAge is the age at which a stream to the leader is replaced, between two frames. The connections that the Dialer
// opens have a maximum age too, and if one expired in the middle of a frame, the outcome of that frame would be unknown.
const maxStreamAge = 5 * time.Minute

// drainStream waits until no frame is in flight, and then closes the stream. The caller already holds one slot, so every
// frame has been answered once drainStream has acquired all the others.
func (f *forwarder) drainStream() {
	acquired := 0
	for acquired < maxForwardsInFlight-1 && f.acquireSlot() {
		acquired++
	}
	for range acquired {
		<-f.slots
	}
	f.stream.closeWithError(errStreamAge)
	f.stream = nil
}

// acquireSlot waits until another frame may be in flight. It returns false if the store stops first.
func (f *forwarder) acquireSlot() bool {
	select {
	case f.slots <- struct{}{}:
		return true
	case <-f.s.trans.ctx.Done():
		return false
	}
}

var errStreamAge = errors.New("raftstore: the stream has reached its maximum age")

// awaitResult waits until index is applied locally, and returns the entry's result. It does not trust the leader's reply:
// the entry at index must have the given hash and term. The leader reported a commit, so every failure is an unknown
// outcome.
func (s *Store) awaitResult(ctx context.Context, hash [32]byte, index, term uint64) (any, error) {
	limited, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	if err := s.awaitApplied(limited, index); err != nil {
		if limited.Err() != nil { // this server is partitioned, or was removed
			err = ErrOutcomeUnknown
		}
		return nil, s.unknownOutcome(ctx, err)
	}
	result, ok := s.fsm.results.takeResult(hash, index, term)
	if !ok {
		return nil, fmt.Errorf("%w: index %d was not applied on this server, or holds a different entry", ErrOutcomeUnknown, index)
	}
	if err := s.fence.check(); err != nil {
		return nil, s.unknownOutcome(ctx, err)
	}
	return result, nil
}
