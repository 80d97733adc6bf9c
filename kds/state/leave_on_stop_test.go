package state

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestOnlyNewClustersBeginWithLeaveOnStop(t *testing.T) {
	t.Parallel()
	if m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry()); !m.View().LeaveOnStop {
		t.Error("a new cluster begins without the setting")
	}

	old := genesisEntry(t)
	old.Level = LevelDepartures - 1
	m := machineWith(t, old, collateralEntry(1), admitEntry())
	enable := &api.LeaveOnStop{Enabled: true}
	expectRejected(t, "the statement below its level", m, operatorSigned(adminStatement(t, m, enable)), ErrStatement)
	if recovered, _ := recoverUntilAdmission(t, m); recovered.View().LeaveOnStop {
		t.Error("a recovery by a newer build has enabled the setting")
	}
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelDepartures})
	if m.View().LeaveOnStop {
		t.Error("an update has enabled the setting")
	}
	mustOperate(t, m, enable)
	if !m.View().LeaveOnStop {
		t.Error("the operators could not enable the setting")
	}
}

func TestLeaveOnStopSurvivesSnapshotAndRecovery(t *testing.T) {
	t.Parallel()
	for _, enabled := range []bool{false, true} {
		m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
		mustOperate(t, m, &api.LeaveOnStop{Enabled: enabled})
		if restoreCopy(t, m).View().LeaveOnStop != enabled {
			t.Errorf("a snapshot has changed the setting from %t", enabled)
		}
		if recovered, _ := recoverUntilAdmission(t, m); recovered.View().LeaveOnStop != enabled {
			t.Errorf("a recovery has changed the setting from %t", enabled)
		}
	}
}
