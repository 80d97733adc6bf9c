package node

import (
	"flag"
	"fmt"
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

var (
	trailTEE      = flag.String("trail.tee", "sgx", "the platform of the clients in the benchmarks of the audit trail: sgx or tdx")
	trailReleases = flag.Int64("trail.releases", 1_000_000, "how many keys BenchmarkTrailMemory releases")
)

// trailSite is a cluster that stays at one feature level, with a policy for an app.
type trailSite struct {
	*site
	app     sim.Image
	request api.KeyRequest
}

func newTrailSite(b *testing.B, level uint64, slots ...string) *trailSite {
	s := &trailSite{site: newSite(b), app: imageOn(enclave.Kind(*trailTEE), appImage)}
	s.tune = func(n *Node) { n.replica.level = level }
	s.startNodes(slots...)
	s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.ReleaseQuotas{Machine: 1e9, Binding: 1e9, Constraints: 1e9})
	s.request = api.KeyRequest{Constraint: s.createPolicy(s.awaitLeader(), "orders", "", s.app), Name: "db", Purpose: "aes-256"}
	if got := s.awaitLeader().replica.machine.Level(); got != level {
		b.Fatalf("the cluster is at level %d, want %d", got, level)
	}
	return s
}

// connectClients returns calls that each ask the leader for a key, in frames over a channel of their own.
func (s *trailSite) connectClients(clients int) (calls []func() error, disconnect func()) {
	dial := s.dialerOf(s.app, protocolFrames, s.newPeerVerifier())
	var visitors []*rawClient
	for range clients {
		v := framesClientWith(s.awaitLeader().APIAddr(), dial)
		visitors = append(visitors, v)
		calls = append(calls, v.keyRequester(s.t.Context(), s.request))
	}
	return calls, func() {
		for _, v := range visitors {
			v.http.CloseIdleConnections()
		}
	}
}

// releaseKeys releases a number of keys to 256 clients.
func (s *trailSite) releaseKeys(count int64) {
	calls, disconnect := s.connectClients(256)
	defer disconnect()
	var started atomic.Int64
	var clients sync.WaitGroup
	for _, call := range calls {
		clients.Go(func() {
			for started.Add(1) <= count {
				if err := call(); err != nil {
					s.t.Error(err)
					return
				}
			}
		})
	}
	clients.Wait()
}

// measureReleases returns the releases in a second, and the microseconds of processor time for each.
func (s *trailSite) measureReleases(b *testing.B, clients int) (rate, cpu float64) {
	calls, disconnect := s.connectClients(clients)
	defer disconnect()
	took, rate, used := measureCalls(b, calls, 2*time.Second)
	return rate, float64(used.Microseconds()) / float64(len(took))
}

// BenchmarkTrailCost releases keys under a policy in two clusters of three nodes, in turns. One has a full audit trail, and the
// other stays at the level below. All nodes and clients share one process, so the processor time is that of all of them.
//
// The figures are means, because a median would leave out the rounds in which the nodes write snapshots.
func BenchmarkTrailCost(b *testing.B) {
	without := newTrailSite(b, state.LevelAudit-1, "a", "b", "c")
	with := newTrailSite(b, state.LevelAudit, "a", "b", "c")
	for evicted := uint64(0); evicted == 0 && !b.Failed(); {
		with.releaseKeys(30_000)
		_, _, evicted = with.awaitLeader().replica.machine.TrailUse()
	}
	for _, clients := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(clients), func(b *testing.B) {
			sums := map[string]float64{}
			for b.Loop() {
				rateWithout, cpuWithout := without.measureReleases(b, clients)
				rateWith, cpuWith := with.measureReleases(b, clients)
				b.Logf("without: %6.0f/s, %4.0f µs each; with: %6.0f/s, %4.0f µs each", rateWithout, cpuWithout, rateWith, cpuWith)
				sums["without/s"] += rateWithout
				sums["with/s"] += rateWith
				sums["cpu-µs-without"] += cpuWithout
				sums["cpu-µs-with"] += cpuWith
			}
			for unit, sum := range sums {
				b.ReportMetric(sum/float64(b.N), unit)
			}
			b.ReportMetric(sums["with/s"]/sums["without/s"], "of-rate")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// BenchmarkTrailMemory releases a million keys under a policy from one node, with and without the audit trail. The live heap
// includes the Raft log and the last snapshot. It is sampled 20 times, because the log grows and shrinks. Use -benchtime 1x.
func BenchmarkTrailMemory(b *testing.B) {
	b.Run("without", func(b *testing.B) { measureTrailMemory(b, state.LevelAudit-1) })
	b.Run("with", func(b *testing.B) { measureTrailMemory(b, state.LevelAudit) })
}

func measureTrailMemory(b *testing.B, level uint64) {
	const samples = 20
	const mebibyte = 1 << 20
	s := newTrailSite(b, level, "a")
	var memory runtime.MemStats
	var largestHeap uint64
	for b.Loop() {
		for range samples {
			s.releaseKeys(*trailReleases / samples)
			runtime.GC()
			runtime.ReadMemStats(&memory)
			largestHeap = max(largestHeap, memory.HeapAlloc)
		}
	}
	machine := s.awaitLeader().replica.machine
	snapshot, err := machine.Snapshot()
	if err != nil {
		b.Fatal(err)
	}
	size, err := snapshot.WriteTo(io.Discard)
	if err != nil {
		b.Fatal(err)
	}
	_, _, evicted := machine.TrailUse()
	b.ReportMetric(float64(memory.HeapAlloc)/mebibyte, "MiB-heap")
	b.ReportMetric(float64(largestHeap)/mebibyte, "MiB-largest-heap")
	b.ReportMetric(float64(size)/mebibyte, "MiB-snapshot")
	b.ReportMetric(float64(evicted), "evicted-lines")
	b.ReportMetric(0, "ns/op")
}
