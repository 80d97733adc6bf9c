package raftstore

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A leader is deposed with an entry that nobody else has, with one that the next leader commits, and with one that comes
// back in a snapshot or among very many equal ones. Its caller hears that the outcome is unknown, and the entry is never sent again.
func TestSubmitLosesItsOwnLeadership(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		reaches, compacts bool
		equal             int
	}{
		"many are equal to it":   {reaches: true, equal: maxCandidates},
		"nobody else has it":     {},
		"the next leader has it": {reaches: true},
		"a snapshot may have it": {reaches: true, compacts: true},
		"a snapshot without it":  {compacts: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newTestNet()
				nodes := net.cluster(t, "a", "b", "c")
				a, others := nodes[0], nodes[1:]
				for _, n := range others {
					follows(t, n, a)
					n.raft.ReloadConfig(reloadTrailing(n, 1))
				}
				if c.reaches {
					release := net.hold(a.id) // a is heard, and hears nothing
					defer release()
				} else {
					net.split(a.id)
				}
				done := submitting(t.Context(), a, "mine")
				unanswered(t, done, "nobody has answered the leader")
				net.split(a.id)
				next := leaderOf(t, others...)
				for _, e := range entries("next", 10) {
					propose(t, next, e)
				}
				for range c.equal {
					propose(t, next, "mine")
				}
				if c.compacts {
					for _, n := range others {
						eventually(t, "both have all", func() bool { return n.AppliedIndex() == next.AppliedIndex() })
						if err := n.Compact(t.Context()); err != nil {
							t.Fatal(err)
						}
					}
				}
				net.hold(a.id)()
				net.dropping(nil)
				net.pipes.Cut(func(from, to ServerID) bool { return from == a.id || to == a.id })
				got := <-done
				if !errors.Is(got.err, ErrOutcomeUnknown) {
					t.Fatalf("%+v", got)
				}
				want := 1 + c.equal
				if !c.reaches {
					want = 0
				}
				time.Sleep(time.Second)
				for _, n := range nodes {
					list := n.machine.list()
					if count(list, "mine") != want {
						t.Errorf("the entry is %d times in %q", count(list, "mine"), list)
					}
				}
			})
		})
	}
}
