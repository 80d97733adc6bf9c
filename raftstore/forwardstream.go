package raftstore

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// forwardStream is a connection that carries proposals to one leader. Several frames may be in flight, and the leader answers
// them in order. After an error the stream is never used again, and the frames in flight have an unknown outcome.
//
// While its peer is not the known leader, the stream is retired: it sends nothing, and waits only for outstanding replies.
type forwardStream struct {
	s        *Store
	peer     ServerID
	addr     string
	conn     *peerConn
	slots    <-chan struct{} // the forwarder's tokens, one for each frame in flight; receiving from it frees one
	openedAt time.Time
	done     chan struct{} // closed when receiveLoop returns

	mu             sync.Mutex
	seq            uint64 // sequence number of the last frame sent
	inflight       []inflightFrame
	broken         error     // set once: nothing more is sent
	retireDeadline time.Time // deadline for outstanding replies; zero while peer is the leader
}

type inflightFrame struct {
	seq      uint64
	batch    []*proposal
	deadline time.Time
}

// openForwardStream dials the leader, and gives up if the known leader changes.
func (s *Store) openForwardStream(id ServerID, addr string, slots <-chan struct{}) (*forwardStream, error) {
	peer, addr, err := s.trans.resolveTarget(id.raftID(), raftAddress(id, addr))
	if err != nil {
		return nil, err
	}
	ctx, cancel := s.whileLeader(s.trans.ctx, id)
	defer cancel()
	conn, err := s.trans.dialPeerContext(ctx, peer, addr)
	if err != nil {
		return nil, err
	}
	return &forwardStream{
		s:        s,
		peer:     peer,
		addr:     addr,
		conn:     conn,
		openedAt: time.Now(),
		slots:    slots,
		done:     make(chan struct{}),
	}, nil
}

// whileLeader returns a context that ends when this server no longer knows id as the leader.
func (s *Store) whileLeader(ctx context.Context, id ServerID) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for {
			leaderChanged := s.leaders.nextChange()
			if leader, _, ok := s.Leader(); !ok || leader != id {
				cancel()
				return
			}
			select {
			case <-leaderChanged:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, cancel
}

// isBroken reports whether a new stream is needed. A retired stream is not replaced yet, because a new stream would make
// the peer drop the replies that it still owes on this one.
func (st *forwardStream) isBroken() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.broken != nil
}

// sendBatch sends a batch as one frame. Only the forwarder's sendLoop calls it, so the write needs no lock.
func (st *forwardStream) sendBatch(batch []*proposal) {
	w := wireForward{Header: st.s.trans.ownHeader()}
	for _, p := range batch {
		w.Entries = append(w.Entries, p.entry)
	}
	seq, ok := st.trackFrame(batch)
	if !ok {
		finishAll(batch, errNotAppended)
		<-st.slots
		return
	}
	w.Seq = seq
	if err := st.writeForward(&w); err != nil {
		st.closeWithError(err) // receiveLoop fails the frames in flight
	}
}

func (st *forwardStream) writeForward(w *wireForward) error {
	payload, err := codec.Marshal(w)
	if err != nil {
		return err
	}
	st.conn.SetWriteDeadline(st.s.trans.deadlineFor(len(payload)))
	return writeFrameAndFlush(st.conn.w, frameForward, payload)
}

// trackFrame records a frame as in flight, and returns its sequence number. It must be called before any of the frame is sent.
// If the stream is broken or retired, it records nothing and returns false.
func (st *forwardStream) trackFrame(batch []*proposal) (seq uint64, ok bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.broken != nil || !st.retireDeadline.IsZero() {
		return 0, false
	}
	st.seq++
	st.inflight = append(st.inflight, inflightFrame{seq: st.seq, batch: batch, deadline: time.Now().Add(forwardTimeout)})
	st.setDeadline()
	return st.seq, true
}

// setDeadline sets the read deadline for the next reply. The caller holds mu.
func (st *forwardStream) setDeadline() {
	var until time.Time
	if len(st.inflight) > 0 {
		until = st.inflight[0].deadline
	}
	if !st.retireDeadline.IsZero() && (until.IsZero() || st.retireDeadline.Before(until)) {
		until = st.retireDeadline
	}
	st.conn.SetReadDeadline(until)
}

// closeWithError ends the stream.
func (st *forwardStream) closeWithError(err error) {
	st.mu.Lock()
	if st.broken == nil {
		st.broken = err
	}
	st.mu.Unlock()
	st.s.trans.closeConn(st.conn)
}

// watchLeader retires the stream whenever its peer is not the known leader. Frames that are still unanswered at the retirement
// deadline have an unknown outcome.
func (st *forwardStream) watchLeader() {
	for {
		leaderChanged := st.s.leaders.nextChange()
		leader, _, known := st.s.Leader()
		switch {
		case !known:
			st.retireWithin(st.s.leaderWaitTimeout()) // the same leader may come back
		case leader != st.peer:
			st.retireWithin(st.s.cfg.Timeouts.Heartbeat / 2)
		default:
			st.cancelRetirement()
		}
		select {
		case <-leaderChanged:
		case <-st.done:
			return
		}
	}
}

// retireWithin stops sending, and gives outstanding replies the given time to arrive. If it is called twice, the earlier
// deadline applies. Waiting longer would not help: a crashed leader never replies, and a deposed one learns of its
// successor about when this server does.
func (st *forwardStream) retireWithin(timeout time.Duration) {
	st.mu.Lock()
	defer st.mu.Unlock()
	until := time.Now() // with no reply outstanding, the stream can end at once
	if len(st.inflight) > 0 {
		until = until.Add(timeout)
	}
	if st.retireDeadline.IsZero() || until.Before(st.retireDeadline) {
		st.retireDeadline = until
		st.setDeadline()
	}
}

// cancelRetirement resumes a stream whose leader was only briefly out of contact. It has no effect once the deadline has passed.
func (st *forwardStream) cancelRetirement() {
	st.mu.Lock()
	defer st.mu.Unlock()
	if time.Now().Before(st.retireDeadline) {
		st.retireDeadline = time.Time{}
		st.setDeadline()
	}
}

// receiveLoop reads replies until the stream ends, and then fails the frames that are still in flight.
func (st *forwardStream) receiveLoop() {
	defer close(st.done)
	for {
		if err := st.receiveOne(); err != nil {
			st.closeWithError(err)
			break
		}
	}

	st.mu.Lock()
	unanswered := st.inflight
	st.inflight = nil
	err := ErrOutcomeUnknown
	if isRefusal(st.broken) {
		// The leader handles frames in order and closes the connection after a refusal, so it accepted none of the remaining frames.
		err = fmt.Errorf("%w: %w", ErrNoQuorum, st.broken)
	}
	st.mu.Unlock()
	for _, fl := range unanswered {
		finishAll(fl.batch, err)
		<-st.slots
	}
}

func (st *forwardStream) receiveOne() error {
	ft, payload, err := readFrame(st.conn.r, nil)
	if err != nil {
		return err
	}
	st.mu.Lock()
	if len(st.inflight) == 0 {
		st.mu.Unlock()
		return fmt.Errorf("%w: reply without a request", ErrPeer)
	}
	fl := st.inflight[0]
	st.mu.Unlock()

	switch {
	case isPeerRefusal(ft, payload):
		return ErrRefusedByPeer
	case ft != frameOutcome:
		return fmt.Errorf("%w: unexpected frame type %d in reply to proposals", ErrPeer, ft)
	}
	outcomes, err := decodeOutcomes(payload, fl.seq, len(fl.batch))
	if err != nil {
		return err
	}

	st.mu.Lock()
	st.inflight = st.inflight[1:]
	st.setDeadline()
	st.mu.Unlock()
	st.deliverOutcomes(fl.batch, outcomes)
	<-st.slots
	return nil
}

// deliverOutcomes finishes each proposal with its outcome, and offers the newest committed entry as a commit hint.
func (st *forwardStream) deliverOutcomes(batch []*proposal, outcomes []wireOutcome) {
	var newest wireOutcome
	for i, o := range outcomes {
		p := batch[i]
		switch o.Code {
		case outcomeDone:
			p.index = o.Index
			p.term = o.Term
			if o.Index > newest.Index {
				newest = o
			}
			p.finish(nil)
		case outcomeNotLeader, outcomeHalted:
			p.finish(errNotAppended)
		case outcomeBusy:
			p.finish(ErrBusy)
		default:
			p.finish(ErrOutcomeUnknown)
		}
	}
	if newest.Index > 0 {
		st.s.hints.offerHint(commitHint{
			leader:     st.peer,
			addr:       st.addr,
			leaderTerm: newest.Term,
			index:      newest.Index,
			term:       newest.Term,
		})
	}
}
