package ratls

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// handshakeLimits bounds the resources that unauthenticated clients can take from a listener.
type handshakeLimits struct {
	handshakes   int           // concurrent handshakes
	perAddress   int           // concurrent handshakes of one remote address
	queueTimeout time.Duration // how long a connection may wait for a handshake slot
}

// newHandshakeLimits fills in the defaults.
func newHandshakeLimits(handshakes, perAddress int, queueTimeout time.Duration) handshakeLimits {
	if handshakes <= 0 {
		handshakes = DefaultMaxHandshakes
	}
	if perAddress <= 0 {
		perAddress = handshakes / 4
	}
	return handshakeLimits{handshakes: handshakes, perAddress: min(max(perAddress, 1), handshakes), queueTimeout: queueTimeout}
}

// maxPending returns how many accepted connections may be in their handshake or queued for it. One address may use half of them.
func (l handshakeLimits) maxPending() int { return 8 * l.handshakes }

// sourceLimiter tracks a listener's pending connections by source address, so that an address with many connections delays only itself.
type sourceLimiter struct {
	limits  handshakeLimits
	mu      sync.Mutex
	sources map[string]*sourceState
}

// sourceState counts the pending connections of one address.
type sourceState struct {
	pending int           // guarded by sourceLimiter.mu
	slots   chan struct{} // one token per handshake that runs
}

func newSourceLimiter(l handshakeLimits) *sourceLimiter {
	return &sourceLimiter{limits: l, sources: map[string]*sourceState{}}
}

// addConn counts a new connection. It returns false if the address already has too many.
func (l *sourceLimiter) addConn(key string) (*sourceState, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	source := l.sources[key]
	if source == nil {
		source = &sourceState{slots: make(chan struct{}, l.limits.perAddress)}
		l.sources[key] = source
	}
	if source.pending >= max(l.limits.maxPending()/2, 1) {
		return nil, false
	}
	source.pending++
	return source, true
}

// removeConn undoes addConn, and forgets an address that has no connections left.
func (l *sourceLimiter) removeConn(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	source := l.sources[key]
	if source == nil {
		return
	}
	source.pending--
	if source.pending == 0 {
		delete(l.sources, key)
	}
}

// sourceKey returns the address without port and zone. For IPv6 it returns the /64, because one client usually controls
// that whole prefix.
func sourceKey(a net.Addr) string {
	if a == nil {
		return ""
	}
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return a.String()
	}
	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is4() {
		return ip.String()
	}
	prefix, err := ip.Prefix(64)
	if err != nil {
		return ip.String()
	}
	return prefix.String()
}
