package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

// listeners holds a node's listeners, and the addresses that it advertises for them.
type listeners struct {
	peer, api         *pendingListener
	ego               *pendingListener // nil: there is none
	admin             net.Listener     // nil: there is none
	peerAddr, apiAddr string
}

// openListeners binds the listeners, but serves nothing yet. Until the node serves, connections to the peer listener go to
// handleEarly, which may be nil.
func openListeners(c *Config, handleEarly func(net.Conn)) (_ *listeners, err error) {
	l := &listeners{}
	defer func() {
		if err != nil {
			l.close()
		}
	}()

	l.peer, err = openPending(c, c.PeerListen, handleEarly)
	if err != nil {
		return nil, fmt.Errorf("node: peer listener: %w", err)
	}
	l.apiAddr = c.APIAdvertise
	if c.BeforeAPI == nil {
		if err := l.bindAPI(c); err != nil {
			return nil, err
		}
	}
	if c.EGoListen != "" {
		l.ego, err = openPending(c, c.EGoListen, nil)
		if err != nil {
			return nil, fmt.Errorf("node: ego listener: %w", err)
		}
	}
	if c.AdminListen != "" {
		l.admin, err = c.listen(c.AdminListen)
		if err != nil {
			return nil, fmt.Errorf("node: admin listener: %w", err)
		}
	}
	l.peerAddr = cmp.Or(c.PeerAdvertise, l.peer.Addr().String())
	if l.apiAddr == "" {
		l.apiAddr = l.api.Addr().String()
	}
	return l, nil
}

func (l *listeners) bindAPI(c *Config) (err error) {
	l.api, err = openPending(c, c.APIListen, nil)
	if err != nil {
		return fmt.Errorf("node: api listener: %w", err)
	}
	return nil
}

// bindAPIWhenFree binds the API port, which the caller may have used until Config.BeforeAPI returned. The port may still be in
// use, because a socket can outlive the call that closes it, for example if another goroutine is closing it too.
// bindAPIWhenFree then waits instead of failing: the node already votes, so its exit could cost the cluster its quorum.
func (l *listeners) bindAPIWhenFree(ctx context.Context, c *Config, log *slog.Logger) error {
	for wait := 10 * time.Millisecond; ; wait = min(2*wait, 10*time.Second) {
		err := l.bindAPI(c)
		if !errors.Is(err, syscall.EADDRINUSE) || pause.For(ctx, wait) != nil {
			return err
		}
		log.Warn("the API port is still in use; the node keeps its vote and tries again", "reason", err)
	}
}

func openPending(c *Config, addr string, handleEarly func(net.Conn)) (*pendingListener, error) {
	l, err := c.listen(addr)
	if err != nil {
		return nil, err
	}
	return newPendingListener(l, handleEarly), nil
}

func (l *listeners) close() {
	for _, p := range []*pendingListener{l.peer, l.api, l.ego} {
		if p != nil {
			p.Close()
		}
	}
	if l.admin != nil {
		l.admin.Close()
	}
}
