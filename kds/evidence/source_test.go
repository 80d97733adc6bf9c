package evidence

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/kds/state"
)

// Each step advances the clock, assesses a quote, and checks how often the collateral source has been queried so far.
func TestWhenTheCollateralSourceIsQueried(t *testing.T) {
	t.Parallel()
	type step struct {
		after time.Duration
		down  bool // from here on
		asked int
	}
	// The collateral of a day is issued at midnight, the world begins at noon.
	const untilRefresh = 12 * time.Hour
	for name, c := range map[string]struct {
		demand Demand
		steps  []step
	}{
		"channels, while what is known is fresh": {ForChannel, []step{
			{0, false, 1}, {time.Minute, false, 1}, {untilRefresh - time.Minute - time.Second, false, 1}, {time.Second, false, 2}, {time.Hour, false, 2}}},
		"channels, while the source is down": {ForChannel, []step{
			{0, false, 1}, {2 * day, true, 2}, {retryAfter - time.Second, true, 2}, {time.Second, true, 3}}},
		"channels, with a clock that was set back": {ForChannel, []step{
			{0, false, 1}, {2 * day, true, 2}, {-retryAfter + time.Second, true, 2}, {-time.Second, true, 3}}},
		"members": {ForMembers, []step{
			{0, false, 1}, {maxAnswerAge - time.Second, false, 1}, {time.Second, false, 2}, {time.Second, false, 2}}},
		"members, while the source is down": {ForMembers, []step{
			{0, false, 1}, {maxAnswerAge, true, 2}, {maxAnswerAge - time.Second, true, 2}, {time.Second, true, 3}}},
	} {
		w, src := newSourcedWorld(t)
		q := newQuote(t, w.newPlatform("one"))
		for i, s := range c.steps {
			w.advanceClock(s.after)
			src.err = nil
			if s.down {
				src.err = errDown
			}
			w.wantAccepted(name, q, nil, c.demand)
			if src.asked != s.asked {
				t.Errorf("%s, step %d: asked %d times, want %d", name, i, src.asked, s.asked)
			}
		}
	}
}

// A node whose source has never answered retries soon, and uses the replicated collateral meanwhile.
func TestSourceThatNeverAnswered(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	src.err = errDown
	q := newQuote(t, w.newPlatform("one"))
	w.wantRefused("nothing is known", q, nil, ForChannel, attest.StageCollateral)
	w.wantRefused("nothing is known, at once again", q, nil, ForChannel, attest.StageCollateral)
	if src.asked != 2 {
		t.Errorf("the source was asked %d times, want 2: without any collateral, each request asks", src.asked)
	}
	w.replaceJudge(nil)
	w.wantAccepted("another node brings a set", q, w.currentBundle(), ForChannel)
	w.replaceJudge(src)
	for i, after := range []time.Duration{0, retryAfter - time.Second, time.Second} {
		w.advanceClock(after)
		w.wantAccepted("a member", q, nil, ForMembers)
		if want := []int{3, 3, 4}[i]; src.asked != want {
			t.Errorf("step %d: asked %d times, want %d", i, src.asked, want)
		}
	}
}

// A set from the source counts as fresh even before it is replicated.
func TestPendingSetCountsAsFresh(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	q := newQuote(t, w.newPlatform("one"))
	w.wantAccepted("first", q, nil, ForChannel)
	w.advanceClock(2 * day)
	for range 2 {
		if _, err := w.judge.Assess(t.Context(), q, nil, ForChannel); err != nil {
			t.Fatal(err)
		}
		w.advanceClock(time.Minute)
	}
	if src.asked != 2 {
		t.Errorf("source: asked %d times, want 2", src.asked)
	}
	if pending := w.judge.Pending(); len(pending) != 1 || !pending[0].Meta.Newer(w.replicatedSet().Meta) {
		t.Errorf("%d sets to replicate, want one newer set", len(pending))
	}
}

// A node that is to receive root secrets needs collateral from the last three days, unless no source is configured.
func TestRootsNeedRecentCollateral(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	q, bundle := newQuote(t, w.newPlatform("one")), w.currentBundle()
	try := func(name string, want error) {
		t.Helper()
		if _, err := w.judge.Assess(t.Context(), q, bundle, ForRoots); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", name, err, want)
		}
	}
	try("a source that answers", nil)
	src.err = errDown
	w.clock = start.Truncate(day).Add(RootsAge)
	try("down over a weekend", nil)
	w.advanceClock(time.Second)
	try("down for longer", ErrStale)
	w.wantAccepted("an app, meanwhile", q, bundle, ForChannel)
	src.err = nil
	w.advanceClock(time.Minute)
	try("up again", nil)
	w.replaceJudge(nil)
	w.advanceClock(10 * day)
	try("no source", nil)
}

// gatedSource answers only when it is told to.
type gatedSource struct {
	w     *world
	asked atomic.Int32
	open  chan struct{}
}

func (s *gatedSource) Collateral(context.Context, []byte) (*attest.Collateral, error) {
	s.asked.Add(1)
	<-s.open
	return s.w.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, s.w.clock)
}

// During a refresh, no request is assessed with the old set. All wait for the same query.
func TestParallelRequestsWaitForTheRefresh(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		p := w.newPlatform("one")
		q, bundle := newQuote(t, p), w.currentBundle()
		w.wantAccepted("before", q, bundle, ForChannel)
		w.advanceClock(10 * day)
		w.pki.Revoke(p, w.clock.Add(-9*day))
		s := &gatedSource{w: w, open: make(chan struct{})}
		w.replaceJudge(s)
		outcomes := make(chan error, 8)
		for range cap(outcomes) {
			go func() {
				_, err := w.judge.Assess(context.Background(), q, bundle, ForChannel)
				outcomes <- err
			}()
		}
		synctest.Wait() // everybody waits for the source
		if len(outcomes) != 0 || s.asked.Load() != 1 {
			t.Errorf("%d answered before the source did; it was asked %d times, want 0 and 1", len(outcomes), s.asked.Load())
		}
		close(s.open)
		for range cap(outcomes) {
			if e, ok := errors.AsType[*attest.Error](<-outcomes); !ok || e.Stage != attest.StageRevocation {
				t.Errorf("outcome %v, want a refusal at the revocation stage", e)
			}
		}
	})
}

// A request stops waiting for the source at its own deadline. The query continues for other requests.
func TestWaitersKeepTheirOwnTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &gatedSource{open: make(chan struct{})}
		w := newWorld(t, s)
		s.w = w
		q, bundle := newQuote(t, w.newPlatform("one")), w.currentBundle()
		for name, timeout := range map[string]time.Duration{"a request of one second": time.Second, "a source that ignores its context": fetchTimeout} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout+time.Nanosecond)
			begun := time.Now()
			if _, err := w.judge.Assess(ctx, q, bundle, ForChannel); err != nil {
				t.Errorf("%s: the bundle must suffice while the source is silent: got %v, want success", name, err)
			}
			if waited := time.Since(begun); waited > timeout+time.Nanosecond {
				t.Errorf("%s: waited %v, want at most %v", name, waited, timeout)
			}
			cancel()
		}
		close(s.open)
		synctest.Wait()
		if _, err := w.judge.Assess(t.Context(), q, nil, ForMembers); err != nil || s.asked.Load() != 1 {
			t.Errorf("after the first requests timed out: got %v and %d queries, want success and 1", err, s.asked.Load())
		}
	})
}

// selectiveSource fails for one quote.
type selectiveSource struct {
	source
	failsFor []byte
}

func (s *selectiveSource) Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	if bytes.Equal(quote, s.failsFor) {
		s.asked++
		return nil, errors.New("no such platform")
	}
	return s.source.Collateral(ctx, quote)
}

// Somebody's evidence makes the source fail for a kind of platform just before
// a revoked one of that kind is seen first: the source is asked all the same.
func TestFailureDoesNotSilenceTheSource(t *testing.T) {
	t.Parallel()
	src := &selectiveSource{}
	w := newWorld(t, src)
	p := w.newPlatform("one")
	q, before := newQuote(t, p), w.currentBundle()
	w.advanceClock(10 * day)
	w.pki.Revoke(p, w.clock.Add(-9*day))
	src.w, src.failsFor = w, newQuote(t, w.newPlatform("two"))
	w.wantRefused("decoy", src.failsFor, nil, ForChannel, attest.StageCollateral)
	w.wantRefused("revoked", q, before, ForChannel, attest.StageRevocation)
	if src.asked != 2 {
		t.Errorf("source: asked %d times, want 2", src.asked)
	}
}

// Forged evidence triggers the first query for a kind of platform. The source's answer remains usable for genuine evidence.
func TestForgedEvidenceDoesNotSpoilTheAnswer(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	q := newQuote(t, w.newPlatform("one"))
	forged := bytes.Clone(q)
	forged[48+64] ^= 1
	w.wantRefused("forged", forged, nil, ForMembers, attest.StageSignature)
	w.wantAccepted("genuine", q, nil, ForMembers)
	if src.asked != 1 {
		t.Errorf("source: asked %d times, want once", src.asked)
	}
}

// emptySource returns neither collateral nor an error.
type emptySource struct{}

func (emptySource) Collateral(context.Context, []byte) (*attest.Collateral, error) { return nil, nil }

func TestSourceThatKnowsNothing(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	w := newWorld(t, nil)
	w.judge = must[*Judge](t)(NewJudge(Config{Machine: w.machine, Verifier: w.judge.Verifier(), Source: emptySource{},
		Clock: func() time.Time { return w.clock }, Logger: slog.New(slog.NewTextHandler(&log, nil))}))
	q := newQuote(t, w.newPlatform("one"))
	w.wantRefused("nothing is known", q, nil, ForChannel, attest.StageCollateral)
	if !strings.Contains(log.String(), ErrNoCollateral.Error()) {
		t.Errorf("logged %q, want ErrNoCollateral", log.String())
	}
	w.wantAccepted("the bundle does", q, w.currentBundle(), ForChannel)
}

// The caches of answers, pending sets and revoked keys are bounded. Pending sets are not evicted.
func TestAnswersAreBounded(t *testing.T) {
	t.Parallel()
	var m memory
	kind := func(i int) state.CollateralKey {
		return state.CollateralKey{TEE: "sgx", FMSPC: [6]byte{byte(i), byte(i >> 8)}, CA: "platform"}
	}
	set := func(i int, issued int64) *state.PutCollateral {
		return &state.PutCollateral{Key: kind(i), Meta: state.CollateralMeta{TCBInfoIssue: issued}}
	}
	for i := range 2 * maxPlatformKinds {
		m.noteAnswer(kind(i), nil, start)
		m.keepIfNewer(set(i, 5), new(candidate), state.CollateralMeta{})
		if len(m.answers) > maxPlatformKinds || len(m.pendingSets) != min(i+1, maxPlatformKinds) {
			t.Fatalf("%d answers, %d sets after %d kinds; want at most %d of each, and no set evicted", len(m.answers), len(m.pendingSets), i+1, maxPlatformKinds)
		}
	}
	m.keepIfNewer(set(0, 6), new(candidate), state.CollateralMeta{})
	if k, _ := m.pendingSetAndAnswer(kind(0), state.CollateralMeta{}); k.put.Meta.TCBInfoIssue != 6 {
		t.Error("a full cache did not update the set of a known kind")
	}
	for i := range 2 * maxRevoked {
		m.noteRevoked([32]byte{byte(i), byte(i >> 8), 1})
	}
	if len(m.revoked) != maxRevoked || !m.isRevoked([32]byte{0, 0, 1}) || m.isRevoked([32]byte{}) {
		t.Errorf("%d revoked keys, want the first %d", len(m.revoked), maxRevoked)
	}
}

// A set replaces the pending one only if it is newer than both that and the replicated set.
func TestOnlyNewerSetsAreKept(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ known, kept, next, want int64 }{
		"the first":                   {0, 0, 5, 5},
		"a newer one":                 {0, 5, 6, 6},
		"the same":                    {0, 5, 5, 5},
		"an older one":                {0, 5, 4, 5},
		"that of the cluster":         {5, 0, 5, 0},
		"older than the cluster's":    {5, 0, 4, 0},
		"the cluster has caught up":   {6, 5, 6, 0},
		"newer than the cluster's":    {5, 6, 7, 7},
		"between what is kept and it": {5, 7, 6, 7},
	} {
		var m memory
		meta := func(issued int64) state.CollateralMeta { return state.CollateralMeta{TCBInfoIssue: issued} }
		if c.kept != 0 {
			m.keepIfNewer(&state.PutCollateral{Key: sgxKind, Meta: meta(c.kept)}, new(candidate), state.CollateralMeta{})
		}
		m.keepIfNewer(&state.PutCollateral{Key: sgxKind, Meta: meta(c.next)}, new(candidate), meta(c.known))
		if k, _ := m.pendingSetAndAnswer(sgxKind, meta(c.known)); k.put.Meta.TCBInfoIssue != c.want {
			t.Errorf("%s: a set of %d is kept, want %d", name, k.put.Meta.TCBInfoIssue, c.want)
		}
	}
}
