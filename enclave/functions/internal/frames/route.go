package frames

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/redact"
)

const (
	// connLifetime is the age at which a connection is closed. It is shorter than the idle timeout of common proxies, and
	// lets a load balancer choose a host again.
	connLifetime = 50 * time.Second
	// maxIdleTime is the longest time between two calls on a connection. A load balancer needs about as long to detect a
	// frozen host. It then sends requests elsewhere, but it cannot redirect an upgraded connection.
	maxIdleTime = 2 * time.Second

	maxConns  = 256  // per process; further calls use HTTP
	maxRoutes = 4096 // at this number, routes without connections are dropped

	// After a failure, calls stay on HTTP for a time between these two bounds.
	minBackoff = 4 * time.Second
	maxBackoff = 20 * time.Minute
)

// Route is the pool of connections to one project at one endpoint. All clients in a process share it. A nil Route is valid,
// and refuses every call with ErrNotTaken.
type Route struct {
	routeKey

	// Guarded by routes.mu:
	idle      []*clientConn
	open      int           // counts connections, including one that is being upgraded
	upgrading bool          // a connection is being upgraded; Grow starts only one at a time
	lastHTTP  time.Time     // when Grow was last called
	backoff   time.Duration // the length of the last backoff
	retryAt   time.Time     // no upgrade starts before this time
}

type routeKey struct {
	transport *http.Transport
	endpoint  string
	project   wire.ProjectID
}

// routes holds all routes of the process, and the total number of their connections.
var routes = struct {
	mu   sync.Mutex
	all  map[routeKey]*Route
	open int
}{all: map[routeKey]*Route{}}

// RouteTo returns the route to a project at an endpoint. It returns nil if the client must stay on HTTP.
func RouteTo(client *http.Client, endpoint string, project wire.ProjectID) *Route {
	t, ok := gateway.Transport(client).(*http.Transport)
	if !ok {
		return nil // a custom transport must see every request
	}
	if t.DisableKeepAlives || t.MaxConnsPerHost > 0 || t.ResponseHeaderTimeout > 0 {
		return nil // frames would bypass these rules for requests and connections
	}
	if cmp.Or(client, http.DefaultClient).Jar != nil {
		return nil // other clients with the same transport must not share this client's login at a proxy
	}

	key := routeKey{t, endpoint, project}
	routes.mu.Lock()
	defer routes.mu.Unlock()
	r := routes.all[key]
	if r == nil {
		if len(routes.all) >= maxRoutes {
			maps.DeleteFunc(routes.all, func(_ routeKey, r *Route) bool { return r.open == 0 })
		}
		r = &Route{routeKey: key}
		routes.all[key] = r
	}
	return r
}

// Grow is called after a call has succeeded over HTTP. If calls are frequent, it upgrades one more connection in the
// background.
func (r *Route) Grow() {
	if r == nil {
		return
	}
	routes.mu.Lock()
	defer routes.mu.Unlock()
	now := time.Now()
	frequent := now.Sub(r.lastHTTP) < maxIdleTime
	r.lastHTTP = now
	needsConn := frequent && !r.upgrading && len(r.idle) == 0
	if !needsConn || now.Before(r.retryAt) || routes.open >= maxConns {
		return
	}
	r.upgrading = true
	r.addOpen(1)
	go r.addConn()
}

// addOpen adjusts the connection counts of the route and of the process. The caller holds routes.mu.
func (r *Route) addOpen(delta int) {
	r.open += delta
	routes.open += delta
}

// addConn upgrades a new connection and adds it to the pool.
func (r *Route) addConn() {
	c, err := dialUpgraded(r.transport, gateway.Join(r.endpoint, Path(r.project)))
	routes.mu.Lock()
	defer routes.mu.Unlock()
	r.upgrading = false
	if err != nil {
		r.addOpen(-1)
		r.backOff()
		return
	}
	c.idleSince = time.Now()
	r.idle = append(r.idle, c)
	time.AfterFunc(connLifetime, func() { r.expireConn(c) })
}

// backOff closes the idle connections and suspends upgrades, four times as long after each consecutive failure, up to
// maxBackoff. The caller holds routes.mu.
func (r *Route) backOff() {
	// A failure during a backoff does not extend it, so connections that break together count as one failure.
	if now := time.Now(); !now.Before(r.retryAt) {
		if now.Sub(r.retryAt) > connLifetime {
			r.backoff = 0 // the last backoff ended long ago, so start again at minBackoff
		}
		r.backoff = min(max(4*r.backoff, minBackoff), maxBackoff)
		r.retryAt = now.Add(r.backoff)
	}
	for _, c := range r.idle {
		c.hangUp()
	}
	r.addOpen(-len(r.idle))
	r.idle = nil
}

// expireConn marks a connection as expired, and closes it if it is idle. If it is in use, releaseConn closes it after the call.
func (r *Route) expireConn(c *clientConn) {
	routes.mu.Lock()
	defer routes.mu.Unlock()
	c.expired = true
	if i := slices.Index(r.idle, c); i >= 0 {
		r.idle = slices.Delete(r.idle, i, i+1)
		r.addOpen(-1)
		c.hangUp()
	}
}

// takeIdleConn takes a connection out of the pool. It must have been used recently, and not have been closed by the host. The
// result is nil if there is no such connection.
func (r *Route) takeIdleConn() *clientConn {
	if r == nil {
		return nil
	}
	for {
		routes.mu.Lock()
		n := len(r.idle)
		if n == 0 {
			routes.mu.Unlock()
			return nil
		}
		c := r.idle[n-1]
		r.idle = slices.Delete(r.idle, n-1, n)
		routes.mu.Unlock()
		if time.Since(c.idleSince) < maxIdleTime && c.in.Buffered() == 0 && c.isQuiet() {
			return c
		}
		const notReusable, noCallLost = false, false
		r.releaseConn(c, notReusable, noCallLost)
	}
}

// releaseConn returns a connection to the pool if it is reusable and has not expired. Otherwise it closes the connection,
// and also backs off if a call was lost on it.
func (r *Route) releaseConn(c *clientConn, reusable, lostCall bool) {
	routes.mu.Lock()
	defer routes.mu.Unlock()
	if reusable && !c.expired {
		c.idleSince = time.Now()
		r.idle = append(r.idle, c)
		return
	}
	c.hangUp()
	r.addOpen(-1)
	if lostCall {
		r.backOff()
	}
}

// Call sends an encrypted call and returns the encrypted reply, within the client's Timeout. It returns ErrNotTaken if no
// connection is ready.
func (r *Route) Call(ctx context.Context, client *http.Client, code wire.CodeHash, function string, sealed []byte) ([]byte, error) {
	if ctx.Err() != nil {
		return nil, ErrNotTaken
	}
	c := r.takeIdleConn()
	if c == nil {
		return nil, ErrNotTaken
	}
	if limit := cmp.Or(client, http.DefaultClient).Timeout; limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	// Hang up when ctx ends. As with context.AfterFunc, stopHangUp returns false if the hang-up has already begun.
	stopHangUp := func() bool { return true }
	if ctx.Done() != nil {
		stopHangUp = context.AfterFunc(ctx, c.hangUp)
	}

	reply, err := c.roundTrip(code, function, sealed)
	_, refused := err.(*wire.Problem)
	answered := err == nil || refused
	notTaken := err == ErrNotTaken
	canceled := !stopHangUp()
	reusable := answered && !canceled
	lost := !answered && !notTaken && !canceled
	r.releaseConn(c, reusable, lost)

	if answered || (notTaken && !canceled) {
		return reply, err
	}
	if canceled {
		err = context.Cause(ctx)
	}
	// Programs recognize a network failure by the type *url.Error, as they do over HTTP.
	return nil, fmt.Errorf("functions: %w", &url.Error{Op: "asking", URL: redact.URL(r.endpoint), Err: err})
}
