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

// This file runs the callers of the fault injection tests, and counts their requests and failures. doc.go defines the terms.

// callerDeadline limits each request. It equals the default timeout of the commands.
const callerDeadline = 30 * time.Second

var errWrongAnswer = errors.New("WRONG ANSWER")

// wantAnswer returns err if the request failed, and errWrongAnswer if it succeeded with an unexpected value.
func wantAnswer(got, want string, err error) error {
	if err == nil && got != want {
		return fmt.Errorf("%w: %.200q, want %.200q", errWrongAnswer, got, want)
	}
	return err
}

const anyNode = -1

// steadyCaller is a client that sends one request after another. The test does not retry a failed request.
type steadyCaller struct {
	kind string        // its label in the printed tables
	node int           // the only node that it uses, or anyNode
	gap  time.Duration // the pause between two requests
	send func(context.Context) error
	// verifyWrites reads back everything that the caller has written, after the last round. It may be nil.
	verifyWrites func(context.Context) error
}

// loadCounts has the statistics of all callers of one kind.
type loadCounts struct {
	requests, failed, wrong int
	// tolerated counts the failures that the test tolerates: those of single-node callers while their node or a quorum was unavailable.
	tolerated int
	atKilled  int // the tolerated failures at a node that was killed
	longest   time.Duration
}

// steadyLoad runs callers in the background, and collects their results.
type steadyLoad struct {
	t       testing.TB
	callers []steadyCaller
	history faultHistory
	stop    func()

	mu       sync.Mutex
	counts   map[string]loadCounts
	answered []time.Time // for each caller, the start of its last request that succeeded
	failures []string    // descriptions of the failures that are not tolerated
}

// startLoad starts the callers, waits until each has had a response, and then resets the counts.
func startLoad(t testing.TB, callers []steadyCaller) *steadyLoad {
	t.Helper()
	l := &steadyLoad{t: t, callers: callers, counts: map[string]loadCounts{}, answered: make([]time.Time, len(callers))}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for i, c := range callers {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(c.gap) {
				l.sendRequest(i)
			}
		})
	}
	l.stop = func() { cancel(); running.Wait() }
	t.Cleanup(l.stop)
	l.awaitAnswers()
	if _, failures := l.takeResults(); len(failures) > 0 {
		t.Fatalf("requests failed before any fault was injected:\n%s", strings.Join(failures, "\n"))
	}
	return l
}

// sendRequest sends one request of a caller, and records the result.
func (l *steadyLoad) sendRequest(caller int) {
	ctx, cancel := context.WithTimeout(l.t.Context(), callerDeadline)
	defer cancel()
	c := l.callers[caller]
	began := time.Now()
	err := c.send(ctx)
	took := time.Since(began)

	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.counts[c.kind]
	defer func() { l.counts[c.kind] = n }()
	n.requests++
	n.longest = max(n.longest, took)
	switch {
	case err == nil:
		l.answered[caller] = began
		return
	case errors.Is(err, errWrongAnswer):
		n.wrong++
	default:
		n.failed++
		if away := l.history.unavailableNodes(began, began.Add(took)); c.node != anyNode && (away[c.node] != nil || len(away) > 1) {
			n.tolerated++
			if slices.Contains(away[c.node], nodeKilled) {
				n.atKilled++
			}
			return
		}
	}
	l.failures = append(l.failures, fmt.Sprintf("%s, from %s for %.1f s: %.600v", c.kind, began.Format("15:04:05.000"), took.Seconds(), err))
}

// awaitAnswers waits until a new request of each caller has succeeded. This ensures that no request spans two rounds.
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

// runRound injects the faults of a round, and waits until the cluster and the callers have recovered. It returns the callers' results since the
// previous round.
func (l *steadyLoad) runRound(r faultRound, on faultTarget) (counts map[string]loadCounts, failures []string) {
	l.t.Helper()
	r.injectInto(on, &l.history)
	on.awaitHealthy()
	l.awaitAnswers()
	l.history.clearFaults()
	return l.takeResults()
}

// takeResults returns the results so far, and resets them.
func (l *steadyLoad) takeResults() (counts map[string]loadCounts, failures []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts, failures = l.counts, l.failures
	l.counts, l.failures = map[string]loadCounts{}, nil
	return counts, failures
}

// callerKinds returns the kinds of callers, in order.
func (l *steadyLoad) callerKinds() (kinds []string) {
	for _, c := range l.callers {
		if !slices.Contains(kinds, c.kind) {
			kinds = append(kinds, c.kind)
		}
	}
	return kinds
}

func (n loadCounts) addCounts(m loadCounts) loadCounts {
	return loadCounts{n.requests + m.requests, n.failed + m.failed, n.wrong + m.wrong, n.tolerated + m.tolerated, n.atKilled + m.atKilled,
		max(n.longest, m.longest)}
}
