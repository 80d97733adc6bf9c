package engine

import "sync"

// Budget is a memory limit, in bytes, that several users share. An Engine reserves bytes from it for instances, and the
// Engine's owner reserves bytes for the snapshots of programs and anything else that it holds. A Budget only counts:
// its users must free memory themselves when it runs out. It is safe for concurrent use. A nil Budget refuses every
// reservation.
type Budget struct {
	mu          sync.Mutex
	limit, used int64
}

// NewBudget returns a budget of limit bytes. A negative limit counts as zero.
func NewBudget(limit int64) *Budget { return &Budget{limit: max(0, limit)} }

// Reserve reserves either all n bytes or none, and reports whether it succeeded. It refuses a negative n.
func (b *Budget) Reserve(n int64) bool {
	if b == nil || n < 0 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if n > b.limit-b.used {
		return false
	}
	b.used += n
	return true
}

// hasFree reports whether n bytes are free at the moment.
func (b *Budget) hasFree(n int64) bool {
	if b == nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return n <= b.limit-b.used
}

// Release returns n bytes that were reserved with Reserve.
func (b *Budget) Release(n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n < 0 || n > b.used {
		panic("engine: released bytes that were not reserved")
	}
	b.used -= n
}

// Used returns the bytes in use.
func (b *Budget) Used() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Limit returns the size of the budget in bytes.
func (b *Budget) Limit() int64 { return b.limit }
