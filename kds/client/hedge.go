package client

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// A call waits for an endpoint only as long as it has reason to expect an answer, and then asks the next one too:
//
//   - An address that has not accepted the TCP connection gets connectDelay. It is probably gone, or behind a firewall.
//     With Config.Stragglers, so does one that has not finished the handshake.
//   - A node that is connected gets firstHedgeDelay, or more if asking another node has recently not been faster. The round trips
//     of a new channel's handshake do not count, as estimated from the time that TCP took to connect.
//   - A node gets at least saturatedHedgeDelay right after a slow answer, because its cluster is probably saturated.
//     That ends after about hedgeHalfLife, until a call has tried another node.
const (
	connectDelay    = 250 * time.Millisecond // as in RFC 8305
	firstHedgeDelay = time.Second
	hedgeHalfLife   = 30 * time.Second

	saturatedHedgeDelay = 3 * time.Second

	handshakeTrips = 5 // at most, including TCP's
)

// hedging holds what a client has learned for that rule.
type hedging struct {
	mu         sync.Mutex
	connecting map[string]int // the number of unfinished TCP connections, by endpoint
	raised     time.Duration  // the delay after the last useless hedge
	raisedAt   time.Time

	lastConnect connectTiming
	acceptedBy  string // the endpoint of the last handshake that has succeeded
	acceptedAt  time.Time
	excused     string // see onlyHandshakeWasSlow

	isSlow       bool      // the last answer took connectDelay or longer
	slowAt       time.Time // of the last slow answer
	patientUntil time.Time // slow answers lengthen the wait until then
}

// connectTiming describes a TCP connection that has succeeded.
type connectTiming struct {
	endpoint  string
	began     time.Time
	roundTrip time.Duration // at most connectDelay, because the host chooses it
}

// connect opens a plain connection, and notes meanwhile that the endpoint has not accepted it.
func (c *Client) connect(ctx context.Context, network, endpoint string) (net.Conn, error) {
	c.hedging.countConnecting(endpoint, +1)
	defer c.hedging.countConnecting(endpoint, -1)
	began := time.Now()
	conn, err := c.cfg.Net(ctx, network, endpoint)
	if err != nil {
		return nil, err
	}
	c.hedging.mu.Lock()
	defer c.hedging.mu.Unlock()
	c.hedging.lastConnect = connectTiming{endpoint: endpoint, began: began, roundTrip: min(time.Since(began), connectDelay)}
	return conn, nil
}

func (h *hedging) noteAccepted(endpoint string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acceptedBy = endpoint
	h.acceptedAt = time.Now()
}

func (h *hedging) countConnecting(endpoint string, change int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.connecting == nil {
		h.connecting = map[string]int{}
	}
	h.connecting[endpoint] += change
	if h.connecting[endpoint] == 0 {
		delete(h.connecting, endpoint)
	}
}

func (h *hedging) isConnecting(endpoint string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.connecting[endpoint] > 0
}

// delay returns how long a new call waits for its first node.
func (h *hedging) delay() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	delay := firstHedgeDelay
	if h.isSlow && time.Since(h.slowAt) < firstHedgeDelay && time.Now().Before(h.patientUntil) {
		delay = saturatedHedgeDelay
	}
	if h.raised == 0 {
		return delay
	}
	return max(h.raised>>(time.Since(h.raisedAt)/hedgeHalfLife), delay)
}

// noteLatency keeps a saturated cluster from starting a handshake in every client. Only a hedged request or a quiet period
// renews the patience, so a host cannot keep its clients by answering slowly. Its length is random, so that a fleet does not
// hedge at once.
func (h *hedging) noteLatency(took time.Duration, hasHedged bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isSlow = took >= connectDelay
	if !h.isSlow {
		h.excused = ""
		return
	}
	if hasHedged || time.Since(h.slowAt) > hedgeHalfLife {
		h.patientUntil = time.Now().Add(hedgeHalfLife/2 + rand.N(hedgeHalfLife))
	}
	h.slowAt = time.Now()
}

// noteUselessHedge raises the delay, because the cluster is slow as a whole, and the extra requests and handshakes only add to that.
func (h *hedging) noteUselessHedge(next time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.raised = next
	h.raisedAt = time.Now()
}

// noteQuickAnswer restores the first delay, so that an election does not slow the next failover.
func (h *hedging) noteQuickAnswer() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.raised = 0
}

// hedgeTimer applies the rule to one call.
type hedgeTimer struct {
	*hedging
	began     time.Time
	first     time.Duration // the delay with which the call began
	current   time.Duration // doubles with each slow node
	limit     time.Duration
	endpoint  string // the one that was asked last
	askedAt   time.Time
	hasHedged bool
}

func (c *Client) newHedgeTimer() hedgeTimer {
	delay := c.hedging.delay()
	return hedgeTimer{hedging: &c.hedging, began: time.Now(), first: delay, current: delay, limit: c.cfg.AttemptTimeout}
}

// start notes an attempt that begins after a pause. It returns the time until the first call of check.
func (t *hedgeTimer) start(endpoint string, pause time.Duration) time.Duration {
	t.endpoint = endpoint
	t.askedAt = time.Now().Add(pause)
	return pause + connectDelay
}

// handshakeTime returns how long the network delays the last attempt's handshake. It is zero if the channel was open already.
func (t *hedgeTimer) handshakeTime() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastConnect.endpoint != t.endpoint || t.lastConnect.began.Before(t.askedAt) {
		return 0
	}
	return handshakeTrips * t.lastConnect.roundTrip
}

// check returns how much longer to wait before the next check, or 0 if it is time to ask another endpoint.
func (t *hedgeTimer) check() time.Duration {
	if t.isConnecting(t.endpoint) {
		return 0
	}
	if left := t.current + t.handshakeTime() - time.Since(t.askedAt); left > 0 {
		return min(left, connectDelay)
	}
	t.current = min(2*t.current, t.limit)
	t.hasHedged = true
	return 0
}

// noteSuccess learns from the end of the call, and reports whether it has raised the delay. overtook says whether an endpoint that
// was asked earlier had not answered yet.
func (t *hedgeTimer) noteSuccess(endpoint string, overtook bool) (raised bool) {
	took := time.Since(t.began)
	if t.hasHedged && !overtook && endpoint != t.endpoint && !t.onlyHandshakeWasSlow(endpoint) {
		t.noteUselessHedge(min(2*t.first, t.limit/2))
		return true
	}
	if t.first > firstHedgeDelay && took < connectDelay {
		t.noteQuickAnswer()
	}
	return false
}

// onlyHandshakeWasSlow reports whether an endpoint has answered in time, counted from the end of its handshake. The client then stays
// with it, because a move would cost a busy cluster a second handshake. A host can close the channel after each call, so an endpoint is
// excused only once, until it has answered quickly.
func (t *hedgeTimer) onlyHandshakeWasSlow(endpoint string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.excused == endpoint || t.acceptedBy != endpoint || time.Since(t.acceptedAt) >= t.first {
		return false
	}
	t.excused = endpoint
	return true
}
