package raftstore

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A leader is deposed during Submit. If the entry was lost, or the next leader commits it, Submit succeeds and the entry is in
// the log once. If a snapshot or many identical entries hide its fate, the outcome is unknown.
func TestSubmitOutlivesItsOwnLeadership(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		reaches, compacts bool // whether the entry reaches the followers, and whether they then compact their logs
		equal             int  // how many identical entries the next leader commits
		want              error
	}{
		"many are equal to it":   {reaches: true, equal: maxResultsPerHash, want: ErrOutcomeUnknown},
		"nobody else has it":     {},
		"the next leader has it": {reaches: true},
		"a snapshot may have it": {reaches: true, compacts: true, want: ErrOutcomeUnknown},
		"a snapshot without it":  {compacts: true, want: ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newTestNet()
				nodes := net.startCluster(t, "a", "b", "c")
				a, others := nodes[0], nodes[1:]
				for _, n := range others {
					awaitFollowing(t, n, a)
					n.raft.ReloadConfig(reloadTrailing(n, 1))
				}
				if c.reaches {
					release := net.holdReplies(t, a.id) // a's requests arrive, but the replies do not
					defer release()
				} else {
					net.partitionOff(a.id)
				}
				done := startSubmit(t.Context(), a, "mine")
				expectUnanswered(t, done, "nobody has answered the leader")
				net.partitionOff(a.id)
				next := leaderOf(t, others...)
				for _, e := range numberedEntries("next", 10) {
					mustPropose(t, next, e)
				}
				for range c.equal {
					mustPropose(t, next, "mine")
				}
				if c.compacts {
					for _, n := range others {
						eventually(t, "both have all", func() bool { return n.AppliedIndex() == next.AppliedIndex() })
						if err := n.Compact(t.Context()); err != nil {
							t.Fatal(err)
						}
					}
				}
				// Reconnect a: let new replies through, end the partition, and close its old connections so that both sides dial again.
				net.holdReplies(t, a.id)()
				net.dropRequests(nil)
				net.pipes.Cut(func(from, to ServerID) bool { return from == a.id || to == a.id })
				got := <-done
				if !errors.Is(got.err, c.want) || (c.want == nil && got.err != nil) {
					t.Fatalf("Submit = %+v, want the error %v", got, c.want)
				}
				want := 1 + c.equal
				if c.want != nil && !c.reaches {
					want = 0 // the entry was lost, but Submit cannot know that, and so must not send it again
				}
				time.Sleep(time.Second)
				for _, n := range nodes {
					list := n.machine.appliedEntries()
					if countEntry(list, "mine") != want {
						t.Errorf("the entry is %d times in %q, want %d", countEntry(list, "mine"), list, want)
					}
					if c.want == nil && got.result != 1+slices.Index(list, "mine") {
						t.Errorf("Submit returned %v, want the entry's position in %q", got.result, list)
					}
				}
			})
		})
	}
}
