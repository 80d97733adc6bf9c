package workloadkeys_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
)

// slowKeys counts the calls of Refresh, and delays each result by 10 ms after reading it.
type slowKeys struct {
	workloadkeys.Source
	questions atomic.Int64
}

func (k *slowKeys) Refresh(ctx context.Context) (workloadkeys.Span, error) {
	k.questions.Add(1)
	defer time.Sleep(10 * time.Millisecond)
	return k.Source.Refresh(ctx)
}

func newRing(t *testing.T, keys workloadkeys.Source) *workloadkeys.Ring[uint64] {
	t.Helper()
	r, err := workloadkeys.NewRing(t.Context(), keys, "k", func(_ context.Context, version uint64, _ secret.Key) (uint64, error) { return version, nil })
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRingHasTheLiveVersions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := workloadkeystest.NewPolicy("p")
		r := newRing(t, p.Keys())
		for _, step := range []struct {
			do   func()
			want []uint64
		}{{p.Rotate, []uint64{2, 1}}, {p.Rotate, []uint64{3, 2, 1}}, {p.RetireUnsafe, []uint64{3}}, {p.Rotate, []uint64{4, 3}}} {
			step.do()
			if err := r.Refresh(t.Context()); err != nil || !slices.Equal(r.All(), step.want) {
				t.Errorf("%v, %v; want %v", r.All(), err, step.want)
			}
		}
	})
}

// A Refresh that starts after a rotation must see it, even if an older request to the cluster is still in flight.
func TestRingTakesNoAnswerFromBeforeTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := workloadkeystest.NewPolicy("p")
		r := newRing(t, &slowKeys{Source: p.Keys()})
		go r.Refresh(t.Context())
		synctest.Wait()
		p.Rotate()
		if err := r.Refresh(t.Context()); err != nil || r.Newest() != 2 {
			t.Errorf("version %d, %v; want version 2", r.Newest(), err)
		}
	})
}

func TestRingRefreshIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys := &slowKeys{Source: workloadkeystest.NewPolicy("p").Keys()}
		r := newRing(t, keys)
		var callers sync.WaitGroup
		var crowded atomic.Int64
		end := time.Now().Add(time.Second)
		for range 100 {
			callers.Go(func() {
				for ; time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
					if errors.Is(r.Refresh(t.Context()), workloadkeys.ErrCrowded) {
						crowded.Add(1)
					}
				}
			})
		}
		callers.Wait()
		if n := keys.questions.Load(); n < 5 || n > 12 || crowded.Load() == 0 {
			t.Errorf("%d questions in a second; %d callers did not wait", n, crowded.Load())
		}
	})
}
