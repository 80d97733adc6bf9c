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
func TestWhenTheSourceIsAsked(t *testing.T) {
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
		q := quote(t, w.platform("one"))
		for i, s := range c.steps {
			w.pass(s.after)
			src.err = nil
			if s.down {
				src.err = errDown
			}
			w.accept(name, q, nil, c.demand)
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
	q := quote(t, w.platform("one"))
	w.refuse("nothing is known", q, nil, ForChannel, attest.StageCollateral)
	w.refuse("nothing is known, at once again", q, nil, ForChannel, attest.StageCollateral)
	if src.asked != 2 {
		t.Errorf("the source was asked %d times, want 2: without any collateral, each request asks", src.asked)
	}
	w.anotherNode(nil)
	w.accept("another node brings a set", q, w.bundle(), ForChannel)
	w.anotherNode(src)
	for i, after := range []time.Duration{0, retryAfter - time.Second, time.Second} {
		w.pass(after)
		w.accept("a member", q, nil, ForMembers)
		if want := []int{3, 3, 4}[i]; src.asked != want {
			t.Errorf("step %d: asked %d times, want %d", i, src.asked, want)
		}
	}
}

// A set from the source counts as fresh even before it is replicated.
func TestPendingSetCountsAsFresh(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	q := quote(t, w.platform("one"))
	w.accept("first", q, nil, ForChannel)
	w.pass(2 * day)
	for range 2 {
		if _, err := w.judge.Assess(t.Context(), q, nil, ForChannel); err != nil {
			t.Fatal(err)
		}
		w.pass(time.Minute)
	}
	if src.asked != 2 {
		t.Errorf("source: asked %d times, want 2", src.asked)
	}
	if pending := w.judge.Pending(); len(pending) != 1 || !pending[0].Meta.Newer(w.set().Meta) {
		t.Errorf("%d sets to replicate, want one newer set", len(pending))
	}
}

// A node that is to receive root secrets needs collateral from the last three days, unless no source is configured.
func TestRootsNeedRecentCollateral(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	q, bundle := quote(t, w.platform("one")), w.bundle()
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
	w.pass(time.Second)
	try("down for longer", ErrStale)
	w.accept("an app, meanwhile", q, bundle, ForChannel)
	src.err = nil
	w.pass(time.Minute)
	try("up again", nil)
	w.anotherNode(nil)
	w.pass(10 * day)
	try("no source", nil)
}

// gated answers only when it is told to.
type gated struct {
	w     *world
	asked atomic.Int32
	open  chan struct{}
}

func (s *gated) Collateral(context.Context, []byte) (*attest.Collateral, error) {
	s.asked.Add(1)
	<-s.open
	return s.w.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, s.w.clock)
}

// During a refresh, no request is assessed with the old set. All wait for the same query.
func TestParallelRequestsWaitForTheRefresh(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		p := w.platform("one")
		q, bundle := quote(t, p), w.bundle()
		w.accept("before", q, bundle, ForChannel)
		w.pass(10 * day)
		w.pki.Revoke(p, w.clock.Add(-9*day))
		s := &gated{w: w, open: make(chan struct{})}
		w.anotherNode(s)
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
		s := &gated{open: make(chan struct{})}
		w := newWorld(t, s)
		s.w = w
		q, bundle := quote(t, w.platform("one")), w.bundle()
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

// picky fails for one quote.
type picky struct {
	source
	not []byte
}

func (s *picky) Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	if bytes.Equal(quote, s.not) {
		s.asked++
		return nil, errors.New("no such platform")
	}
	return s.source.Collateral(ctx, quote)
}

// Somebody's evidence makes the source fail for a kind of platform just before
// a revoked one of that kind is seen first: the source is asked all the same.
func TestFailureDoesNotSilenceTheSource(t *testing.T) {
	t.Parallel()
	src := &picky{}
	w := newWorld(t, src)
	p := w.platform("one")
	q, before := quote(t, p), w.bundle()
	w.pass(10 * day)
	w.pki.Revoke(p, w.clock.Add(-9*day))
	src.w, src.not = w, quote(t, w.platform("two"))
	w.refuse("decoy", src.not, nil, ForChannel, attest.StageCollateral)
	w.refuse("revoked", q, before, ForChannel, attest.StageRevocation)
	if src.asked != 2 {
		t.Errorf("source: asked %d times, want 2", src.asked)
	}
}

// Forged evidence triggers the first query for a kind of platform. The source's answer remains usable for genuine evidence.
func TestForgedEvidenceDoesNotSpoilTheAnswer(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	q := quote(t, w.platform("one"))
	forged := bytes.Clone(q)
	forged[48+64] ^= 1
	w.refuse("forged", forged, nil, ForMembers, attest.StageSignature)
	w.accept("genuine", q, nil, ForMembers)
	if src.asked != 1 {
		t.Errorf("source: asked %d times, want once", src.asked)
	}
}

// silent returns neither collateral nor an error.
type silent struct{}

func (silent) Collateral(context.Context, []byte) (*attest.Collateral, error) { return nil, nil }

func TestSourceThatKnowsNothing(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	w := newWorld(t, nil)
	w.judge = must[*Judge](t)(NewJudge(Config{Machine: w.machine, Verifier: w.judge.Verifier(), Source: silent{},
		Clock: func() time.Time { return w.clock }, Logger: slog.New(slog.NewTextHandler(&log, nil))}))
	q := quote(t, w.platform("one"))
	w.refuse("nothing is known", q, nil, ForChannel, attest.StageCollateral)
	if !strings.Contains(log.String(), ErrNoCollateral.Error()) {
		t.Errorf("logged %q, want ErrNoCollateral", log.String())
	}
	w.accept("the bundle does", q, w.bundle(), ForChannel)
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
