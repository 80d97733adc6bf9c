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
	"strconv"
	"sync"
	"sync/atomic"
)

const (
	maxAttempts     = 4        // how many connections a request tries if their servers are draining
	maxPooledBuffer = 32 << 10 // bytes; larger buffers are not reused
)

// Pool sends requests over framed connections. Up to MaxRequests concurrent requests to one address share a connection. A Pool
// is safe for concurrent use.
type Pool struct {
	dial    func(ctx context.Context, network, addr string) (net.Conn, error)
	retired atomic.Bool

	mu    sync.Mutex // guards the fields below
	conns map[string][]*clientConn
	dials map[string]*pendingDial
}

// NewPool returns a pool that opens its connections with dial.
func NewPool(dial func(ctx context.Context, network, addr string) (net.Conn, error)) *Pool {
	return &Pool{dial: dial, conns: map[string][]*clientConn{}, dials: map[string]*pendingDial{}}
}

// Retire closes each connection once its last request is answered. Call it when the pool will get no new requests.
func (p *Pool) Retire() {
	p.retired.Store(true)
	p.forEachConn((*clientConn).retire)
}

// CloseIdleConnections closes the connections that have no outstanding request.
func (p *Pool) CloseIdleConnections() { p.forEachConn((*clientConn).closeIdle) }

func (p *Pool) forEachConn(do func(*clientConn)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, list := range p.conns {
		for _, c := range list {
			do(c)
		}
	}
}

// Carries reports whether the protocol can carry a request with the given body, that is, whether it is within the size limits.
func Carries(r *http.Request, body []byte) bool {
	const maxFieldSize = MaxHead / 16 // far below the half of MaxHead that is left for the start line, because escaping can lengthen the target
	targetFits := len(r.URL.Path)+len(r.URL.RawQuery) < maxFieldSize
	hostFits := len(r.Host)+len(r.URL.Host) < maxFieldSize
	return len(body) <= MaxBody && targetFits && hostFits && headerFits(r.Header)
}

// Do sends a request with the given body, and ignores r.Body. If the returned error matches an error of the dial function,
// nothing was sent. If the request's context has an httptrace.ClientTrace, Do calls only its GotConn hook.
func (p *Pool) Do(r *http.Request, body []byte) (*http.Response, error) {
	host := r.Host
	if host == "" {
		host = r.URL.Host
	}
	method := r.Method
	if method == "" {
		method = http.MethodGet
	}

	frame := frameBuffers.Get().(*[]byte)
	*frame = beginMessage((*frame)[:0], kindRequest, r.Header, method, r.URL.RequestURI(), host)
	*frame = append(*frame, body...)
	if len(*frame) <= maxPooledBuffer {
		defer frameBuffers.Put(frame)
	}

	for range maxAttempts {
		c, err := p.acquireConn(r.Context(), dialAddress(r.URL))
		if err != nil {
			return nil, err
		}
		raw, err := c.roundTrip(r.Context(), *frame)
		if err == errServerDraining {
			if err := c.openingError(); err != nil {
				return nil, err
			}
			continue
		}
		if err != nil {
			return nil, err
		}
		res, err := parseResponse(r, raw)
		if err != nil {
			return nil, err
		}
		if res.StatusCode == http.StatusOK {
			c.firstSuccess.Do(p.cancelAbandonedHandshakes)
		}
		return res, nil
	}
	return nil, errServerDraining
}

var frameBuffers = sync.Pool{New: func() any { return new([]byte) }}

func dialAddress(u *url.URL) string {
	if u.Port() != "" {
		return u.Host
	}
	return net.JoinHostPort(u.Hostname(), "443")
}

// acquireConn returns a connection to addr on which it has reserved a slot. It dials if necessary.
func (p *Pool) acquireConn(ctx context.Context, addr string) (*clientConn, error) {
	waitedForDial := false
	for {
		if err := context.Cause(ctx); err != nil {
			return nil, err
		}
		c, d := p.reserveOrDial(ctx, addr)
		if c != nil {
			traceGotConn(ctx, c, !waitedForDial)
			return c, nil
		}
		if err := p.awaitDial(ctx, addr, d); err != nil {
			return nil, err
		}
		waitedForDial = true
		if ctx.Err() == nil && d.conn.reserveSlot() {
			traceGotConn(ctx, d.conn, !waitedForDial)
			return d.conn, nil
		}
		// Fail if the new connection has already been lost or drained. If it is full, the next iteration finds another.
		if closing, err := d.conn.isClosing(); closing && err != nil {
			return nil, fmt.Errorf("%s: %w", addr, err)
		}
	}
}

func traceGotConn(ctx context.Context, c *clientConn, reused bool) {
	if t := httptrace.ContextClientTrace(ctx); t != nil && t.GotConn != nil {
		t.GotConn(httptrace.GotConnInfo{Conn: c.conn, Reused: reused})
	}
}

// reserveOrDial reserves a slot on an existing connection. If there is no free slot, it returns a dial to wait for instead.
func (p *Pool) reserveOrDial(ctx context.Context, addr string) (*clientConn, *pendingDial) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns[addr] {
		if c.reserveSlot() {
			return c, nil
		}
	}
	return nil, p.joinDial(ctx, addr)
}

// parseResponse converts the contents of a response frame to an http.Response.
func parseResponse(r *http.Request, raw []byte) (*http.Response, error) {
	m, err := parseMessage(raw, responseStartFields)
	if err != nil {
		return nil, err
	}
	status, err := strconv.Atoi(m.startLine[0])
	if err != nil || status < 200 || status > 999 {
		return nil, fmt.Errorf("%w: status %.10q", ErrFrame, m.startLine[0])
	}
	res := &http.Response{
		Status:        m.startLine[0] + " " + http.StatusText(status),
		StatusCode:    status,
		Proto:         "HTTP/2.0",
		ProtoMajor:    2,
		Header:        m.header,
		Body:          http.NoBody,
		ContentLength: int64(len(m.body)),
		Request:       r,
	}
	if r.Method != http.MethodHead {
		res.Body = &responseBody{raw: m.body, reader: bytes.NewReader(m.body)}
	}
	return res, nil
}

// responseBody is a response body that is wiped when it is closed, because it may hold a key.
type responseBody struct {
	raw    []byte
	reader *bytes.Reader // nil after Close
}

// Read implements io.Reader.
func (b *responseBody) Read(p []byte) (int, error) {
	if b.reader == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.reader.Read(p)
}

// Close implements io.Closer.
func (b *responseBody) Close() error {
	clear(b.raw)
	b.reader = nil
	return nil
}

var _ io.ReadCloser = (*responseBody)(nil)
