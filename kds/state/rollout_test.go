package state

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

var bothBuilds, newBuild = []string{"C:aa", "C:bb"}, []string{"C:bb"}

// rolloutTo returns the entry that begins a rollout of two node policies. The first applies at once, and the second when the rollout ends.
func rolloutTo(t testing.TB, m *Machine, first, then []string) *BeginRollout {
	version := m.View().NodePolicy
	return &BeginRollout{
		Operate: *operatorSigned(adminStatement(t, m, &api.NodePolicyChange{Parent: version, Constraints: first})),
		Then:    *operatorSigned(adminStatement(t, m, &api.NodePolicyChange{Parent: version + 1, Constraints: then})),
	}
}

func finishRolloutEntry(m *Machine) *FinishRollout {
	v := m.View()
	e := &FinishRollout{Epoch: v.Epoch, NodePolicy: v.NodePolicy}
	for _, member := range v.Members {
		e.Checked = append(e.Checked, member.ServerID)
	}
	return e
}

// A rollout activates its second node policy once the leader has checked every member. Clients can verify that policy like any
// other, also after a change of the operators.
func TestRollout(t *testing.T) {
	t.Parallel()
	for _, handedOver := range []bool{false, true} {
		m := machineWithJoinKey(t, 1)
		if handedOver {
			mustOperate(t, m, &api.OperatorsChange{Operators: m.View().Operators})
		}
		expectRejected(t, "nothing waits", m, finishRolloutEntry(m), ErrRollout)
		begin := rolloutTo(t, m, bothBuilds, newBuild)
		expectRejected(t, "the second policy alone, before", m, &begin.Then, ErrNodePolicy)
		mustApply(t, m, begin)
		expectRejected(t, "the second policy alone, after", m, &begin.Then, ErrSequence)
		if v := m.View(); !slices.Equal(v.NodePolicyText, bothBuilds) || !slices.Equal(v.NextNodePolicy, newBuild) {
			t.Fatalf("in force %q, next %q, want %q and %q", v.NodePolicyText, v.NextNodePolicy, bothBuilds, newBuild)
		}
		mustOperate(t, m, &api.Ticket{Slot: "d", ServerID: api.ID{4}, PlatformID: api.ID{4}}) // other statements may come in between
		decided, restart := finishRolloutEntry(m), joinEntry("b", 20, 2)
		restart.NodePolicy, restart.Incarnation = 2, 2
		mustApply(t, m, restart)
		expectRejected(t, "a boot that the leader has not checked", m, decided, ErrRollout)

		m = restoreCopy(t, m)
		sequence := m.View().Sequence
		mustApply(t, m, finishRolloutEntry(m))
		v := restoreCopy(t, m).View()
		manifest, err := api.ParseManifest(v.Manifest)
		if err != nil {
			t.Fatal(err)
		}
		p, err := api.ParseNodePolicy(manifest, v.ClusterID, v.NodePolicySigned)
		if err != nil {
			t.Fatalf("verify the signed node policy: %v", err)
		}
		if p.Version != 3 {
			t.Errorf("node policy version = %d, want 3", p.Version)
		}
		if !slices.Equal(p.Constraints, newBuild) {
			t.Errorf("node policy = %q, want %q", p.Constraints, newBuild)
		}
		if v.NextNodePolicy != nil {
			t.Errorf("pending policy after the rollout = %q, want none", v.NextNodePolicy)
		}
		if v.Sequence != sequence+1 {
			t.Errorf("sequence after the rollout = %d, want %d", v.Sequence, sequence+1)
		}
	}
}

// A rollout makes two policy versions from one statement. Restore accepts such a state.
func TestRolloutAsFirstStatement(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	mustApply(t, m, rolloutTo(t, m, bothBuilds, newBuild))
	mustApply(t, m, finishRolloutEntry(m))
	if v := restoreCopy(t, m).View(); v.NodePolicy != 3 || v.Sequence != 2 {
		t.Errorf("version %d at sequence %d, want version 3 at sequence 2", v.NodePolicy, v.Sequence)
	}
}

// A rollout's second statement must be a signed node policy with the same sequence number as the first. It must follow the first policy's
// version, remove at least one build, and add none.
func TestRolloutsThatAreRefused(t *testing.T) {
	t.Parallel()
	m := machineWithJoinKey(t, 1)
	changed := func(change func(*BeginRollout)) *BeginRollout {
		e := rolloutTo(t, m, bothBuilds, newBuild)
		change(e)
		return e
	}
	v := m.View()
	later, err := api.NewAdmin(v.ClusterID, 1, v.Sequence+2, &api.NodePolicyChange{Parent: 2, Constraints: newBuild})
	if err != nil {
		t.Fatal(err)
	}
	for name, e := range map[string]*BeginRollout{
		"it adds a build":          rolloutTo(t, m, bothBuilds, []string{"C:cc"}),
		"it removes nothing":       rolloutTo(t, m, bothBuilds, bothBuilds),
		"signed by a non-operator": changed(func(e *BeginRollout) { e.Then.Approvals = api.Approve(e.Then.Statement, joinKey) }),
		"another sequence number":  changed(func(e *BeginRollout) { e.Then = *operatorSigned(later) }),
		"another parent": changed(func(e *BeginRollout) {
			e.Then = *operatorSigned(adminStatement(t, m, &api.NodePolicyChange{Parent: 1, Constraints: newBuild}))
		}),
		"a stop follows":    changed(func(e *BeginRollout) { e.Then = *operatorSigned(adminStatement(t, m, &api.Stop{})) }),
		"it follows a stop": changed(func(e *BeginRollout) { e.Operate = *operatorSigned(adminStatement(t, m, &api.Stop{})) }),
	} {
		expectRejected(t, name, m, e, ErrStatement)
	}
}

// Another node policy or a change of the operators cancels a pending rollout.
func TestRolloutIsCancelled(t *testing.T) {
	t.Parallel()
	for name, body := range map[string]api.AdminBody{
		"back to the old build":     &api.NodePolicyChange{Parent: 2, Constraints: []string{"C:aa"}},
		"a change of the operators": &api.OperatorsChange{Operators: machineWithJoinKey(t, 1).View().Operators},
	} {
		m := machineWithJoinKey(t, 1)
		mustApply(t, m, rolloutTo(t, m, bothBuilds, newBuild))
		mustOperate(t, m, body)
		expectRejected(t, name, restoreCopy(t, m), finishRolloutEntry(m), ErrRollout)
	}
}

func TestRolloutOutlivesARecovery(t *testing.T) {
	t.Parallel()
	source := machineWithJoinKey(t, 1)
	mustApply(t, source, rolloutTo(t, source, bothBuilds, newBuild))
	m, _ := recoverUntilAdmission(t, source)
	recoveringBoot := &moveEntry(t, m, joinKey, "a", 0xee, 9).Admit
	recoveringBoot.NodePolicy = 2
	mustApply(t, m, recoveringBoot)
	mustApply(t, m, finishRolloutEntry(m))
	if v := restoreCopy(t, m).View(); !slices.Equal(v.NodePolicyText, newBuild) {
		t.Errorf("in force: %q, want %q", v.NodePolicyText, newBuild)
	}
}

// The operators sign the next update while a rollout is pending, and the host lets that rollout finish first. The next update's second policy
// then has the current version as its parent. It must be rejected on its own, because it would revoke the build that all members run.
func TestSecondPolicyOfARolloutCannotBeSubmittedAlone(t *testing.T) {
	t.Parallel()
	m := machineWithJoinKey(t, 1)
	mustApply(t, m, rolloutTo(t, m, bothBuilds, newBuild))
	next := rolloutTo(t, m, []string{"C:aa", "C:bb", "C:cc"}, []string{"C:cc"})
	mustApply(t, m, finishRolloutEntry(m))
	expectRejected(t, "the second policy alone", m, &next.Then, ErrSequence)
}
