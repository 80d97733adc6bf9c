// Package fairqueue lets owners who do not trust each other take turns at a limited number of places.
package fairqueue

import (
	"context"
	"slices"
	"sync"
)

// Shares divides places among owners who do not trust each other. An owner gets another place only while more are free than it has
// already. So one owner alone has half of them, and there is one for somebody who has none until many others hold some. It is safe
// for concurrent use, and must be made with NewShares.
type Shares[K comparable] struct {
	mu      sync.Mutex
	free    int
	urgent  bool // there is a place for urgent claims, which others hold at no time
	spare   bool // and it is free
	held    map[K]int
	waiting []*claim[K] // in the order in which they came, but an owner who leaves goes to the end
}

type claim[K comparable] struct {
	owner  K
	urgent bool
	given  chan struct{}
}

// NewShares returns so many free places.
func NewShares[K comparable](places int) *Shares[K] {
	return &Shares[K]{free: places, held: map[K]int{}}
}

// NewUrgentShares returns so many free places, of which one is for WaitUrgently only.
func NewUrgentShares[K comparable](places int) *Shares[K] {
	s := NewShares[K](places - 1)
	s.urgent, s.spare = true, true
	return s
}

// Wait takes a place as soon as there is one for the owner, who gives it back with Leave. Who has least goes first.
func (s *Shares[K]) Wait(ctx context.Context, owner K) error {
	return s.wait(ctx, &claim[K]{owner, false, make(chan struct{})})
}

// WaitUrgently is Wait for an owner who holds something else for which those with places may wait: nobody would ever go on if they had
// all of them.
func (s *Shares[K]) WaitUrgently(ctx context.Context, owner K) error {
	return s.wait(ctx, &claim[K]{owner, true, make(chan struct{})})
}

func (s *Shares[K]) wait(ctx context.Context, c *claim[K]) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.mu.Lock()
	if s.take(c) {
		s.mu.Unlock()
		return nil
	}
	s.waiting = append(s.waiting, c)
	s.mu.Unlock()
	select {
	case <-c.given:
	case <-ctx.Done():
	}
	if ctx.Err() == nil {
		return nil
	}
	s.mu.Lock()
	i := slices.Index(s.waiting, c)
	if i >= 0 {
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	s.mu.Unlock()
	if i < 0 { // both happened
		s.Leave(c.owner)
	}
	return ctx.Err()
}

// Held returns how many places the owner has.
func (s *Shares[K]) Held(owner K) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held[owner]
}

// take takes a place if the owner may have one. The caller holds s.mu.
func (s *Shares[K]) take(c *claim[K]) bool {
	switch {
	case s.held[c.owner] < s.free:
		s.free--
	case c.urgent && s.spare:
		s.spare = false
	default:
		return false
	}
	s.held[c.owner]++
	return true
}

// Leave gives back a place of the owner's.
func (s *Shares[K]) Leave(owner K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held[owner] == 0 {
		panic("turns: released a slot that was not acquired")
	}
	if s.urgent && !s.spare {
		s.spare = true
	} else {
		s.free++
	}
	if s.held[owner]--; s.held[owner] == 0 {
		delete(s.held, owner)
	}
	s.sendBack(owner)
	for s.next() {
	}
}

// sendBack puts the owner's claims behind all others, so owners with equally many places take turns. The caller holds s.mu.
func (s *Shares[K]) sendBack(owner K) {
	var own []*claim[K]
	others := s.waiting[:0]
	for _, c := range s.waiting {
		if c.owner == owner {
			own = append(own, c)
		} else {
			others = append(others, c)
		}
	}
	s.waiting = append(others, own...)
}

// next gives a place to the owner with the fewest who may have one, and reports whether there was any. The caller holds s.mu.
func (s *Shares[K]) next() bool {
	best := -1
	for i, c := range s.waiting {
		if c.urgent && s.spare {
			best = i
			break
		}
		if best < 0 || s.held[c.owner] < s.held[s.waiting[best].owner] {
			best = i
		}
	}
	if best < 0 || !s.take(s.waiting[best]) {
		return false
	}
	close(s.waiting[best].given)
	s.waiting = slices.Delete(s.waiting, best, best+1)
	return true
}
