package fairqueue

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// An owner gets slots only until it holds as many as remain free.
func TestShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewShares(8)
		take := func(owner string) (n int) {
			for ; ; n++ {
				ctx, cancel := context.WithCancel(t.Context())
				got := make(chan error, 1)
				go func() { got <- s.Wait(ctx, owner) }()
				synctest.Wait()
				cancel()
				if err := <-got; err != nil {
					return n
				}
			}
		}
		if got := []int{take("a"), take("b"), take("c"), take("d"), take("e")}; !slices.Equal(got, []int{4, 2, 1, 1, 0}) {
			t.Errorf("slots of five owners = %v, want [4 2 1 1 0]", got)
		}
		for _, owner := range []string{"a", "d", "a", "b", "a", "c", "b", "a"} {
			s.Leave(owner)
		}
		if s.free != 8 || len(s.held) != 0 || take("e") != 4 {
			t.Errorf("after all owners left, want 8 free slots and 4 of them for a new owner; %d are free", s.free)
		}
		for places, want := range map[int]int{0: 0, 1: 1, 2: 1, 3: 2} {
			s = NewShares(places)
			if n := take("a"); n != want {
				t.Errorf("of %d slots one owner gets %d, want %d", places, n, want)
			}
		}
	})
}

// The owner with the fewest slots is served first, and ties go by arrival. A cancelled wait holds no slot.
func TestSharesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, order := NewShares(4), []string(nil)
		var all sync.WaitGroup
		var mu sync.Mutex // for order
		ask := func(owner string) {
			all.Go(func() {
				if err := s.Wait(t.Context(), owner); err != nil {
					t.Error(err)
					return
				}
				defer s.Leave(owner)
				mu.Lock()
				order = append(order, owner)
				turn := time.Duration(len(order))
				mu.Unlock()
				time.Sleep(turn * time.Second) // no two end at the same time
			})
			synctest.Wait()
		}
		for _, owner := range []string{"a", "a", "b", "a", "a", "c", "d"} {
			ask(owner)
		}
		hurried, cancel := context.WithCancel(t.Context())
		all.Go(func() {
			if err := s.Wait(hurried, "e"); !errors.Is(err, context.Canceled) {
				t.Errorf("a cancelled Wait = %v, want context.Canceled", err)
			}
		})
		synctest.Wait()
		cancel()
		all.Wait()
		if want := []string{"a", "a", "b", "c", "d", "a", "a"}; !slices.Equal(order, want) {
			t.Errorf("%q, want %q", order, want)
		}
		if err := s.Wait(hurried, "e"); !errors.Is(err, context.Canceled) || s.free != 4 || len(s.waiting) != 0 {
			t.Errorf("a cancelled Wait = %v, with %d free slots and %d waiters; want context.Canceled, 4 and 0", err, s.free, len(s.waiting))
		}
	})
}

// With a single slot, an owner waits for only one claim of each other owner, however many they have queued.
func TestOwnersShareOneSlotFairly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, served := NewShares(1), make(chan rune)
		for _, owner := range "aaaabbbc" {
			go func() {
				if err := s.Wait(t.Context(), owner); err != nil {
					t.Error(err)
				}
				served <- owner
				s.Leave(owner)
			}()
			synctest.Wait()
		}
		order := ""
		for range 8 {
			order += string(<-served)
		}
		if order != "abcababa" {
			t.Errorf("order = %s, want abcababa", order)
		}
	})
}

// One slot is reserved for urgent claims, which are also served before others that wait.
func TestUrgentShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewUrgentShares(3)
		short := func(wait func(context.Context, any) error, owner string) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return wait(ctx, owner)
		}
		if short(s.Wait, "a") != nil || short(s.Wait, "a") == nil || short(s.Wait, "b") != nil || short(s.Wait, "c") == nil {
			t.Error("want a and b to get one ordinary slot each, and further claims to time out")
		}
		if err := short(s.WaitUrgently, "a"); err != nil {
			t.Errorf("claim the reserved slot: %v", err)
		}
		got := make(chan error, 2)
		go func() { got <- s.Wait(t.Context(), "c") }()
		synctest.Wait()
		go func() { got <- s.WaitUrgently(t.Context(), "b") }()
		synctest.Wait()
		s.Leave("b")
		synctest.Wait()
		if s.Held("b") != 1 || s.Held("c") != 0 {
			t.Errorf("the urgent claim waits: %v", s.held)
		}
		s.Leave("a")
		s.Leave("a")
		s.Leave("b")
		if err := errors.Join(<-got, <-got); err != nil {
			t.Error(err)
		}
		s.Leave("c")
		if s.free != 2 || !s.reservedFree || len(s.held) != 0 {
			t.Errorf("after all owners left, %d ordinary slots are free and %v held; want all slots free", s.free, s.held)
		}
	})
}
