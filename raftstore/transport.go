package raftstore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// Dialer opens an authenticated channel to the server with the given id, whose last known address is addr. It must fail if any
// other server answers. The store closes the channel.
type Dialer interface {
	Dial(ctx context.Context, id ServerID, addr string) (net.Conn, error)
}

// transport is the store's raft.Transport. It checks every message against the identity of the channel on which it arrived; see
// DESIGN.md for the rules.
type transport struct {
	self          ServerID
	addr          raft.ServerAddress
	dialer        Dialer
	timeouts      Timeouts
	fence         *fence // once tripped by a fatal error, it stops all messages
	log           *slog.Logger
	consumer      chan raft.RPC
	members       *members
	acks          *ackTracker
	matched       matchTracker
	backoff       pipelineBackoff
	leaderLease   leaderLease
	observeBatch  func(n int)               // receives the number of entries in each request; may be nil
	lastEntriesAt atomic.Pointer[time.Time] // when entries were sent last
	warnThrottle  logThrottle

	snapshotsOut, snapshotsIn atomic.Uint64
	leader                    atomic.Pointer[func() raft.ServerID] // returns the leader that raft knows; nil until raft has started
	store                     localStore                           // set before any connection is served
	refused                   atomic.Uint64                        // number of refused connections and messages
	preVotesToLowerID         atomic.Uint64                        // pre-votes that were granted to servers with a lower id
	yieldedAt                 atomic.Pointer[time.Time]            // when this server last abandoned a round of pre-votes
	readClock                 atomic.Uint64                        // see inboundConn
	appendLock                diskLock                             // held while raft processes entries or a snapshot
	snapshotLock              *diskLock                            // held while a snapshot is installed (see fsmSnapshot.Persist); set before serving
	receiver                  snapshotReceiver

	ctx    context.Context // ends when the transport closes
	cancel context.CancelFunc

	mu         sync.Mutex
	closed     bool
	idle       map[ServerID][]*peerConn
	open       map[ServerID]map[*peerConn]bool // all outbound connections, in use or idle
	inbound    map[ServerID]map[*inboundConn]bool
	streams    map[ServerID]net.Conn // each peer's inbound connection for forwarded proposals
	heartbeats map[raft.ServerID]*heartbeatState
	serving    sync.WaitGroup
}

var (
	_ raft.Transport   = (*transport)(nil)
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

// localStore is the part of Store that the transport uses.
type localStore interface {
	isCompacted(index uint64) (applied uint64, gone bool)
	candidateState() (last raft.ServerAddress, ok bool)
	proposeFor(peer ServerID, entries [][]byte, fr *forwardedBatch) error
	readIndexFor(peer ServerID) (wireReadIndexReply, error)
	latestConfiguration() raft.Configuration // the latest appended one
	hasLogUpTo(index, term uint64) bool
	lagsWithinTerm(index, term uint64) bool
	pendingWriteAge(now time.Time) time.Duration
	holdBackFrom(peer raft.ServerID, args *raft.AppendEntriesRequest) error
}

type peerConn struct {
	net.Conn
	peer      ServerID
	dialledAt time.Time
	shared    bool // it belongs to the pool that any request can use; guarded by the transport's mu
	r         *bufio.Reader
	w         *bufio.Writer
}

func newTransport(self ServerID, addr string, d Dialer, t Timeouts, f *fence, log *slog.Logger) *transport {
	ctx, cancel := context.WithCancel(context.Background())
	tr := &transport{
		self:         self,
		addr:         raftAddress(self, addr),
		dialer:       d,
		timeouts:     t,
		fence:        f,
		log:          log,
		consumer:     make(chan raft.RPC),
		acks:         newAckTracker(),
		ctx:          ctx,
		cancel:       cancel,
		idle:         map[ServerID][]*peerConn{},
		open:         map[ServerID]map[*peerConn]bool{},
		inbound:      map[ServerID]map[*inboundConn]bool{},
		streams:      map[ServerID]net.Conn{},
		heartbeats:   map[raft.ServerID]*heartbeatState{},
		warnThrottle: logThrottle{last: map[string]time.Time{}},
	}
	tr.members = newMembers(tr.dropPeer)
	tr.members.log = log
	tr.members.self = self
	return tr
}

// Consumer returns the channel on which raft receives inbound requests, including heartbeats.
func (t *transport) Consumer() <-chan raft.RPC { return t.consumer }

// LocalAddr returns this server's address, which includes its id.
func (t *transport) LocalAddr() raft.ServerAddress { return t.addr }

// EncodePeer returns the address unchanged, because it already includes the server's id.
func (t *transport) EncodePeer(_ raft.ServerID, a raft.ServerAddress) []byte { return []byte(a) }

// DecodePeer is the inverse of EncodePeer.
func (t *transport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler ignores the handler. It would run concurrently with raft's main loop, where a heartbeat could
// race with a vote and cause two votes in one term.
func (t *transport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntries sends entries or a heartbeat.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.checkDiskResponsive(monotonic.Now()); err != nil {
		return err
	}
	if isHeartbeat(args) {
		return t.sendHeartbeat(id, target, args, resp)
	}
	if err := t.store.holdBackFrom(id, args); err != nil {
		return err
	}
	return t.sendEntries(id, target, args, resp)
}

func (t *transport) sendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	payload, err := encodeAppend(args)
	if err != nil {
		return err
	}
	stamp := t.acks.currentStamp()
	written := t.fence.unsynced.written.Load()
	rep, err := t.callPeer(id, target, frameAppend, payload)
	if err != nil {
		return err
	}
	if err := t.awaitLocalSync(args, rep, written); err != nil {
		return err
	}
	t.recordEntriesSent(len(args.Entries), monotonic.Now())
	t.recordAppendReply(id, args, rep, stamp)
	*resp = raft.AppendEntriesResponse{Term: rep.Term, LastLog: rep.LastLog, Success: rep.OK, NoRetryBackoff: rep.NoRetryBackoff}
	return nil
}

// awaitLocalSync delays a peer's acknowledgement of entries until they are durable on this server too. The parameter written
// counts the asynchronous writes that the journal had made before the request was sent; see fence.awaitDurable.
func (t *transport) awaitLocalSync(args *raft.AppendEntriesRequest, rep wireReply, written uint64) error {
	if !rep.OK || len(args.Entries) == 0 {
		return t.fence.check()
	}
	return t.fence.awaitDurable(t.ctx, written)
}

// RequestVote asks for a vote.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	rep, err := t.callVote(id, target, frameVote, wireVote{
		Header:    toWireHeader(args.RPCHeader),
		Term:      args.Term,
		LastIndex: args.LastLogIndex,
		LastTerm:  args.LastLogTerm,
		Transfer:  args.LeadershipTransfer,
	})
	if err != nil {
		return err
	}
	*resp = raft.RequestVoteResponse{Term: rep.Term, Granted: rep.OK}
	return nil
}

// RequestPreVote asks whether the target would vote for this server. If two servers ask each other at the same time, the one with
// the higher id abandons its round. Without that rule, both would vote for themselves, and one in three elections would fail in a
// cluster that spans regions.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	sent := time.Now()
	grantedBefore := t.preVotesToLowerID.Load()
	rep, err := t.callVote(id, target, framePreVote, wireVote{
		Header:    toWireHeader(args.RPCHeader),
		Term:      args.Term,
		LastIndex: args.LastLogIndex,
		LastTerm:  args.LastLogTerm,
	})
	if err != nil {
		return err
	}
	t.noteRoundTrip(id, sent) // a cluster that is too slow to elect a leader has no heartbeats to measure

	granted := rep.OK
	hasRival := t.preVotesToLowerID.Load() != grantedBefore // a server with a lower id got a pre-vote from this one meanwhile
	if granted && hasRival && t.yieldRound(sent) {
		granted = false // abandon the round: raft sees the pre-vote as refused
	}
	*resp = raft.RequestPreVoteResponse{Term: rep.Term, Granted: granted}
	return nil
}

// TimeoutNow tells the target to start an election, as the last step of a leadership transfer.
func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, _ *raft.TimeoutNowResponse) error {
	_, err := t.callVote(id, target, frameTimeoutNow, wireVote{Header: toWireHeader(args.RPCHeader)})
	return err
}

func (t *transport) callVote(id raft.ServerID, target raft.ServerAddress, ft frameType, w wireVote) (wireReply, error) {
	payload, err := codec.Marshal(&w)
	if err != nil {
		return wireReply{}, err
	}
	return t.callPeer(id, target, ft, payload)
}

// InstallSnapshot streams a snapshot over a connection of its own.
func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, data io.Reader) error {
	payload, err := codec.Marshal(&wireSnapshot{
		Header:      toWireHeader(args.RPCHeader),
		Term:        args.Term,
		LastIndex:   args.LastLogIndex,
		LastTerm:    args.LastLogTerm,
		Config:      args.Configuration,
		ConfigIndex: args.ConfigurationIndex,
		Size:        args.Size,
	})
	if err != nil {
		return err
	}
	peer, addr, err := t.resolveTarget(id, target)
	if err != nil {
		return err
	}
	c, err := t.dialPeer(peer, addr)
	if err != nil {
		return err
	}
	defer t.closeConn(c)

	c.SetDeadline(t.deadlineFor(int(args.Size)))
	if err := writeFrame(c.w, frameSnapshot, payload); err != nil {
		return err
	}
	if err := sendChunks(c.w, data, args.Size); err != nil {
		return err
	}
	rep, err := t.flushAndReadReply(c)
	if err != nil {
		return err
	}
	if rep.OK && rep.Term == args.Term {
		t.snapshotsOut.Add(1)
		t.matched.recordMatch(peer, args.Term, args.LastLogIndex)
	}
	*resp = raft.InstallSnapshotResponse{Term: rep.Term, Success: rep.OK}
	return nil
}

func sendChunks(w *bufio.Writer, data io.Reader, size int64) error {
	buf := make([]byte, chunkSize)
	for left := size; left > 0; {
		n := min(left, chunkSize)
		if _, err := io.ReadFull(data, buf[:n]); err != nil {
			return fmt.Errorf("raftstore: reading the snapshot to send: %w", err)
		}
		if err := writeFrame(w, frameChunk, buf[:n]); err != nil {
			return err
		}
		left -= n
	}
	return nil
}

// callPeer sends one request and waits for its reply. If the peer has closed the pooled connection in the meantime, callPeer
// retries once on a new connection. That is safe, because raft's requests may arrive twice.
func (t *transport) callPeer(id raft.ServerID, target raft.ServerAddress, ft frameType, payload []byte) (wireReply, error) {
	peer, addr, err := t.resolveTarget(id, target)
	if err != nil {
		return wireReply{}, err
	}
	if c := t.takeIdleConn(peer); c != nil {
		rep, err := t.roundTrip(c, ft, payload)
		if err == nil || errors.Is(err, os.ErrDeadlineExceeded) || isRefusal(err) {
			return rep, err
		}
	}
	c, err := t.dialPeer(peer, addr)
	if err != nil {
		return wireReply{}, err
	}
	return t.roundTrip(c, ft, payload)
}

func isRefusal(err error) bool {
	return errors.Is(err, ErrRefusedByPeer) || errors.Is(err, errPeerFailed)
}

// ownHeader returns the header that identifies this server.
func (t *transport) ownHeader() wireHeader {
	return wireHeader{Version: uint8(raft.ProtocolVersionMax), ID: []byte(t.self.String()), Addr: []byte(t.addr)}
}

// rpcHeader returns the same header as ownHeader, in raft's type.
func (t *transport) rpcHeader() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(t.self.String()), Addr: []byte(t.addr)}
}

// resolveTarget returns the id and the network address in target. It fails if target belongs to a server other than id, or if
// nothing may be sent to that server.
func (t *transport) resolveTarget(id raft.ServerID, target raft.ServerAddress) (ServerID, string, error) {
	peer, addr, err := parseRaftAddress(target)
	if err != nil {
		return ServerID{}, "", err
	}
	if peer.raftID() != id {
		return ServerID{}, "", fmt.Errorf("%w: the address belongs to another server", ErrPeer)
	}
	if err := t.checkCanSend(peer); err != nil {
		return ServerID{}, "", err
	}
	return peer, addr, nil
}

// checkCanSend fails if the fence has tripped or peer was removed. It must be called before anything is sent.
func (t *transport) checkCanSend(peer ServerID) error {
	if err := t.fence.check(); err != nil {
		return err
	}
	if t.members.wasRemoved(peer) {
		return fmt.Errorf("%w: server %s was removed", ErrPeer, peer.short())
	}
	return nil
}

func (t *transport) roundTrip(c *peerConn, ft frameType, payload []byte) (wireReply, error) {
	c.SetDeadline(t.deadlineFor(len(payload)))
	if err := writeFrame(c.w, ft, payload); err != nil {
		t.closeConn(c)
		return wireReply{}, err
	}
	rep, err := t.flushAndReadReply(c)
	if err != nil {
		t.closeConn(c)
		return wireReply{}, err
	}
	t.putIdleConn(c)
	return rep, nil
}

func (t *transport) flushAndReadReply(c *peerConn) (wireReply, error) {
	if err := c.w.Flush(); err != nil {
		return wireReply{}, err
	}
	return t.readReply(c)
}

func (t *transport) readReply(c *peerConn) (wireReply, error) {
	var rep wireReply
	ft, payload, err := readFrame(c.r, nil)
	switch {
	case err != nil:
		return rep, err
	case isPeerRefusal(ft, payload):
		return rep, ErrRefusedByPeer
	case ft == frameRefusal:
		return rep, errPeerFailed
	case ft != frameReply:
		return rep, fmt.Errorf("%w: unexpected frame type %d in a reply", ErrPeer, ft)
	}
	if err := decodeCBOR(payload, &rep); err != nil {
		return wireReply{}, fmt.Errorf("%w: reply: %w", ErrPeer, err)
	}
	return rep, nil
}

// deadlineFor returns the deadline for an exchange of n bytes that begins now.
func (t *transport) deadlineFor(n int) time.Time { return monotonic.Now().Add(t.timeoutFor(n)) }

// timeoutFor returns the time allowed for an exchange of n bytes: Timeouts.RPC, plus one second for each MiB.
func (t *transport) timeoutFor(n int) time.Duration {
	return t.timeouts.RPC + time.Duration(n>>20)*time.Second
}

func (t *transport) takeIdleConn(peer ServerID) *peerConn {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := t.idle[peer]
	if len(list) == 0 {
		return nil
	}
	c := list[len(list)-1]
	t.idle[peer] = list[:len(list)-1]
	return c
}

func (t *transport) dialPeer(peer ServerID, addr string) (*peerConn, error) {
	return t.dialPeerContext(t.ctx, peer, addr)
}

func (t *transport) dialPeerContext(ctx context.Context, peer ServerID, addr string) (*peerConn, error) {
	ctx, cancel := context.WithTimeout(ctx, t.timeouts.Dial)
	defer cancel()
	conn, err := t.dialer.Dial(ctx, peer, addr)
	if err != nil {
		return nil, err
	}
	c := &peerConn{
		Conn:      conn,
		peer:      peer,
		dialledAt: time.Now(),
		r:         bufio.NewReaderSize(conn, connBufferSize),
		w:         bufio.NewWriterSize(conn, connBufferSize),
	}
	if !t.registerOutbound(c) {
		conn.Close()
		return nil, ErrStopped
	}
	return c, nil
}

// registerOutbound adds c to the open connections. It returns false instead if the transport is closed or the peer was removed.
func (t *transport) registerOutbound(c *peerConn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.members.wasRemoved(c.peer) {
		return false
	}
	if t.open[c.peer] == nil {
		t.open[c.peer] = map[*peerConn]bool{}
	}
	t.open[c.peer][c] = true
	return true
}

func (t *transport) closeConn(c *peerConn) {
	c.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open[c.peer], c)
	if len(t.open[c.peer]) == 0 {
		delete(t.open, c.peer)
	}
}

// putIdleConn returns c to the pool. It closes c instead if the transport is closed, the peer was dropped, or the pool is full.
func (t *transport) putIdleConn(c *peerConn) {
	t.mu.Lock()
	keep := !t.closed && t.open[c.peer][c] && len(t.idle[c.peer]) < maxIdlePerPeer
	if keep {
		c.shared = true
		t.idle[c.peer] = append(t.idle[c.peer], c)
	}
	t.mu.Unlock()
	if !keep {
		t.closeConn(c)
	}
}

func (t *transport) recordEntriesSent(n int, now time.Time) {
	if n == 0 {
		return
	}
	t.lastEntriesAt.Store(new(now))
	if t.observeBatch != nil {
		t.observeBatch(n)
	}
}

// dropPeer closes every connection with a server that left the configuration.
func (t *transport) dropPeer(peer ServerID) {
	t.matched.forgetPeer(peer)
	t.backoff.forgetPeer(peer)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return // Close closes all connections
	}
	list := appendConns(nil, t.open[peer], t.inbound[peer])
	delete(t.open, peer)
	delete(t.idle, peer)
	delete(t.inbound, peer)
	delete(t.streams, peer)
	delete(t.heartbeats, peer.raftID())
	t.serving.Go(func() { closeAll(list) })
}

func appendConns(list []net.Conn, out map[*peerConn]bool, in map[*inboundConn]bool) []net.Conn {
	for c := range out {
		list = append(list, c)
	}
	for c := range in {
		list = append(list, c)
	}
	return list
}

// closeAll closes the connections concurrently. Closing TLS sends an alert, which can block for seconds if the host
// stops reading. The caller must therefore hold no lock. Nor may it be the state machine's goroutine, on which dropPeer
// is called.
func closeAll(list []net.Conn) {
	var closing sync.WaitGroup
	for _, c := range list {
		closing.Go(func() { c.Close() })
	}
	closing.Wait()
}

// Close closes all connections and waits for their handlers.
func (t *transport) Close() error {
	t.cancel()
	t.mu.Lock()
	t.closed = true
	var list []net.Conn
	for _, set := range t.open {
		list = appendConns(list, set, nil)
	}
	for _, set := range t.inbound {
		list = appendConns(list, nil, set)
	}
	t.idle = map[ServerID][]*peerConn{}
	t.mu.Unlock()
	closeAll(list)
	t.serving.Wait()
	return nil
}
