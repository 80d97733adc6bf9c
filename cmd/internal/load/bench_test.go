//go:build linux

package load

import (
	"errors"
	"flag"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

var (
	workloads = flag.Int("load.workloads", 100, "how many workloads connect")
	duration  = flag.Duration("load.time", 30*time.Second, "of the idle phase")
)

// BenchmarkIdleAgents measures the steady state: what the nodes spend on idle agents.
func BenchmarkIdleAgents(b *testing.B) {
	s := newSite(b, "").bootstrapCluster()
	b.ReportMetric(s.measureIdleCores(), "cpus-empty")
	f := s.startFleet(*workloads)
	idle := s.measureCost(func() { time.Sleep(*duration) })
	f.takePolls().reportPhase(b, "steady state", idle)
	hours := float64(*workloads) * idle.seconds / 3600
	b.ReportMetric(idle.cpuSeconds/idle.seconds, "cpus")
	b.ReportMetric(idle.clientCPUSeconds/idle.seconds, "client-cpus")
	b.ReportMetric(idle.cpuSeconds/hours, "cpu-s/agent-hour")
	b.ReportMetric(idle.requests/hours, "requests/agent-hour")
	b.ReportMetric(idle.bytes/1e6/hours, "MB/agent-hour")
	b.ReportMetric(s.highestPeakMiB(), "peak-MiB")
}

// BenchmarkRevocation measures how long a revocation takes to reach a tenth of the agents.
func BenchmarkRevocation(b *testing.B) {
	s := newSite(b, "").bootstrapCluster()
	f := s.startFleet(*workloads)
	const revokedPolicies = policyCount / 10
	began := time.Now()
	for number := range revokedPolicies {
		s.revokePolicy(number)
	}
	revoked := 0
	for i, a := range f.agents {
		if i%policyCount < revokedPolicies {
			s.waitUntil("the revocation", func() bool { return errors.Is(a.Status(), agent.ErrRefused) })
			revoked++
		}
	}
	b.ReportMetric(time.Since(began).Seconds(), "s/revocation")
	b.ReportMetric(float64(revoked), "revoked")
	f.takePolls().checkTimers(b, "revocation")
}

// BenchmarkCosts measures the processor time of all nodes for a handshake with a new quote, a poll and a key release, beyond their
// idle load. The first two are the inputs of TestStormModel in kds/client.
func BenchmarkCosts(b *testing.B) {
	s := newSite(b, "").bootstrapCluster()
	idleCores := s.measureIdleCores()
	count := *workloads
	clients := make([]*client.Client, count)
	policies := make([]string, count)
	for i := range clients {
		clients[i], policies[i] = s.openWorkload(i, client.Config{NoMembers: true})
	}
	report := func(what string, times int, used cost) {
		b.ReportMetric((used.cpuSeconds-idleCores*used.seconds)*1e6/float64(times), "node-µs/"+what)
		b.ReportMetric(used.clientCPUSeconds*1e6/float64(times), "client-µs/"+what)
		b.ReportMetric(used.bytes/1000/float64(times), "kB/"+what)
	}
	// A client opens its channel with its first request, so the cost includes a small one.
	connect := func(i int) { must(clients[i].Versions(b.Context(), api.VersionsRequest{Constraint: policies[i]})) }
	report("handshake", count, s.measureCost(func() { inParallel(count, 16, connect) }))

	requests := 30 * count
	poll := func(i int) { must(workloadkeys.New(clients[i%count], policies[i%count]).Poll(b.Context())) }
	report("poll", requests, s.measureCost(func() { inParallel(requests, count, poll) }))

	release := func(i int) {
		key, _, err := clients[i%count].Key(b.Context(), api.KeyRequest{Constraint: policies[i%count], Name: "db", Purpose: "aes-256", Held: true, Newest: true})
		panicOnError(err)
		key.Destroy()
	}
	report("release", requests, s.measureCost(func() { inParallel(requests, count, release) }))
}

func (s *site) waitUntil(what string, done func() bool) {
	s.Helper()
	for start := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > waitTimeout {
			s.Fatalf("timed out waiting for %s", what)
		}
	}
}

// BenchmarkChannels measures one node's resident memory for each channel, with its caches and garbage.
func BenchmarkChannels(b *testing.B) {
	s, n := newSite(b, "").bootstrapCluster(), *workloads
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

// BenchmarkRollingRestart restarts each node under real agents, and fails if one of their polls does. The stop of the first node is
// the event that TestStormModel/node-stops in kds/client predicts. Later stops overlap with clients that return to a restarted node.
func BenchmarkRollingRestart(b *testing.B) {
	s := newSite(b, "").bootstrapCluster()
	s.admin.Close() // its channel would count as an agent's
	f := s.startFleet(*workloads)
	peak := 0.0
	for node, slot := range slots {
		others := []int{(node + 1) % len(slots), (node + 2) % len(slots)}
		channels := s.sumMetric(node, "claviger_node_connections ")
		peak = max(peak, s.highestPeakMiB())
		var stopTime time.Duration
		used := s.measureCostOf(others, func() {
			began := time.Now()
			s.nodes[node].Stop(b)
			stopTime = time.Since(began)
			time.Sleep(2 * pollInterval) // every agent notices, and its poll ends
		})
		b.Logf("node %s stops in %.1f s, with %.0f channels: %.2f handshakes and %.2f connections for each",
			slot, stopTime.Seconds(), channels, used.handshakes/channels, used.connections/channels)
		f.takePolls().reportPhase(b, "node "+slot+" stops", used)

		used = s.measureCostOf(others, func() {
			s.startNode(node)
			time.Sleep(2 * pollInterval)
		})
		f.takePolls().reportPhase(b, "node "+slot+" starts", used)
	}
	used := s.measureCost(func() { time.Sleep(*duration) })
	f.takePolls().reportPhase(b, "afterwards", used)
	b.ReportMetric(max(peak, s.highestPeakMiB()), "peak-MiB")
}
