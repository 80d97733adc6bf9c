package raftstore

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// measureFailover silences the leader of a new cluster, and returns the fake time until another server leads.
func measureFailover(t *testing.T, unevenLogs bool) (took time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		leader, ahead, behind := nodes[0], nodes[1], nodes[2]
		time.Sleep(3 * time.Second)
		mustPropose(t, leader, "reaches both followers")
		time.Sleep(time.Millisecond)

		var silent atomic.Bool
		net.dropRequests(func(from, to ServerID, _ []byte) bool {
			if silent.Load() {
				return from == leader.id || to == leader.id
			}
			return unevenLogs && to == behind.id
		})
		defer net.dropRequests(nil)
		mustPropose(t, leader, "the last entry")
		time.Sleep(time.Millisecond)
		silent.Store(true)

		began := time.Now()
		for ahead.raft.State() != raft.Leader && behind.raft.State() != raft.Leader && time.Since(began) < time.Minute {
			time.Sleep(10 * time.Millisecond)
		}
		took = time.Since(began)
	})
	return took
}

// Failover takes one round of the election, also if the lost leader's last entry has reached only one follower.
func TestFailoverWithUnevenLogs(t *testing.T) {
	testtier.Long(t)
	const runs, oneRound = 100, 1600 * time.Millisecond // a follower notices the loss within three heartbeat timeouts
	for _, unevenLogs := range []bool{false, true} {
		var times []time.Duration
		slow := 0
		for range runs {
			took := measureFailover(t, unevenLogs)
			times = append(times, took)
			if took > oneRound {
				slow++
			}
		}
		slices.Sort(times)
		t.Logf("uneven logs %t: median %v, 90%% %v, longest %v", unevenLogs, times[runs/2], times[runs*9/10], times[runs-1])
		if slow > runs/10 {
			t.Errorf("uneven logs %t: %d of %d failovers took over %v, want at most a tenth", unevenLogs, slow, runs, oneRound)
		}
	}
}
