//go:build linux

package chaos

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// This file checks that the clients' history is linearizable. It models the transparency log as a counter: a key release appends a leaf and
// returns its index, and a read returns the number of leaves.
//
// The history is checked in windows, one for each round. An attempt that got no response is open: it may have appended a leaf, or may still
// do so. Every leaf must belong either to an acknowledged release or to an open attempt.

// chaosOp is one call as its client saw it. Times are ticks of a logical clock that all clients share.
type chaosOp struct {
	client       int
	release      bool // a key release; otherwise a read
	call, ret    int64
	value        uint64 // index of the leaf, or size of the log
	unknown      bool   // an open attempt, which may take effect at any time after call
	size         uint64
	root, record string
}

// counterModel is the sequential specification of the log. An operation's input is true for a release, and false for a read.
func counterModel(start uint64) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return start },
		Step: func(state, input, output any) (bool, any) {
			at, value := state.(uint64), output.(uint64)
			if input.(bool) {
				return at == value, at + 1
			}
			return at == value, at
		},
		DescribeOperation: func(input, output any) string {
			if input.(bool) {
				return fmt.Sprintf("release -> leaf %d", output)
			}
			return fmt.Sprintf("read -> %d leaves", output)
		},
	}
}

// clientHistory holds the operations of the current window, and the values that must stay consistent throughout the run.
type clientHistory struct {
	ticks atomic.Int64

	mu              sync.Mutex
	start           uint64     // size of the log when the window began
	began           int64      // the tick at which the window began
	expired         int64      // see lastExpiredTick
	repeats         int        // see noteRepeats
	done            []chaosOp  // operations that got a response
	open            []int64    // start ticks of the open attempts
	sent            []tickTime // when attempts were noted, in order
	now             func() time.Time
	roots           map[uint64]string // by size
	records         map[uint64]string // by index, of this window
	keys            map[string]string // by request
	inconsistencies []string

	releases, reads, unknown, tookEffect, refused, failed, windows int
}

// tickTime relates a tick to the wall clock.
type tickTime struct {
	tick int64
	at   time.Time
}

// maxRequestDelay is how long a request may still arrive after its client has given up. TCP's backoff can delay a retransmission by as long as
// the partition lasted, and the next partition may drop that one too.
const maxRequestDelay = 30 * time.Second

func newClientHistory(start uint64) *clientHistory {
	return &clientHistory{now: time.Now, start: start, roots: map[uint64]string{}, records: map[uint64]string{}, keys: map[string]string{}}
}

func (l *clientHistory) nextTick() int64 { return l.ticks.Add(1) }

// recordOpenAttempts records the start ticks of requests that got no response.
func (l *clientHistory) recordOpenAttempts(sent []int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = append(l.open, sent...)
	l.sent = append(l.sent, tickTime{l.ticks.Load(), l.now()})
	l.unknown += len(sent)
}

// noteRepeats takes the total number of releases that nodes have retried internally. Each new retry is an open attempt, which may have
// begun at any time in this window.
func (l *clientHistory) noteRepeats(total int) {
	l.mu.Lock()
	added := slices.Repeat([]int64{l.began}, total-l.repeats)
	l.repeats = total
	l.mu.Unlock()
	l.recordOpenAttempts(added)
}

// recordOperation records a call that got a response, and compares its receipt and root with earlier ones.
func (l *clientHistory) recordOperation(o chaosOp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.done = append(l.done, o)
	if o.release {
		l.releases++
		if o.size <= o.value {
			l.inconsistencies = append(l.inconsistencies, fmt.Sprintf("a receipt for leaf %d of a tree of %d", o.value, o.size))
		}
		l.requireSame(l.records, o.value, o.record, "two receipts for leaf %d differ")
	} else {
		l.reads++
	}
	l.requireSame(l.roots, o.size, o.root, "two roots for a log of %d leaves")
}

func (l *clientHistory) requireSame(known map[uint64]string, at uint64, value, complaint string) {
	if old, ok := known[at]; ok && old != value {
		l.inconsistencies = append(l.inconsistencies, fmt.Sprintf(complaint, at))
	}
	known[at] = value
}

// recordKey records the hash of a key. The same request must always yield the same key.
func (l *clientHistory) recordKey(request, hash string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.keys[request]; ok && old != hash {
		l.inconsistencies = append(l.inconsistencies, fmt.Sprintf("%s: two keys for one request", request))
	}
	l.keys[request] = hash
}

// checkWindow checks the current window, and starts the next. The clients must be paused, and size must come from a fresh read. Later leaves
// belong to the next window, so the windows together cover the whole history.
func (l *clientHistory) checkWindow(size uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.inconsistencies) > 0 {
		return fmt.Errorf("%q", l.inconsistencies)
	}
	ops, rest, err := assignOpenAttempts(l.start, size, l.done, l.open)
	if err != nil {
		return err
	}
	l.tookEffect += len(l.open) - len(rest)
	l.windows++
	if err := checkCounter(l.start, ops); err != nil {
		return err
	}
	// Drop the open attempts of earlier windows that are too old to take effect. Otherwise they could hide a real error, such as an entry that
	// is applied twice.
	over := l.lastExpiredTick()
	rest = slices.DeleteFunc(rest, func(call int64) bool { return call < l.began && call <= over })
	l.start = size
	l.began = l.nextTick()
	l.done = nil
	l.open = rest
	clear(l.records)
	return nil
}

// lastExpiredTick returns the last tick that is older than maxRequestDelay.
func (l *clientHistory) lastExpiredTick() (tick int64) {
	for len(l.sent) > 0 && l.now().Sub(l.sent[0].at) > maxRequestDelay {
		tick = l.sent[0].tick
		l.sent = l.sent[1:]
	}
	l.expired = max(l.expired, tick)
	return l.expired
}

// assignOpenAttempts assigns an open attempt to each leaf that has no acknowledged release. It returns the completed history and the unused attempts.
// The lowest leaf gets the earliest attempt. If any assignment is linearizable, this one is, because lower leaves were appended earlier.
func assignOpenAttempts(start, size uint64, done []chaosOp, open []int64) (ops []chaosOp, rest []int64, err error) {
	owned := map[uint64]bool{}
	for _, o := range done {
		switch {
		case o.release && (o.value < start || o.value >= size), !o.release && (o.value < start || o.value > size):
			return nil, nil, fmt.Errorf("%+v is outside of the window from %d to %d", o, start, size)
		case o.release:
			owned[o.value] = true
		}
	}
	rest = slices.Sorted(slices.Values(open))
	ops = slices.Clone(done)
	for at := start; at < size; at++ {
		if owned[at] {
			continue
		}
		if len(rest) == 0 {
			return nil, nil, fmt.Errorf("leaf %d belongs to no acknowledged release and to no open attempt", at)
		}
		ops = append(ops, chaosOp{release: true, unknown: true, call: rest[0], value: at})
		rest = rest[1:]
	}
	return ops, rest, nil
}

// checkCounter checks with Porcupine that the operations are linearizable.
func checkCounter(start uint64, ops []chaosOp) error {
	var end int64
	for _, o := range ops {
		end = max(end, o.ret, o.call)
	}
	history := make([]porcupine.Operation, 0, len(ops))
	for _, o := range ops {
		p := porcupine.Operation{ClientId: o.client, Input: o.release, Call: o.call, Output: o.value, Return: o.ret}
		if o.unknown {
			p.Return = end + 1
		}
		history = append(history, p)
	}
	err := faulttest.Check(counterModel(start), history)
	if err == faulttest.ErrNotLinearizable {
		return fmt.Errorf("%w: %s", err, earliestContradiction(ops))
	}
	return err
}

// earliestContradiction describes the first two calls whose results contradict their order, as a starting point for debugging.
func earliestContradiction(ops []chaosOp) string {
	sorted := slices.SortedFunc(slices.Values(ops), func(a, b chaosOp) int { return cmp.Compare(a.call, b.call) })
	position := func(o chaosOp) uint64 { // number of leaves after it
		if o.release {
			return o.value + 1
		}
		return o.value
	}
	for i, later := range sorted {
		for _, earlier := range sorted[:i] {
			inSequence := !earlier.unknown && earlier.ret < later.call
			wentBack := position(earlier) > position(later)
			reusedLeaf := later.release && position(earlier) == position(later)
			if inSequence && (wentBack || reusedLeaf) {
				return fmt.Sprintf("%+v had returned before %+v was called", earlier, later)
			}
		}
	}
	return fmt.Sprintf("%d operations, no two of which contradict each other", len(ops))
}

// TestCounterHistories checks that the history checker accepts linearizable histories and rejects others. Each log starts with 10 leaves.
func TestCounterHistories(t *testing.T) {
	t.Parallel()
	release := func(call, ret int64, index uint64) chaosOp {
		return chaosOp{release: true, call: call, ret: ret, value: index, size: index + 1}
	}
	read := func(call, ret int64, size uint64) chaosOp {
		return chaosOp{call: call, ret: ret, value: size, size: size}
	}
	for name, tc := range map[string]struct {
		size uint64 // of the log at the end
		done []chaosOp
		open []int64 // start ticks of attempts without a response
		good bool
	}{
		"nothing":                          {10, nil, nil, true},
		"one after the other":              {12, []chaosOp{release(1, 2, 10), read(3, 4, 11), release(5, 6, 11), read(7, 8, 12)}, nil, true},
		"at once, in any order":            {12, []chaosOp{release(1, 4, 11), release(2, 3, 10)}, nil, true},
		"a stale read":                     {11, []chaosOp{release(1, 2, 10), read(3, 4, 10)}, nil, false},
		"reads that go back":               {11, []chaosOp{release(1, 8, 10), read(2, 3, 11), read(4, 5, 10)}, nil, false},
		"a leaf before an older one":       {12, []chaosOp{release(1, 2, 11), release(3, 4, 10)}, nil, false},
		"one leaf twice":                   {11, []chaosOp{release(1, 2, 10), release(3, 4, 10)}, nil, false},
		"a leaf that was lost":             {11, []chaosOp{release(1, 2, 10), release(3, 4, 11)}, nil, false},
		"a leaf below the window":          {11, []chaosOp{release(1, 2, 9), release(3, 4, 10)}, nil, false},
		"an open attempt takes effect":     {12, []chaosOp{release(5, 6, 11), read(7, 8, 12)}, []int64{1}, true},
		"an open attempt acts late":        {12, []chaosOp{release(5, 6, 10), read(7, 8, 11), read(9, 10, 12)}, []int64{1}, true},
		"open attempts have no effect":     {11, []chaosOp{release(5, 6, 10), read(7, 8, 11)}, []int64{1, 2}, true},
		"an open attempt starts too late":  {12, []chaosOp{release(1, 2, 11), read(7, 8, 12)}, []int64{5}, false},
		"a leaf without a request":         {12, []chaosOp{release(1, 2, 10)}, nil, false},
		"two unknown, one late, one early": {13, []chaosOp{release(3, 4, 11), read(8, 9, 13)}, []int64{5, 1}, true},
	} {
		ops, _, err := assignOpenAttempts(10, tc.size, tc.done, tc.open)
		if err == nil {
			err = checkCounter(10, ops)
		}
		if (err == nil) != tc.good {
			t.Errorf("%s: the checker returned %v, want accepted = %t", name, err, tc.good)
		}
	}
}

// TestLedgerExpiresCallsWithoutOutcome checks that an open attempt can account for a leaf in its own window and the next one. In later
// windows it can do so only until maxRequestDelay has passed.
func TestLedgerExpiresCallsWithoutOutcome(t *testing.T) {
	t.Parallel()
	for _, wait := range []time.Duration{maxRequestDelay, maxRequestDelay + 1} {
		for idle := range 5 {
			l, now := newClientHistory(5), time.Now()
			l.now = func() time.Time { return now }
			l.recordOpenAttempts([]int64{l.nextTick()})
			now = now.Add(wait)
			for range idle {
				if err := l.checkWindow(5); err != nil {
					t.Fatal(err)
				}
			}
			err := l.checkWindow(6)
			good := idle < 2 || wait <= maxRequestDelay
			if (err == nil) != good {
				t.Errorf("a new leaf after %d quiet windows and %v: got %v, want accepted = %t", idle, wait, err, good)
			}
		}
	}
}

func TestLedgerAllowsOneLeafForEachRepeat(t *testing.T) {
	t.Parallel()
	l := newClientHistory(5)
	l.noteRepeats(2)
	if err := l.checkWindow(7); err != nil {
		t.Fatal(err)
	}
	l.noteRepeats(2)
	if l.checkWindow(8) == nil {
		t.Error("the checker accepted three leaves for two retries, want an error")
	}
}

// TestLedgerFaults checks that the history detects two receipts for one leaf, two roots for one size, two keys for one request, and a
// receipt for a leaf outside its tree.
func TestLedgerFaults(t *testing.T) {
	t.Parallel()
	for name, f := range map[string]func(*clientHistory){
		"records": func(l *clientHistory) {
			l.recordOperation(chaosOp{release: true, value: 1, size: 2, record: "x"})
			l.recordOperation(chaosOp{release: true, value: 1, size: 2, record: "y"})
		},
		"roots": func(l *clientHistory) {
			l.recordOperation(chaosOp{size: 2, root: "x"})
			l.recordOperation(chaosOp{size: 2, root: "y"})
		},
		"keys": func(l *clientHistory) { l.recordKey("db", "x"); l.recordKey("db", "y") },
		"tree": func(l *clientHistory) { l.recordOperation(chaosOp{release: true, value: 2, size: 2}) },
	} {
		l := newClientHistory(0)
		f(l)
		if len(l.inconsistencies) != 1 {
			t.Errorf("%s: detected %q, want exactly one inconsistency", name, l.inconsistencies)
		}
	}
}
