package raftstore

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// ErrOutcomeUnknown and a context's error mean that the entry may be committed. Every other error means that it never will be.
func TestErrorsDistinguishUnknownOutcomes(t *testing.T) {
	type does = func(*Store, context.Context, []byte) (uint64, any, error)
	for how, do := range map[string]does{"propose": (*Store).Propose, "submit": (*Store).Submit} {
		for name, c := range map[string]struct {
			before func(*testing.T, *testNet, *testNode) // what happens to the leader
			entry  string
			also   error // the error that the call must return
			open   bool  // whether that error must also match ErrOutcomeUnknown
		}{
			"stopped before": {func(_ *testing.T, _ *testNet, a *testNode) { a.Shutdown() }, "x", ErrStopped, false},
			"broken before": {func(t *testing.T, _ *testNet, a *testNode) {
				a.archive.breakDisk()
				a.Propose(t.Context(), []byte("the first to meet the broken disk"))
				<-a.Done()
			}, "x", ErrStopped, false},
			"breaks under it": {func(_ *testing.T, _ *testNet, a *testNode) { a.archive.breakDisk() }, "x", ErrStopped, true},
			"stops under it": {func(_ *testing.T, net *testNet, a *testNode) {
				net.dropRequests(func(from, _ ServerID, _ []byte) bool { return from == a.id })
				time.AfterFunc(50*time.Millisecond, func() { a.Shutdown() })
			}, "x", ErrNoQuorum, true},
			"leadership lost under it": {func(_ *testing.T, net *testNet, a *testNode) { net.partitionOff(a.id) }, "x", ErrNoQuorum, true},
			"halts at it":              {func(*testing.T, *testNet, *testNode) {}, "panic", ErrHalted, true},
			"halted before":            {func(t *testing.T, _ *testNet, a *testNode) { a.Propose(t.Context(), []byte("panic")) }, "x", ErrHalted, false},
		} {
			t.Run(how+"/"+name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					net := newTestNet()
					a := net.startCluster(t, "a", "b", "c")[0]
					c.before(t, net, a)
					_, _, err := do(a.Store, t.Context(), []byte(c.entry))
					if !errors.Is(err, c.also) || errors.Is(err, ErrOutcomeUnknown) != c.open {
						t.Errorf("error = %v, want %v with ErrOutcomeUnknown: %t", err, c.also, c.open)
					}
				})
			})
		}
	}
}

// A follower that stops or halts after the leader accepted its entry reports an unknown outcome.
func TestFollowerErrorsDistinguishUnknownOutcomes(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(n *testNode)
		also error // the error expected together with ErrOutcomeUnknown
	}{
		"stops": {func(n *testNode) { n.Shutdown() }, ErrNoQuorum},
		"halts": {func(n *testNode) { n.fsm.haltMachine("the test says so") }, ErrHalted},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				net := newTestNet()
				nodes := net.startCluster(t, "a", "b", "c")
				a, b := nodes[0], nodes[1]
				awaitFollowing(t, b, a)
				net.dropRequests(func(from, _ ServerID, _ []byte) bool { return from == a.id }) // a receives requests, but its own are lost
				done := startSubmit(t.Context(), b, "x")
				expectUnanswered(t, done, "only the leader has it")
				c.end(b)
				if got := <-done; !errors.Is(got.err, ErrOutcomeUnknown) || !errors.Is(got.err, c.also) {
					t.Errorf("Submit: %v, want both ErrOutcomeUnknown and %v", got.err, c.also)
				}
				net.dropRequests(nil)
				eventually(t, "committed all the same", func() bool { return countEntry(nodes[2].machine.appliedEntries(), "x") == 1 })
			})
		})
	}
}
