package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
)

// oneASecond takes a second for each quote, like a TDX guest, and records their order.
type oneASecond struct {
	enclave.TEE
	mu   sync.Mutex
	made []byte
	most int // at a time
	now  int
}

func (s *oneASecond) Quote(_ context.Context, data [64]byte) ([]byte, error) {
	s.mu.Lock()
	s.made = append(s.made, data[0])
	s.now++
	s.most = max(s.most, s.now)
	s.mu.Unlock()
	time.Sleep(time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now--
	return data[:1], nil
}

// Quotes for root transfers go first, then those for members, then those for clients. A cancelled request costs no quote, and
// one that would miss its deadline is refused at once.
func TestQuoteQueueRespectsPrioritiesAndDeadlines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tee := &oneASecond{}
		q := newQuoteQueue(tee, prometheus.NewRegistry())
		start := time.Now()
		var wg sync.WaitGroup
		// ask requests a quote with the timeout limit. The call must return want at the time takes, counted from the start of the test.
		ask := func(r quotePriority, name byte, limit, takes time.Duration, want error) {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				_, err := q.makeQuote(ctx, r, [64]byte{name})
				if took := time.Since(start); !errors.Is(err, want) || took != takes {
					t.Errorf("%c: %v after %v; want %v after %v", name, err, took, want, takes)
				}
			})
			synctest.Wait() // they come one after another
		}
		ask(forClients, 'a', time.Minute, time.Second, nil)
		ask(forClients, 'b', time.Minute, 5*time.Second, nil)
		ask(forClients, 'c', 1500*time.Millisecond, 1500*time.Millisecond, context.DeadlineExceeded) // the queue does not know the duration of a quote yet
		ask(forClients, 'd', time.Minute, 6*time.Second, nil)
		ask(forMembers, 'e', time.Minute, 3*time.Second, nil)
		ask(forRoots, 'f', time.Minute, 2*time.Second, nil)
		if n := testutil.ToFloat64(q.waiting); n != 5 {
			t.Errorf("%v requests wait, want 5", n)
		}
		time.Sleep(2500 * time.Millisecond)
		ask(forClients, 'g', 100*time.Millisecond, 2500*time.Millisecond, ratls.ErrBusy)
		ask(forRoots, 'h', time.Minute, 4*time.Second, nil) // before b and d
		wg.Wait()
		if want := []byte("afehbd"); !slices.Equal(tee.made, want) || tee.most != 1 {
			t.Errorf("quotes for %s, want %s; %d at a time", tee.made, want, tee.most)
		}
		if n, m := testutil.ToFloat64(q.waiting), testutil.ToFloat64(q.refused); n != 0 || m != 1 {
			t.Errorf("%v wait, %v were refused, want 0 and 1", n, m)
		}
		ask(forClients, 'i', time.Minute, time.Since(start)+time.Second, nil)
		wg.Wait()
	})
}
