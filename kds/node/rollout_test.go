package node

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// One request allows the new build and revokes the old one. The revocation waits until the last member is updated, even if that
// member is down.
func TestOldBuildEndsWhenNoMemberRunsIt(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.tune.reconcileEvery = 50 * time.Millisecond }
		s.startNodes("a", "b", "c")
		next := nodeImage
		next.Version = "2"
		admin := s.newAppClient(s.apiEndpoints()...)
		request, then := s.signAdmin(admin, policyChange(1, nodeImage, next)), s.signAdmin(admin, policyChange(2, next))
		request.Then = &api.FollowingPolicy{Statement: then.Statement, Approvals: api.Approve(then.Statement, testJoinKey)}
		before := s.awaitLeader().replica.view().Applied
		if _, err := admin.Operate(t.Context(), request); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) || s.awaitLeader().replica.view().Applied != before {
			t.Errorf("a second policy that the operators have not signed: %v, want CodeStatement and no log entry", err)
		}
		request.Then.Approvals = then.Approvals
		for range 2 { // an answer may be lost
			if _, err := admin.Operate(t.Context(), request); err != nil {
				t.Fatal(err)
			}
		}
		for _, slot := range []string{"a", "b"} {
			n := s.nodeInSlot(slot)
			n.stop()
			<-n.done
			s.restartNode(n, next)
		}
		stays := func(when string) {
			t.Helper()
			l := s.awaitLeader()
			look := &rollout{replica: l.replica, judge: l.gate.judge, checks: l.gate.checks, prover: l.prover, log: l.log}
			if err := look.finishIfAllSatisfy(t.Context()); err != nil || l.replica.view().NodePolicy != 2 {
				t.Fatalf("%s: version %d is in force, %v, want version 2", when, l.replica.view().NodePolicy, err)
			}
		}
		stays("one member runs the old build")
		last := s.nodeInSlot("c")
		last.Close()
		stays("that member is down")
		s.restartNode(last, next)
		waitUntil(t, "the old build ends", func() bool { return s.awaitLeader().replica.view().NodePolicy == 3 })
		if v := s.awaitLeader().replica.view(); v.Sequence != 2 || !slices.Equal(v.NodePolicyText, []string{next.Constraint()}) {
			t.Errorf("%q is in force at sequence %d, want only the new build at sequence 2", v.NodePolicyText, v.Sequence)
		}
		if _, err := admin.Operate(t.Context(), request); err != nil {
			t.Errorf("the same request after the update: %v, want no error", err)
		}
		if err := s.runRefusedNode(s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))); !strings.Contains(err.Error(), "node policy") {
			t.Errorf("the old build: %v, want an error with %q", err, "node policy")
		}
		time.Sleep(time.Second) // all members show the policy
		fresh := s.newAppClient(s.apiEndpoints()...)
		s.mustGetKey(fresh)
		if fresh.NodePolicy() != 3 {
			t.Errorf("a new client has learnt version %d, want 3", fresh.NodePolicy())
		}
	})
}

// A rollout request has two node policies: one allows the new build, and the next revokes the old one. Somebody submits the first alone. The
// complete request must then fail, or the operators would believe that the revocation is pending.
func TestRolloutWithoutItsSecondPolicy(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		admin := s.newAppClient(s.startNodes("a")[0].APIAddr())
		next := nodeImage
		next.Version = "2"
		request, then := s.signAdmin(admin, policyChange(1, nodeImage, next)), s.signAdmin(admin, policyChange(2, next))
		if _, err := admin.Operate(t.Context(), request); err != nil {
			t.Fatal(err)
		}
		request.Then = &api.FollowingPolicy{Statement: then.Statement, Approvals: then.Approvals}
		if _, err := admin.Operate(t.Context(), request); err == nil || !strings.Contains(err.Error(), "without its follow-up policy") {
			t.Errorf("the whole request afterwards: %v, want an error with %q", err, "without its follow-up policy")
		}
	})
}
