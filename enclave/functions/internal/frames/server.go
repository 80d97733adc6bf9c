package frames

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/httpserver"
)

const (
	headTime   = 10 * time.Second       // for the head of a frame, as for a header of HTTP
	watchAfter = 100 * time.Millisecond // at the latest, a running call begins to look whether its caller has left
	lingerTime = 500 * time.Millisecond // for a client to read the last frame. A close with unread bytes could destroy it
	partSize   = 4 << 10                // bytes of a document from which on a part is sent
)

var longAgo = time.Unix(1, 0)

// Call is a call that has begun to arrive. Read returns its Length bytes. The answer is Reply, or a document that is written as to an
// http.ResponseWriter, without the headers.
type Call struct {
	Length int64

	conn     *serverConn
	id       uint32
	unread   int64
	status   int
	document []byte // not sent yet
	replied  bool
	err      error // of a write
}

// serverConn is the host's end of a connection.
type serverConn struct {
	*httpserver.Upgraded
	in     *exchange.Input
	cancel context.CancelFunc
	last   uint32 // the id of the last call that was taken

	mu      sync.Mutex // guards the rest
	idle    bool       // it waits for a frame
	running bool       // a call is whole, and its answer has not begun
	armed   bool
	timer   *time.Timer
	watched chan struct{} // not nil while a second goroutine reads; closed when that has ended
}

// Serve reads, runs and answers the calls of a connection, one after the other. A call's context ends when its caller leaves.
func Serve(ctx context.Context, u *httpserver.Upgraded, serve func(context.Context, *Call)) {
	c := &serverConn{Upgraded: u, in: exchange.NewInput(u, headTime)}
	ctx, c.cancel = context.WithCancel(ctx)
	defer c.cancel()
	defer context.AfterFunc(u.Ending, c.wake)()
	for ctx.Err() == nil && c.awaitFrame() {
		kind, n, err := c.in.Head()
		if err != nil || (kind != kindCall && (kind != exchange.KindPing || n != exchange.IDSize)) {
			return
		}
		id, _, err := c.in.Contents(exchange.IDSize)
		if err == nil && kind == exchange.KindPing {
			err = c.say(exchange.KindPong, id, httpserver.Stall)
		} else if err == nil && id != c.last+1 {
			err = exchange.ErrFrame
		}
		if err != nil {
			return
		}
		if n -= exchange.IDSize; kind == kindCall && !c.answer(ctx, &Call{Length: n, conn: c, id: id, unread: n, status: http.StatusOK}, serve) {
			break
		}
	}
	if c.say(exchange.KindClosing, c.last, lingerTime) == nil {
		_ = c.SetReadDeadline(time.Now().Add(lingerTime))
		_, _ = io.Copy(io.Discard, c.in)
	}
}

func (c *serverConn) say(kind uint8, id uint32, within time.Duration) error {
	_ = c.SetWriteDeadline(time.Now().Add(within))
	_, err := c.Write(exchange.AppendFrame(nil, kind, id))
	return err
}

// awaitFrame waits for the first byte of a frame, until the connection is idle for too long or the server ends.
func (c *serverConn) awaitFrame() bool {
	_ = c.SetReadDeadline(time.Now().Add(c.Idle))
	c.setIdle(true)
	defer c.setIdle(false)
	if c.Ending.Err() != nil {
		return false
	}
	_, err := c.in.Peek(1)
	return err == nil
}

func (c *serverConn) setIdle(idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = idle
}

// wake ends awaitFrame.
func (c *serverConn) wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle {
		_ = c.SetReadDeadline(longAgo)
	}
}

// answer serves a call, and reports whether the connection can carry another one.
func (c *serverConn) answer(ctx context.Context, call *Call, serve func(context.Context, *Call)) bool {
	if c.Ending.Err() != nil || !c.Ready() || !c.Begin(call.Length) {
		return false
	}
	defer c.End(call.Length)
	c.last = call.id
	serve(ctx, call)
	if !call.replied {
		call.send(kindEnd, binary.BigEndian.AppendUint16(nil, uint16(call.status)), call.document)
	}
	c.Answered(call.status)
	return call.err == nil && call.unread == 0
}

// Watch ends the context of the call if its caller leaves. The call must have been read to its end.
//
// Looking needs a second goroutine, so a timer begins it. The timer stays set between calls, and most calls pay nothing for it.
func (call *Call) Watch() {
	c := call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer == nil {
		c.timer = time.AfterFunc(watchAfter, c.watch)
	} else if !c.armed {
		c.timer.Reset(watchAfter)
	}
	c.running, c.armed = true, true
}

func (c *serverConn) watch() {
	c.mu.Lock()
	if c.armed = false; !c.running {
		c.mu.Unlock()
		return
	}
	c.watched = make(chan struct{})
	defer close(c.watched)
	_ = c.SetReadDeadline(time.Time{})
	c.mu.Unlock()
	if _, err := c.in.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) { // a caller that waits sends nothing
		c.cancel()
	}
}

// unwatch returns when no other goroutine reads.
func (c *serverConn) unwatch() {
	c.mu.Lock()
	watched := c.watched
	c.running, c.watched = false, nil
	c.mu.Unlock()
	if watched != nil {
		_ = c.SetReadDeadline(longAgo)
		<-watched
	}
}

// Read implements io.Reader.
func (call *Call) Read(p []byte) (int, error) {
	if call.unread == 0 {
		return 0, io.EOF
	}
	n, err := call.conn.in.Read(p[:min(int64(len(p)), call.unread)])
	if call.unread -= int64(n); call.unread == 0 {
		return n, io.EOF
	} else if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// SetReadDeadline bounds Read. A call that has arrived whole needs no deadline.
func (call *Call) SetReadDeadline(t time.Time) error {
	if call.unread <= int64(call.conn.in.Buffered()) {
		return nil
	}
	return call.conn.SetReadDeadline(t)
}

// SetWriteDeadline bounds the answer.
func (call *Call) SetWriteDeadline(t time.Time) error { return call.conn.SetWriteDeadline(t) }

// Reply answers with a sealed reply.
func (call *Call) Reply(sealed []byte) {
	call.replied = true
	call.send(kindReply, sealed)
}

// Header implements http.ResponseWriter.
func (call *Call) Header() http.Header { return http.Header{} }

// WriteHeader implements http.ResponseWriter.
func (call *Call) WriteHeader(status int) { call.status = status }

// Write implements http.ResponseWriter.
func (call *Call) Write(b []byte) (int, error) {
	if len(call.document)+len(b) < partSize {
		call.document = append(call.document, b...)
	} else {
		call.send(kindPart, call.document, b)
		call.document = nil
	}
	return len(b), call.err
}

func (call *Call) send(kind uint8, parts ...[]byte) {
	call.conn.unwatch()
	if call.err == nil {
		buffer := frameBuffers.Get().(*frameBuffer)
		defer frameBuffers.Put(buffer)
		_, call.err = call.conn.Write(exchange.AppendFrame(buffer[:0], kind, call.id, parts...))
	}
}
