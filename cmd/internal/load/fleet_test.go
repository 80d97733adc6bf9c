//go:build linux

package load

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	pollInterval = 4850 * time.Millisecond // the agent's; if that changes, checkTimers rejects every run
	maxTimerLag  = 100 * time.Millisecond
)

// fleet is a set of real agents, with a record of their polls.
type fleet struct {
	agents []*agent.Agent

	mu    sync.Mutex
	polls pollRecord
}

type pollRecord struct {
	latencies []time.Duration // from the planned start, so a poll that had to wait for the previous one counts as slow
	timerLags []time.Duration // how late this process has started each poll
	failures  []error
}

// startFleet starts agents whose polls are spread over the interval. It returns when all of them poll.
func (s *site) startFleet(count int) *fleet {
	f := &fleet{agents: make([]*agent.Agent, count)}
	inParallel(count, 16, func(i int) { // more would make handshakes so slow that clients try a second node
		c, policy := s.openWorkload(i, client.Config{})
		cluster := &timedCluster{Cluster: agent.Connected(c, workloadkeys.New(c, policy)), fleet: f}
		config := agent.Config{Cluster: cluster, Client: c, Policy: policy, Offline: agent.DefaultOffline, Log: slog.New(slog.DiscardHandler)}
		f.agents[i] = must(agent.New(s.Context(), config))
		time.AfterFunc(rand.N(pollInterval), func() {
			cluster.running = true
			panicOnError(f.agents[i].Run(s.Context(), nil, func() error { return nil }))
		})
	})
	s.postponeGarbageCollection()
	time.Sleep(2*pollInterval + time.Second)
	f.takePolls()
	return f
}

// postponeGarbageCollection collects garbage now, and again only when this process has grown by 4 GiB. The agents share one
// large heap here, so a collection would delay all of them at once, which cannot happen in a real fleet.
func (s *site) postponeGarbageCollection() {
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	limit := debug.SetMemoryLimit(int64(memory.Sys) + 4<<30)
	percent := debug.SetGCPercent(-1)
	s.Cleanup(func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	})
}

// takePolls returns the polls that have ended since the last call.
func (f *fleet) takePolls() pollRecord {
	f.mu.Lock()
	defer f.mu.Unlock()
	polls := f.polls
	f.polls = pollRecord{}
	return polls
}

// timedCluster records the polls of one agent.
type timedCluster struct {
	agent.Cluster
	fleet   *fleet
	running bool      // false during the poll of agent.New
	planned time.Time // the tick that starts the next poll; zero before the first
	lastEnd time.Time
}

func (c *timedCluster) Poll(ctx context.Context) (api.HoldReply, error) {
	if !c.running {
		return c.Cluster.Poll(ctx)
	}
	start := time.Now()
	planned := cmp.Or(c.planned, start)
	lag := min(start.Sub(planned), start.Sub(c.lastEnd)).Abs()
	if start.Before(planned) { // no tick is early, so the poll from which the plan was taken was late
		planned = start
	}
	droppedTicks := start.Sub(planned).Truncate(pollInterval)
	c.planned = planned.Add(droppedTicks + pollInterval)
	reply, err := c.Cluster.Poll(ctx)
	c.lastEnd = time.Now()

	c.fleet.mu.Lock()
	defer c.fleet.mu.Unlock()
	polls := &c.fleet.polls
	polls.latencies = append(polls.latencies, c.lastEnd.Sub(planned))
	polls.timerLags = append(polls.timerLags, lag)
	if err != nil {
		polls.failures = append(polls.failures, err)
	}
	return reply, err
}

func quantileOf(values []time.Duration, q float64) time.Duration {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[int(q*float64(len(sorted)-1))].Round(time.Millisecond)
}

// reportPhase logs the polls of a phase. It fails the benchmark if one has failed, or if the timers were late.
func (r pollRecord) reportPhase(b *testing.B, phase string, used cost) {
	b.Helper()
	if len(r.latencies) == 0 {
		b.Fatalf("%s: no agent has polled", phase)
	}
	b.Logf("%s: %d of %d polls failed; latency median %v, p99 %v, longest %v; timers at most %v late; cores: nodes %.2f, clients %.2f",
		phase, len(r.failures), len(r.latencies), quantileOf(r.latencies, 0.5), quantileOf(r.latencies, 0.99), quantileOf(r.latencies, 1),
		quantileOf(r.timerLags, 1), used.cpuSeconds/used.seconds, used.clientCPUSeconds/used.seconds)
	if len(r.failures) > 0 {
		b.Errorf("%s: the first failure: %v", phase, r.failures[0])
	}
	r.checkTimers(b, phase)
}

// checkTimers rejects a run in which the agents lacked processor time, because the nodes then got less load than a real fleet causes.
func (r pollRecord) checkTimers(b *testing.B, phase string) {
	b.Helper()
	if lag := quantileOf(r.timerLags, 0.999); lag >= maxTimerLag {
		b.Errorf("%s: INVALID RUN: one poll in a thousand started at least %v late; use fewer workloads or a quieter machine", phase, lag)
	}
}
