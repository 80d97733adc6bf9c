package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/monotonic"
)

// maxPipelined bounds the AppendEntries requests to one peer that await their answer.
const maxPipelined = 8

var errPipelineClosed = errors.New("raftstore: the pipeline is closed")

// AppendEntriesPipeline opens a dedicated connection on which requests are sent without waiting for replies. Raft
// requests a pipeline after a successful append, and falls back to single requests when it breaks. Shortly after a
// failure, raft is told to stay with single requests.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	peer, addr, err := t.resolveTarget(id, target)
	if err != nil {
		return nil, err
	}
	if !t.backoff.mayOpen(peer, time.Now()) {
		return nil, raft.ErrPipelineReplicationNotSupported
	}
	c, err := t.dialPeer(peer, addr)
	if err != nil {
		t.backoff.recordFailure(peer, time.Now(), time.Now()) // the pipeline ended as soon as it began
		return nil, err
	}
	p := &pipeline{
		t:          t,
		id:         id,
		conn:       c,
		openedAt:   time.Now(),
		heartbeats: t.heartbeatStateOf(id),
		slots:      make(chan struct{}, maxPipelined),
		replies:    make(chan raft.AppendFuture),
		done:       make(chan struct{}),
	}
	go p.receiveLoop()
	return p, nil
}

// pipeline implements raft.AppendPipeline. Replies arrive in order, because the peer handles requests sequentially.
// Only raft's replication goroutine for that peer calls AppendEntries and Close.
//
// Raft ignores a future's error, and even counts a failed future as contact with the peer. The pipeline therefore never
// delivers a failed future. Instead the next request fails, and raft falls back to single requests from the last
// acknowledged index. Resending the entries in flight is safe, because storing them twice changes nothing and they were
// never counted.
type pipeline struct {
	t          *transport
	id         raft.ServerID
	conn       *peerConn
	openedAt   time.Time
	heartbeats *heartbeatState    // of the same peer
	last       lastAppend         // used only by AppendEntries
	writeLimit monotonic.Deadline // used only by AppendEntries
	slots      chan struct{}      // one token for each request in flight
	replies    chan raft.AppendFuture
	done       chan struct{} // closed when the pipeline ends

	mu       sync.Mutex
	inflight []*pipelinedRequest
	err      error // why it ended; set once
}

// pipelinedRequest is a request in flight. It implements raft.AppendFuture.
type pipelinedRequest struct {
	start   time.Time
	size    int    // in bytes
	stamp   uint64 // see ackTracker
	written uint64 // number of asynchronous writes that must be durable before the reply is delivered
	args    *raft.AppendEntriesRequest
	resp    *raft.AppendEntriesResponse
}

// Error returns nil, because raft receives only futures that have a reply.
func (f *pipelinedRequest) Error() error { return nil }

// Start returns the time when the request was sent.
func (f *pipelinedRequest) Start() time.Time { return f.start }

// Request returns the request.
func (f *pipelinedRequest) Request() *raft.AppendEntriesRequest { return f.args }

// Response returns the peer's reply.
func (f *pipelinedRequest) Response() *raft.AppendEntriesResponse { return f.resp }

// lastAppend records the last index and commit index that a pipeline has sent.
type lastAppend struct {
	at           time.Time
	last, commit uint64
}

// isRepeat reports whether args only repeats the request recorded in s, and that request was sent less than interval ago. If
// it returns false, it also records args in s as the latest request.
//
// An idle raft repeats its request every 20 to 40 ms. One repeat per interval is still sent, so that a dead connection is
// found before entries need it. After a rejected heartbeat the caller skips no repeats, because raft looks for a later term
// only in the replies to these requests.
func (s *lastAppend) isRepeat(args *raft.AppendEntriesRequest, interval time.Duration) bool {
	next := lastAppend{
		at:     time.Now(),
		last:   args.PrevLogEntry + uint64(len(args.Entries)),
		commit: args.LeaderCommitIndex,
	}
	nothingNew := len(args.Entries) == 0 && next.last == s.last && next.commit == s.commit
	if nothingNew && next.at.Sub(s.at) < interval {
		return true
	}
	*s = next
	return false
}

// AppendEntries sends a request, and blocks while maxPipelined are in flight. A redundant request may be skipped. It
// then gets no reply, and raft does not wait for one.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.t.store.holdBackFrom(p.id, args); err != nil {
		return nil, err
	}
	now := monotonic.Now()
	if err := errors.Join(p.t.checkDiskResponsive(now), p.t.checkCanSend(p.conn.peer)); err != nil {
		p.closeWithError(err)
		return nil, err
	}
	if p.t.canSkipRepeats(p.heartbeats, now) && p.last.isRepeat(args, p.t.timeouts.Heartbeat) {
		return &pipelinedRequest{start: p.last.at, args: args, resp: resp}, p.closeReason()
	}

	payload, err := encodeAppend(args)
	if err != nil {
		return nil, err
	}
	select {
	case p.slots <- struct{}{}:
	case <-p.done:
		return nil, p.closeReason()
	}

	f := &pipelinedRequest{
		start:   monotonic.Now(), // the wait for a slot does not count against the deadlines
		size:    len(payload),
		stamp:   p.t.acks.currentStamp(),
		written: p.t.fence.unsynced.written.Load(),
		args:    args,
		resp:    resp,
	}
	until, err := p.trackRequest(f)
	if err != nil {
		return nil, err
	}
	_ = p.writeLimit.Move(f.start, until, p.conn.SetWriteDeadline) // on a closed connection, the write fails too
	if err := writeFrameAndFlush(p.conn.w, frameAppend, payload); err != nil {
		p.closeWithError(err)
		return nil, err
	}
	p.t.recordEntriesSent(len(args.Entries), f.start)
	return f, nil
}

// Consumer returns the channel on which the replies are delivered, in order.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.replies }

// Close ends the pipeline. Replies to requests in flight are discarded.
func (p *pipeline) Close() error {
	p.closeWithError(errPipelineClosed)
	return nil
}

// trackRequest records a request as in flight and returns its write deadline, which is the sum of the time allowed for each
// request in flight.
//
// It sets the read deadline only if no other request is in flight, because that deadline covers only the oldest unanswered
// request. If every new request extended it, steady traffic would keep a dead connection open forever.
func (p *pipeline) trackRequest(f *pipelinedRequest) (time.Time, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return time.Time{}, p.err
	}
	p.inflight = append(p.inflight, f)
	if len(p.inflight) == 1 {
		p.conn.SetReadDeadline(f.start.Add(p.t.timeoutFor(f.size)))
	}
	until := f.start
	for _, f := range p.inflight {
		until = until.Add(p.t.timeoutFor(f.size))
	}
	return until, nil
}

func (p *pipeline) closeWithError(err error) {
	p.mu.Lock()
	first := p.err == nil
	if first {
		p.err = err
		close(p.done)
	}
	p.mu.Unlock()
	if first {
		p.t.closeConn(p.conn)
		if !errors.Is(err, errPipelineClosed) {
			p.t.backoff.recordFailure(p.conn.peer, p.openedAt, time.Now())
		}
	}
}

func (p *pipeline) closeReason() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

func (p *pipeline) receiveLoop() {
	for {
		f, err := p.readNextReply()
		if err != nil {
			p.closeWithError(err)
			return
		}
		if !p.deliverReply(f) {
			return
		}
		<-p.slots
	}
}

// deliverReply passes a reply to raft, and returns false if the pipeline has ended instead. It needs a timeout, because raft
// stops consuming after the first unsuccessful reply, and raft's sender notices that only between requests. Without the
// timeout, a request that waits for a slot would block forever, and so would replication to this peer and Shutdown.
func (p *pipeline) deliverReply(f *pipelinedRequest) bool {
	select {
	case p.replies <- f: // raft is usually waiting, and then no timer is needed
		return true
	default:
	}
	limit := time.NewTimer(p.t.timeouts.RPC)
	defer limit.Stop()
	select {
	case p.replies <- f:
		return true
	case <-p.done:
	case <-limit.C:
		p.closeWithError(errPipelineClosed)
	case <-p.t.ctx.Done():
		p.closeWithError(ErrStopped)
	}
	return false
}

// readNextReply reads the reply to the oldest request in flight, and processes it as transport.sendEntries does.
func (p *pipeline) readNextReply() (*pipelinedRequest, error) {
	rep, err := p.t.readReply(p.conn)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	if len(p.inflight) == 0 {
		p.mu.Unlock()
		return nil, fmt.Errorf("%w: reply without a request", ErrPeer)
	}
	f := p.inflight[0]
	p.mu.Unlock()
	if err := p.t.awaitLocalSync(f.args, rep, f.written); err != nil {
		return nil, err
	}

	p.mu.Lock()
	p.inflight = p.inflight[1:]
	until := time.Time{}
	if len(p.inflight) > 0 {
		until = p.t.deadlineFor(p.inflight[0].size)
	}
	p.conn.SetReadDeadline(until)
	p.mu.Unlock()

	p.t.recordAppendReply(p.id, f.args, rep, f.stamp)
	*f.resp = raft.AppendEntriesResponse{Term: rep.Term, LastLog: rep.LastLog, Success: rep.OK, NoRetryBackoff: rep.NoRetryBackoff}
	return f, nil
}

// pipelineBackoff delays new pipelines after a failure. Otherwise a pipeline that always breaks immediately would cost a
// handshake after every successful append.
type pipelineBackoff struct {
	mu     sync.Mutex
	broken map[ServerID]peerBackoff
}

type peerBackoff struct {
	pause time.Duration
	until time.Time
}

const (
	minPipelineBackoff = 100 * time.Millisecond
	maxPipelineBackoff = 5 * time.Second
)

func (b *pipelineBackoff) mayOpen(peer ServerID, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !now.Before(b.broken[peer].until)
}

// recordFailure doubles the backoff for peer, or resets it if the pipeline lasted longer than the maximum backoff.
func (b *pipelineBackoff) recordFailure(peer ServerID, begun, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	pause := minPipelineBackoff
	if old, ok := b.broken[peer]; ok && now.Sub(begun) < maxPipelineBackoff {
		pause = min(2*old.pause, maxPipelineBackoff)
	}
	if b.broken == nil {
		b.broken = map[ServerID]peerBackoff{}
	}
	b.broken[peer] = peerBackoff{pause: pause, until: now.Add(pause)}
}

// forgetPeer removes the backoff of a peer that has left the configuration.
func (b *pipelineBackoff) forgetPeer(peer ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.broken, peer)
}
