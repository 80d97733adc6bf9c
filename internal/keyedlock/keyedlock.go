// Package keyedlock provides one lock for each key, for which a caller can stop waiting.
package keyedlock

import (
	"context"
	"sync"
)

// Set lets one caller at a time hold each key, in the order of their arrival. It stores a key only while somebody holds it or
// waits for it. The zero value is ready for concurrent use.
type Set[K comparable] struct {
	mu    sync.Mutex
	locks map[K]*lock
}

type lock struct {
	held  chan struct{}
	users int // guarded by Set.mu
}

// Lock waits until the caller holds the key, or ctx ends. The caller must call unlock exactly once.
func (s *Set[K]) Lock(ctx context.Context, key K) (unlock func(), err error) {
	l := s.addUser(key)
	select {
	case l.held <- struct{}{}:
		return func() {
			<-l.held
			s.removeUser(key)
		}, nil
	case <-ctx.Done():
		s.removeUser(key)
		return nil, ctx.Err()
	}
}

func (s *Set[K]) addUser(key K) *lock {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locks == nil {
		s.locks = map[K]*lock{}
	}
	if s.locks[key] == nil {
		s.locks[key] = &lock{held: make(chan struct{}, 1)}
	}
	s.locks[key].users++
	return s.locks[key]
}

func (s *Set[K]) removeUser(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locks[key].users--
	if s.locks[key].users == 0 {
		delete(s.locks, key)
	}
}
