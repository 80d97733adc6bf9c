package node

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// Close can be called repeatedly and concurrently on a node that never ran, as cleanup after a failure does.
func TestCloseTwice(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	closed := make(chan error, 3)
	for range cap(closed) {
		go func() { closed <- n.Close() }()
	}
	for range cap(closed) {
		select {
		case err := <-closed:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(waitTimeout):
			t.Fatal("Close of a node that was never run does not return")
		}
	}
	if err := n.Run(t.Context()); !errors.Is(err, ErrClosed) {
		t.Errorf("Run after Close: %v, want ErrClosed", err)
	}
}

// slowCloseListener is a listener whose first Close takes a while. Later calls return at once.
type slowCloseListener struct {
	*net.TCPListener
	t      *testing.T
	n      *Node
	closed atomic.Bool
}

func (l *slowCloseListener) Close() error {
	if l.closed.Swap(true) {
		return net.ErrClosed
	}
	select {
	case <-l.n.life.finished:
		l.t.Error("the node has stopped, and still listens")
	case <-time.After(100 * time.Millisecond):
	}
	return l.TCPListener.Close()
}

// Once Close has returned, another boot can listen at the address.
func TestCloseWaitsForTheListener(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.tune = func(n *Node) {
		n.listeners.peer.Listener = &slowCloseListener{TCPListener: n.listeners.peer.Listener.(*net.TCPListener), t: t, n: n}
	}
	a := s.startNodes("a")[0]
	a.Close()
	if !a.listeners.peer.Listener.(*slowCloseListener).closed.Load() {
		t.Error("the listener is still open after Close")
	}
}
