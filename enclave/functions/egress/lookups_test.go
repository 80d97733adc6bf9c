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

// slowResolver takes ten seconds for each lookup and cannot be interrupted, like the C library's resolver.
type slowResolver struct{ now, most atomic.Int32 }

func (s *slowResolver) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	if n := s.now.Add(1); n > s.most.Load() {
		s.most.Store(n)
	}
	defer s.now.Add(-1)
	time.Sleep(10 * time.Second)
	return []netip.Addr{netip.MustParseAddr("192.0.2.1")}, nil
}

// A lookup keeps its slot after its caller has timed out. So retries use no extra threads, and half of the slots stay free for
// others.
func TestFewLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := new(slowResolver)
		few := FewLookups(names)
		var wg sync.WaitGroup
		for range 10 * maxLookups {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := few.LookupNetIP(ctx, "ip", "slow.example"); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("slow lookup: %v, want DeadlineExceeded", err)
				}
			})
		}
		wg.Wait()
		if a, err := few.LookupNetIP(t.Context(), "ip", "slow.example"); err != nil || len(a) != 1 {
			t.Errorf("lookup without a deadline = %v, %v, want one address", a, err)
		}
		if names.most.Load() != maxLookups/2 {
			t.Errorf("%d lookups at a time, want %d", names.most.Load(), maxLookups/2)
		}
	})
}

// Projects with many slow DNS lookups do not delay the lookup of another project.
func TestSilentNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		few, start := FewLookups(new(slowResolver)), time.Now()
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
			t.Errorf("another project's lookup took %v, %v, want success after 10s", time.Since(start), err)
		}
		all.Wait()
	})
}
