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

// openListeners binds the listeners, but serves nothing yet. Until the node serves, the function answer handles connections
// to the peer listener.
func openListeners(c *Config, answer func(net.Conn)) (_ *listeners, err error) {
	d := &listeners{}
	defer func() {
		if err != nil {
			d.close()
		}
	}()
	if d.peer, err = openPending(c, c.PeerListen, answer); err != nil {
		return nil, fmt.Errorf("node: peer listener: %w", err)
	}
	if d.apiAddr = c.APIAdvertise; c.BeforeAPI == nil {
		if err := d.bindAPI(c); err != nil {
			return nil, err
		}
	}
	if c.EGoListen != "" {
		if d.ego, err = openPending(c, c.EGoListen, nil); err != nil {
			return nil, fmt.Errorf("node: ego listener: %w", err)
		}
	}
	if c.AdminListen != "" {
		if d.admin, err = c.listen(c.AdminListen); err != nil {
			return nil, fmt.Errorf("node: admin listener: %w", err)
		}
	}
	d.peerAddr = cmp.Or(c.PeerAdvertise, d.peer.Addr().String())
	if d.apiAddr == "" {
		d.apiAddr = d.api.Addr().String()
	}
	return d, nil
}

func (d *listeners) bindAPI(c *Config) (err error) {
	if d.api, err = openPending(c, c.APIListen, nil); err != nil {
		return fmt.Errorf("node: api listener: %w", err)
	}
	return nil
}

// bindAPIWhenFree waits for the port that BeforeAPI has given up. A socket can outlive the call that closes it, for example
// if another goroutine is closing it too. The node already votes, so its exit could cost the cluster its quorum.
func (d *listeners) bindAPIWhenFree(ctx context.Context, c *Config, log *slog.Logger) error {
	for wait := 10 * time.Millisecond; ; wait = min(2*wait, 10*time.Second) {
		err := d.bindAPI(c)
		if !errors.Is(err, syscall.EADDRINUSE) || pause.For(ctx, wait) != nil {
			return err
		}
		log.Warn("the API port is still in use; the node keeps its vote and tries again", "reason", err)
	}
}

func openPending(c *Config, addr string, answer func(net.Conn)) (*pendingListener, error) {
	l, err := c.listen(addr)
	if err != nil {
		return nil, err
	}
	return newPendingListener(l, answer), nil
}

func (d *listeners) close() {
	for _, p := range []*pendingListener{d.peer, d.api, d.ego} {
		if p != nil {
			p.Close()
		}
	}
	if d.admin != nil {
		d.admin.Close()
	}
}
