//go:build linux

package lifecycle

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// This file defines the faults of the fault injection tests, their random schedule, and the tools that inject them. doc.go defines the
// terms.

const (
	longestFault = 20 * time.Second       // also limits the combined length of two overlapping outages
	shortPause   = 3 * time.Second        // a node holds requests during such a pause and the following election
	highLatency  = 150 * time.Millisecond // the one-way delay between distant regions
	oneDay       = 24 * time.Hour
)

var faultLengths = []time.Duration{300 * time.Millisecond, time.Second, shortPause, 5 * time.Second, 12 * time.Second, longestFault, longestFault}

// faultKind selects the mechanism that injects a fault.
type faultKind int

const (
	nodesPaused faultKind = iota
	diskStalls
	archiveSilent
	clockWrong
	networkDelayed
	nodeKilled
	workloadsPaused
)

// fault describes one fault: what happens, to which nodes, when, and for how long.
type fault struct {
	name   string
	kind   faultKind
	nodes  []int         // relative to the leader: 0 is the leader, 1 and 2 are the followers
	amount time.Duration // the error of a clock, or the delay between nodes each way

	start, length time.Duration // within a round
}

var (
	allPaused          = fault{name: "all nodes paused", kind: nodesPaused, nodes: []int{0, 1, 2}}
	leaderPaused       = fault{name: "the leader paused", kind: nodesPaused, nodes: []int{0}}
	followerPaused     = fault{name: "a follower paused", kind: nodesPaused, nodes: []int{1}}
	followersPaused    = fault{name: "both followers paused", kind: nodesPaused, nodes: []int{1, 2}}
	leaderKilled       = fault{name: "the leader killed", kind: nodeKilled, nodes: []int{0}}
	leaderStalls       = fault{name: "the leader's disk stalls", kind: diskStalls, nodes: []int{0}}
	followerStalls     = fault{name: "a follower's disk stalls", kind: diskStalls, nodes: []int{2}}
	archiveStops       = fault{name: "the archive server is silent", kind: archiveSilent, nodes: []int{0, 1, 2}}
	leaderAhead        = fault{name: "the leader's clock 40 days ahead", kind: clockWrong, nodes: []int{0}, amount: 40 * oneDay}
	followerAhead      = fault{name: "a follower's clock 40 days ahead", kind: clockWrong, nodes: []int{2}, amount: 40 * oneDay}
	allWorkloadsPaused = fault{name: "host, app and agent paused", kind: workloadsPaused}

	allFaults = []fault{
		allPaused, leaderPaused, followerPaused, followersPaused, leaderKilled, latencyFault(75 * time.Millisecond), latencyFault(highLatency),
		leaderStalls, followerStalls, archiveStops, leaderAhead, followerAhead, allWorkloadsPaused,
		{name: "the leader's clock an hour ahead", kind: clockWrong, nodes: []int{0}, amount: time.Hour},
		{name: "the leader's clock a day behind", kind: clockWrong, nodes: []int{0}, amount: -oneDay},
		{name: "a follower's clock nine years behind", kind: clockWrong, nodes: []int{1}, amount: -9 * 365 * oneDay},
	}
)

// latencyFault returns a fault that delays all traffic between nodes.
func latencyFault(delay time.Duration) fault {
	return fault{name: fmt.Sprintf("nodes %v apart", delay), kind: networkDelayed, amount: delay}
}

// withTiming returns a copy of the fault with this start and length.
func (s fault) withTiming(start, length time.Duration) fault {
	s.start, s.length = start, length
	return s
}

// faultRound is one fault, or two that overlap. Each round starts with a healthy cluster.
type faultRound []fault

func (r faultRound) String() string {
	var parts []string
	for _, s := range r {
		text := fmt.Sprintf("%s for %v", s.name, s.length)
		if s.start > 0 {
			text += fmt.Sprintf(" from %v on", s.start)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, ", and ")
}

// newFaultSchedule returns a generator of rounds, determined by the seed. Every second round has two faults. The first fault of each round
// is drawn from a shuffled deck, so all faults occur before any repeats.
func newFaultSchedule(seed uint64) (next func() faultRound) {
	random := rand.New(rand.NewPCG(seed, 0))
	pair := true
	length := func() time.Duration { return faultLengths[random.IntN(len(faultLengths))] }
	var deck []int
	return func() faultRound {
		if len(deck) == 0 {
			deck = random.Perm(len(allFaults))
		}
		first := allFaults[deck[0]].withTiming(0, length())
		deck = deck[1:]
		pair = !pair
		if !pair {
			return faultRound{first}
		}
		others := slices.DeleteFunc(slices.Clone(allFaults), func(s fault) bool { return !first.canOverlap(s) })
		start := time.Duration(random.Int64N(int64(first.length) / 2)).Truncate(100 * time.Millisecond)
		second := others[random.IntN(len(others))].withTiming(start, length())
		if first.isOutage() && second.isOutage() {
			second.length = min(second.length, longestFault-start)
		}
		return faultRound{first, second}
	}
}

// isOutage reports whether the fault makes a process or its disk unavailable.
func (s fault) isOutage() bool {
	return s.kind != clockWrong && s.kind != networkDelayed
}

// canOverlap reports whether next may start while s is in effect.
func (s fault) canOverlap(next fault) bool {
	switch {
	case s.kind == nodeKilled: // nothing more can happen to that node
		return !slices.Equal(s.nodes, next.nodes)
	case s.kind == next.kind: // two wrong clocks would be a majority
		return s.name != next.name && (s.kind == nodesPaused || s.kind == diskStalls)
	}
	return true
}

// TestCloudFaultSchedule checks that a seed determines the schedule, that the faults of a round overlap and keep their time limit, and that
// the first rounds cover every fault.
func TestCloudFaultSchedule(t *testing.T) {
	t.Parallel()
	next, again := newFaultSchedule(1), newFaultSchedule(1)
	seen := map[string]bool{}
	for i := range 1000 {
		round := next()
		if round.String() != again().String() || len(round) != 1+i%2 {
			t.Fatalf("round %d is %v, want the same round for the same seed, with one and two faults in turn", i, round)
		}
		for _, s := range round {
			if s.start >= round[0].length {
				t.Errorf("round %d is %v, want each fault to start before the first one ends", i, round)
			}
			if s.length <= 0 {
				t.Errorf("round %d is %v, want positive lengths", i, round)
			}
			if s.isOutage() && round[0].isOutage() && s.start+s.length > longestFault {
				t.Errorf("round %d is %v, want its outages to end within %v", i, round, longestFault)
			}
		}
		seen[round[0].name] = true
		if i+1 == len(allFaults) && len(seen) != len(allFaults) {
			t.Errorf("the first rounds start with %v, want every fault once", seen)
		}
	}
}

// faultTarget is a cluster of three nodes, of Claviger or of Vault, into which faults can be injected.
type faultTarget interface {
	// awaitHealthy waits until all nodes vote and serve, and returns the leader.
	awaitHealthy() (leader int)
	// startFault starts a fault at these nodes.
	startFault(s fault, nodes []int) (end func())
}

// injectInto starts and ends the round's faults at their scheduled times, and returns when the last one has ended.
func (r faultRound) injectInto(on faultTarget, past *faultHistory) {
	type step struct {
		at time.Duration
		do func()
	}
	var steps []step
	leader := on.awaitHealthy()
	began := time.Now()
	for _, s := range r {
		var nodes []int
		for _, n := range s.nodes {
			nodes = append(nodes, (leader+n)%3)
		}
		past.recordFault(injectedFault{s, nodes, began.Add(s.start)})
		var end func()
		steps = append(steps, step{s.start, func() { end = on.startFault(s, nodes) }}, step{s.start + s.length, func() { end() }})
	}
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	for _, s := range steps {
		time.Sleep(time.Until(began.Add(s.at)))
		s.do()
	}
}

// injectedFault is a fault with its actual nodes and start time.
type injectedFault struct {
	fault
	actualNodes []int
	began       time.Time
}

// faultHistory records the faults of the current round, so that a failed request can be matched with them.
type faultHistory struct {
	mu     sync.Mutex
	faults []injectedFault
}

func (r *faultHistory) recordFault(s injectedFault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.faults = append(r.faults, s)
}

func (r *faultHistory) clearFaults() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.faults = nil
}

// unavailableNodes returns the nodes that were unavailable at some time between from and to, with the causes. Short pauses and clock errors of up
// to a day do not count. A killed node counts until the cluster is healthy again.
func (r *faultHistory) unavailableNodes(from, to time.Time) map[int][]faultKind {
	const comeback = 2 * time.Second // a node needs a moment to notice that a fault has ended
	r.mu.Lock()
	defer r.mu.Unlock()
	away := map[int][]faultKind{}
	for _, s := range r.faults {
		brieflyPaused := s.kind == nodesPaused && s.length <= shortPause
		smallClockError := s.kind == clockWrong && s.amount.Abs() <= oneDay
		mild := brieflyPaused || smallClockError
		over := s.kind != nodeKilled && from.After(s.began.Add(s.length+comeback))
		for _, node := range s.actualNodes {
			if !mild && !over && s.began.Before(to) {
				away[node] = append(away[node], s.kind)
			}
		}
	}
	return away
}

// pauses suspends processes, as a hypervisor suspends VMs. It counts overlapping pauses, and resumes a process when its last pause ends.
type pauses map[*processtest.Process]int

func (all pauses) pauseProcesses(processes ...*processtest.Process) (end func()) {
	for _, p := range processes {
		all[p]++
		_ = p.Cmd.Process.Signal(syscall.SIGSTOP) // another fault may have killed it
	}
	return func() {
		for _, p := range processes {
			if all[p]--; all[p] == 0 {
				_ = p.Cmd.Process.Signal(syscall.SIGCONT)
			}
		}
	}
}

// slowLink is a TCP proxy that delays or holds bytes, and loses none.
type slowLink struct {
	delay  atomic.Int64 // each way
	stalls atomic.Int64 // no byte passes while it is above zero
}

func (l *slowLink) delayBy(d time.Duration) (end func()) {
	l.delay.Store(int64(d))
	return func() { l.delay.Store(0) }
}

func (l *slowLink) stallTraffic() (end func()) {
	l.stalls.Add(1)
	return func() { l.stalls.Add(-1) }
}

// proxyTo starts a proxy that forwards to the target through the link, and returns its address.
func (l *slowLink) proxyTo(t testing.TB, target string) string {
	t.Helper()
	listener, err := net.Listen("tcp", harness.Address(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				time.Sleep(2 * time.Duration(l.delay.Load())) // TCP's handshake
				far, err := net.Dial("tcp", target)
				if err != nil {
					near.Close()
					return
				}
				go l.copyDelayed(near, far)
				l.copyDelayed(far, near)
			}()
		}
	}()
	return listener.Addr().String()
}

// copyDelayed copies one direction of a connection, with the link's delay and stalls.
func (l *slowLink) copyDelayed(to, from net.Conn) {
	type part struct {
		due  time.Time
		data []byte
	}
	parts := make(chan part, 4096)
	defer close(parts)
	go func() {
		defer to.Close()
		for p := range parts {
			time.Sleep(time.Until(p.due))
			for l.stalls.Load() > 0 {
				time.Sleep(10 * time.Millisecond)
			}
			_, _ = to.Write(p.data) // the other direction notices a broken connection
		}
	}()
	for buf := make([]byte, 32<<10); ; {
		n, err := from.Read(buf)
		parts <- part{time.Now().Add(time.Duration(l.delay.Load())), slices.Clone(buf[:n])}
		if err != nil {
			return
		}
	}
}
