package kds

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

var errRateLimit = errors.New("kds: the policy's rate limit for key releases is exceeded")

// policyRateLimits enforces the releases_per_minute of each policy.
type policyRateLimits struct {
	mu       sync.Mutex
	byPolicy map[[32]byte]*rate.Limiter
}

// maxRateLimiters bounds the table. When it is full, all policies start again with a full minute's allowance.
const maxRateLimiters = 4096

// allowRelease counts one key release, and reports whether it is within the policy's rate limit.
func (p *policyRateLimits) allowRelease(c condition, now time.Time) bool {
	if c.policy == nil || c.rules.Limits == nil {
		return true
	}
	return p.limiterFor(c.policy.ID, int(c.rules.Limits.ReleasesPerMinute)).AllowN(now, 1)
}

// limiterFor returns the limiter of a policy. It creates a new one if the policy's limit has changed.
func (p *policyRateLimits) limiterFor(policyID [32]byte, perMinute int) *rate.Limiter {
	p.mu.Lock()
	defer p.mu.Unlock()
	limiter := p.byPolicy[policyID]
	if limiter == nil || limiter.Burst() != perMinute {
		if p.byPolicy == nil || len(p.byPolicy) >= maxRateLimiters {
			p.byPolicy = map[[32]byte]*rate.Limiter{}
		}
		limiter = rate.NewLimiter(rate.Limit(float64(perMinute)/60), perMinute)
		p.byPolicy[policyID] = limiter
	}
	return limiter
}
