package node

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

const (
	clockMargin      = 5 * time.Minute  // a clock may be ahead by this much, and still count as correct
	askClocksEvery   = 10 * time.Second // how often to ask while this node's clock seems to be ahead
	askClocksTimeout = 2 * time.Second
)

var errClockAhead = errors.New("ahead of the other nodes' clocks; correct its clock")

// peerClocks remembers the time that each member reported in its last handshake.
type peerClocks struct {
	asking  singleflight.Group
	askedAt time.Time // by this node's clock; used only inside asking.Do

	mu           sync.Mutex
	lastReported map[raftstore.ServerID]reportedTime
}

type reportedTime struct {
	reported time.Time
	received time.Time // used only to compute the elapsed time
}

// estimateNow returns what the member's clock shows now, if nobody has set it since the report.
func (t reportedTime) estimateNow() time.Time { return t.reported.Add(time.Since(t.received)) }

// recordClock ignores the zero time, which members of older builds report.
func (c *peerClocks) recordClock(id raftstore.ServerID, reported time.Time) {
	if reported.IsZero() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastReported == nil {
		c.lastReported = map[raftstore.ServerID]reportedTime{}
	}
	c.lastReported[id] = reportedTime{reported, time.Now()}
	if len(c.lastReported) > 2*api.MaxMembers { // each start of a node has a new id
		maps.DeleteFunc(c.lastReported, func(_ raftstore.ServerID, t reportedTime) bool { return time.Since(t.received) > time.Hour })
	}
}

// mostAreBehind reports whether the clocks of at least half of the members are more than clockMargin behind the given time.
// Each slot (a node's stable name) counts once, with the clock of its newest process, and an unknown clock counts as
// agreeing. These rules keep one host from making all other nodes doubt their clocks, and so withhold their refusals.
func (c *peerClocks) mostAreBehind(now time.Time, members []state.Member) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	var behind, agreeing int
	for _, m := range members {
		if t, ok := c.lastReported[m.ServerID]; ok && now.Sub(t.estimateNow()) > clockMargin {
			behind++
		} else if m.Admitted > 0 { // skip a slot that no node has joined since a recovery, because it may stay empty
			agreeing++
		}
	}
	return behind > 0 && behind >= agreeing
}

// checkClock returns errClockAhead if this node's clock is ahead of the other members' clocks. A follower talks only to the
// leader, and a handshake may be old. So the node asks all members for their time before it returns the error.
func (p *peers) checkClock(ctx context.Context, now func() time.Time) error {
	members := p.replica.view().Members
	if !p.clocks.mostAreBehind(now(), members) {
		return nil
	}
	_, _, _ = p.clocks.asking.Do("", func() (any, error) {
		if now().Sub(p.clocks.askedAt).Abs() >= askClocksEvery {
			limited, cancel := context.WithTimeout(ctx, askClocksTimeout)
			defer cancel()
			p.countAnswering(limited, p.replica.members()) // called for its handshakes, which record each member's time
			p.clocks.askedAt = now()
		}
		return nil, nil
	})
	if p.clocks.mostAreBehind(now(), members) {
		return errClockAhead
	}
	return nil
}
