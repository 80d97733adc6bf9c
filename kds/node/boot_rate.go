package node

import (
	"sync"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// bootRateLimiter slows down a slot whose boots keep replacing each other. A slot is a node's stable name, and a boot is
// one run of that node's process. Each boot costs three changes of the configuration, and also an election if the slot is
// the leader's. No boot is locked out, and the alarm about two live boots of one slot is still raised.
//
// Each slot has a token bucket. The buckets are in one leader's memory, and the next leader starts with full buckets. So an
// attacker needs an election to gain a few more admissions.
type bootRateLimiter struct {
	mu    sync.Mutex
	slots map[string]tokenBucket // guarded by mu; at most api.MaxMembers
}

// tokenBucket keeps only the time at which it is full again. Every boot makes that time later.
type tokenBucket struct{ fullAt time.Time }

// takeToken returns zero if the slot's next boot may be admitted now. Otherwise it returns how long the boot must wait.
func (p *bootRateLimiter) takeToken(slot string, now time.Time, burst int, refill time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	full := p.slots[slot].fullAt
	if full.Before(now) {
		full = now
	}
	wait := full.Add(refill).Sub(now) - time.Duration(burst)*refill
	if wait > 0 {
		return wait
	}
	if p.slots == nil {
		p.slots = map[string]tokenBucket{}
	}
	p.slots[slot] = tokenBucket{full.Add(refill)}
	p.forgetIdleSlots(now)
	return 0
}

// forgetIdleSlots drops full buckets. If too many remain, it drops the fullest. That is safe, because only a slot's own
// platform can create its bucket.
func (p *bootRateLimiter) forgetIdleSlots(now time.Time) {
	for slot, b := range p.slots {
		if !b.fullAt.After(now) {
			delete(p.slots, slot)
		}
	}
	for len(p.slots) > api.MaxMembers {
		var fullest string
		for slot, b := range p.slots {
			if fullest == "" || b.fullAt.Before(p.slots[fullest].fullAt) {
				fullest = slot
			}
		}
		delete(p.slots, fullest)
	}
}
