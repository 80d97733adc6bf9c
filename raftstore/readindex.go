package raftstore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// Read returns once a read of the local state machine is linearizable: everything committed before the call has been
// applied here. It works on any member, and writes nothing. The leader calls SafeRead. Any other server requests a read
// index from the leader, which runs the same quorum round. Concurrent callers share one request, and requests share the
// leader's rounds.
//
// Read retries across leader changes for as long as Submit does. It then returns ErrNoQuorum, or a *NotLeaderError if a
// leader is known but unreachable from here.
func (s *Store) Read(ctx context.Context) error {
	retry := &leaderRetry{s: s}
	for {
		if err := s.checkRunning(ctx); err != nil {
			return err
		}
		err := s.readOnce(ctx)
		if err == nil {
			return s.checkRunning(ctx)
		}
		if !isRetryableRead(err) {
			return err
		}
		if err := retry.waitForRetry(ctx); err != nil {
			return err
		}
	}
}

// isRetryableRead reports whether a read that failed with err may succeed once a leader is known and reachable.
func isRetryableRead(err error) bool {
	if errors.Is(err, ErrRefusedByPeer) {
		return false
	}
	_, notLeader := errors.AsType[*NotLeaderError](err)
	return notLeader || errors.Is(err, ErrNoQuorum) || errors.Is(err, errNotAppended)
}

func (s *Store) readOnce(ctx context.Context) error {
	if s.raft.State() == raft.Leader {
		return s.SafeRead(ctx)
	}
	r := s.followerReads.joinNextRound()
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
	limited, cancel := context.WithTimeout(ctx, readRoundTimeout)
	defer cancel()
	err := s.awaitApplied(limited, r.index)
	if err != nil && ctx.Err() == nil && limited.Err() != nil {
		return ErrNoQuorum // this server is partitioned, or was removed
	}
	return err
}

// fetchReadIndex requests a read index, and gives up if the known leader changes. Only the index in the reply is trusted. It
// could be too low only if the peer answered for a term that it no longer leads. That cannot happen, because a server
// answers only after a quorum round that began after the request arrived.
//
// Although a read appends nothing, fetchReadIndex returns errNotAppended for a failure that Read should retry.
func (s *Store) fetchReadIndex(r *readRound) error {
	id, addr, ok := s.Leader()
	if !ok || id == s.cfg.ID {
		return errNotAppended
	}
	ctx, cancel := s.whileLeader(s.trans.ctx, id)
	defer cancel()
	answer, err := s.trans.requestReadIndex(ctx, id, addr)
	switch {
	case errors.Is(err, ErrRefusedByPeer):
		return fmt.Errorf("%w: %w", ErrNoQuorum, err)
	case err != nil, answer.Code != outcomeDone:
		return errNotAppended
	}
	r.index = answer.Index
	r.term = answer.LeaderTerm
	s.hints.offerHint(commitHint{
		leader:     id,
		addr:       addr,
		leaderTerm: answer.LeaderTerm,
		index:      answer.Index,
		term:       answer.EntryTerm,
	})
	return nil
}

// requestReadIndex sends one request. It is retried if a pooled connection fails, so it may arrive twice.
func (t *transport) requestReadIndex(ctx context.Context, id ServerID, addr string) (wireReadIndexReply, error) {
	peer, addr, err := t.resolveTarget(id.raftID(), raftAddress(id, addr))
	if err != nil {
		return wireReadIndexReply{}, err
	}
	payload, err := codec.Marshal(&wireReadIndexRequest{Header: t.ownHeader()})
	if err != nil {
		return wireReadIndexReply{}, err
	}
	if c := t.takeIdleConn(peer); c != nil {
		answer, err := t.requestReadIndexOn(ctx, c, payload)
		if err == nil || ctx.Err() != nil || isRefusal(err) {
			return answer, err
		}
	}
	c, err := t.dialPeerContext(ctx, peer, addr)
	if err != nil {
		return wireReadIndexReply{}, err
	}
	return t.requestReadIndexOn(ctx, c, payload)
}

// requestReadIndexOn sends a request on c. It closes the connection if ctx ends, because a late reply could still arrive on it.
func (t *transport) requestReadIndexOn(ctx context.Context, c *peerConn, payload []byte) (wireReadIndexReply, error) {
	stop := context.AfterFunc(ctx, func() { c.Close() })
	answer, err := t.exchangeReadIndex(c, payload)
	if !stop() || err != nil { // stop returns false if ctx has ended, which closes c
		t.closeConn(c)
		return wireReadIndexReply{}, errors.Join(err, ctx.Err())
	}
	t.putIdleConn(c)
	return answer, nil
}

func (t *transport) exchangeReadIndex(c *peerConn, payload []byte) (wireReadIndexReply, error) {
	c.SetDeadline(t.deadlineFor(len(payload)))
	if err := writeFrameAndFlush(c.w, frameReadIndex, payload); err != nil {
		return wireReadIndexReply{}, err
	}
	ft, answer, err := readFrame(c.r, nil)
	switch {
	case err != nil:
		return wireReadIndexReply{}, err
	case isPeerRefusal(ft, answer):
		return wireReadIndexReply{}, ErrRefusedByPeer
	case ft != frameReadIndexReply:
		return wireReadIndexReply{}, fmt.Errorf("%w: unexpected frame type %d in reply to a read index request", ErrPeer, ft)
	}
	return decodeReadIndexReply(answer)
}

// serveReadIndex answers another server's read index request, and reports whether the connection is still usable.
func (t *transport) serveReadIndex(conn net.Conn, w *bufio.Writer, peer ServerID, payload []byte) bool {
	answer, err := t.handleReadIndex(peer, payload)
	if t.fence.check() != nil || t.ctx.Err() != nil {
		return false
	}
	conn.SetDeadline(t.deadlineFor(0))
	if err != nil {
		t.logRefusal(peer, err)
		_ = writeFrameAndFlush(w, frameRefusal, []byte{refusedPeer})
		return false
	}
	out, err := codec.Marshal(&answer)
	if err != nil {
		return false
	}
	return writeFrameAndFlush(w, frameReadIndexReply, out) == nil
}

func (t *transport) handleReadIndex(peer ServerID, payload []byte) (wireReadIndexReply, error) {
	if t.members.wasRemoved(peer) {
		return wireReadIndexReply{}, fmt.Errorf("%w: server %s was removed", ErrPeer, peer.short())
	}
	if err := decodeReadIndexRequest(payload, peer); err != nil {
		return wireReadIndexReply{}, err
	}
	return t.store.readIndexFor(peer)
}

// readIndexFor obtains a read index for peer from the next read round.
func (s *Store) readIndexFor(peer ServerID) (wireReadIndexReply, error) {
	if code := s.leaderRefusalCode(); code != 0 {
		return wireReadIndexReply{Code: code}, nil
	}
	if !s.hasMember(peer) {
		return wireReadIndexReply{}, fmt.Errorf("%w: server %s is not in the configuration", ErrPeer, peer.short())
	}

	limit := time.NewTimer(s.cfg.Timeouts.RPC) // the requester's own timeout
	defer limit.Stop()
	r := s.reads.joinNextRound()
	if r == nil {
		return wireReadIndexReply{Code: outcomeNotLeader}, nil
	}
	select {
	case <-r.done:
	case <-limit.C:
		return wireReadIndexReply{Code: outcomeNotLeader}, nil
	case <-s.trans.ctx.Done():
		return wireReadIndexReply{Code: outcomeNotLeader}, nil
	}
	if r.err != nil {
		return wireReadIndexReply{Code: outcomeNotLeader}, nil
	}

	answer := wireReadIndexReply{Code: outcomeDone, LeaderTerm: r.term, Index: r.index}
	// Add the term of the entry at the read index, if the log still has it. The peer uses it for a commit hint.
	var entry raft.Log
	if s.logs.GetLog(r.index, &entry) == nil && entry.Term <= r.term {
		answer.EntryTerm = entry.Term
	}
	return answer, nil
}
