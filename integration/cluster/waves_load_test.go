package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/harness"
)

const (
	waveCallDeadline = 10 * time.Second
	waveCallGap      = 50 * time.Millisecond
)

// waveCaller repeats one kind of call, with a gap after each.
type waveCaller struct {
	name string
	gap  time.Duration
	call func(context.Context) error

	// The mutex of waveLoad guards these.
	calls, failed int
	longest       time.Duration
	lastBegan     time.Time // of the last call that has ended
}

// waveLoad runs callers in the background, and counts their results.
type waveLoad struct {
	t       testing.TB
	callers []*waveCaller
	stop    func() // lets the current calls end

	mu      sync.Mutex
	failure error // the first
}

func startWaveLoad(t testing.TB, callers []*waveCaller) *waveLoad {
	running, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	load := &waveLoad{t: t, callers: callers}
	load.stop = func() {
		cancel()
		work.Wait()
	}
	t.Cleanup(load.stop)
	for _, caller := range callers {
		work.Go(func() {
			for pause.For(running, caller.gap) == nil {
				load.callOnce(caller)
			}
		})
	}
	return load
}

func (l *waveLoad) callOnce(caller *waveCaller) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), waveCallDeadline)
	defer cancel()
	err := caller.call(ctx)
	took := time.Since(began)

	l.mu.Lock()
	defer l.mu.Unlock()
	caller.calls++
	caller.longest = max(caller.longest, took)
	caller.lastBegan = began
	if err == nil {
		return
	}
	caller.failed++
	if l.failure == nil {
		l.failure = fmt.Errorf("%s failed after %v: %w", caller.name, took.Round(time.Millisecond), err)
	}
}

// awaitNewCalls waits until each caller has begun and ended another call, with any result.
func (l *waveLoad) awaitNewCalls() {
	l.t.Helper()
	since := time.Now()
	harness.Eventually(l.t, func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, caller := range l.callers {
			if !caller.lastBegan.After(since) {
				return fmt.Errorf("%s has made no new call", caller.name)
			}
		}
		return nil
	})
}

func (l *waveLoad) firstFailure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failure
}

// summary has a line for each caller. Call it after stop.
func (l *waveLoad) summary() string {
	var lines []string
	for _, c := range l.callers {
		lines = append(lines, fmt.Sprintf("%s: %d of %d calls failed; the longest took %.2f s", c.name, c.failed, c.calls, c.longest.Seconds()))
	}
	return strings.Join(lines, "\n")
}
