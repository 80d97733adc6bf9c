package blobs

import (
	"sync"
	"time"
)

const (
	allowanceSize   = 10
	allowancePeriod = time.Minute
)

// allowance limits the requests that failing calls may cause. It is safe for concurrent use.
type allowance struct {
	mu    sync.Mutex
	spent int
	since time.Time // the first use in this period
}

func (a *allowance) hasRoom() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.spent < allowanceSize || time.Since(a.since) >= allowancePeriod
}

// take counts one use, and reports whether it is within the allowance.
func (a *allowance) take() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.since) >= allowancePeriod {
		a.since = time.Now()
		a.spent = 0
	}
	if a.spent == allowanceSize {
		return false
	}
	a.spent++
	return true
}
