package ratls

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/threads"
)

// Listener accepts attested channels. It limits concurrent handshakes, in total and per remote address, and further connections
// wait in a bounded queue. Addresses share both limits, so that a few with many slow connections cannot keep others out.
//
// Accept returns only established channels, of type *Conn. Close stops all handshakes and waits for them.
type Listener struct{ acceptor }

// NewListener takes ownership of the inner listener, and starts accepting on it. The first Accept reports an invalid Config.
func NewListener(inner net.Listener, cfg *Config) *Listener {
	l := &Listener{}
	l.init(inner)
	if err := cfg.checkForRole(RoleServer); err != nil {
		l.failAccept(err)
		return l
	}
	own, err := newLeaf(cfg.Key)
	if err != nil {
		l.failAccept(err)
		return l
	}
	limits := newHandshakeLimits(cfg.MaxHandshakes, cfg.MaxPerAddress, cfg.handshakeTimeout())
	large := limits.newLargeSlots()
	l.startAccepting(limits, cfg.OnRefused, func(ctx context.Context, conn net.Conn, a *applicant) (net.Conn, error) {
		acquireLarge := func(ctx context.Context) (func(), error) { return large.acquire(ctx, a) }
		c, err := runHandshake(ctx, conn, cfg, serverSide, own, acquireLarge)
		if err != nil {
			return nil, err // not c: a nil *Conn in the interface would look like a connection
		}
		return c, nil
	})
	return l
}

// handshakeFunc runs a server's handshake. It closes conn on error.
type handshakeFunc func(ctx context.Context, conn net.Conn, a *applicant) (net.Conn, error)

// acceptor implements the listeners of both modes. It runs a bounded number of handshakes, in goroutines that it owns.
type acceptor struct {
	inner          net.Listener
	handshake      handshakeFunc
	onRefused      func(remote net.Addr, err error) // may be nil
	ctx            context.Context
	cancel         context.CancelFunc
	pendingSlots   *slotPool // one for each connection that is accepted and not finished
	handshakeSlots *slotPool // one for each handshake that runs
	queueTimeout   time.Duration
	established    chan net.Conn  // unbuffered, so an established channel keeps its slot until Accept takes it
	failed         chan struct{}  // closed when accepting has failed
	cause          error          // the failure; read it only after failed is closed
	wg             sync.WaitGroup // the accepting goroutine and all handshakes
}

func (l *acceptor) init(inner net.Listener) {
	l.inner = inner
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.established = make(chan net.Conn)
	l.failed = make(chan struct{})
}

// failAccept makes every Accept return err.
func (l *acceptor) failAccept(err error) {
	l.cause = err
	close(l.failed)
}

func (l *acceptor) startAccepting(lim handshakeLimits, onRefused func(net.Addr, error), handshake handshakeFunc) {
	l.pendingSlots = newSlotPool(lim.maxPending(), lim.maxPending()/2)
	l.handshakeSlots = newSlotPool(lim.handshakes, lim.perAddress)
	l.queueTimeout = lim.queueTimeout
	l.onRefused = onRefused
	l.handshake = handshake
	l.wg.Go(l.acceptLoop)
}

// acceptLoop continues while the queue is full, because the kernel's backlog would serve connections in the order of their arrival.
func (l *acceptor) acceptLoop() {
	backoff := time.Duration(0)
	for l.ctx.Err() == nil {
		conn, err := l.inner.Accept()
		if err == nil {
			backoff = 0
			l.admitConn(conn)
			continue
		}
		if !isTemporary(err) {
			l.failAccept(err)
			return
		}
		backoff = min(max(2*backoff, 5*time.Millisecond), time.Second)
		select {
		case <-time.After(backoff):
		case <-l.ctx.Done():
			return
		}
	}
}

// isTemporary distinguishes temporary errors, such as running out of file descriptors, from a closed listener.
func isTemporary(err error) bool {
	// net/http uses the same test. There is no replacement for Temporary.
	ne, ok := errors.AsType[interface {
		error
		Temporary() bool
	}](err)
	return ok && ne.Temporary() && !errors.Is(err, net.ErrClosed)
}

// admitConn gives conn a pending slot and a goroutine, or rejects it.
func (l *acceptor) admitConn(conn net.Conn) {
	ctx, cancel := context.WithCancelCause(l.ctx)
	a := newApplicant(conn.RemoteAddr(), cancel)
	release, err := l.pendingSlots.acquireOrRefuse(ctx, a)
	if err != nil {
		cancel(nil)
		l.rejectConn(conn, err)
		return
	}
	l.wg.Go(func() {
		defer release()
		defer cancel(nil)
		l.handleConn(ctx, conn, a)
	})
}

// handleConn owns conn until it is delivered or closed. ctx ends if conn is evicted, or the listener closes.
func (l *acceptor) handleConn(ctx context.Context, conn net.Conn, a *applicant) {
	queued, cancel := context.WithTimeout(ctx, l.queueTimeout)
	release, err := l.handshakeSlots.acquire(queued, a)
	cancel()
	if err != nil {
		l.rejectConn(conn, err)
		return
	}
	defer release()
	// Close an evicted connection at once. If its client did not read a refusal, the successor would have to wait.
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), errEvicted) {
			conn.Close()
		}
	})
	c, err := l.handshakeWithRecover(ctx, conn, a)
	if interrupted := !stop(); interrupted && err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		l.rejectConn(conn, err)
		return
	}
	select {
	case l.established <- c:
	case <-l.ctx.Done():
		c.Close()
	}
}

// rejectConn closes conn and reports why, unless the listener is closing.
func (l *acceptor) rejectConn(conn net.Conn, err error) {
	conn.Close()
	if l.onRefused != nil && l.ctx.Err() == nil {
		l.onRefused(conn.RemoteAddr(), err)
	}
}

// handshakeWithRecover runs the handshake and recovers from a panic. Malformed input must end only that connection: a crash would lose
// the root secrets in the enclave's memory.
func (l *acceptor) handshakeWithRecover(ctx context.Context, conn net.Conn, a *applicant) (c net.Conn, err error) {
	defer func() {
		if r := recover(); r != nil {
			conn.Close()
			c = nil
			err = fmt.Errorf("ratls: handshake panicked: %v\n%s", r, debug.Stack())
		}
	}()
	threads.GrowStack[handshakeStack]()
	return l.handshake(ctx, conn, a)
}

// Accept returns the next finished channel. After Close it returns net.ErrClosed.
func (l *acceptor) Accept() (net.Conn, error) {
	// Check for Close first, because the select below chooses at random among the cases that are ready.
	select {
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-l.established:
		return c, nil
	case <-l.failed:
		return nil, l.cause
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close stops accepting, abandons handshakes in progress, closes channels that nobody accepted, and returns when all of
// that is done. Channels that were accepted stay open. Close may be called more than once.
func (l *acceptor) Close() error {
	l.cancel()
	err := l.inner.Close()
	l.wg.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// Addr returns the address of the underlying listener.
func (l *acceptor) Addr() net.Addr { return l.inner.Addr() }
