package workload

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/kds/api"
)

// fakeCluster decides when a question arrives, and replies after a delay.
type fakeCluster struct {
	mu        sync.Mutex
	newest    uint64
	err       error
	delay     time.Duration
	questions int
}

func (c *fakeCluster) change(apply func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	apply()
}

func (c *fakeCluster) ask(ctx context.Context) (api.HoldReply, error) {
	c.mu.Lock()
	c.questions++
	reply := api.HoldReply{Epoch: 1, Live: api.LiveVersions{Generation: 1, Counter: c.newest}}
	err, delay := c.err, c.delay
	c.mu.Unlock()
	if errors.Is(err, errClosedPolicy) { // the client reports it, and keeps trying
		exchange.FailureObserver(ctx)(err)
		delay = time.Hour
	}
	select {
	case <-time.After(delay):
		return reply, err
	case <-ctx.Done():
		return api.HoldReply{}, ctx.Err()
	}
}

var (
	errRevoked      = api.NewProblem(api.CodePolicyDenied, "the build was revoked")
	errClosedPolicy = api.NewProblem(api.CodeClosed, "")
)

func withSession(t *testing.T, sealOffline time.Duration, test func(*testing.T, *fakeCluster, *Session)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := &fakeCluster{newest: 1}
		s := NewSession(Config{Cluster: PollFunc(cluster.ask), SealOffline: sealOffline})
		defer s.Close()
		if err := s.Connect(t.Context(), cluster.ask); err != nil {
			t.Fatal(err)
		}
		test(t, cluster, s)
	})
}

// versionForWriting returns 0 if there is no version within half a minute.
func versionForWriting(t *testing.T, s *Session) uint64 {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	now, err := s.ForWriting(ctx, time.Now().Add(-Lease))
	if err != nil {
		return 0
	}
	return now.Live.Counter
}

func TestSealingNeedsARecentQuestion(t *testing.T) {
	withSession(t, 0, func(t *testing.T, cluster *fakeCluster, s *Session) {
		cluster.change(func() { cluster.newest, cluster.delay = 2, 2*Lease })
		time.Sleep(Lease - time.Nanosecond)
		if got := versionForWriting(t, s); got != 1 {
			t.Errorf("within the lease: got version %d, want 1 without a question", got)
		}
		time.Sleep(time.Nanosecond)
		time.AfterFunc(Lease/2, func() { cluster.change(func() { cluster.newest = 3 }) })
		if got := versionForWriting(t, s); got != 2 {
			t.Errorf("after the lease: got version %d, want 2", got)
		}
		if got := versionForWriting(t, s); got != 3 {
			t.Errorf("after a reply that was delayed past a rotation: got version %d, want 3", got)
		}
	})
}

func TestWritingOfflineEndsWithItsLimitOrWithNews(t *testing.T) {
	for name, c := range map[string]struct {
		news   error
		outage time.Duration
		want   uint64
	}{
		"an outage":              {nil, 9 * time.Minute, 1},
		"a longer outage":        {nil, 11 * time.Minute, 0},
		"a revocation before it": {errRevoked, time.Minute, 0},
		"a restore before it":    {errClosedPolicy, time.Minute, 0},
	} {
		withSession(t, 10*time.Minute, func(t *testing.T, cluster *fakeCluster, s *Session) {
			s.StartPolling()
			cluster.change(func() { cluster.err = c.news })
			time.Sleep(PollInterval + time.Millisecond)
			cluster.change(func() { cluster.err, cluster.delay = nil, time.Hour })
			time.Sleep(c.outage)
			if got := versionForWriting(t, s); got != c.want {
				t.Errorf("%s: got version %d, want %d", name, got, c.want)
			}
		})
	}
}

func TestCallersShareAQuestion(t *testing.T) {
	withSession(t, 0, func(t *testing.T, cluster *fakeCluster, s *Session) {
		cluster.change(func() { cluster.delay = time.Millisecond })
		time.Sleep(Lease)
		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() { versionForWriting(t, s) })
		}
		callers.Wait()
		if cluster.questions != 2 {
			t.Errorf("100 callers have caused %d questions, want 1", cluster.questions-1)
		}
	})
}

// Each name has a Queue for its own requests.
func TestHangingRequestDelaysNeitherAnotherNameNorARevocation(t *testing.T) {
	withSession(t, 0, func(t *testing.T, cluster *fakeCluster, s *Session) {
		s.StartPolling()
		hanging, other := s.NewQueue(nil), s.NewQueue(nil)
		defer other.Close()
		defer hanging.Close()
		go InTurn(t.Context(), hanging, func(ctx context.Context) (bool, error) {
			<-ctx.Done()
			return false, context.Cause(ctx)
		})
		time.Sleep(Lease)

		began := time.Now()
		version, _ := InTurn(t.Context(), other, func(context.Context) (uint64, error) { return versionForWriting(t, s), nil })
		if took := time.Since(began); version != 1 || took > 0 {
			t.Errorf("another name got version %d after %v, want 1 at once", version, took)
		}
		cluster.change(func() { cluster.err = errRevoked })
		time.Sleep(PollInterval)
		if s.Current().Verdict == nil {
			t.Errorf("no verdict %v after the revocation", PollInterval)
		}
	})
}

func TestVerdictDoesNotWaitForItsHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hint = "run another build"
		lookedUp := make(chan struct{})
		addHint := func(_ context.Context, err error) error {
			<-lookedUp
			return fmt.Errorf("%s: %w", hint, err)
		}
		var log strings.Builder
		cluster := &fakeCluster{err: errRevoked}
		s := NewSession(Config{Cluster: PollFunc(cluster.ask), AddHint: addHint, Log: slog.New(slog.NewTextHandler(&log, nil))})
		defer s.Close()
		var observed error
		s.Observe(func(now *Standing) { observed = now.Verdict })

		go s.Since(t.Context(), time.Time{})
		synctest.Wait()
		if observed == nil || s.Current().Verdict == nil {
			t.Error("there is no verdict while its hint is being looked up")
		}
		close(lookedUp)
		synctest.Wait()
		if verdict := fmt.Sprint(s.Current().Verdict); !strings.Contains(verdict, hint) {
			t.Errorf("the verdict is %q, want it with the hint", verdict)
		}
		if strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), hint) {
			t.Errorf("the log is %q, want one line with the hint", log.String())
		}
	})
}

func TestOnlyAnAnswerLiftsAVerdict(t *testing.T) {
	withSession(t, 0, func(t *testing.T, cluster *fakeCluster, s *Session) {
		for _, c := range []struct {
			err        error
			wantDenied bool
		}{{errors.New("connection refused"), false}, {errRevoked, true}, {errors.New("connection refused"), true}, {nil, false}} {
			cluster.change(func() { cluster.err = c.err })
			now, err := s.Since(t.Context(), time.Now())
			if err != nil {
				t.Fatal(err)
			}
			if isDenied := now.Verdict != nil; isDenied != c.wantDenied {
				t.Errorf("after %v: the verdict is %v, want one: %t", c.err, now.Verdict, c.wantDenied)
			}
		}
	})
}

func TestClosedPolicyIsKnownAtOnce(t *testing.T) {
	withSession(t, 0, func(t *testing.T, cluster *fakeCluster, s *Session) {
		cluster.change(func() { cluster.err = errClosedPolicy })
		began := time.Now()
		now, err := s.Since(t.Context(), began)
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); !now.IsClosed() || took > 0 {
			t.Errorf("got %v after %v, want the closed policy at once", now.Err, took)
		}
	})
}
