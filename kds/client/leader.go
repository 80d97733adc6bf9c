package client

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/monotonic"
	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/api"
)

// Each node commits its own batches, and a follower needs an extra round trip. So a busy client sends the calls that need the leader
// directly to it. All other calls stay at the client's home node, which is endpoints.preferred. They keep that channel open, so
// leaving the leader takes no handshake. See "Busy clients" in kds/node/DESIGN.md.
const (
	// A client is busy if it makes between minBusyCalls and twice as many calls within maxSampleTime. The number is random, so that
	// a fleet does not move at once. These calls cost the cluster several times as much as the handshake with the leader.
	minBusyCalls  = 32
	minSampleTime = time.Second // a shorter burst, as at the start of a workload, moves no client
	maxSampleTime = 30 * time.Second

	// The mean pause between two lookups of the leader doubles with each failure, and halves while the route works.
	minLookupPause = 15 * time.Second
	maxLookupPause = 4 * time.Minute

	// A client leaves a leader whose mean latency exceeds twice that of its home node by this much.
	latencyTolerance = 10 * time.Millisecond
)

const (
	pathKeys       = "/v1/keys"
	pathReadSecret = "/v1/secrets/read"
)

// needsLeader reports whether the call is of a frequent kind that a follower cannot answer without the leader.
func (cl call) needsLeader() bool {
	return cl.path == pathKeys || cl.path == pathRegisters || cl.path == pathReadSecret || asksForHeldKey(cl.request)
}

type secondaryKey struct{}

// withSecondary marks the requests to an address as using a secondary connection. See exchange.SecondaryHeader.
func withSecondary(ctx context.Context, address string) context.Context {
	return context.WithValue(ctx, secondaryKey{}, address)
}

func isSecondary(ctx context.Context, endpoint string) bool {
	return ctx.Value(secondaryKey{}) == endpoint
}

// callSample counts successful calls that took the same route.
type callSample struct {
	start   time.Time
	wanted  int // the number of calls that shows the client to be busy
	calls   int
	latency time.Duration // of all calls together
}

func newCallSample(now time.Time) callSample {
	return callSample{start: now, wanted: minBusyCalls + rand.N(minBusyCalls)}
}

// leaderRoute decides whether a client asks the leader directly. The zero value asks the home node.
type leaderRoute struct {
	mu          sync.Mutex
	address     string // of the leader; empty while calls go to the home node
	sample      callSample
	homeLatency time.Duration // the mean of the last sample at the home node
	lookupPause time.Duration
	nextLookup  time.Time
	lookingUp   bool
}

// addressAt returns the endpoint that a call should ask first, or "" for the home node.
func (r *leaderRoute) addressAt(now time.Time) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.sample.start) > maxSampleTime { // the client is not busy
		r.endSample(now)
		r.address = ""
	}
	return r.address
}

// noteSuccess counts a call for which addressAt returned address. If it returns true, the caller must look up the leader, and then
// call finishLookup.
func (r *leaderRoute) noteSuccess(address string, start, now time.Time) (lookUp bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if address != r.address {
		return false
	}
	r.sample.calls++
	r.sample.latency += now.Sub(start)
	if r.sample.calls < r.sample.wanted || now.Sub(r.sample.start) < minSampleTime {
		return false
	}
	r.endSample(now)
	if r.lookingUp || now.Before(r.nextLookup) {
		return false
	}
	r.lookingUp = true
	return true
}

// endSample starts a new sample, and leaves a leader that was slow in the last one. That leader may be overloaded, or its host may
// delay this client by too little to trigger a hedged request. The caller holds mu.
func (r *leaderRoute) endSample(now time.Time) {
	mean := r.sample.latency / time.Duration(max(r.sample.calls, 1))
	r.sample = newCallSample(now)
	if r.address == "" {
		r.homeLatency = mean
	} else if mean > 2*r.homeLatency+latencyTolerance {
		r.setRoute("", 2*r.lookupPause)
	}
}

// noteFailure leaves the leader if it is the endpoint that has failed, refused a call, shed the connection, or been overtaken
// by another node.
func (r *leaderRoute) noteFailure(endpoint string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if endpoint == r.address {
		r.setRoute("", 2*r.lookupPause)
	}
}

// finishLookup takes the results of Client.findLeader, which began while the route led to previous.
func (r *leaderRoute) finishLookup(previous, found string, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lookingUp = false
	switch {
	case r.address != previous: // the client has left that leader meanwhile
	case !ok:
		r.setRoute("", 2*r.lookupPause)
	case found == previous:
		r.setRoute(found, r.lookupPause/2)
	default:
		r.setRoute(found, r.lookupPause)
	}
}

// setRoute also schedules the next lookup. Its time is random, so that a new leader gets its handshakes one by one. The caller holds mu.
func (r *leaderRoute) setRoute(address string, lookupPause time.Duration) {
	now := monotonic.Now()
	if address != r.address {
		r.address = address
		r.sample = newCallSample(now)
	}
	r.lookupPause = min(max(lookupPause, minLookupPause), maxLookupPause)
	r.nextLookup = now.Add(r.lookupPause/2 + rand.N(r.lookupPause))
}

// routeCall passes run the endpoint to ask first, or "" for the usual order.
func (c *Client) routeCall(cl call, run func(first string) error) error {
	if c.cfg.NoMembers || !cl.needsLeader() {
		return run("")
	}
	start := monotonic.Now()
	address := c.leader.addressAt(start)
	if err := run(address); err != nil {
		return err
	}
	if c.leader.noteSuccess(address, start, monotonic.Now()) {
		go func() {
			found, ok := c.findLeader(address)
			c.leader.finishLookup(address, found, ok)
		}()
	}
	return nil
}

// findLeader returns the leader's address, or "" if the home node leads. It asks the home node, so that no other node can keep a
// client by claiming to lead. Unless the address is the current one, the node there must confirm that it leads. That request opens
// and verifies the channel, so no call waits for the handshake.
func (c *Client) findLeader(current string) (address string, ok bool) {
	leader, home, ok := c.askForLeader(c.ctx, c.endpoints.orderForCall()[0])
	switch {
	case !ok || !addressbook.Valid(leader.APIAddr):
		return "", false
	case leader.ServerID == home:
		return "", true
	case leader.APIAddr == current:
		return current, true
	}
	confirmed, answering, ok := c.askForLeader(withSecondary(c.ctx, leader.APIAddr), leader.APIAddr)
	if !ok || answering != leader.ServerID || confirmed.ServerID != leader.ServerID {
		return "", false
	}
	return leader.APIAddr, true
}

// askForLeader returns the leader that the node at an endpoint names, and that node's own id. It reports false unless the node
// answers, knows a leader, has no disk problem, and does not shed the connection.
func (c *Client) askForLeader(ctx context.Context, endpoint string) (leader api.Member, answering api.ID, ok bool) {
	var cluster api.Cluster
	cl := call{http.MethodGet, pathCluster, nil, &cluster, func(uint64) error { return nil }}
	answer := c.fetchAnswer(ctx, endpoint, cl)
	err := answer.decodeAndCheck(ctx, cl)
	if err != nil || answer.isShed || !hasLeader(&cluster) || cluster.Node.Disk != "" {
		return api.Member{}, api.ID{}, false
	}
	i := slices.IndexFunc(cluster.Members, func(m api.Member) bool { return m.Leader })
	return cluster.Members[i], answer.server, true
}
