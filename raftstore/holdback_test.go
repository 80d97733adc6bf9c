package raftstore

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// The leader's newest entry is never committed here, because the writers overlap. A nonvoter must keep up all the same.
func TestNonvoterKeepsUpWithContinuousWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		leader, joiner := net.startCluster(t, "a", "b", "c")[0], net.startNode(t, "d")
		const latency = 10 * time.Millisecond
		net.dropRequests(func(_, _ ServerID, _ []byte) bool {
			time.Sleep(latency)
			return false
		})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		var writers sync.WaitGroup
		defer writers.Wait()
		defer cancel()
		for range 8 {
			time.Sleep(latency / 3)
			writers.Go(func() {
				for ctx.Err() == nil {
					if _, _, err := leader.Propose(ctx, []byte("load")); err != nil && ctx.Err() == nil {
						t.Errorf("propose: %v", err)
						return
					}
				}
			})
		}

		_, prev := leader.Members()
		index, err := leader.AddNonvoter(ctx, joiner.id, joiner.addr, prev)
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the nonvoter follows", func() bool { return joiner.AppliedIndex() >= index })
		for range 10 {
			began := time.Now()
			if err := joiner.Read(ctx); err != nil || time.Since(began) > 20*latency {
				t.Fatalf("a read on the nonvoter took %v, and returned %v", time.Since(began), err)
			}
		}
		if _, err := leader.AddVoter(ctx, joiner.id, joiner.addr, index); err != nil {
			t.Errorf("promote the nonvoter: %v", err)
		}
	})
}
