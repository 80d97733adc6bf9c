//go:build linux

package load

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/client"
)

var (
	workloads = flag.Int("load.workloads", 100, "how many workloads connect")
	duration  = flag.Duration("load.time", 30*time.Second, "of the idle phase")
	pollEvery = flag.Duration("load.poll", 5*time.Second, "between a client's requests in BenchmarkRollingRestart")
)

// BenchmarkIdleAgents measures what the nodes spend on idle agents, and how long a revocation takes to reach them.
func BenchmarkIdleAgents(b *testing.B) {
	s, n := newSite(b, "").bootstrap(), *workloads
	time.Sleep(6 * time.Second) // Raft sends more heartbeats after a write
	empty := s.measureCost(func() { time.Sleep(*duration / 3) })
	agents := make([]*agent.Agent, n)
	start := s.measureCost(func() {
		inParallel(n, 8, func(i int) { // slow handshakes would make clients try a second node
			c, policy := s.openWorkload(i, client.Config{})
			agents[i] = must(agent.New(b.Context(), agent.Config{Cluster: agent.Connected(c, workloadkeys.New(c, policy)), Client: c, Policy: policy,
				Offline: agent.DefaultOffline, Log: slog.New(slog.DiscardHandler)}))
		})
	})
	for _, a := range agents {
		time.AfterFunc(rand.N(5*time.Second), func() { _ = a.Run(b.Context(), nil, func() error { return nil }) })
	}
	time.Sleep(11 * time.Second)
	idle := s.measureCost(func() { time.Sleep(*duration) })
	hours := float64(n) * idle.seconds / 3600
	b.ReportMetric(empty.cpuSeconds/empty.seconds, "cpus-empty")
	b.ReportMetric(idle.cpuSeconds/idle.seconds, "cpus")
	b.ReportMetric(start.cpuSeconds*1000/float64(n), "cpu-ms/start")
	b.ReportMetric(start.bytes/1000/float64(n), "kB/start")
	b.ReportMetric(idle.cpuSeconds/hours, "cpu-s/agent-hour")
	b.ReportMetric(idle.requests/hours, "requests/agent-hour")
	b.ReportMetric(idle.bytes/1e6/hours, "MB/agent-hour")
	b.ReportMetric(max(s.peakMiB(0), s.peakMiB(1), s.peakMiB(2)), "peak-MiB")

	s.revokePolicy(0)
	revoked := time.Now()
	for i := 0; i < n; i += policyCount {
		s.await("the revocation", func() bool { return errors.Is(agents[i].Status(), agent.ErrRefused) })
	}
	b.ReportMetric(time.Since(revoked).Seconds(), "s/revocation")
}

func (s *site) await(what string, done func() bool) {
	s.Helper()
	for start := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > patience {
			s.Fatalf("%s did not happen\n%s", what, s.nodes[0].Tail())
		}
	}
}

// BenchmarkChannels measures one node's resident memory for each channel, with its caches and garbage.
func BenchmarkChannels(b *testing.B) {
	s, n := newSite(b, "").bootstrap(), *workloads
	before, keys := s.peakMiB(1), make([]*workloadkeys.Keys, n)
	inParallel(n, 8, func(i int) {
		keys[i] = workloadkeys.New(s.openWorkload(i, client.Config{Endpoints: []string{s.apiAddress(1)}, NoMembers: true}))
		must(keys[i].Name(b.Context(), "db"))
	})
	used := s.measureCost(func() { inParallel(8*n, 32, func(i int) { must(keys[i%n].Name(b.Context(), "db")) }) })
	b.ReportMetric(used.cpuSeconds*1e6/used.requests, "cpu-µs/request")
	b.ReportMetric(s.peakMiB(1), "peak-MiB")
	b.ReportMetric((s.peakMiB(1)-before)*1024/float64(n), "KiB/channel")
}

// BenchmarkRollingRestart restarts each node while all clients poll. A request fails after 25 seconds, a little before a program's request
// to the agent does.
func BenchmarkRollingRestart(b *testing.B) {
	s := newSite(b, "").bootstrap()
	var requests, slow, failed atomic.Int64
	inParallel(*workloads, 8, func(i int) {
		keys := workloadkeys.New(s.openWorkload(i, client.Config{}))
		must(keys.Refresh(b.Context()))
		go func() {
			for wait := rand.N(*pollEvery); pause.For(b.Context(), wait) == nil; wait = *pollEvery {
				asked := time.Now()
				ctx, cancel := context.WithTimeout(b.Context(), 25*time.Second)
				if _, err := keys.Name(ctx, "claviger/agent"); err != nil {
					if b.Context().Err() == nil && failed.Add(1) == 1 {
						b.Log("the first failure:", err)
					}
				} else if time.Since(asked) > 5*time.Second {
					slow.Add(1)
				}
				requests.Add(1)
				cancel()
			}
		}()
	})
	peak := 0.0
	logPhase := func(when string) {
		var polls, open [3]float64
		used := s.measureCost(func() {
			for node := range s.nodes {
				polls[node] = s.metric(node, "claviger_kds_requests_total")
			}
			time.Sleep(2 * *pollEvery)
		})
		for node := range s.nodes {
			polls[node] = 100 * (s.metric(node, "claviger_kds_requests_total") - polls[node]) / used.requests
			open[node], peak = s.metric(node, "claviger_node_connections "), max(peak, s.peakMiB(node))
		}
		b.Logf("%s: %.0f requests/s, shares %.0f %%, connections %.0f, %.2f processors, peak %.0f MiB, %d failed",
			when, used.requests/used.seconds, polls, open, used.cpuSeconds/used.seconds, peak, failed.Load())
	}
	logPhase("before")
	for node := range s.nodes {
		s.nodes[node].Stop(b)
		time.Sleep(2 * *pollEvery) // every client notices
		s.startNode(node)
		logPhase("after node " + slots[node])
	}
	time.Sleep(*duration)
	logPhase("at the end")
	b.ReportMetric(float64(requests.Load()), "requests")
	b.ReportMetric(float64(slow.Load()), "over-5s")
	b.ReportMetric(float64(failed.Load()), "failed")
	b.ReportMetric(peak, "peak-MiB")
}
