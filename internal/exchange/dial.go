package exchange

import (
	"context"
	"errors"
	"slices"
	"time"
)

const (
	dialTimeout = 30 * time.Second // limits one attempt of a dial
	slowDial    = 5 * time.Second  // if TCP has not connected after this long, the next request adds an attempt
)

// ErrNotNeeded is the cause with which a caller cancels a request because another server has answered. The pool then cancels the
// request's dial, unless other requests wait for it. After any other cause, such as a deadline, the dial continues, so that the
// caller's next request keeps its place in the queue of a busy server.
var ErrNotNeeded = errors.New("exchange: another server has answered")

// pendingDial is the dial in progress for one address. All requests that need a connection to that address wait for it.
type pendingDial struct {
	done chan struct{} // closed when conn or err is set
	conn *clientConn
	err  error

	// Pool.mu guards these fields.
	waiters   int
	attempts  []*dialAttempt // those that are running, the newest last
	started   time.Time      // of the newest attempt
	connected bool           // an attempt has reached the server, and is now the only one
}

// dialAttempt is one call of the pool's dial function.
type dialAttempt struct{ cancel context.CancelFunc }

type connectedKey struct{}

// NoteConnected tells the pool that its dial function, which was called with ctx, has connected and begins its handshake. From
// then on a delay means that the server is busy, so the pool does not dial it again. Other contexts are ignored.
//
// Call it only if the pool's servers can replace each other, because a success at one then cancels abandoned handshakes with others.
func NoteConnected(ctx context.Context) {
	if note, ok := ctx.Value(connectedKey{}).(func()); ok {
		note()
	}
}

// joinDial returns the dial for addr, and starts it if necessary. The caller holds mu, and must then call awaitDial.
func (p *Pool) joinDial(ctx context.Context, addr string) *pendingDial {
	d := p.dials[addr]
	if d == nil {
		d = &pendingDial{done: make(chan struct{})}
		p.dials[addr] = d
		p.startAttempt(ctx, addr, d)
	} else if !d.connected && time.Since(d.started) >= slowDial {
		// The server may be back long before TCP tries again. The older attempt continues, because it may only be slow.
		p.startAttempt(ctx, addr, d)
	}
	d.waiters++
	return d
}

// awaitDial waits until d has ended or ctx ends.
func (p *Pool) awaitDial(ctx context.Context, addr string, d *pendingDial) error {
	select {
	case <-d.done:
		return d.err
	case <-ctx.Done():
	}
	cause := context.Cause(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	d.waiters--
	unwanted := d.waiters == 0 && errors.Is(cause, ErrNotNeeded)
	if unwanted && p.dials[addr] == d {
		p.endDial(addr, nil, ErrNotNeeded)
	}
	return cause
}

// startAttempt calls the dial function in the background. The caller holds mu.
func (p *Pool) startAttempt(ctx context.Context, addr string, d *pendingDial) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dialTimeout)
	attempt := &dialAttempt{cancel}
	d.attempts = append(d.attempts, attempt)
	d.started = time.Now()
	ctx = context.WithValue(ctx, connectedKey{}, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if slices.Contains(d.attempts, attempt) {
			d.connected = true
			d.cancelAttemptsExcept(attempt)
		}
	})
	go p.runAttempt(ctx, addr, d, attempt)
}

// runAttempt ends the dial if the attempt succeeds, or if it fails and there is no newer one.
func (p *Pool) runAttempt(ctx context.Context, addr string, d *pendingDial, attempt *dialAttempt) {
	defer attempt.cancel()
	conn, err := p.dial(ctx, "tcp", addr)

	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(d.attempts, attempt)
	switch {
	case i < 0: // it was cancelled
		if err == nil {
			go conn.Close()
		}
	case err == nil:
		p.endDial(addr, newClientConn(conn, &p.retired), nil)
	case i == len(d.attempts)-1:
		p.endDial(addr, nil, err)
	default:
		d.attempts = slices.Delete(d.attempts, i, i+1)
	}
}

// cancelAbandonedHandshakes cancels the handshakes whose requests have all given up, now that a new connection has served a
// request. The connection alone would not be enough, because its server may have no quorum, or close it at once.
func (p *Pool) cancelAbandonedHandshakes() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for addr, d := range p.dials {
		if d.connected && d.waiters == 0 {
			p.endDial(addr, nil, ErrNotNeeded)
		}
	}
}

// endDial ends the dial for addr with a connection or an error, and forgets the closed connections to addr. The caller holds mu.
func (p *Pool) endDial(addr string, conn *clientConn, err error) {
	list := slices.DeleteFunc(p.conns[addr], func(c *clientConn) bool {
		closing, _ := c.isClosing()
		return closing
	})
	if conn != nil {
		list = append(list, conn)
	}
	p.conns[addr] = list
	if len(list) == 0 {
		delete(p.conns, addr)
	}

	d := p.dials[addr]
	delete(p.dials, addr)
	d.cancelAttemptsExcept(nil)
	d.conn = conn
	d.err = err
	close(d.done)
}

func (d *pendingDial) cancelAttemptsExcept(keep *dialAttempt) {
	for _, attempt := range d.attempts {
		if attempt != keep {
			attempt.cancel()
		}
	}
	d.attempts = slices.DeleteFunc(d.attempts, func(attempt *dialAttempt) bool { return attempt != keep })
}
