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

// oneASecond makes quotes as slowly as a TDX guest, and remembers for whom.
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

// A crowd of strangers waits behind the members, and those behind who hands over
// roots. Who gives up costs no quote, and who would not be served in time is told
// so at once.
func TestQuoteQueueRespectsPrioritiesAndDeadlines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tee := &oneASecond{}
		q := newQuoteQueue(tee, prometheus.NewRegistry())
		start := time.Now()
		var wg sync.WaitGroup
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
		ask(forClients, 'c', 1500*time.Millisecond, 1500*time.Millisecond, context.DeadlineExceeded) // nobody knows yet how long one takes
		ask(forClients, 'd', time.Minute, 6*time.Second, nil)
		ask(forMembers, 'e', time.Minute, 3*time.Second, nil)
		ask(forRoots, 'f', time.Minute, 2*time.Second, nil)
		if n := testutil.ToFloat64(q.waiting); n != 5 {
			t.Errorf("%v wait", n)
		}
		time.Sleep(2500 * time.Millisecond)
		ask(forClients, 'g', 100*time.Millisecond, 2500*time.Millisecond, ratls.ErrBusy)
		ask(forRoots, 'h', time.Minute, 4*time.Second, nil) // before b and d
		wg.Wait()
		if want := []byte("afehbd"); !slices.Equal(tee.made, want) || tee.most != 1 {
			t.Errorf("quotes for %s, want %s; %d at a time", tee.made, want, tee.most)
		}
		if n, m := testutil.ToFloat64(q.waiting), testutil.ToFloat64(q.refused); n != 0 || m != 1 {
			t.Errorf("%v wait, %v were refused", n, m)
		}
		ask(forClients, 'i', time.Minute, time.Since(start)+time.Second, nil)
		wg.Wait()
	})
}
