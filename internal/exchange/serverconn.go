package exchange

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/monotonic"
)

// maxRequestBytes limits the total size of the requests that one connection keeps in memory. A single request may exceed it.
const maxRequestBytes = 512 << 10

// jobBytes is the memory that is charged for the stack of a request's worker, until the response has been written.
const jobBytes = 2 * stackInUse

// serverConn is the server's end of a connection.
type serverConn struct {
	server *Server
	conn   net.Conn
	remote string
	ctx    context.Context // the parent of the requests' contexts; ends with the connection
	cancel context.CancelFunc
	in     *Input
	guest  *httpserver.Guest // the connection's memory account, which Take charges and Give refunds; nil if there is no limit

	writing chan struct{} // a lock that guards out
	out     output

	mu            sync.Mutex                    // guards the fields below
	running       map[uint32]context.CancelFunc // requests whose handler has not finished
	unanswered    int                           // requests whose response has not been written
	requestBytes  int                           // total size of the running requests
	capacityFreed *sync.Cond                    // signalled when unanswered or requestBytes decreases
	lastID        uint32                        // the id of the newest accepted request
	draining      bool
	ended         bool
	idleTimer     *time.Timer
	lastUsed      time.Time // when the last request arrived
}

// job is a received request for a worker to serve.
type job struct {
	conn   *serverConn
	id     uint32
	raw    []byte
	ctx    context.Context
	cancel context.CancelFunc
}

func newServerConn(s *Server, conn net.Conn) *serverConn {
	// The buffer is small, because most connections are idle, and TLS has its own.
	in := &Input{
		Reader:  bufio.NewReaderSize(conn, 1<<10),
		conn:    conn,
		timeout: cmp.Or(s.http.ReadTimeout, defaultReadTimeout),
	}
	c := &serverConn{
		server:  s,
		conn:    conn,
		remote:  conn.RemoteAddr().String(),
		in:      in,
		writing: make(chan struct{}, 1),
		out:     output{conn: conn},
		running: map[uint32]context.CancelFunc{},
	}
	c.capacityFreed = sync.NewCond(&c.mu)
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if s.http.ConnContext != nil {
		c.ctx = s.http.ConnContext(c.ctx, conn)
	}
	c.guest = httpserver.GuestOf(c.ctx)
	return c
}

// serve reads requests until the connection ends, and then cleans up.
func (c *serverConn) serve() {
	c.mu.Lock()
	c.lastUsed = monotonic.Now()
	c.idleTimer = time.AfterFunc(c.idleTimeout(), c.drainIfIdle)
	c.mu.Unlock()

	err := c.readLoop()
	if errors.Is(err, ErrFrame) {
		c.server.logf("exchange: %s: %v", c.remote, err)
	}

	c.conn.Close()
	c.cancel()
	if connState := c.server.http.ConnState; connState != nil {
		connState(c.conn, http.StateClosed)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	c.idleTimer.Stop()
}

func (c *serverConn) idleTimeout() time.Duration {
	return cmp.Or(c.server.http.IdleTimeout, defaultIdleTimeout)
}

// drainIfIdle runs on the idle timer. It drains a connection whose idle timeout has passed, and otherwise resets the timer.
func (c *serverConn) drainIfIdle() {
	c.mu.Lock()
	left := c.idleTimeout() - time.Since(c.lastUsed)
	if c.unanswered > 0 {
		left = c.idleTimeout()
	}
	if left > 0 && !c.ended {
		c.idleTimer.Reset(left)
	}
	c.mu.Unlock()
	if left <= 0 {
		c.drain()
	}
}

func isClientFrame(k kind) bool { return k == kindRequest || k == kindCancel || k == kindPing }

func (c *serverConn) readLoop() error {
	for {
		k, id, raw, err := c.in.readFrame(isClientFrame, c.awaitCapacity)
		if err != nil {
			return err
		}
		switch k {
		case kindRequest:
			err = c.startRequest(id, raw)
		case kindCancel:
			c.mu.Lock()
			if cancel := c.running[id]; cancel != nil {
				cancel()
			}
			c.mu.Unlock()
		case kindPing:
			err = c.write(controlFrame(kindPong, id))
		}
		if err != nil {
			return err
		}
	}
}

// awaitCapacity waits until the connection can hold another request of n bytes and another unread response, and then reserves
// the memory. The wait ends eventually, because handlers and writes have timeouts. Other kinds of frame never wait, because a
// cancellation may be what frees the capacity.
func (c *serverConn) awaitCapacity(k kind, n int) error {
	if k != kindRequest {
		return nil
	}
	c.mu.Lock()
	for c.unanswered > MaxRequests || (c.requestBytes > 0 && c.requestBytes+n > maxRequestBytes) {
		c.capacityFreed.Wait()
	}
	c.mu.Unlock()
	// The frame's length n includes the request id, which is not kept with the request's contents.
	contentBytes := n - idSize
	if !c.guest.Take(contentBytes + jobBytes) {
		return net.ErrClosed
	}
	return nil
}

// startRequest passes a request to a worker. A draining connection drops the request, and the client sends it again elsewhere.
func (c *serverConn) startRequest(id uint32, raw []byte) error {
	c.mu.Lock()
	switch {
	case id <= c.lastID:
		c.mu.Unlock()
		return fmt.Errorf("%w: request %d after %d", ErrFrame, id, c.lastID)
	case c.draining:
		c.mu.Unlock()
		c.guest.Give(len(raw) + jobBytes) // refund what awaitCapacity reserved
		return nil
	case len(c.running) == MaxRequests:
		c.mu.Unlock()
		return fmt.Errorf("%w: more than %d requests at a time", ErrFrame, MaxRequests)
	}
	j := &job{conn: c, id: id, raw: raw}
	j.ctx, j.cancel = context.WithCancel(c.ctx)
	c.lastID = id
	c.lastUsed = monotonic.Now()
	c.running[id] = j.cancel
	c.unanswered++
	c.requestBytes += len(raw)
	c.mu.Unlock()
	c.server.workers.submit(j)
	return nil
}

// serveJob runs the handler for a request and writes the response. It runs on a worker's goroutine.
func (c *serverConn) serveJob(j *job, w *responseWriter) {
	r, err := j.parseRequest()
	if err == nil {
		c.server.callHandler(w, r)
	}
	j.cancel()
	w.WriteHeader(http.StatusOK) // has no effect if the handler has already set a status
	if slices.Contains(w.header["Connection"], "close") {
		c.drain() // before the response, so that the client sends no further request here
	}

	// Release the request first, because the client may send its next one as soon as it has the response.
	c.releaseRequest(j)
	if err == nil {
		err = c.writeResponse(j.id, w.frame)
	}
	c.guest.Give(jobBytes)
	if errors.Is(err, ErrFrame) {
		c.server.logf("exchange: %s: %v", c.remote, err)
	}
	if err != nil {
		c.conn.Close()
	}

	c.mu.Lock()
	c.unanswered--
	c.capacityFreed.Signal()
	drained := c.draining && c.unanswered == 0
	c.mu.Unlock()
	if drained {
		c.closeAfterLinger()
	}
}

// releaseRequest frees the slot and the memory of a request whose handler has finished.
func (c *serverConn) releaseRequest(j *job) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, j.id)
	c.requestBytes -= len(j.raw)
	c.guest.Give(len(j.raw))
	j.raw = nil // the job lives on until the client reads the response, which may take a long time
	c.capacityFreed.Signal()
}

// writeResponse completes and writes a response frame, which counts against the memory limit until it has been written.
func (c *serverConn) writeResponse(id uint32, frame []byte) error {
	if !c.guest.Take(len(frame)) {
		return net.ErrClosed
	}
	defer c.guest.Give(len(frame))
	finishMessage(frame, id)
	return c.write(frame)
}

func (c *serverConn) write(frame []byte) error {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	return c.out.write(frame)
}

// drain stops accepting requests, tells the client so, and closes the connection once the accepted requests are answered.
func (c *serverConn) drain() {
	c.mu.Lock()
	if c.draining {
		c.mu.Unlock()
		return
	}
	c.draining = true
	lastID := c.lastID
	drained := c.unanswered == 0
	c.mu.Unlock()

	if err := c.write(controlFrame(kindClosing, lastID)); err != nil {
		c.conn.Close()
	}
	if drained {
		c.closeAfterLinger()
	}
}

// closeAfterLinger closes the connection after lingerTime, so that the client can close it first. If the server closed it at
// once, data that the client has not read yet could be lost.
func (c *serverConn) closeAfterLinger() { time.AfterFunc(lingerTime, func() { c.conn.Close() }) }

// parseRequest converts the contents of a request frame to an http.Request.
func (j *job) parseRequest() (*http.Request, error) {
	m, err := parseMessage(j.raw, requestStartFields)
	if err != nil {
		return nil, err
	}
	method := m.startLine[0]
	target := m.startLine[1]
	host := m.startLine[2]
	validMethod := method != "" && strings.Trim(method, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") == "" // only capital letters
	u, err := url.ParseRequestURI(target)
	if err != nil || target[0] != '/' || !validMethod {
		return nil, fmt.Errorf("%w: invalid request line", ErrFrame)
	}

	var blank http.Request
	r := blank.WithContext(j.ctx)
	r.Method = method
	r.URL = u
	r.RequestURI = target
	r.Host = host
	r.Proto = "HTTP/2.0"
	r.ProtoMajor = 2
	r.Header = m.header
	r.ContentLength = int64(len(m.body))
	r.RemoteAddr = j.conn.remote
	r.Body = http.NoBody
	if len(m.body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(m.body))
	}
	return r, nil
}
