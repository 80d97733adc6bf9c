package ratls

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// Over claviger/3, a client may write right after its evidence, without waiting for the server's verdict. See Config.Pipeline.
const (
	// maxEarlyData is how many bytes it writes before the verdict. More would not fit into TCP's initial window anyway.
	maxEarlyData = 16 << 10
	// maxDiscarded is how many bytes a server reads after a refusal. It leaves room for the headers of short TLS records.
	maxDiscarded = 4 * maxEarlyData
)

// pipeline is a client's channel whose verdict may still be on its way.
type pipeline struct {
	net.Conn               // the TLS connection
	decided  chan struct{} // closed when the verdict has arrived, or cannot arrive any more
	err      error         // nil if the server has accepted the client; read it only after decided is closed

	mu        sync.Mutex
	earlyData int // bytes that were written before the verdict
}

// startPipeline reads the verdict in the background, until the handshake's deadline.
func (h *handshake) startPipeline(deadline time.Time) *pipeline {
	p := &pipeline{Conn: h.tls, decided: make(chan struct{})}
	timeout := time.AfterFunc(time.Until(deadline), func() { h.raw.Close() })
	go func() {
		defer close(p.decided)
		err := readFrame(h.tls, kindAccept, &acceptFrame{})
		if timedOut := !timeout.Stop(); timedOut {
			err = fmt.Errorf("%w: %w: the server has not answered the client's evidence", ErrTimeout, context.DeadlineExceeded)
		}
		if err != nil {
			h.raw.Close() // ends a blocked write, and the server's discardEarlyData
		}
		p.err = h.cfg.noteVerdict(err)
	}()
	return p
}

func (p *pipeline) awaitVerdict() error {
	<-p.decided
	return p.err
}

// Read implements net.Conn.
func (p *pipeline) Read(b []byte) (int, error) {
	if err := p.awaitVerdict(); err != nil {
		return 0, err
	}
	return p.Conn.Read(b)
}

// Write implements net.Conn.
func (p *pipeline) Write(b []byte) (int, error) {
	if !p.mayWriteEarly(len(b)) {
		if err := p.awaitVerdict(); err != nil {
			return 0, err
		}
		return p.Conn.Write(b)
	}
	n, err := p.Conn.Write(b)
	return n, p.explain(err)
}

// SetDeadline implements net.Conn.
func (p *pipeline) SetDeadline(t time.Time) error { return p.explain(p.Conn.SetDeadline(t)) }

// SetReadDeadline implements net.Conn.
func (p *pipeline) SetReadDeadline(t time.Time) error { return p.explain(p.Conn.SetReadDeadline(t)) }

// SetWriteDeadline implements net.Conn.
func (p *pipeline) SetWriteDeadline(t time.Time) error { return p.explain(p.Conn.SetWriteDeadline(t)) }

// explain replaces an error of the connection by the refusal that has closed it, if there is one.
func (p *pipeline) explain(err error) error {
	if err != nil && p.awaitVerdict() != nil {
		return p.err
	}
	return err
}

// mayWriteEarly reports whether the verdict is pending, and n more bytes are within maxEarlyData. It then counts them.
func (p *pipeline) mayWriteEarly(n int) bool {
	select {
	case <-p.decided:
		return false
	default:
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.earlyData+n > maxEarlyData {
		return false
	}
	p.earlyData += n
	return true
}

// discardEarlyData drops what a refused client has written, without decrypting it, until the client closes the connection. Closing
// a socket with unread data would reset the connection, which can destroy the refusal on its way. The caller has set a deadline.
func discardEarlyData(ctx context.Context, conn net.Conn) {
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(aLongTimeAgo) })()
	_, _ = io.CopyN(io.Discard, conn, maxDiscarded) // the connection is closed next, whatever has ended the copy
}
