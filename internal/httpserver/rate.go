package httpserver

import (
	"net/http"
	"net/netip"
	"strconv"
	"sync"

	"golang.org/x/time/rate"
)

// maxTrackedSources is the number of sources in each of a sourceRateLimiter's two generations.
const maxTrackedSources = 4096

// sourceRateLimiter keeps a token bucket for each recent source, which is an IPv4 address or an IPv6 /64. To bound memory it
// has two generations of buckets, and drops the previous one when the current one is full.
type sourceRateLimiter struct {
	bounds            Bounds
	mu                sync.Mutex
	current, previous map[netip.Addr]*rate.Limiter
}

// allowSource takes a token from the source's bucket. Loopback clients are exempt, because they are a proxy or the operator.
func (p *sourceRateLimiter) allowSource(from netip.Addr) bool {
	if from.IsLoopback() {
		return true
	}
	p.mu.Lock()
	limiter := p.current[from]
	if limiter == nil {
		limiter = p.previous[from]
		if limiter == nil {
			limiter = rate.NewLimiter(rate.Limit(p.bounds.Rate), p.bounds.Burst)
		}
		if p.current == nil || len(p.current) >= maxTrackedSources {
			p.previous = p.current
			p.current = map[netip.Addr]*rate.Limiter{}
		}
		p.current[from] = limiter
	}
	p.mu.Unlock()
	return limiter.Allow()
}

func (p *sourceRateLimiter) limitRequests(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !p.allowSource(sourceOf(r.RemoteAddr)) {
			w.Header().Set("Retry-After", strconv.Itoa(max(p.bounds.Burst/p.bounds.Rate, 1)))
			Refuse(w, http.StatusTooManyRequests, "busy", "too many requests from your address; try again in a few seconds")
			return
		}
		h.ServeHTTP(w, r)
	})
}
