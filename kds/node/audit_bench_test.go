package node

import (
	"flag"
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
)

var (
	trailTEE      = flag.String("trail.tee", "sgx", "the platform of the clients in the benchmarks of the audit trail: sgx or tdx")
	trailReleases = flag.Int64("trail.releases", 1_000_000, "how many keys BenchmarkTrailMemory releases")
)

// trailSite is a cluster with a policy for an app.
type trailSite struct {
	*site
	app     sim.Image
	request api.KeyRequest
}

func newTrailSite(b *testing.B, slots ...string) *trailSite {
	s := &trailSite{site: newSite(b), app: imageOn(enclave.Kind(*trailTEE), appImage)}
	s.startNodes(slots...)
	s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.ReleaseQuotas{Machine: 1e9, Binding: 1e9, Constraints: 1e9})
	s.request = api.KeyRequest{Constraint: s.createPolicy(s.awaitLeader(), "orders", "", s.app), Name: "db", Purpose: "aes-256", Newest: true}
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

// BenchmarkTrailMemory releases a million keys under a policy from one node. The live heap
// includes the Raft log and the last snapshot. It is sampled 20 times, because the log grows and shrinks. Use -benchtime 1x.
func BenchmarkTrailMemory(b *testing.B) {
	const samples = 20
	const mebibyte = 1 << 20
	s := newTrailSite(b, "a")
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
