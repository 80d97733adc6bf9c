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
)

// maxHeld is how many bytes of requests a connection may have us keep at a time, unless a single one is larger.
const maxHeld = 512 << 10

// jobBytes is what a request takes of a shared room beside its bytes, until its answer is written: the stack of its worker.
const jobBytes = 2 * stackInUse

// serverConn is the server's end of a connection.
type serverConn struct {
	server *Server
	conn   net.Conn
	remote string
	ctx    context.Context // of its requests; ends with the connection
	cancel context.CancelFunc
	in     *Input
	guest  *httpserver.Guest // nil: the connection is in no room

	writing chan struct{} // held by who writes; guards out
	out     output

	mu       sync.Mutex                    // guards what follows
	running  map[uint32]context.CancelFunc // requests that are at work
	open     int                           // requests whose answer has not been written
	held     int                           // bytes of requests
	room     *sync.Cond                    // open or held has become less
	last     uint32                        // the newest request
	draining bool
	ended    bool
	idle     *time.Timer
	used     time.Time // when the last request came
}

// job is a request that has arrived.
type job struct {
	conn   *serverConn
	id     uint32
	raw    []byte
	ctx    context.Context
	cancel context.CancelFunc
}

func newServerConn(s *Server, conn net.Conn) *serverConn {
	// The buffer is small, because most connections are idle, and TLS has its own.
	in := &Input{Reader: bufio.NewReaderSize(conn, 1<<10), conn: conn, slow: cmp.Or(s.http.ReadTimeout, readTime)}
	c := &serverConn{server: s, conn: conn, remote: conn.RemoteAddr().String(), in: in,
		writing: make(chan struct{}, 1), out: output{conn: conn}, running: map[uint32]context.CancelFunc{}}
	c.room = sync.NewCond(&c.mu)
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if s.http.ConnContext != nil {
		c.ctx = s.http.ConnContext(c.ctx, conn)
	}
	c.guest = httpserver.GuestOf(c.ctx)
	return c
}

// serve reads until the connection ends.
func (c *serverConn) serve() {
	c.mu.Lock()
	c.used = time.Now()
	c.idle = time.AfterFunc(c.patience(), c.rest)
	c.mu.Unlock()
	err := c.read()
	if errors.Is(err, ErrFrame) {
		c.server.logf("exchange: %s: %v", c.remote, err)
	}
	c.conn.Close()
	c.cancel()
	if tell := c.server.http.ConnState; tell != nil {
		tell(c.conn, http.StateClosed)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	c.idle.Stop()
}

func (c *serverConn) patience() time.Duration { return cmp.Or(c.server.http.IdleTimeout, idleTime) }

// rest ends a connection that is not used.
func (c *serverConn) rest() {
	c.mu.Lock()
	left := c.patience() - time.Since(c.used)
	if c.open > 0 {
		left = c.patience()
	}
	if left > 0 && !c.ended {
		c.idle.Reset(left)
	}
	c.mu.Unlock()
	if left <= 0 {
		c.drain()
	}
}

func fromClient(k kind) bool { return k == kindRequest || k == kindCancel || k == kindPing }

func (c *serverConn) read() error {
	for {
		k, id, raw, err := c.in.next(fromClient, c.reserve)
		if err != nil {
			return err
		}
		switch k {
		case kindRequest:
			err = c.take(id, raw)
		case kindCancel:
			c.mu.Lock()
			if cancel := c.running[id]; cancel != nil {
				cancel()
			}
			c.mu.Unlock()
		case kindPing:
			err = c.write(small(kindPong, id))
		}
		if err != nil {
			return err
		}
	}
}

// reserve waits until there is room for a request, and for its answer among those that the client has not read. Handlers and writes have
// time limits, so there will be. Nothing else waits: a cancellation may be what makes room.
func (c *serverConn) reserve(k kind, n int) error {
	if k != kindRequest {
		return nil
	}
	c.mu.Lock()
	for c.open > MaxRequests || (c.held > 0 && c.held+n > maxHeld) {
		c.room.Wait()
	}
	c.mu.Unlock()
	if !c.guest.Take(n - idSize + jobBytes) {
		return net.ErrClosed
	}
	return nil
}

// take begins with a request. A server that is draining leaves it to others.
func (c *serverConn) take(id uint32, raw []byte) error {
	c.mu.Lock()
	switch {
	case id <= c.last:
		c.mu.Unlock()
		return fmt.Errorf("%w: request %d after %d", ErrFrame, id, c.last)
	case c.draining:
		c.mu.Unlock()
		c.guest.Give(len(raw) + jobBytes)
		return nil
	case len(c.running) == MaxRequests:
		c.mu.Unlock()
		return fmt.Errorf("%w: more than %d requests at a time", ErrFrame, MaxRequests)
	}
	j := &job{conn: c, id: id, raw: raw}
	j.ctx, j.cancel = context.WithCancel(c.ctx)
	c.last, c.used = id, time.Now()
	c.running[id] = j.cancel
	c.open++
	c.held += len(raw)
	c.mu.Unlock()
	c.server.crew.do(j)
	return nil
}

// answer has a request answered, by the worker who calls it.
func (c *serverConn) answer(j *job, w *writer) {
	r, err := j.request()
	if err == nil {
		c.server.handle(w, r)
	}
	j.cancel()
	w.WriteHeader(http.StatusOK)
	if slices.Contains(w.header["Connection"], "close") { // the client hears of it before it has this answer
		c.drain()
	}
	c.mu.Lock() // the client may send its next request as soon as it has this answer
	delete(c.running, j.id)
	c.held -= len(j.raw)
	c.guest.Give(len(j.raw))
	j.raw = nil // the client may not read the answer for long
	c.room.Signal()
	c.mu.Unlock()
	if err == nil && !c.guest.Take(len(w.frame)) {
		err = net.ErrClosed
	}
	if err == nil {
		seal(w.frame, j.id)
		err = c.write(w.frame)
		c.guest.Give(len(w.frame))
	}
	c.guest.Give(jobBytes)
	if errors.Is(err, ErrFrame) {
		c.server.logf("exchange: %s: %v", c.remote, err)
	}
	if err != nil {
		c.conn.Close()
	}
	c.mu.Lock()
	c.open--
	c.room.Signal()
	over := c.draining && c.open == 0
	c.mu.Unlock()
	if over {
		c.linger()
	}
}

func (c *serverConn) write(frame []byte) error {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	return c.out.write(frame)
}

// drain takes no more requests, and ends the connection when those that came are answered.
func (c *serverConn) drain() {
	c.mu.Lock()
	if c.draining {
		c.mu.Unlock()
		return
	}
	c.draining = true
	last, over := c.last, c.open == 0
	c.mu.Unlock()
	if err := c.write(small(kindClosing, last)); err != nil {
		c.conn.Close()
	}
	if over {
		c.linger()
	}
}

// linger leaves it to the client to hang up. If the server did, what the client has not read yet could be lost.
func (c *serverConn) linger() { time.AfterFunc(lingerTime, func() { c.conn.Close() }) }

// request is what arrived, as net/http would show it.
func (j *job) request() (*http.Request, error) {
	m, err := parse(j.raw, 3)
	if err != nil {
		return nil, err
	}
	method, target, host := m.words[0], m.words[1], m.words[2]
	u, err := url.ParseRequestURI(target)
	if err != nil || target[0] != '/' || method == "" || strings.Trim(method, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != "" {
		return nil, fmt.Errorf("%w: invalid request line", ErrFrame)
	}
	var blank http.Request
	r := blank.WithContext(j.ctx)
	r.Method, r.URL, r.RequestURI, r.Host = method, u, target, host
	r.Proto, r.ProtoMajor = "HTTP/2.0", 2
	r.Header, r.ContentLength, r.RemoteAddr = m.header, int64(len(m.body)), j.conn.remote
	r.Body = http.NoBody
	if len(m.body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(m.body))
	}
	return r, nil
}
