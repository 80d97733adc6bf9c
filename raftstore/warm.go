package raftstore

import (
	"math/rand/v2"
	"sync"
	"time"
)

const (
	warmInterval = time.Second // time between checks for missing connections, plus up to 50% jitter
	maxWarmDials = 4           // concurrent dials
	// warmPerPeer is the number of connections to keep open to each peer. A new leader sends heartbeats and entries in
	// parallel, and its lease is shorter than a handshake.
	warmPerPeer = 2
	// minWarmPause and maxWarmPause bound the backoff for a peer that cannot be reached.
	minWarmPause = 500 * time.Millisecond
	maxWarmPause = 30 * time.Second
	// maxIdleAge is the age at which an idle connection is replaced. The connections that the Dialer opens have a maximum age,
	// and an expired one is not noticed until it is used.
	maxIdleAge = 5 * time.Minute
)

// connWarmer keeps connections open to every other member. Followers do not talk to each other until the leader fails, so
// an election would otherwise begin with attested handshakes, which take longer than the election itself.
type connWarmer struct {
	t           *transport
	unreachable map[ServerID]dialBackoff // backoff for unreachable peers
}

type dialBackoff struct {
	pause time.Duration
	until time.Time
}

// run opens and replaces connections until the transport closes.
func (w *connWarmer) run() {
	w.unreachable = map[ServerID]dialBackoff{}
	for {
		list, _, changed := w.t.members.list()
		w.dialPeers(w.peersToDial(list, time.Now()))
		w.t.closeIdleBefore(time.Now().Add(-maxIdleAge)) // after dialling, so that a heartbeat never waits for a handshake
		timer := time.NewTimer(warmInterval + rand.N(warmInterval/2))
		select {
		case <-changed:
		case <-timer.C:
		case <-w.t.ctx.Done():
			timer.Stop()
			return
		}
		timer.Stop()
	}
}

// peersToDial returns the members that have too few connections, or none if this server is not a member. It also forgets
// former members.
func (w *connWarmer) peersToDial(list []Member, now time.Time) (want []Member) {
	selfIsMember := false
	known := map[ServerID]bool{}
	for _, m := range list {
		known[m.ID] = true
		if m.ID == w.t.self {
			selfIsMember = true
			continue
		}
		if !now.Before(w.unreachable[m.ID].until) && !w.t.hasWarmConns(m.ID) {
			want = append(want, m)
		}
	}
	for id := range w.unreachable {
		if !known[id] {
			delete(w.unreachable, id)
		}
	}
	if !selfIsMember {
		return nil
	}
	return want
}

// dialPeers opens one connection to each peer, a few at a time, and waits for all of them.
func (w *connWarmer) dialPeers(want []Member) {
	var mu sync.Mutex
	var dialling sync.WaitGroup
	slots := make(chan struct{}, maxWarmDials)
	for _, m := range want {
		slots <- struct{}{}
		dialling.Go(func() {
			defer func() { <-slots }()
			err := w.t.openIdleConn(m)
			mu.Lock()
			defer mu.Unlock()
			w.recordDial(m.ID, err, time.Now())
		})
	}
	dialling.Wait()
}

// recordDial doubles the backoff after a failure, up to a limit. Jitter keeps servers that were disconnected together from
// retrying in lockstep.
func (w *connWarmer) recordDial(id ServerID, err error, now time.Time) {
	if err == nil {
		delete(w.unreachable, id)
		return
	}
	pause := min(max(2*w.unreachable[id].pause, minWarmPause), maxWarmPause)
	w.unreachable[id] = dialBackoff{pause: pause, until: now.Add(pause/2 + rand.N(pause/2))}
}

// openIdleConn opens one connection and leaves it idle.
func (t *transport) openIdleConn(m Member) error {
	if err := t.checkCanSend(m.ID); err != nil {
		return err
	}
	c, err := t.dialPeer(m.ID, m.Address)
	if err != nil {
		return err
	}
	t.putIdleConn(c)
	return nil
}

// hasWarmConns reports whether at least warmPerPeer pooled connections to peer are open, in use or idle, and are not due for
// replacement. The connections of pipelines and forward streams do not count, because they never join the pool, and heartbeats
// must continue at once when one of them ends.
func (t *transport) hasWarmConns(peer ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	usable := 0
	for c := range t.open[peer] {
		if c.shared && time.Since(c.dialledAt) < maxIdleAge {
			usable++
		}
	}
	return usable >= warmPerPeer
}

// closeIdleBefore closes the idle connections that were dialled before the given time.
func (t *transport) closeIdleBefore(cutoff time.Time) {
	var aged []*peerConn
	t.mu.Lock()
	for peer, list := range t.idle {
		var keep []*peerConn
		for _, c := range list {
			if c.dialledAt.Before(cutoff) {
				aged = append(aged, c)
			} else {
				keep = append(keep, c)
			}
		}
		t.idle[peer] = keep
	}
	t.mu.Unlock()
	for _, c := range aged {
		t.closeConn(c)
	}
}
