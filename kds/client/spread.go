package client

import (
	"cmp"
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"time"
)

// A client that has failed over from its first choice of endpoint tries to fail back in the background, so that the load spreads
// again after a node's restart. The pause doubles with each attempt, because a node may be gone, or may look healthy and still fail
// this client's requests.
const (
	firstFailbackPause = 30 * time.Second
	maxFailbackPause   = 10 * time.Minute
)

// failbackSchedule says when the client next tries the endpoints that rank above the one in use.
type failbackSchedule struct {
	pause time.Duration
	due   time.Time
	armed bool // whether an attempt is scheduled for that time
}

// ranked returns the configured endpoints, and then the other members. Each client has its own fixed random order within these
// groups. The caller holds mu.
func (e *endpoints) ranked() []string {
	byHash := func(a, b string) int { return cmp.Compare(maphash.String(e.seed, a), maphash.String(e.seed, b)) }
	isConfigured := func(a string) bool { return slices.Contains(e.configured, a) }
	otherMembers := slices.DeleteFunc(slices.Clone(e.members), isConfigured)
	all := slices.Concat(e.configured, otherMembers)
	slices.SortFunc(all[:len(e.configured)], byHash)
	slices.SortFunc(all[len(e.configured):], byHash)
	return all
}

// dueForFailback returns the endpoints that rank above the one in use, if it is time to try them.
func (e *endpoints) dueForFailback() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	all := e.ranked()
	r := &e.failback
	switch rank := slices.Index(all, e.preferred); {
	case rank <= 0: // the first choice is in use, or the endpoint in use is not in the list
		r.armed = false
		if time.Since(r.due) > maxFailbackPause {
			r.pause = 0
		}
	case !r.armed:
		r.pause = min(max(2*r.pause, firstFailbackPause), maxFailbackPause)
		r.armed = true
		r.due = time.Now().Add(r.pause/2 + rand.N(r.pause))
	case time.Until(r.due) <= 0:
		r.armed = false
		return all[:rank]
	}
	return nil
}

// failBackToFirstHealthy prefers the first of the endpoints that answers, knows a leader and reports no disk problem. The check opens
// the channel before any call uses it, so no call waits for a dead node.
func (c *Client) failBackToFirstHealthy(endpoints []string) {
	for _, endpoint := range endpoints {
		if _, _, healthy := c.askForLeader(c.ctx, endpoint); healthy {
			c.endpoints.putFirst(endpoint)
			return
		}
	}
}
