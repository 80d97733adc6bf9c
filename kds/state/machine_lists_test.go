package state

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A leader that has not applied the list yet proposes such an entry.
func TestApplyAdmitsOnlyListedMachines(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	restart := admitEntry()
	restart.Incarnation = 2
	restart.ServerID[0]++
	mustOperate(t, m, &api.MachineLists{Nodes: api.MachineList{{0xee}}})
	expectRejected(t, "a decision from before the list", m, restart, ErrCollateral)

	restart.CollateralVersion++
	for _, m := range []*Machine{m, restoreCopy(t, m)} {
		expectRejected(t, "the slot's own machine, which is not listed", m, restart, ErrUnlisted)
	}
	mustOperate(t, m, &api.MachineLists{Nodes: api.MachineList{restart.PlatformID}})
	restart.CollateralVersion++
	mustApply(t, m, restart)
}

func TestLongestListsFitAStatementASnapshotAndTerms(t *testing.T) {
	t.Parallel()
	lists := &api.MachineLists{}
	for i := range api.MaxListedMachines / 2 {
		lists.Nodes = append(lists.Nodes, api.ID{1, byte(i >> 8), byte(i)})
	}
	lists.Workloads = lists.Nodes
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	mustOperate(t, m, lists)
	if restored := restoreCopy(t, m).MachineLists(); !restored.Equal(lists) {
		t.Error("a snapshot changes the lists")
	}

	terms := api.RecoveryTerms{Label: api.RecoveryTermsLabel, ClusterID: api.ID{1}, Epoch: 2, Enclave: api.ID{2}, Lists: lists}
	raw, err := terms.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	entry := &RecoverTerms{Terms: raw, Approvals: []api.Approval{{Key: make([]byte, 32), Signature: make([]byte, 64)}}}
	if _, err := Encode(entry); err != nil || entry.requiredLevel() != LevelMachines {
		t.Errorf("the terms need level %d, and encode with %v", entry.requiredLevel(), err)
	}
	if parsed, err := api.ParseRecoveryTerms(raw); err != nil || !parsed.Lists.Equal(lists) {
		t.Errorf("the terms have lost their lists: %v", err)
	}
}

func TestMovesToListedMachinesLastAYear(t *testing.T) {
	t.Parallel()
	const weeklyMoves = 3 * 52
	m := machineWithJoinKey(t, 1)
	spares := []byte{100, 101}
	var listed api.MachineList
	for _, spare := range spares {
		listed = append(listed, joinEntry("b", 0, spare).PlatformID)
	}
	mustOperate(t, m, &api.MachineLists{Nodes: listed})
	for i := range byte(weeklyMoves) {
		move := moveEntry(t, m, joinKey, "b", 10+i, spares[i%2])
		move.Admit.CollateralVersion++ // the list has raised it
		mustApply(t, m, move)
	}
	if v := restoreCopy(t, m).View().Moves; v.Left != 1 || v.Count != weeklyMoves {
		t.Errorf("%d moves are left after %d, want 1 after %d", v.Left, v.Count, weeklyMoves)
	}
}
