package exchange

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	pingTime   = 30 * time.Second // of silence before a connection's life is checked
	pongTime   = 15 * time.Second // for the answer
	restTime   = time.Minute      // without a request, after which a client hangs up
	answerTime = 30 * time.Second // from the first byte of an answer to its last
)

var (
	// errElsewhere says that a server has not looked at a request, and will not.
	errElsewhere = errors.New("exchange: the server accepts no more requests on this connection")
	errLost      = errors.New("exchange: the connection is lost")
)

// clientConn is the client's end of a connection.
type clientConn struct {
	conn    net.Conn
	in      *Input
	retired *atomic.Bool // its pool is; then it ends with its last request

	writing chan struct{} // held by who writes; guards out and next
	out     output
	next    uint32

	mu      sync.Mutex // guards what follows
	waiting map[uint32]*call
	places  int   // that are taken, of MaxRequests
	spent   bool  // no place is given any more
	err     error // why nothing may be sent any more
	heard   time.Time
	used    time.Time
	pinged  bool
	watch   *time.Timer
}

// call is a request that waits for its answer.
type call struct {
	done      chan struct{} // closed when there is an answer, or an error
	answer    []byte
	err       error
	abandoned bool
}

func newClientConn(conn net.Conn, retired *atomic.Bool) *clientConn {
	now := time.Now()
	c := &clientConn{conn: conn, in: NewInput(conn, answerTime), retired: retired, writing: make(chan struct{}, 1), out: output{conn: conn},
		waiting: map[uint32]*call{}, heard: now, used: now}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watch = time.AfterFunc(pingTime, c.look)
	go c.read()
	return c
}

// reserve takes a place for a request, if there is one.
func (c *clientConn) reserve() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.spent || c.places == MaxRequests {
		return false
	}
	c.places++
	return true
}

// leave gives a place back. The caller holds mu.
func (c *clientConn) leave() {
	c.places--
	c.rest()
}

// rest hangs up if that is due. The caller holds mu.
func (c *clientConn) rest() {
	if c.places == 0 && (c.spent || c.retired.Load()) {
		c.hangUp()
	}
}

// hangUp ends a connection without requests. TLS says goodbye, for which a server that is stuck may have no room: nobody waits for that.
// The caller holds mu.
func (c *clientConn) hangUp() {
	c.spent = true
	go c.conn.Close()
}

// retire gives no more places, and hangs up after the last answer.
func (c *clientConn) retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.spent = true
	c.rest()
}

// closeIdle hangs up if there is no request.
func (c *clientConn) closeIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.places == 0 {
		c.hangUp()
	}
}

// over reports whether no place is given any more, and why.
func (c *clientConn) over() (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.spent, c.err
}

// send sends a request that has a place, and waits for the answer. The frame is complete but for its id. After errElsewhere it can be sent
// on another connection.
func (c *clientConn) send(ctx context.Context, frame []byte) ([]byte, error) {
	select {
	case c.writing <- struct{}{}:
	case <-ctx.Done():
		c.mu.Lock()
		defer c.mu.Unlock()
		c.leave()
		return nil, context.Cause(ctx)
	}
	w := &call{done: make(chan struct{})}
	c.mu.Lock()
	if c.err != nil {
		c.leave()
		c.mu.Unlock()
		<-c.writing
		return nil, errElsewhere
	}
	c.next++
	id := c.next
	c.waiting[id] = w
	c.spent = c.spent || id == 1<<32-1
	c.mu.Unlock()
	seal(frame, id)
	go c.write(bytes.Clone(frame)) // a write of any size can hang, and the caller may have gone before it ends
	select {
	case <-w.done:
		return w.answer, w.err
	case <-ctx.Done():
		c.abandon(id, w)
		return nil, context.Cause(ctx)
	}
}

// write writes a frame, and lets others write. The caller holds writing.
func (c *clientConn) write(frame []byte) {
	err := c.out.write(frame)
	<-c.writing
	if err != nil {
		c.fail(err)
	}
}

// say writes a small frame.
func (c *clientConn) say(k kind, id uint32) {
	c.writing <- struct{}{}
	c.write(small(k, id))
}

// abandon tells the server that nobody waits for an answer. The place stays taken until it has come.
func (c *clientConn) abandon(id uint32, w *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.abandoned = true
	clear(w.answer)
	if c.waiting[id] == w {
		go c.say(kindCancel, id)
	}
}

func fromServer(k kind) bool { return k == kindAnswer || k == kindPong || k == kindClosing }

func (c *clientConn) read() {
	for {
		k, id, raw, err := c.in.next(fromServer, func(kind, int) error { return nil })
		if err == nil {
			err = c.hear(k, id, raw)
		}
		if err != nil {
			c.fail(err)
			return
		}
	}
}

// hear does what a frame says.
func (c *clientConn) hear(k kind, id uint32, raw []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heard, c.pinged = time.Now(), false
	switch k {
	case kindAnswer:
		w := c.waiting[id]
		if w == nil {
			return fmt.Errorf("%w: unexpected response to request %d", ErrFrame, id)
		}
		if w.abandoned {
			clear(raw) // it may hold a key
			raw = nil
		}
		c.used = c.heard
		c.settle(id, raw, nil)
	case kindClosing:
		c.spent, c.err = true, errElsewhere
		for sent := range c.waiting {
			if sent > id {
				c.settle(sent, nil, errElsewhere)
			}
		}
		c.rest()
	}
	return nil
}

// settle ends a call. The caller holds mu.
func (c *clientConn) settle(id uint32, answer []byte, err error) {
	w := c.waiting[id]
	delete(c.waiting, id)
	w.answer, w.err = answer, err
	close(w.done)
	c.leave()
}

// fail ends the connection, and all calls with it.
func (c *clientConn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err = fmt.Errorf("%w: %w", errLost, err); c.err == nil {
		c.err = err
	}
	c.spent = true
	c.watch.Stop()
	for id := range c.waiting {
		c.settle(id, nil, err)
	}
	go c.conn.Close()
}

// look hangs up if nobody uses the connection, and asks for a sign of life after a silence.
func (c *clientConn) look() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	silent := now.Sub(c.heard)
	switch {
	case c.places == 0 && (c.spent || now.Sub(c.used) >= restTime):
		c.hangUp()
	case c.pinged:
		go c.fail(fmt.Errorf("silence for %v", silent))
	case silent < pingTime:
		c.watch.Reset(pingTime - silent)
	default:
		c.pinged = true
		c.watch.Reset(pongTime)
		go c.say(kindPing, 0)
	}
}
