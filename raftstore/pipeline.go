package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxPipelined bounds the AppendEntries requests to one peer that await their answer.
const maxPipelined = 8

var errPipelineClosed = errors.New("raftstore: the pipeline is closed")

// AppendEntriesPipeline opens a connection of its own on which requests follow
// each other without waiting for answers. Raft asks for one after a success, and
// goes back to single requests when it breaks; where one broke a moment ago it
// is told to go on with those.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	peer, addr, err := t.target(id, target)
	if err != nil {
		return nil, err
	}
	if !t.pipes.may(peer, time.Now()) {
		return nil, raft.ErrPipelineReplicationNotSupported
	}
	c, err := t.dial(peer, addr)
	if err != nil {
		t.pipes.ended(peer, time.Now(), time.Now())
		return nil, err
	}
	p := &pipeline{t: t, id: id, conn: c, begun: time.Now(), pulse: t.pulse(id), slots: make(chan struct{}, maxPipelined),
		answered: make(chan raft.AppendFuture), over: make(chan struct{})}
	go p.receive()
	return p, nil
}

// pipeline is one such connection. Answers come in the order of the requests,
// because the peer handles one after the other. Raft's replication to one peer
// is one goroutine, which alone calls AppendEntries and Close.
//
// Raft looks at an answer's term and success and never at an error of its
// future; it even counts a failed one as a contact with the peer. So no failed
// future is ever given to it: the next request fails, raft goes back to single
// requests, from the last index that was answered, and what was in flight is
// sent again. To store entries twice changes nothing; what was not answered is
// not counted.
type pipeline struct {
	t        *transport
	id       raft.ServerID
	conn     *peerConn
	begun    time.Time
	pulse    *pulse        // of the heartbeats beside it
	said     said          // of the caller of AppendEntries alone
	slots    chan struct{} // one token for each request in flight
	answered chan raft.AppendFuture
	over     chan struct{} // closed at the end

	mu       sync.Mutex
	inflight []*pipelined
	err      error // why it is over; set once
}

// pipelined is a request in flight, and raft's view of its answer.
type pipelined struct {
	start   time.Time
	size    int    // in bytes
	stamp   uint64 // of the round of reads when it was sent
	written uint64 // what must be durable before its answer counts
	args    *raft.AppendEntriesRequest
	resp    *raft.AppendEntriesResponse
}

// Error is nil: only answers become futures that raft sees.
func (f *pipelined) Error() error { return nil }

// Start is when the request was sent.
func (f *pipelined) Start() time.Time { return f.start }

// Request is what was sent.
func (f *pipelined) Request() *raft.AppendEntriesRequest { return f.args }

// Response is the answer.
func (f *pipelined) Response() *raft.AppendEntriesResponse { return f.resp }

// said is what the last request on a pipeline has told the peer.
type said struct {
	at           time.Time
	last, commit uint64
}

// again reports whether args tell the same once more. The library does that
// every 20 to 40 ms while nothing happens. Now and then it is sent all the same:
// a connection that the network has dropped is found before entries need it.
// And so it is after a heartbeat that was refused, because the library looks for
// a later term in these answers only.
func (s *said) again(args *raft.AppendEntriesRequest, every time.Duration) bool {
	now := said{time.Now(), args.PrevLogEntry + uint64(len(args.Entries)), args.LeaderCommitIndex}
	if len(args.Entries) == 0 && now.last == s.last && now.commit == s.commit && now.at.Sub(s.at) < every {
		return true
	}
	*s = now
	return false
}

// AppendEntries sends a request; it waits while as many as may be are in flight.
// What tells the peer nothing new gets no answer, and raft waits for none.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := errors.Join(p.t.mayLead(), p.t.mayTalkTo(p.conn.peer)); err != nil {
		p.end(err)
		return nil, err
	}
	if p.t.quiet(p.pulse) && p.said.again(args, p.t.timeouts.Heartbeat) {
		return &pipelined{start: p.said.at, args: args, resp: resp}, p.reason()
	}
	payload, err := encodeAppend(args)
	if err != nil {
		return nil, err
	}
	select {
	case p.slots <- struct{}{}:
	case <-p.over:
		return nil, p.reason()
	}
	f := &pipelined{start: time.Now(), size: len(payload), stamp: p.t.acks.sent(), written: p.t.fence.ahead.written.Load(), args: args, resp: resp}
	until, err := p.begin(f)
	if err != nil {
		return nil, err
	}
	p.conn.SetWriteDeadline(until)
	err = writeFrame(p.conn.w, frameAppend, payload)
	if err == nil {
		err = p.conn.w.Flush()
	}
	if err != nil {
		p.end(err)
		return nil, err
	}
	p.t.sentEntries(len(args.Entries))
	return f, nil
}

// Consumer gives the answers, in order.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.answered }

// Close ends it; nothing that is in flight counts any more.
func (p *pipeline) Close() error {
	p.end(errPipelineClosed)
	return nil
}

// begin enters a request, and says until when it must be written: the peer may do those before it first. An answer is due
// in the time for one request, which begins when it is the first that has none. Were it counted from the sending and added
// up, requests that never cease would put it off for ever, and with it the end of a connection that has died.
func (p *pipeline) begin(f *pipelined) (time.Time, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return time.Time{}, p.err
	}
	p.inflight = append(p.inflight, f)
	if len(p.inflight) == 1 {
		p.conn.SetReadDeadline(p.t.deadline(f.size))
	}
	until := time.Now()
	for _, f := range p.inflight {
		until = until.Add(time.Until(p.t.deadline(f.size)))
	}
	return until, nil
}

func (p *pipeline) end(err error) {
	p.mu.Lock()
	first := p.err == nil
	if first {
		p.err = err
		close(p.over)
	}
	p.mu.Unlock()
	if first {
		p.t.release(p.conn)
		if !errors.Is(err, errPipelineClosed) {
			p.t.pipes.ended(p.conn.peer, p.begun, time.Now())
		}
	}
}

func (p *pipeline) reason() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

func (p *pipeline) receive() {
	for {
		f, err := p.next()
		if err != nil {
			p.end(err)
			return
		}
		if !p.offer(f) {
			return
		}
		<-p.slots
	}
}

// offer gives raft an answer. Raft stops looking at the first one that ends the
// pipeline, and sees that it has only between two requests: one that waits for a
// place would wait for ever, and with it replication to this peer and Shutdown.
func (p *pipeline) offer(f *pipelined) bool {
	limit := time.NewTimer(p.t.timeouts.RPC)
	defer limit.Stop()
	select {
	case p.answered <- f:
		return true
	case <-p.over:
	case <-limit.C:
		p.end(errPipelineClosed)
	case <-p.t.ctx.Done():
		p.end(ErrStopped)
	}
	return false
}

// next reads one answer and checks it as AppendEntries does.
func (p *pipeline) next() (*pipelined, error) {
	rep, err := p.t.readReply(p.conn)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	if len(p.inflight) == 0 {
		p.mu.Unlock()
		return nil, fmt.Errorf("%w: an answer to nothing", ErrPeer)
	}
	f := p.inflight[0]
	p.mu.Unlock()
	if err := p.t.counts(f.args, rep, f.written); err != nil {
		return nil, err
	}
	p.mu.Lock()
	p.inflight = p.inflight[1:]
	until := time.Time{}
	if len(p.inflight) > 0 {
		until = p.t.deadline(p.inflight[0].size)
	}
	p.conn.SetReadDeadline(until)
	p.mu.Unlock()
	p.t.told(p.id, f.args, rep, f.stamp)
	*f.resp = raft.AppendEntriesResponse{Term: rep.Term, LastLog: rep.LastLog, Success: rep.OK, NoRetryBackoff: rep.NoRetryBackoff}
	return f, nil
}

// pipes remembers the pipelines that broke, so that one that breaks as soon as
// it is open does not cost a handshake for every success between.
type pipes struct {
	mu     sync.Mutex
	broken map[ServerID]brokenPipe
}

type brokenPipe struct {
	pause time.Duration
	until time.Time
}

const (
	minPipePause = 100 * time.Millisecond
	maxPipePause = 5 * time.Second
)

func (b *pipes) may(peer ServerID, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !now.Before(b.broken[peer].until)
}

// ended doubles the pause before the next pipeline to peer, unless this one has
// lived longer than the longest.
func (b *pipes) ended(peer ServerID, begun, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	pause := minPipePause
	if old, ok := b.broken[peer]; ok && now.Sub(begun) < maxPipePause {
		pause = min(2*old.pause, maxPipePause)
	}
	if b.broken == nil {
		b.broken = map[ServerID]brokenPipe{}
	}
	b.broken[peer] = brokenPipe{pause: pause, until: now.Add(pause)}
}

// forget drops what is known of a peer that left.
func (b *pipes) forget(peer ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.broken, peer)
}
