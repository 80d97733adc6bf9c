package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/client"
)

// BenchmarkRegisters swaps registers of three nodes: those of one enclave, which has as many stores as there are callers, and those of as
// many enclaves, each over a channel of its own. Beside it, in turns, are as many callers of bare Raft commits. All of them share the
// processors, the clients too, which verify every receipt.
func BenchmarkRegisters(b *testing.B) {
	s := newSite(b)
	s.start("a", "b", "c")
	leader, round := s.leader(), 0
	swaps := func(c *client.Client, i int) func() error {
		r, version := s.register(c, fmt.Sprintf("db-%d-%d", round, i)), uint64(0)
		return func() error {
			version++
			return r.Swap(b.Context(), version, [32]byte{1})
		}
	}
	one := s.client(leader.APIAddr())
	scenes := []struct {
		name string
		make func(int) func() error
	}{
		{"commit", func(int) func() error { return s.commits(leader) }},
		{"swap, one enclave", func(i int) func() error { return swaps(one, i) }},
		{"swap, many enclaves", func(i int) func() error { return swaps(s.client(leader.APIAddr()), i) }},
	}
	for _, callers := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			all := rounds{}
			for b.Loop() {
				rates := map[string]float64{}
				for _, scene := range scenes {
					round++
					calls := make([]func() error, callers)
					for i := range calls {
						calls[i] = scene.make(i)
					}
					took, rate, _ := measure(b, calls, time.Second)
					rates[scene.name] = rate
					b.Logf("%-20s %7.0f/s, p50 %7.2f ms, p99 %7.2f ms", scene.name, rate, percentile(took, 50), percentile(took, 99))
				}
				all.add("commits/swap", rates["commit"]/rates["swap, one enclave"])
				all.add("commits/swap-of-many", rates["commit"]/rates["swap, many enclaves"])
			}
			all.report(b)
		})
	}
}
