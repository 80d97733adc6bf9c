package apptest

import (
	"testing"

	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// wantConflict checks that the key "db" is refused, and that the approvers see one report, about this version.
func (v *vault) wantConflict(counter uint64, when string) {
	v.t.Helper()
	v.wantRefusal("db", workloadkeys.ErrConflict, when)
	if w := reportsOf(v.t, v.policy); len(w) != 1 || w[0].Reason != api.WantedConflict || w[0].Counter != counter {
		v.t.Fatalf("%s: reports = %+v, want one conflict about version %d", when, w, counter)
	}
}

// A recovery loses a name's hold and history. The approvers repeat an outdated move to version 2, and then correct it. The history now
// gives version 2 to all earlier states, but the report for a restored copy must name the copy's own version.
func TestReportAfterALostHistoryNamesTheVersionOfTheCopy(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	v.policy.Rotate()
	var old snapshot
	v.loseEntriesOf(func() {
		mustSucceed(t, v.App.MoveKey(t.Context(), "db", 1))
		keyOf(t, v.App, "db", "aes-256")
		v.writeToMaps("")
		old = v.takeSnapshot("")
		v.writeToMaps("")
	})
	const lostEpoch = 2
	v.moveByApprovers("db", 2, lostEpoch)
	confirmPolicy(t, v.policy)
	v.writeToMaps("")
	v.wantConflict(1, "after the repeated move")
	v.moveByApprovers("db", 1, 0)
	v.wantVersion("db", 1, "after the correction")

	v.restoreAndAccept(old)
	v.wantConflict(1, "after the restore")
	v.moveByApprovers("db", 1, 0)
	v.wantVersion("db", 1, "after the approvers' answer")
}

// A map of version 1 is restored, and the host adds a record of version 2 from before a recovery. The key must be refused although the
// record agrees with the hold, and the inventory must list version 1.
func TestReplayedRecordHidesNoVersionOfTheHistory(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	v.rotateAndRestart()
	old := v.takeSnapshot("")
	v.writeToMaps("")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	old.disk[recordsFile] = v.machine.Disk()[recordsFile]
	v.Stop()
	v.site.LoseCluster()
	v.site.RecoverCluster()
	v.moveByApprovers("db", 2, 0)
	v.restartUntilLogged("msg=ready")

	v.restoreAndAccept(old)
	v.wantRefusal("db", workloadkeys.ErrConflict, "with the replayed record")
	if named := holdersOfKind(t, v.policy, api.HolderNamed); len(named) != 1 || named[0].Counter != 1 {
		t.Fatalf("named holds = %+v, want one on version 1", named)
	}
	v.moveByApprovers("db", 1, 0)
	v.wantVersion("db", 1, "after the approvers' answer")
}
