package exchange

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	dialTime = 30 * time.Second // that a connection may take which its callers wait for no more
	slowDial = 5 * time.Second  // after which who comes next does not wait for it
	tries    = 4                // connections on which a request is sent whose servers do not take it
	maxKept  = 32 << 10         // bytes of a buffer that is used again
)

// Pool sends requests on connections in frames. Requests to one address share a connection, as far as MaxRequests goes. It is safe for
// concurrent use.
type Pool struct {
	dial    func(ctx context.Context, network, addr string) (net.Conn, error)
	retired atomic.Bool

	mu    sync.Mutex // guards what follows
	conns map[string][]*clientConn
	dials map[string]*dialing
}

// dialing is a connection that is being made, for all who wait for one to its address.
type dialing struct {
	begun time.Time
	done  chan struct{}
	conn  *clientConn
	err   error
}

// NewPool returns a pool whose connections dial opens.
func NewPool(dial func(ctx context.Context, network, addr string) (net.Conn, error)) *Pool {
	return &Pool{dial: dial, conns: map[string][]*clientConn{}, dials: map[string]*dialing{}}
}

// Retire ends each connection when its last request is answered. It is for a pool that gets no new requests.
func (p *Pool) Retire() {
	p.retired.Store(true)
	p.each((*clientConn).retire)
}

// CloseIdleConnections ends the connections that have no request.
func (p *Pool) CloseIdleConnections() { p.each((*clientConn).closeIdle) }

func (p *Pool) each(do func(*clientConn)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, list := range p.conns {
		for _, c := range list {
			do(c)
		}
	}
}

// Carries reports whether frames have room for a request with that body.
func Carries(r *http.Request, body []byte) bool {
	return len(body) <= MaxBody && len(r.URL.Path)+len(r.URL.RawQuery) < MaxHead/16 && len(r.Host)+len(r.URL.Host) < MaxHead/16 && fits(r.Header)
}

// Do sends a request with that body, and not its own. An error of the dial function is wrapped, and says that nothing was sent. Of a
// trace in the request's context, GotConn is called.
func (p *Pool) Do(r *http.Request, body []byte) (*http.Response, error) {
	frame := frames.Get().(*[]byte)
	host, method := r.Host, r.Method
	if host == "" {
		host = r.URL.Host
	}
	if method == "" {
		method = http.MethodGet
	}
	*frame = append(begin((*frame)[:0], kindRequest, r.Header, method, r.URL.RequestURI(), host), body...)
	if len(*frame) <= maxKept {
		defer frames.Put(frame)
	}
	for range tries {
		c, err := p.conn(r.Context(), address(r.URL))
		if err != nil {
			return nil, err
		}
		raw, err := c.send(r.Context(), *frame)
		if err == errElsewhere {
			continue
		}
		if err != nil {
			return nil, err
		}
		return response(r, raw)
	}
	return nil, errElsewhere
}

var frames = sync.Pool{New: func() any { return new([]byte) }}

func address(u *url.URL) string {
	if u.Port() != "" {
		return u.Host
	}
	return net.JoinHostPort(u.Hostname(), "443")
}

// conn returns a connection with a place for a request.
func (p *Pool) conn(ctx context.Context, addr string) (*clientConn, error) {
	for first := true; ; first = false {
		if err := context.Cause(ctx); err != nil {
			return nil, err
		}
		c, d := p.find(ctx, addr)
		if c != nil {
			if t := httptrace.ContextClientTrace(ctx); t != nil && t.GotConn != nil {
				t.GotConn(httptrace.GotConnInfo{Conn: c.conn, Reused: first})
			}
			return c, nil
		}
		select {
		case <-d.done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		if d.err != nil {
			return nil, d.err
		}
		if over, err := d.conn.over(); over && err != nil {
			return nil, fmt.Errorf("%s: %w", addr, err)
		}
	}
}

// find takes a place on a connection, or has one made.
func (p *Pool) find(ctx context.Context, addr string) (*clientConn, *dialing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns[addr] {
		if c.reserve() {
			return c, nil
		}
	}
	d := p.dials[addr]
	if d == nil || time.Since(d.begun) >= slowDial { // the other end may be back, and know nothing of the old one
		d = &dialing{begun: time.Now(), done: make(chan struct{})}
		p.dials[addr] = d
		go p.connect(context.WithoutCancel(ctx), addr, d)
	}
	return nil, d
}

// connect makes a connection. It goes on when who asked first has gone: others may wait, or come.
func (p *Pool) connect(ctx context.Context, addr string, d *dialing) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	conn, err := p.dial(ctx, "tcp", addr)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dials[addr] == d {
		delete(p.dials, addr)
	}
	list := slices.DeleteFunc(p.conns[addr], func(c *clientConn) bool { over, _ := c.over(); return over })
	if d.err = err; err == nil {
		d.conn = newClientConn(conn, &p.retired)
		list = append(list, d.conn)
	}
	if p.conns[addr] = list; len(list) == 0 {
		delete(p.conns, addr)
	}
	close(d.done)
}

// response is an answer as net/http would show it.
func response(r *http.Request, raw []byte) (*http.Response, error) {
	m, err := parse(raw, 1)
	if err != nil {
		return nil, err
	}
	status, err := strconv.Atoi(m.words[0])
	if err != nil || status < 200 || status > 999 {
		return nil, fmt.Errorf("%w: status %.10q", ErrFrame, m.words[0])
	}
	res := &http.Response{Status: m.words[0] + " " + http.StatusText(status), StatusCode: status, Proto: "HTTP/2.0", ProtoMajor: 2,
		Header: m.header, Body: http.NoBody, ContentLength: int64(len(m.body)), Request: r}
	if r.Method != http.MethodHead {
		res.Body = &answerBody{raw: m.body, left: bytes.NewReader(m.body)}
	}
	return res, nil
}

// answerBody wipes an answer when it is closed: it may hold a key.
type answerBody struct {
	raw  []byte
	left *bytes.Reader
}

// Read implements io.Reader.
func (b *answerBody) Read(p []byte) (int, error) {
	if b.left == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.left.Read(p)
}

// Close implements io.Closer.
func (b *answerBody) Close() error {
	clear(b.raw)
	b.left = nil
	return nil
}

var _ io.ReadCloser = (*answerBody)(nil)
