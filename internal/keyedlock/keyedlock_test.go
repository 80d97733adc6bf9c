package keyedlock

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
)

func mustLock(t *testing.T, s *Set[string], key string) (unlock func()) {
	t.Helper()
	unlock, err := s.Lock(t.Context(), key)
	if err != nil {
		t.Fatalf("lock %q: %v", key, err)
	}
	return unlock
}

func TestCallersHoldAKeyInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set[string]
		unlock := mustLock(t, &s, "a")
		var order []int
		for i := range 3 {
			go func() {
				defer mustLock(t, &s, "a")()
				order = append(order, i)
			}()
			synctest.Wait()
		}
		mustLock(t, &s, "b")() // another key is free
		if len(order) != 0 {
			t.Errorf("the callers %v have got a key that is held", order)
		}
		unlock()
		synctest.Wait()
		if want := []int{0, 1, 2}; !slices.Equal(order, want) {
			t.Errorf("order = %v, want %v", order, want)
		}
	})
}

func TestUnusedLocksAreForgotten(t *testing.T) {
	var s Set[string]
	unlock := mustLock(t, &s, "a")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.Lock(ended, "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("lock a held key with an ended context: %v, want context.Canceled", err)
	}
	if len(s.locks) != 1 {
		t.Errorf("%d locks are stored while one is held", len(s.locks))
	}
	unlock()
	if len(s.locks) != 0 {
		t.Error("the lock is still stored after its release")
	}
}
