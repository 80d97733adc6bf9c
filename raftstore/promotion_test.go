package raftstore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	raftmetrics "github.com/hashicorp/go-metrics/compat"
)

// dispatchHook is a sink for raft's metrics. It runs a function in the leader's main loop, right after the leader has passed
// an entry to replication. Raft calls no other code of ours at that point.
type dispatchHook struct {
	raftmetrics.BlackholeSink
	run func()
}

func (h *dispatchHook) AddSampleWithLabels(key []string, _ float32, _ []raftmetrics.Label) {
	if slices.Contains(key, "dispatchLog") {
		h.run()
	}
}

// afterNextDispatch installs a dispatchHook that runs once. The sink is global, so the test must not be parallel.
func afterNextDispatch(t *testing.T, run func()) {
	install := func(sink raftmetrics.MetricSink) {
		config := &raftmetrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}
		if _, err := raftmetrics.NewGlobal(config, sink); err != nil {
			t.Fatal(err)
		}
	}
	install(&dispatchHook{run: sync.OnceFunc(run)})
	t.Cleanup(func() { install(&raftmetrics.BlackholeSink{}) })
}

// The new voter acknowledges its promotion before the leader counts it as a voter, and the quorum depends on that acknowledgement. The
// promotion must still commit, even if the caller of AddVoter gives up.
func TestPromotionCommitsAfterEarlyAcknowledgement(t *testing.T) {
	const leaderPause = 100 * time.Millisecond
	for _, tc := range []struct {
		name    string
		timeout time.Duration
		want    error
	}{
		{"the caller waits", 5 * time.Second, nil},
		{"the caller gives up", 2 * leaderPause, context.DeadlineExceeded},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newTestNet()
				nodes := net.startCluster(t, "a", "b")
				leader := nodes[0]
				joiner := net.startNode(t, "c")
				_, prev := leader.Members()
				index, err := leader.AddNonvoter(t.Context(), joiner.id, joiner.addr, prev)
				if err != nil {
					t.Fatal(err)
				}
				eventually(t, "the joiner follows", func() bool { return joiner.AppliedIndex() >= index })
				net.isolateNode(nodes[1].id)

				wasEarly := make(chan bool, 1)
				afterNextDispatch(t, func() {
					time.Sleep(leaderPause)
					wasEarly <- hasVoter(joiner, joiner)
				})
				ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
				defer cancel()
				if _, err := leader.AddVoter(ctx, joiner.id, joiner.addr, index); !errors.Is(err, tc.want) {
					t.Fatalf("AddVoter: %v, want %v", err, tc.want)
				}
				if len(wasEarly) == 0 || !<-wasEarly {
					t.Fatal("the joiner did not get the entry while the leader paused")
				}
				eventually(t, "the promotion commits", func() bool { return leader.AppliedIndex() > index })
			})
		})
	}
}
