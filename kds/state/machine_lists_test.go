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
