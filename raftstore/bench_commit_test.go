package raftstore_test

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"testing"
	"time"
)

// turnTime is how long each contender has the machine to itself before the next one has it.
const turnTime = 250 * time.Millisecond

// loopAtLeast is b.Loop with a minimum number of rounds.
func loopAtLeast(b *testing.B, least int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for n, more := 0, true; ; n++ {
			if more {
				more = b.Loop()
			}
			if (!more && n >= least) || !yield(n) {
				return
			}
		}
	}
}

// runInTurns runs every series in turns.
func runInTurns(b *testing.B, callers int, list []*series) {
	for range loopAtLeast(b, 3) {
		for _, s := range list {
			s.runTurn(context.Background(), callers, turnTime)
		}
	}
}

// BenchmarkCommit commits entries of 100 bytes on three servers in one process, on one disk and over loopback TCP. The series take turns.
// "ours" is this package, which encrypts and chains every record, syncs a file, and uses TLS 1.3 with client certificates. "stock" is
// hashicorp/raft, which syncs plain records to bolt and uses plain TCP. The "memory" series run without a disk: the library with its
// in-memory stores, and this package with an archive that discards everything.
func BenchmarkCommit(b *testing.B) {
	entry := bytes.Repeat([]byte{1}, 100)
	ours := startOurCluster(b, 3, benchConfig{timeouts: stockTimeouts})
	inMemory := startOurCluster(b, 3, benchConfig{timeouts: stockTimeouts, memory: true})
	bolt, memory := startStockCluster(b, false), startStockCluster(b, true)
	propose := func(list []*benchStore) func(context.Context) error {
		return func(ctx context.Context) error { _, _, err := findLeader(list).Propose(ctx, entry); return err }
	}
	for _, writers := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("writers=%d", writers), func(b *testing.B) {
			list := []*series{
				{name: "ours", call: propose(ours)},
				{name: "ours-from-a-follower", call: func(ctx context.Context) error { _, _, err := findFollower(ours).Submit(ctx, entry); return err }},
				{name: "stock-bolt", call: func(context.Context) error { return bolt.Apply(entry, 10*time.Second).Error() }},
				{name: "ours-memory", call: propose(inMemory)},
				{name: "stock-memory", call: func(context.Context) error { return memory.Apply(entry, 10*time.Second).Error() }},
			}
			runInTurns(b, writers, list)
			reportSeries(b, "commits", list)
		})
	}
}

// BenchmarkLinearizableRead compares ways to be sure that a read is current: SafeRead on our leader and Read on our
// follower, which prove it and write nothing; VerifyLeader, which does not prove it (DESIGN.md); and Barrier,
// which writes an entry.
func BenchmarkLinearizableRead(b *testing.B) {
	ours, bolt := startOurCluster(b, 3, benchConfig{timeouts: stockTimeouts}), startStockCluster(b, false)
	for _, callers := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) {
			list := []*series{
				{name: "SafeRead", call: func(ctx context.Context) error { return findLeader(ours).SafeRead(ctx) }},
				{name: "Read-on-a-follower", call: func(ctx context.Context) error { return findFollower(ours).Read(ctx) }},
				{name: "stock-VerifyLeader", call: func(context.Context) error { return bolt.VerifyLeader().Error() }},
				{name: "stock-Barrier", call: func(context.Context) error { return bolt.Barrier(10 * time.Second).Error() }},
			}
			runInTurns(b, callers, list)
			reportSeries(b, "reads", list)
		})
	}
}
