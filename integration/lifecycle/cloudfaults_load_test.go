//go:build linux

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// callerDeadline is the default of the commands.
const callerDeadline = 30 * time.Second

var errWrongAnswer = errors.New("WRONG ANSWER")

// wantAnswer returns the error of a request, or checks its answer.
func wantAnswer(got, want string, err error) error {
	if err == nil && got != want {
		return fmt.Errorf("%w: %.200q, want %.200q", errWrongAnswer, got, want)
	}
	return err
}

const anyNode = -1

// steadyCaller asks again and again. The test repeats no request for it.
type steadyCaller struct {
	kind string
	node int // the only one that it asks, or anyNode
	gap  time.Duration
	ask  func(context.Context) error
	// audit checks all that the caller has written, after the last scene. It may be nil.
	audit func(context.Context) error
}

// loadCounts is what the callers of one kind have seen.
type loadCounts struct {
	requests, failed, wrong int
	// unserved are the failures of callers that ask one node once, while that node or a majority was away.
	unserved int
	atKilled int // those of them whose node was killed
	longest  time.Duration
}

// steadyLoad runs callers, and counts.
type steadyLoad struct {
	t       testing.TB
	callers []steadyCaller
	past    weatherRecord
	stop    func()

	mu       sync.Mutex
	counts   map[string]loadCounts
	answered []time.Time // for each caller, the start of its last request that succeeded
	failures []string    // but for the unserved ones
}

// startLoad returns when each caller has had an answer, and counts from then on.
func startLoad(t testing.TB, callers []steadyCaller) *steadyLoad {
	t.Helper()
	l := &steadyLoad{t: t, callers: callers, counts: map[string]loadCounts{}, answered: make([]time.Time, len(callers))}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for i, c := range callers {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(c.gap) {
				l.request(i)
			}
		})
	}
	l.stop = func() { cancel(); running.Wait() }
	t.Cleanup(l.stop)
	l.awaitAnswers()
	if _, failures := l.take(); len(failures) > 0 {
		t.Fatalf("requests fail in fair weather:\n%s", strings.Join(failures, "\n"))
	}
	return l
}

func (l *steadyLoad) request(caller int) {
	ctx, cancel := context.WithTimeout(l.t.Context(), callerDeadline)
	defer cancel()
	c, began := l.callers[caller], time.Now()
	err := c.ask(ctx)
	took := time.Since(began)

	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.counts[c.kind]
	defer func() { l.counts[c.kind] = n }()
	n.requests, n.longest = n.requests+1, max(n.longest, took)
	switch {
	case err == nil:
		l.answered[caller] = began
		return
	case errors.Is(err, errWrongAnswer):
		n.wrong++
	default:
		n.failed++
		if away := l.past.nodesAway(began, began.Add(took)); c.node != anyNode && (away[c.node] != nil || len(away) > 1) {
			if n.unserved++; slices.Contains(away[c.node], nodeKilled) {
				n.atKilled++
			}
			return
		}
	}
	l.failures = append(l.failures, fmt.Sprintf("%s, from %s for %.1f s: %.600v", c.kind, began.Format("15:04:05.000"), took.Seconds(), err))
}

// awaitAnswers waits until each caller has had an answer to a new request. So no request has to outlast two rounds.
func (l *steadyLoad) awaitAnswers() {
	l.t.Helper()
	since := time.Now()
	err := keepTrying(func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if i := slices.IndexFunc(l.answered, since.After); i >= 0 {
			return fmt.Errorf("%s gets no answer any more:\n%s", l.callers[i].kind, strings.Join(l.failures[:min(len(l.failures), 10)], "\n"))
		}
		return nil
	})
	if err != nil {
		l.t.Fatal(err)
	}
}

// play lets a round happen, and waits until all is well again. It returns what the callers have seen since the last round.
func (l *steadyLoad) play(r weatherRound, on stage) (counts map[string]loadCounts, failures []string) {
	l.t.Helper()
	r.play(on, &l.past)
	on.awaitWhole()
	l.awaitAnswers()
	l.past.forget()
	return l.take()
}

func (l *steadyLoad) take() (counts map[string]loadCounts, failures []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts, failures = l.counts, l.failures
	l.counts, l.failures = map[string]loadCounts{}, nil
	return counts, failures
}

// kinds returns the kinds of callers, in order.
func (l *steadyLoad) kinds() (kinds []string) {
	for _, c := range l.callers {
		if !slices.Contains(kinds, c.kind) {
			kinds = append(kinds, c.kind)
		}
	}
	return kinds
}

func (n loadCounts) plus(m loadCounts) loadCounts {
	return loadCounts{n.requests + m.requests, n.failed + m.failed, n.wrong + m.wrong, n.unserved + m.unserved, n.atKilled + m.atKilled,
		max(n.longest, m.longest)}
}
