package workload

import (
	"sync"
	"time"
)

// An Allowance permits AllowanceSize uses in each AllowancePeriod.
const (
	AllowanceSize   = 10
	AllowancePeriod = time.Minute
)

// Allowance limits the requests that failing calls may cause. It is safe for concurrent use.
type Allowance struct {
	mu    sync.Mutex
	spent int
	since time.Time // the first use in this period
}

// HasRoom reports whether Take would succeed.
func (a *Allowance) HasRoom() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.spent < AllowanceSize || time.Since(a.since) >= AllowancePeriod
}

// Take counts one use, and reports whether it is within the allowance.
func (a *Allowance) Take() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.since) >= AllowancePeriod {
		a.since = time.Now()
		a.spent = 0
	}
	if a.spent == AllowanceSize {
		return false
	}
	a.spent++
	return true
}
