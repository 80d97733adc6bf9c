package raftstore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// serveConn answers the requests of one inbound channel until it ends. It handles one request at a time, which provides
// back-pressure on the peer.
func (t *transport) serveConn(raw net.Conn, peer ServerID) {
	conn := &inboundConn{Conn: raw, clock: &t.readClock}
	defer conn.Close()
	idle, err := t.registerInbound(conn, peer)
	if err != nil {
		t.logRefusal(peer, err)
		return
	}
	if idle != nil {
		idle.Close()
	}
	defer t.serving.Done()
	defer t.unregisterInbound(conn, peer)

	r := bufio.NewReaderSize(conn, connBufferSize)
	w := bufio.NewWriterSize(conn, connBufferSize)
	for {
		conn.SetDeadline(time.Time{}) // there is no timeout between requests
		ft, payload, err := readFrame(r, func(n int) {
			if r.Buffered() < n { // most frames arrive in one piece
				conn.SetDeadline(t.deadlineFor(n)) // also for writes, because TLS can send an alert while it reads
			}
		})
		if err != nil {
			if errors.Is(err, ErrPeer) {
				t.logRefusal(peer, err)
			}
			return
		}
		if !t.markBusy(conn, peer) {
			return
		}
		switch ft {
		case frameForward:
			t.serveForwards(conn, r, w, peer, payload)
			return
		case frameReadIndex:
			if !t.serveReadIndex(conn, w, peer, payload) {
				return
			}
		default:
			if !t.serveRequest(conn, r, w, peer, ft, payload) {
				return
			}
		}
		t.markIdle(conn)
	}
}

// inboundConn records when a connection was last read from.
type inboundConn struct {
	net.Conn
	clock    *atomic.Uint64 // logical clock that counts the reads of all inbound connections
	lastRead atomic.Uint64  // the clock's value at the last read
	busy     bool           // a request is in progress; guarded by the transport's mu
}

// Read reads from the connection and updates lastRead.
func (c *inboundConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.lastRead.Store(c.clock.Add(1))
	return n, err
}

// registerInbound adds a connection. If the peer already has maxInboundPerPeer connections, the new one replaces the one that
// has been idle longest, which is returned for the caller to close. Replacing is necessary because the network can hide a
// disconnect indefinitely, and a peer that lost all its connections that way must be able to reconnect.
//
// A connection with a request in progress is never replaced, because the request would keep waiting for raft. If such requests
// could pile up while the host stalls raft's disk, a peer that times out and redials could exhaust memory.
func (t *transport) registerInbound(conn *inboundConn, peer ServerID) (idle *inboundConn, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.closed:
		return nil, ErrStopped
	case peer.IsZero() || peer == t.self:
		return nil, fmt.Errorf("%w: the peer's id is zero or this server's own", ErrPeer)
	case t.members.wasRemoved(peer):
		return nil, fmt.Errorf("%w: server %s was removed", ErrPeer, peer.short())
	}
	conn.lastRead.Store(t.readClock.Add(1))
	if len(t.inbound[peer]) >= maxInboundPerPeer {
		for c := range t.inbound[peer] {
			if c.busy {
				continue
			}
			if idle == nil || c.lastRead.Load() < idle.lastRead.Load() {
				idle = c
			}
		}
		if idle == nil {
			return nil, errors.New("raftstore: the peer has reached its connection limit, and all its connections are busy")
		}
		delete(t.inbound[peer], idle)
	}
	if t.inbound[peer] == nil {
		t.inbound[peer] = map[*inboundConn]bool{}
	}
	t.inbound[peer][conn] = true
	t.serving.Add(1) // while mu is held, so that Close cannot start waiting after the check of t.closed above
	return idle, nil
}

// markBusy records that conn has a request in progress. It returns false if conn has been replaced.
func (t *transport) markBusy(conn *inboundConn, peer ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	conn.busy = t.inbound[peer][conn] // false if conn is no longer registered
	return conn.busy
}

// markIdle records that conn is waiting for its next request.
func (t *transport) markIdle(conn *inboundConn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	conn.busy = false
}

func (t *transport) unregisterInbound(conn *inboundConn, peer ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.inbound[peer], conn)
	if t.streams[peer] == conn {
		delete(t.streams, peer)
	}
	if len(t.inbound[peer]) == 0 {
		delete(t.inbound, peer)
	}
}

func (t *transport) logRefusal(peer ServerID, err error) {
	t.refused.Add(1)
	level := slog.LevelWarn
	if t.warnThrottle.isRepeat(peer.short(), time.Now()) { // a refused peer can retry without limit
		level = slog.LevelDebug
	}
	t.log.Log(context.Background(), level, "refused a raft peer", "peer", peer.short(), "reason", err)
}

// serveRequest handles one request, and reports whether the connection is still usable.
func (t *transport) serveRequest(conn net.Conn, r *bufio.Reader, w *bufio.Writer, peer ServerID, ft frameType, payload []byte) bool {
	rep, err := t.handleRequest(conn, r, peer, ft, payload)
	// The fence trips when an archive write fails. Check it after raft has replied, so that a write that failed during the
	// request is not acknowledged.
	if t.fence.check() != nil || t.ctx.Err() != nil {
		return false
	}
	conn.SetDeadline(t.deadlineFor(0))
	if err != nil {
		code := refusedFailed
		if errors.Is(err, ErrPeer) {
			code = refusedPeer
			t.logRefusal(peer, err)
		}
		_ = writeFrameAndFlush(w, frameRefusal, []byte{code})
		// A refused peer loses its connection. So does a failed snapshot, whose remaining chunks must not be read as requests.
		return code != refusedPeer && ft != frameSnapshot
	}
	out, err := codec.Marshal(&rep)
	if err != nil {
		return false
	}
	return writeFrameAndFlush(w, frameReply, out) == nil
}

func (t *transport) handleRequest(conn net.Conn, r *bufio.Reader, peer ServerID, ft frameType, payload []byte) (wireReply, error) {
	if t.members.wasRemoved(peer) {
		return wireReply{}, fmt.Errorf("%w: server %s was removed", ErrPeer, peer.short())
	}
	switch ft {
	case frameAppend:
		a, err := decodeAppend(payload, peer)
		if err != nil {
			return wireReply{}, err
		}
		return t.appendEntries(a)
	case frameVote, framePreVote, frameTimeoutNow:
		return t.handleVote(peer, ft, payload)
	case frameSnapshot:
		return t.handleSnapshot(conn, r, peer, payload)
	}
	return wireReply{}, fmt.Errorf("%w: frame type %d is not a request", ErrPeer, ft)
}

// anyVoterID returns the id of some voter in c. Pre-vote requests are passed to raft under this id.
//
// Raft rejects a candidate that is not a voter in the local configuration, but the entry that promoted the candidate
// may not have arrived here yet. Suppose a leader commits a promotion with the new voter's help, and then dies. The new
// voter may have the only log that can win, yet would never get a vote, so a live quorum would stay leaderless. Raft as
// specified (Ongaro, §4.1) grants votes regardless of the configuration. A candidate is a voter according to its own
// log, and removed servers are rejected before this point.
//
// A real vote request is passed without an id, which makes raft skip the check. Its candidate is identified by the
// address, which the transport has verified.
func anyVoterID(c raft.Configuration) []byte {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			return []byte(s.ID)
		}
	}
	return nil
}

// handleVote handles a RequestVote, RequestPreVote or TimeoutNow request.
func (t *transport) handleVote(peer ServerID, ft frameType, payload []byte) (wireReply, error) {
	h, w, err := decodeVote(payload, peer)
	if err != nil {
		return wireReply{}, err
	}
	staleLeader, isCandidate := t.store.candidateState()
	switch ft {
	case frameVote:
		h.ID = nil // makes raft skip its configuration check; see anyVoterID
		return t.dispatchToRaft(&raft.RequestVoteRequest{
			RPCHeader:          h,
			Term:               w.Term,
			Candidate:          h.Addr,
			LastLogIndex:       w.LastIndex,
			LastLogTerm:        w.LastTerm,
			LeadershipTransfer: w.Transfer || isCandidate, // makes raft ignore a stale leader; see candidateState
		}, nil)
	case framePreVote:
		h.ID = anyVoterID(t.store.latestConfiguration())
		if isCandidate && staleLeader != "" {
			h.Addr = []byte(staleLeader) // makes raft ignore the stale leader; see candidateState
		}
		return t.handlePreVote(peer, h, w)
	}

	// The request is a TimeoutNow. Raft starts an election on any such request, without a pre-vote and despite a healthy leader,
	// so accept it only from the leader.
	currentLeader := t.leader.Load()
	if currentLeader == nil || (*currentLeader)() != peer.raftID() {
		return wireReply{}, fmt.Errorf("%w: TimeoutNow from a server that is not the leader", ErrPeer)
	}
	return t.dispatchToRaft(&raft.TimeoutNowRequest{RPCHeader: h}, nil)
}

// handlePreVote passes a pre-vote request to raft. It overrules a granted pre-vote if the peer campaigns too often; see
// preVoteRate.
func (t *transport) handlePreVote(peer ServerID, h raft.RPCHeader, w wireVote) (wireReply, error) {
	rep, err := t.dispatchToRaft(&raft.RequestPreVoteRequest{
		RPCHeader:    h,
		Term:         w.Term,
		LastLogIndex: w.LastIndex,
		LastLogTerm:  w.LastTerm,
	}, nil)
	tooFrequent := t.heartbeatStateOf(peer.raftID()).preVotes.recordAndCheckTooFrequent(time.Now(), t.timeouts.Election)
	if tooFrequent && !t.store.lagsWithinTerm(w.LastIndex, w.LastTerm) {
		rep.OK = false
	}
	if rep.OK && peer.raftID() < t.self.raftID() {
		t.preVotesToLowerID.Add(1) // see RequestPreVote
	}
	return rep, err
}

// handleSnapshot receives the whole snapshot before it passes the request to raft. Raft reads snapshots on its main
// loop, so a slow stream would block heartbeats.
func (t *transport) handleSnapshot(conn net.Conn, r *bufio.Reader, peer ServerID, payload []byte) (wireReply, error) {
	req, err := decodeSnapshot(payload, peer)
	if err != nil {
		return wireReply{}, err
	}
	if !t.receiver.beginReceiving(conn) {
		return wireReply{}, errPeerFailed
	}
	defer t.receiver.endReceiving(conn)
	conn.SetDeadline(t.deadlineFor(int(req.Size)))
	var data snapshotChunks // kept in chunks, because a growing slice would be copied repeatedly
	for left := req.Size; left > 0; {
		ft, chunk, err := readFrame(r, nil)
		if err != nil {
			return wireReply{}, fmt.Errorf("%w: snapshot stream: %w", ErrPeer, err)
		}
		if want := min(left, chunkSize); ft != frameChunk || int64(len(chunk)) != want {
			return wireReply{}, fmt.Errorf("%w: snapshot chunk has %d bytes, expected %d", ErrPeer, len(chunk), want)
		}
		data = append(data, chunk)
		left -= int64(len(chunk))
	}
	if !t.receiver.markComplete(conn) {
		return wireReply{}, errPeerFailed
	}
	return t.installSnapshot(req, data.newReader())
}

// dispatchToRaft passes a request to raft's main loop and waits for the reply.
func (t *transport) dispatchToRaft(cmd any, body io.Reader) (wireReply, error) {
	if err := t.fence.check(); err != nil {
		return wireReply{}, err
	}
	answer := make(chan raft.RPCResponse, 1)
	select {
	case t.consumer <- raft.RPC{Command: cmd, Reader: body, RespChan: answer}:
	case <-t.ctx.Done():
		return wireReply{}, ErrStopped
	}
	select {
	case res := <-answer:
		return toReply(res)
	case <-t.ctx.Done():
		return wireReply{}, ErrStopped
	}
}

func toReply(res raft.RPCResponse) (wireReply, error) {
	if res.Error != nil {
		return wireReply{}, res.Error
	}
	switch v := res.Response.(type) {
	case *raft.AppendEntriesResponse:
		return wireReply{Term: v.Term, LastLog: v.LastLog, OK: v.Success, NoRetryBackoff: v.NoRetryBackoff}, nil
	case *raft.RequestVoteResponse:
		return wireReply{Term: v.Term, OK: v.Granted}, nil
	case *raft.RequestPreVoteResponse:
		return wireReply{Term: v.Term, OK: v.Granted}, nil
	case *raft.InstallSnapshotResponse:
		return wireReply{Term: v.Term, OK: v.Success}, nil
	case *raft.TimeoutNowResponse:
		return wireReply{OK: true}, nil
	}
	return wireReply{}, errPeerFailed
}
