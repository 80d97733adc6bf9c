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

func (p *policyRateLimits) allowRelease(c condition, now time.Time) bool {
	if c.policy == nil || c.rules.Limits == nil {
		return true
	}
	n := int(c.rules.Limits.ReleasesPerMinute)
	limit := rate.Limit(float64(n) / 60)
	p.mu.Lock()
	l := p.byPolicy[c.policy.ID]
	if l == nil || l.Burst() != n {
		if p.byPolicy == nil || len(p.byPolicy) >= maxRateLimiters {
			p.byPolicy = map[[32]byte]*rate.Limiter{}
		}
		l = rate.NewLimiter(limit, n)
		p.byPolicy[c.policy.ID] = l
	}
	p.mu.Unlock()
	return l.AllowN(now, 1)
}
