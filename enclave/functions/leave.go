package functions

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// ErrLeaving: the Host is about to end, and its callers go to others.
var ErrLeaving = errors.New("functions: this host is about to end")

// Leave makes callers go on with the other Hosts of the Table, and returns when a Client has had the time to: Close then ends no session
// that one relies on. Until then the Host serves as before. Without other Hosts there is nothing to do.
func (h *Host) Leave(ctx context.Context) {
	if h.common == nil || !h.common.leave(ctx) {
		return
	}
	timer := time.NewTimer(wire.AskAgain + peerTime)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// leave reports whether others stay. The successor of this process may have started since the last pulse.
func (c *common) leave(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, peerTime)
	defer cancel()
	_ = c.refresh(ctx) // or the last pulse counts
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leaving = len(c.others()) > 0
	return c.leaving
}

// others returns the other processes that are there. The caller holds c.mu.
func (c *common) others() (list []*member) {
	for id, m := range c.members {
		if id != c.me && m.missed < missedGone {
			list = append(list, m)
		}
	}
	return list
}

// session returns the one for new calls: that of another host, if this one is about to end.
func (h *Host) session(ctx context.Context) [wire.IDSize]byte {
	if h.common == nil {
		return h.window.now()
	}
	h.common.mu.Lock()
	leaving, others := h.common.leaving, h.common.others()
	h.common.mu.Unlock()
	if leaving {
		for _, m := range others {
			if got, err := m.desk.Call(ctx, question{Do: askSession}); err == nil && got[0].Code == "" {
				return got[0].Session
			}
		}
	}
	return h.window.now()
}
