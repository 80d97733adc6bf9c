package raftstore

import (
	"crypto/sha256"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// Three servers are 150 ms apart. As during an update, the one with the lowest id has the timeouts of release 0.8.0, which are shorter
// than a round trip. It wins ties between pre-votes, but must not keep the cluster without a leader after a short outage. Raft's timers
// are random, so the test runs six times.
func TestCandidateWithShortTimeoutsDoesNotBlockElections(t *testing.T) {
	names := []string{"a", "b", "c"}
	slices.SortFunc(names, func(a, b string) int {
		return strings.Compare(string(ServerID(sha256.Sum256([]byte(a))).raftID()), string(ServerID(sha256.Sum256([]byte(b))).raftID()))
	})
	const limit = 20 * time.Second
	var took []time.Duration
	for range 6 {
		synctest.Test(t, func(t *testing.T) {
			net := newTestNet()
			net.timeouts[names[0]] = Timeouts{Heartbeat: 200 * time.Millisecond, Election: 200 * time.Millisecond, Lease: 150 * time.Millisecond, RPC: time.Second}
			nodes := net.startCluster(t, names[1], names[2], names[0])
			var paused atomic.Bool
			net.dropRequests(func(_, _ ServerID, _ []byte) bool {
				time.Sleep(300 * time.Millisecond)
				return paused.Load()
			})
			net.handshake.Store(int64(4 * 300 * time.Millisecond))
			defer time.Sleep(time.Minute) // for the requests that are under way
			defer net.dropRequests(nil)
			time.Sleep(10 * time.Second)
			paused.Store(true) // a hiccup of three seconds
			time.Sleep(3 * time.Second)
			paused.Store(false)
			began := time.Now()
			for time.Since(began) < limit && !slices.ContainsFunc(nodes, func(n *testNode) bool { return n.raft.State() == raft.Leader && n.SafeRead(t.Context()) == nil }) {
				time.Sleep(50 * time.Millisecond)
			}
			took = append(took, time.Since(began).Round(100*time.Millisecond))
		})
	}
	t.Log(took)
	if slices.Max(took) >= limit {
		t.Errorf("all three servers run and reach each other, and there is no leader after %v; the time to the first read: %v", limit, took)
	}
}

// A peer that campaigns too often gets further pre-votes only from a server that lags behind it within one term. A server that has
// missed a whole term would otherwise keep electing a peer that never leads long enough to send it the entries.
func TestFrequentPreVotes(t *testing.T) {
	for _, c := range []struct {
		name                string
		lastIndex, lastTerm uint64 // of the peer; the voter's log ends with index 2 of term 3
		withSnapshot        bool   // the voter then installs a snapshot that ends with index 5 of term 4
		wantGranted         bool
	}{
		{name: "the same log", lastIndex: 2, lastTerm: 3},
		{name: "more entries of the same term", lastIndex: 3, lastTerm: 3, wantGranted: true},
		{name: "entries of a later term", lastIndex: 6, lastTerm: 4},
		{name: "more entries of the snapshot's term", lastIndex: 6, lastTerm: 4, withSnapshot: true, wantGranted: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newFakeLeader(t)
				entries := []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}
				entries = append(entries, makeCommands(2, 3, "a")...)
				if rep := p.sendAppend(wireAppend{Term: 3, Entries: entries}); !rep.OK {
					t.Fatal("the entries were refused")
				}
				if c.withSnapshot {
					if rep := p.sendSnapshot(4, 5, 4, "a"); !rep.OK {
						t.Fatal("the snapshot was refused")
					}
				}
				askForPreVote := func() bool {
					time.Sleep(p.n.trans.timeouts.Election / 4)
					request := &wireVote{Header: makeHeader(p.leaderID, "boss:1"), Term: 5, LastIndex: c.lastIndex, LastTerm: c.lastTerm}
					return p.callAs(p.leaderID, framePreVote, request).OK
				}
				if !askForPreVote() {
					t.Fatal("the first pre-vote was refused")
				}
				for round := range maxRefusedPreVotes {
					if granted := askForPreVote(); granted != c.wantGranted {
						t.Fatalf("fast round %d: granted is %v, want %v", round+1, granted, c.wantGranted)
					}
				}
				if !askForPreVote() {
					t.Error("the refusals do not end, although the peer may be the only server that can win")
				}
			})
		})
	}
}

// The refusals end however often the peer asks after the first one, because that peer may be the only server that can win.
func TestRefusedPreVotesAreLimitedAtEveryRate(t *testing.T) {
	const election = time.Second
	for _, gap := range []time.Duration{election / 20, election / 4, 3 * election / 4} {
		var rate preVoteRate
		now := time.Unix(0, 0)
		rate.recordAndCheckTooFrequent(now, election)
		now = now.Add(election / 4)
		refused := 0
		for range 2 * maxRefusedPreVotes {
			if rate.recordAndCheckTooFrequent(now, election) {
				refused++
			}
			now = now.Add(gap)
		}
		if refused != maxRefusedPreVotes {
			t.Errorf("with a request every %v, %d were refused, want %d", gap, refused, maxRefusedPreVotes)
		}
	}
}
