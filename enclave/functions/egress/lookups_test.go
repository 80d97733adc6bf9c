package egress

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// slowNames takes ten seconds for each answer and cannot be interrupted, as a C library.
type slowNames struct{ now, most atomic.Int32 }

func (s *slowNames) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	if n := s.now.Add(1); n > s.most.Load() {
		s.most.Store(n)
	}
	defer s.now.Add(-1)
	time.Sleep(10 * time.Second)
	return []netip.Addr{netip.MustParseAddr("192.0.2.1")}, nil
}

// Callers that give up and come again hold no more threads than those that wait, and
// leave as many to others.
func TestFewLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := new(slowNames)
		few := FewLookups(names)
		var wg sync.WaitGroup
		for range 10 * maxLookups {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := few.LookupNetIP(ctx, "ip", "slow.example"); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("got %v", err)
				}
			})
		}
		wg.Wait()
		if a, err := few.LookupNetIP(t.Context(), "ip", "slow.example"); err != nil || len(a) != 1 {
			t.Errorf("%v, %v", a, err)
		}
		if names.most.Load() != maxLookups/2 {
			t.Errorf("%d lookups at a time, want %d", names.most.Load(), maxLookups/2)
		}
	})
}

// Projects whose servers of names are silent do not keep another from its own.
func TestSilentNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		few, start := FewLookups(new(slowNames)), time.Now()
		lookUp := func(p *Project) error {
			_, err := few.LookupNetIP(context.WithValue(t.Context(), dialTargetKey{}, dialTarget{project: p}), "ip", "slow.example")
			return err
		}
		var all sync.WaitGroup
		for range 2 {
			greedy := new(Project)
			for range 3 * maxLookups {
				all.Go(func() { _ = lookUp(greedy) })
			}
			synctest.Wait()
		}
		if err := lookUp(new(Project)); err != nil || time.Since(start) != 10*time.Second {
			t.Errorf("another project has its answer after %v, %v", time.Since(start), err)
		}
		all.Wait()
	})
}
