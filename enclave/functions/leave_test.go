package functions

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// No call fails while hosts join and leave, even for clients that never retry.
func TestHostsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.deployNext("p", "v1", client.Settings{})
		end := time.Now().Add(5 * time.Minute)
		var callers sync.WaitGroup
		var calls atomic.Int64
		for range 4 {
			callers.Go(func() {
				c := s.balancedClient("p", "v1")
				for time.Now().Before(end) {
					if _, err := c.Call(t.Context(), "add", args("count")); err != nil {
						t.Errorf("call with %v of the test left: %v", time.Until(end), err)
						return
					}
					calls.Add(1)
					time.Sleep(time.Second)
				}
			})
		}
		for i := range 5 {
			s.addHost()
			time.Sleep(2 * site.Pulse)
			leaving := s.hosts[i].host
			leaving.Leave(t.Context())
			s.mu.Lock()
			s.hosts[i] = nil // the balancer sends it nothing more
			s.mu.Unlock()
			synctest.Wait() // drain running requests, as a server's shutdown does
			if err := leaving.Close(); err != nil {
				t.Error(err)
			}
		}
		callers.Wait()
		c := s.balancedClient("p", "v1")
		if got := mustCall(t, c, "get", "count"); int64(len(got)-2) != calls.Load() {
			t.Errorf("%d calls stored %d additions, want one each", calls.Load(), len(got)-2)
		}
	})
}

// A host that is stopped right after its successor has started sends its callers there.
func TestLeavingForANewHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		next := s.addHost()
		s.firstHost().Leave(t.Context())
		if session, _ := s.firstHost().pool.Site().Session(t.Context(), nil); session != wire.Session(next.host.currentSession()) {
			t.Error("the leaving host does not hand out its successor's session")
		}
	})
}
