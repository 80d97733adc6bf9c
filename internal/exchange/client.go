package exchange

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/monotonic"
)

const (
	pingInterval        = 30 * time.Second // the client sends a ping after this much silence
	pongTimeout         = 15 * time.Second // how long the client waits for the pong
	clientIdleTimeout   = time.Minute      // the client closes a connection that was unused for this long
	responseReadTimeout = 30 * time.Second // from the first byte of a response to its last
)

var (
	// errServerDraining reports that the server has not processed a request and never will, so it is safe to send it again.
	errServerDraining = errors.New("exchange: the server accepts no more requests on this connection")
	errConnectionLost = errors.New("exchange: the connection is lost")
)

// clientConn is the client's end of a connection.
type clientConn struct {
	conn    net.Conn
	in      *Input
	retired *atomic.Bool // set when the pool will get no new requests; the connection then closes after its last request

	firstSuccess sync.Once // for Pool.cancelAbandonedHandshakes

	writing chan struct{} // a lock that a writer can wait for in a select; guards out and lastID
	out     output
	lastID  uint32

	mu           sync.Mutex // guards the fields below
	waiting      map[uint32]*call
	slotsInUse   int         // at most MaxRequests
	closing      bool        // the connection accepts no new requests
	err          error       // why nothing can be sent any more
	lastReceived time.Time   // when the last frame arrived
	lastUsed     time.Time   // when the last response arrived
	hasReceived  bool        // any frame has arrived
	pinged       bool        // a ping is outstanding
	keepalive    *time.Timer // runs checkLiveness
}

// call is a request that waits for its response.
type call struct {
	done      chan struct{} // closed when response or err is set
	response  []byte
	err       error
	abandoned bool
}

func newClientConn(conn net.Conn, retired *atomic.Bool) *clientConn {
	now := monotonic.Now()
	c := &clientConn{
		conn:         conn,
		in:           NewInput(conn, responseReadTimeout),
		retired:      retired,
		writing:      make(chan struct{}, 1),
		out:          output{conn: conn},
		waiting:      map[uint32]*call{},
		lastReceived: now,
		lastUsed:     now,
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keepalive = time.AfterFunc(pingInterval, c.checkLiveness)
	go c.readLoop()
	return c
}

// reserveSlot reserves a slot for one request. It returns false if the connection is full or closing.
func (c *clientConn) reserveSlot() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing || c.slotsInUse == MaxRequests {
		return false
	}
	c.slotsInUse++
	return true
}

// releaseSlot frees the slot of a request. The caller holds mu.
func (c *clientConn) releaseSlot() {
	c.slotsInUse--
	c.closeIfFinished()
}

// closeIfFinished closes the connection if it has no requests and will get no more. The caller holds mu.
func (c *clientConn) closeIfFinished() {
	if c.slotsInUse == 0 && (c.closing || c.retired.Load()) {
		c.closeInBackground()
	}
}

// closeInBackground closes a connection that has no requests. It does not wait, because sending the TLS close_notify alert
// can block if the server has stopped reading. The caller holds mu.
func (c *clientConn) closeInBackground() {
	c.closing = true
	go c.conn.Close()
}

// retire makes the connection refuse new requests, and close after the last response.
func (c *clientConn) retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closing = true
	c.closeIfFinished()
}

// closeIdle closes the connection if it has no requests.
func (c *clientConn) closeIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slotsInUse == 0 {
		c.closeInBackground()
	}
}

// isClosing reports whether the connection refuses new requests, and returns the error that caused this, if any.
func (c *clientConn) isClosing() (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closing, c.err
}

// openingError returns why the connection has failed before the server's first frame, or nil. The cause can be a refused handshake,
// which another connection would only repeat.
func (c *clientConn) openingError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasReceived {
		return nil
	}
	return c.err
}

// roundTrip sends a request for which the caller has reserved a slot, and waits for the response. It fills in the frame's
// length and id. After errServerDraining, the caller can send the frame on another connection.
func (c *clientConn) roundTrip(ctx context.Context, frame []byte) ([]byte, error) {
	select {
	case c.writing <- struct{}{}:
	case <-ctx.Done():
		c.mu.Lock()
		defer c.mu.Unlock()
		c.releaseSlot()
		return nil, context.Cause(ctx)
	}

	pending := &call{done: make(chan struct{})}
	c.mu.Lock()
	if c.err != nil {
		c.releaseSlot()
		c.mu.Unlock()
		<-c.writing
		return nil, errServerDraining // nothing was sent, so the caller may use another connection, whatever c.err is
	}
	c.lastID++
	id := c.lastID
	c.waiting[id] = pending
	if id == math.MaxUint32 { // the ids are exhausted
		c.closing = true
	}
	c.mu.Unlock()

	finishMessage(frame, id)
	// Write a copy in the background, because a write of any size can block, and the caller may give up before it ends.
	go c.writeAndUnlock(bytes.Clone(frame))
	select {
	case <-pending.done:
		return pending.response, pending.err
	case <-ctx.Done():
		c.abandonCall(id, pending)
		return nil, context.Cause(ctx)
	}
}

// writeAndUnlock writes a frame and releases c.writing, which the caller must hold.
func (c *clientConn) writeAndUnlock(frame []byte) {
	err := c.out.write(frame)
	<-c.writing
	if err != nil {
		c.fail(err)
	}
}

// sendControl writes a frame that contains only an id.
func (c *clientConn) sendControl(k kind, id uint32) {
	c.writing <- struct{}{}
	c.writeAndUnlock(controlFrame(k, id))
}

// abandonCall tells the server that the caller no longer waits for a response. The slot stays in use until the response arrives.
func (c *clientConn) abandonCall(id uint32, pending *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending.abandoned = true
	clear(pending.response) // a response that has already arrived may hold a key
	if c.waiting[id] == pending {
		go c.sendControl(kindCancel, id)
	}
}

func isServerFrame(k kind) bool { return k == kindResponse || k == kindPong || k == kindClosing }

// reserveNothing is the client's argument for readFrame. Unlike the server, the client does not account for memory.
func reserveNothing(kind, int) error { return nil }

func (c *clientConn) readLoop() {
	for {
		k, id, raw, err := c.in.readFrame(isServerFrame, reserveNothing)
		if err != nil {
			c.fail(err)
			return
		}
		if err := c.handleFrame(k, id, raw); err != nil {
			c.fail(err)
			return
		}
	}
}

// handleFrame processes a frame from the server. Every frame counts as a sign of life.
func (c *clientConn) handleFrame(k kind, id uint32, raw []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastReceived = monotonic.Now()
	c.hasReceived = true
	c.pinged = false
	switch k {
	case kindResponse:
		pending := c.waiting[id]
		if pending == nil {
			return fmt.Errorf("%w: unexpected response to request %d", ErrFrame, id)
		}
		if pending.abandoned {
			clear(raw) // it may hold a key
			raw = nil
		}
		c.lastUsed = c.lastReceived
		c.finishCall(id, raw, nil)
	case kindClosing:
		// Here id is the last request that the server has accepted. It will never process the later ones.
		c.closing = true
		c.err = errServerDraining
		for requestID := range c.waiting {
			if requestID > id {
				c.finishCall(requestID, nil, errServerDraining)
			}
		}
		c.closeIfFinished()
	}
	return nil
}

// finishCall delivers the result of a call and frees its slot. The caller holds mu.
func (c *clientConn) finishCall(id uint32, answer []byte, err error) {
	pending := c.waiting[id]
	delete(c.waiting, id)
	pending.response = answer
	pending.err = err
	close(pending.done)
	c.releaseSlot()
}

// fail closes the connection, and fails all outstanding calls.
func (c *clientConn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	err = fmt.Errorf("%w: %w", errConnectionLost, err)
	if c.err == nil {
		c.err = err
	}
	c.closing = true
	c.keepalive.Stop()
	for id := range c.waiting {
		c.finishCall(id, nil, err)
	}
	go c.conn.Close()
}

// checkLiveness runs on the keepalive timer. It closes an unused connection, pings a silent server, and fails the connection
// if the previous ping went unanswered.
func (c *clientConn) checkLiveness() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := monotonic.Now()
	silent := now.Sub(c.lastReceived)
	switch {
	case c.slotsInUse == 0 && (c.closing || now.Sub(c.lastUsed) >= clientIdleTimeout):
		c.closeInBackground()
	case c.pinged:
		go c.fail(fmt.Errorf("silence for %v", silent))
	case silent < pingInterval:
		c.keepalive.Reset(pingInterval - silent)
	default:
		c.pinged = true
		c.keepalive.Reset(pongTimeout)
		go c.sendControl(kindPing, 0)
	}
}
