package raftstore

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// forwardedBatch is the leader's state for one frame of another server's proposals.
type forwardedBatch struct {
	seq        uint64
	refused    bool          // the peer may not forward; ends the connection
	done       chan struct{} // closed when outcomes are complete
	outcomes   []wireOutcome
	entryCount int
}

// serveForwards handles a peer's stream of proposals, starting with the frame in payload. Frames are answered in order,
// each when all its entries have an outcome. Reading pauses while maxForwardsInFlight frames are queued, which provides
// back-pressure.
func (t *transport) serveForwards(conn net.Conn, r *bufio.Reader, w *bufio.Writer, peer ServerID, payload []byte) {
	t.replaceForwardStream(conn, peer)
	frames := make(chan *forwardedBatch, maxForwardsInFlight)
	var answering sync.WaitGroup
	answering.Go(func() { t.answerForwards(conn, w, frames) })
	defer answering.Wait()
	defer close(frames)
	conn.SetDeadline(time.Time{})
	for seq := uint64(1); ; seq++ {
		fr, err := t.handleForwards(peer, payload, seq)
		if err != nil {
			t.logRefusal(peer, err)
			fr = &forwardedBatch{seq: seq, refused: true}
		}
		select {
		case frames <- fr:
		case <-t.ctx.Done():
			return
		}
		if fr.refused {
			return
		}
		payload, err = t.readForwardFrame(conn, r)
		if err != nil {
			if errors.Is(err, ErrPeer) {
				t.logRefusal(peer, err)
			}
			conn.Close()
			return
		}
	}
}

// readForwardFrame waits for the next frame of a stream of proposals, and returns its payload.
func (t *transport) readForwardFrame(conn net.Conn, r *bufio.Reader) ([]byte, error) {
	conn.SetReadDeadline(time.Time{})
	ft, payload, err := readFrame(r, func(n int) { conn.SetReadDeadline(t.deadlineFor(n)) })
	if err != nil {
		return nil, err
	}
	if ft != frameForward {
		return nil, fmt.Errorf("%w: frame type %d among proposals", ErrPeer, ft)
	}
	return payload, nil
}

// replaceForwardStream closes the peer's previous stream. A peer opens a new stream only after its old one has failed.
func (t *transport) replaceForwardStream(conn net.Conn, peer ServerID) {
	t.mu.Lock()
	old := t.streams[peer]
	t.streams[peer] = conn
	t.mu.Unlock()
	if old != nil {
		old.Close()
	}
}

func (t *transport) handleForwards(peer ServerID, payload []byte, seq uint64) (*forwardedBatch, error) {
	if t.members.wasRemoved(peer) {
		return nil, fmt.Errorf("%w: server %s was removed", ErrPeer, peer.short())
	}
	entries, err := decodeForward(payload, peer, seq)
	if err != nil {
		return nil, err
	}
	if err := t.fence.check(); err != nil {
		return nil, err
	}
	fr := &forwardedBatch{seq: seq, done: make(chan struct{}), entryCount: len(entries)}
	return fr, t.store.proposeFor(peer, entries, fr)
}

// answerForwards writes the replies in order. After an error it keeps draining the channel without replying, so that
// serveForwards never blocks on it.
func (t *transport) answerForwards(conn net.Conn, w *bufio.Writer, frames <-chan *forwardedBatch) {
	broken := false
	for fr := range frames {
		if broken {
			continue
		}
		if err := t.answerForward(conn, w, fr); err != nil {
			broken = true
			conn.Close() // makes serveForwards return
		}
	}
}

func (t *transport) answerForward(conn net.Conn, w *bufio.Writer, fr *forwardedBatch) error {
	if fr.refused {
		conn.SetWriteDeadline(t.deadlineFor(0))
		// Return an error even if the refusal is written, so that answerForwards closes the connection.
		return errors.Join(writeFrame(w, frameRefusal, []byte{refusedPeer}), w.Flush(), ErrRefusedByPeer)
	}
	limit := time.NewTimer(forwardTimeout)
	defer limit.Stop()
	answer := wireOutcomes{Seq: fr.seq}
	select {
	case <-fr.done:
		answer.Outcomes = fr.outcomes
	case <-limit.C: // fr.outcomes cannot be read while they are still being written, so report all as unknown
		for range fr.entryCount {
			answer.Outcomes = append(answer.Outcomes, wireOutcome{Code: outcomeUnknown})
		}
	case <-t.ctx.Done():
		return ErrStopped
	}
	// The fence trips when an archive write fails. As for every reply, check it after raft has answered.
	if err := t.fence.check(); err != nil {
		return err
	}
	payload, err := codec.Marshal(&answer)
	if err != nil {
		return err
	}
	conn.SetWriteDeadline(t.deadlineFor(len(payload)))
	return errors.Join(writeFrame(w, frameOutcome, payload), w.Flush())
}

// proposeFor proposes another server's entries. They are passed to raft concurrently, like local proposals, and raft
// batches them. The goroutines end when raft replies or the store stops.
func (s *Store) proposeFor(peer ServerID, entries [][]byte, fr *forwardedBatch) error {
	fr.outcomes = make([]wireOutcome, len(entries))
	if code := s.leaderRefusalCode(); code != 0 {
		for i := range fr.outcomes {
			fr.outcomes[i].Code = code
		}
		close(fr.done)
		return nil
	}
	if !s.hasMember(peer) {
		return fmt.Errorf("%w: server %s is not in the configuration", ErrPeer, peer.short())
	}
	s.metrics.forwardsAccepted.Add(float64(len(entries)))
	var all sync.WaitGroup
	for i, e := range entries {
		all.Go(func() { fr.outcomes[i] = s.proposeOne(e) })
	}
	go func() {
		all.Wait()
		close(fr.done)
	}()
	return nil
}

// leaderRefusalCode returns the reason why this server cannot act as leader for its peers, or 0 if it can.
func (s *Store) leaderRefusalCode() outcomeCode {
	switch {
	case s.raft.State() != raft.Leader:
		return outcomeNotLeader
	case s.Halted():
		return outcomeHalted
	}
	return 0
}

// hasMember reports whether id is in the latest configuration, committed or not.
func (s *Store) hasMember(id ServerID) bool {
	for _, m := range s.latestConfiguration().Servers {
		if m.ID == id.raftID() {
			return true
		}
	}
	return false
}

// proposeOne proposes one forwarded entry and waits for its outcome.
func (s *Store) proposeOne(entry []byte) wireOutcome {
	start := time.Now()
	s.metrics.proposing.Inc()
	defer s.metrics.proposing.Dec()
	f, err := s.applyIfCapacity(entry, enqueueTimeout)
	if err != nil {
		return s.failedOutcome(err)
	}
	if err := s.futureError(f); err != nil {
		return s.failedOutcome(err)
	}
	applied, ok := f.Response().(applyResult)
	if !ok {
		return wireOutcome{Code: outcomeUnknown}
	}
	s.metrics.observeCommit(time.Since(start))
	return wireOutcome{Code: outcomeDone, Index: f.Index(), Term: applied.term}
}

// failedOutcome returns the outcome to report for a forwarded entry whose proposal failed with err.
func (s *Store) failedOutcome(err error) wireOutcome {
	refused := s.asNotAppended(err)
	switch {
	case errors.Is(refused, errNotAppended):
		return wireOutcome{Code: outcomeNotLeader}
	case errors.Is(refused, ErrBusy):
		return wireOutcome{Code: outcomeBusy}
	}
	return wireOutcome{Code: outcomeUnknown}
}
