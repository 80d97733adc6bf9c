package node

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// maxPendingConns bounds the connections that a pendingListener answers at once.
const maxPendingConns = 64

// pendingListener is a bound listener that is not served yet. It closes each connection at once. Otherwise a connection
// would wait in the kernel's queue until its timeout, and clients would think that the node is slow. A leader that has
// restarted would even wait for itself, because members still redirect it to its own address.
type pendingListener struct {
	net.Listener
	answeringEnded chan struct{} // closed when answerPendingConns has returned
}

// newPendingListener closes incoming connections until Close or startServing. If a callback is given, it handles each
// connection before that is closed, and may be slow.
func newPendingListener(l net.Listener, answer func(net.Conn)) *pendingListener {
	p := &pendingListener{Listener: l, answeringEnded: make(chan struct{})}
	if answer == nil {
		answer = func(net.Conn) {}
	}
	go func() {
		defer close(p.answeringEnded)
		answerPendingConns(l, answer)
	}()
	return p
}

// answerPendingConns runs until Accept fails. Beyond maxPendingConns, a new connection replaces the oldest of the address that has
// the most, so silent connections cannot keep others out.
func answerPendingConns(l net.Listener, answer func(net.Conn)) {
	room := &httpserver.Room{Conns: maxPendingConns, Log: slog.New(slog.DiscardHandler)}
	var answering sync.WaitGroup
	defer answering.Wait()
	accepting, closeAll := context.WithCancel(context.Background())
	defer closeAll()
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		guest := room.Enter(conn)
		answering.Go(func() {
			defer guest.Leave()
			defer conn.Close()
			defer context.AfterFunc(accepting, func() { conn.Close() })()
			answer(conn)
		})
	}
}

// startServing ends answerPendingConns, and returns the listener for the real server.
func (p *pendingListener) startServing() net.Listener {
	t, ok := p.Listener.(interface{ SetDeadline(time.Time) error })
	if !ok {
		return p.Listener // cannot happen, because the listeners of net.Listen have SetDeadline
	}
	_ = t.SetDeadline(time.Unix(1, 0)) // interrupts Accept; an error means that the listener is closed already
	<-p.answeringEnded
	_ = t.SetDeadline(time.Time{})
	return p.Listener
}
