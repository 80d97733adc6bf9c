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
	// headerTimeout bounds the time to read a frame's header, like the timeout for an HTTP header.
	headerTimeout = 10 * time.Second
	// watchAfter is the longest time that a call runs before the host starts to watch for its caller to disconnect.
	watchAfter = 100 * time.Millisecond
	// lingerTime is how long a client has to read the last frame. Closing a socket with unread input could discard that frame.
	lingerTime = 500 * time.Millisecond
	// partSize is the number of buffered body bytes at which Call.Write sends a frame.
	partSize = 4 << 10
)

// longAgo is a deadline in the past, which interrupts a blocked read.
var longAgo = time.Unix(1, 0)

// Call is an incoming call whose frame header has been read. Its Read method yields the rest of the frame, which has
// Call.Length bytes. The handler answers either with Reply, or by using the Call as an http.ResponseWriter, whose headers are
// discarded.
type Call struct {
	Length int64

	conn       *serverConn
	id         uint32
	unread     int64
	status     int
	unsentBody []byte // the part of the body that has not been sent yet
	replied    bool
	err        error // the first write error
}

// serverConn is the host's end of a connection.
type serverConn struct {
	*httpserver.Upgraded
	in     *exchange.Input
	cancel context.CancelFunc
	lastID uint32 // the id of the last call that was accepted

	mu          sync.Mutex    // guards the fields below
	idle        bool          // the connection is waiting for a frame
	running     bool          // a call has been read completely, and its answer has not started
	timerArmed  bool          // the timer is counting down, so Watch need not reset it
	timer       *time.Timer   // runs watchForDisconnect
	watcherDone chan struct{} // not nil while watchForDisconnect reads; closed when it returns
}

// Serve reads, runs and answers the calls on a connection, one after the other. A call's context ends when its caller
// disconnects.
func Serve(ctx context.Context, u *httpserver.Upgraded, serve func(context.Context, *Call)) {
	c := &serverConn{Upgraded: u, in: exchange.NewInput(u, headerTimeout)}
	ctx, c.cancel = context.WithCancel(ctx)
	defer c.cancel()
	stop := context.AfterFunc(u.Ending, c.interruptIdleRead) // u.Ending is done when the server shuts down
	defer stop()

	for ctx.Err() == nil && c.awaitFrame() {
		kind, n, err := c.in.Head()
		isPing := kind == exchange.KindPing && n == exchange.IDSize
		if err != nil || (kind != kindCall && !isPing) {
			return
		}
		id, _, err := c.in.Contents(exchange.IDSize) // the frame's id; the rest of a call stays unread
		if err != nil {
			return
		}
		if isPing {
			if err := c.sendControl(exchange.KindPong, id, httpserver.Stall); err != nil {
				return
			}
			continue
		}

		if id != c.lastID+1 {
			return // the ids of calls must be consecutive
		}
		length := n - exchange.IDSize
		call := &Call{Length: length, conn: c, id: id, unread: length, status: http.StatusOK}
		if !c.serveCall(ctx, call, serve) {
			break
		}
	}

	// Tell the client which call was accepted last, so that it can send a later one over HTTP.
	if c.sendControl(exchange.KindClosing, c.lastID, lingerTime) == nil {
		_ = c.SetReadDeadline(time.Now().Add(lingerTime))
		_, _ = io.Copy(io.Discard, c.in)
	}
}

// sendControl sends a frame that has only a kind and an id.
func (c *serverConn) sendControl(kind uint8, id uint32, timeout time.Duration) error {
	_ = c.SetWriteDeadline(time.Now().Add(timeout))
	_, err := c.Write(exchange.AppendFrame(nil, kind, id))
	return err
}

// awaitFrame waits for the first byte of a frame. It returns false if the connection fails or is idle for too long, or if
// the server shuts down.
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

// interruptIdleRead makes a waiting awaitFrame return.
func (c *serverConn) interruptIdleRead() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle {
		_ = c.SetReadDeadline(longAgo)
	}
}

// serveCall serves one call, and reports whether the connection can carry another one.
func (c *serverConn) serveCall(ctx context.Context, call *Call, serve func(context.Context, *Call)) bool {
	if c.Ending.Err() != nil || !c.Ready() || !c.Begin(call.Length) {
		return false
	}
	defer c.End(call.Length)
	c.lastID = call.id
	serve(ctx, call)
	if !call.replied {
		// The handler has used the Call as an http.ResponseWriter. End its response with the status and the rest of the body.
		call.sendFrame(kindEnd, binary.BigEndian.AppendUint16(nil, uint16(call.status)), call.unsentBody)
	}
	c.Answered(call.status)
	return call.err == nil && call.unread == 0
}

// Watch arranges for the call's context to be canceled if the caller disconnects. The call must have been read to its end.
//
// Detecting a disconnect needs a second goroutine, which a timer starts. The timer stays armed between calls, so most calls
// pay nothing for it.
func (call *Call) Watch() {
	c := call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer == nil {
		c.timer = time.AfterFunc(watchAfter, c.watchForDisconnect)
	} else if !c.timerArmed {
		c.timer.Reset(watchAfter)
	}
	c.running = true
	c.timerArmed = true
}

// watchForDisconnect blocks in a read while a call is running, until the caller disconnects or stopWatching interrupts it.
func (c *serverConn) watchForDisconnect() {
	c.mu.Lock()
	c.timerArmed = false
	if !c.running {
		c.mu.Unlock()
		return
	}
	c.watcherDone = make(chan struct{})
	defer close(c.watcherDone)
	_ = c.SetReadDeadline(time.Time{})
	c.mu.Unlock()

	// A caller sends nothing while it waits. So unless stopWatching has ended the read with a deadline, the caller has given up.
	if _, err := c.in.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) {
		c.cancel()
	}
}

// stopWatching interrupts watchForDisconnect, and waits until it no longer reads from the connection.
func (c *serverConn) stopWatching() {
	c.mu.Lock()
	done := c.watcherDone
	c.watcherDone = nil
	c.running = false
	c.mu.Unlock()
	if done != nil {
		_ = c.SetReadDeadline(longAgo)
		<-done
	}
}

// Read implements io.Reader.
func (call *Call) Read(p []byte) (int, error) {
	if call.unread == 0 {
		return 0, io.EOF
	}
	n, err := call.conn.in.Read(p[:min(int64(len(p)), call.unread)])
	call.unread -= int64(n)
	if call.unread == 0 {
		return n, io.EOF
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// SetReadDeadline sets the deadline for Read. It does nothing if the rest of the call is already buffered.
func (call *Call) SetReadDeadline(t time.Time) error {
	if call.unread <= int64(call.conn.in.Buffered()) {
		return nil
	}
	return call.conn.SetReadDeadline(t)
}

// SetWriteDeadline sets the deadline for writing the answer.
func (call *Call) SetWriteDeadline(t time.Time) error { return call.conn.SetWriteDeadline(t) }

// Reply answers the call with an encrypted reply.
func (call *Call) Reply(sealed []byte) {
	call.replied = true
	call.sendFrame(kindReply, sealed)
}

// Header implements http.ResponseWriter.
func (call *Call) Header() http.Header { return http.Header{} }

// WriteHeader implements http.ResponseWriter.
func (call *Call) WriteHeader(status int) { call.status = status }

// Write implements http.ResponseWriter.
func (call *Call) Write(b []byte) (int, error) {
	if len(call.unsentBody)+len(b) < partSize {
		call.unsentBody = append(call.unsentBody, b...)
	} else {
		call.sendFrame(kindPart, call.unsentBody, b)
		call.unsentBody = nil
	}
	return len(b), call.err
}

func (call *Call) sendFrame(kind uint8, parts ...[]byte) {
	call.conn.stopWatching()
	if call.err != nil {
		return
	}
	buffer := frameBuffers.Get().(*frameBuffer)
	defer frameBuffers.Put(buffer)
	_, call.err = call.conn.Write(exchange.AppendFrame(buffer[:0], kind, call.id, parts...))
}
