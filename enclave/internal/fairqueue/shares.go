// Package fairqueue is a semaphore that shares a limited number of slots fairly among owners that do not trust each other.
package fairqueue

import (
	"context"
	"slices"
	"sync"
)

// Shares divides a fixed number of slots among owners that do not trust each other. An owner gets another slot only while the
// number of free slots exceeds the number that it already holds. So a single owner gets at most half of the slots, rounded up,
// and a newcomer finds a free slot unless many other owners hold some.
//
// An owner is any comparable value. Shares is safe for concurrent use, and must be created with NewShares or
// NewUrgentShares.
type Shares struct {
	mu           sync.Mutex
	free         int         // the number of free slots, without the reserved one
	hasReserved  bool        // one more slot is reserved for WaitUrgently
	reservedFree bool        // the reserved slot is free
	held         map[any]int // the number of slots that each owner holds
	waiting      []*waiter   // in order of arrival, except that an owner that releases a slot moves to the end
}

// A waiter is one pending request for a slot.
type waiter struct {
	owner   any
	urgent  bool
	granted chan struct{} // closed when the waiter has been given a slot
}

// NewShares returns Shares with the given number of slots, all of them free.
func NewShares(slots int) *Shares {
	return &Shares{free: slots, held: map[any]int{}}
}

// NewUrgentShares is like NewShares, but reserves one of the slots for WaitUrgently.
func NewUrgentShares(slots int) *Shares {
	s := NewShares(slots - 1)
	s.hasReserved = true
	s.reservedFree = true
	return s
}

// Wait blocks until the owner gets a slot, or ctx ends. The owner releases the slot with Leave. Of the waiting owners, the one
// that holds the fewest slots goes first.
func (s *Shares) Wait(ctx context.Context, owner any) error {
	return s.wait(ctx, &waiter{owner: owner, granted: make(chan struct{})})
}

// WaitUrgently is like Wait, but may also use the reserved slot. It is for an owner that holds another resource, for which the
// holders of slots may be waiting. If they could occupy all slots, that would be a deadlock.
func (s *Shares) WaitUrgently(ctx context.Context, owner any) error {
	return s.wait(ctx, &waiter{owner: owner, urgent: true, granted: make(chan struct{})})
}

func (s *Shares) wait(ctx context.Context, w *waiter) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.mu.Lock()
	if s.tryAcquire(w) {
		s.mu.Unlock()
		return nil
	}
	s.waiting = append(s.waiting, w)
	s.mu.Unlock()

	select {
	case <-w.granted:
	case <-ctx.Done():
	}
	if ctx.Err() == nil {
		return nil
	}

	s.mu.Lock()
	i := slices.Index(s.waiting, w)
	if i >= 0 {
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	s.mu.Unlock()
	if i < 0 { // the slot was granted just as ctx ended
		s.Leave(w.owner)
	}
	return ctx.Err()
}

// Held returns the number of slots that the owner holds.
func (s *Shares) Held(owner any) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held[owner]
}

// tryAcquire gives the waiter a slot if its owner may have one, and reports whether it did. The caller holds s.mu.
func (s *Shares) tryAcquire(w *waiter) bool {
	switch {
	case s.held[w.owner] < s.free:
		s.free--
	case w.urgent && s.reservedFree:
		s.reservedFree = false
	default:
		return false
	}
	s.held[w.owner]++
	return true
}

// Leave releases one of the owner's slots.
func (s *Shares) Leave(owner any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held[owner] == 0 {
		panic("fairqueue: released a slot that was not acquired")
	}

	if s.hasReserved && !s.reservedFree {
		s.reservedFree = true
	} else {
		s.free++
	}
	s.held[owner]--
	if s.held[owner] == 0 {
		delete(s.held, owner)
	}

	s.moveToBack(owner)
	for s.grantNext() {
		// One release can make several waiters eligible.
	}
}

// moveToBack moves the owner's waiters behind all others, so that owners with equally many slots alternate. The caller holds s.mu.
func (s *Shares) moveToBack(owner any) {
	var own []*waiter
	others := s.waiting[:0]
	for _, w := range s.waiting {
		if w.owner == owner {
			own = append(own, w)
		} else {
			others = append(others, w)
		}
	}
	s.waiting = append(others, own...)
}

// grantNext gives a slot to the next waiter, and reports whether it could. An urgent waiter is next if the reserved slot is free.
// Otherwise it is the first waiter among those whose owners hold the fewest slots. The caller holds s.mu.
func (s *Shares) grantNext() bool {
	best := -1
	for i, w := range s.waiting {
		if w.urgent && s.reservedFree {
			best = i
			break
		}
		if best < 0 || s.held[w.owner] < s.held[s.waiting[best].owner] {
			best = i
		}
	}
	if best < 0 || !s.tryAcquire(s.waiting[best]) {
		return false
	}
	close(s.waiting[best].granted)
	s.waiting = slices.Delete(s.waiting, best, best+1)
	return true
}
