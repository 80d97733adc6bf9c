package apptest

import (
	"encoding/hex"
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

const allChecked = "all stores have been checked against their registers"

// listStoreReports returns what the policy's workloads have reported, as the approvers read it.
func (v *vault) listStoreReports() (all []stores.Report) {
	v.t.Helper()
	reply, err := v.App.Cluster.Versions(v.t.Context(), api.VersionsRequest{Constraint: v.cfg.Policy, Retire: 1})
	mustSucceed(v.t, err)
	for _, name := range reply.Retirement.Backups {
		if report, is := stores.ParseReport(name); is {
			all = append(all, report)
		}
	}
	return all
}

func (v *vault) wantWrites(name string, want int) {
	v.t.Helper()
	m, err := v.App.Map(v.t.Context(), name)
	mustSucceed(v.t, err)
	mustSucceed(v.t, m.View(v.t.Context(), func(tx *persist.Tx) error {
		value, _, err := tx.Get([]byte("k"))
		if len(value) != want {
			v.t.Errorf("the map %q has %d writes, want %d", name, len(value), want)
		}
		return err
	}))
}

// After a recovery with data loss, the app opens all its maps by itself, so that their receipts update the registers before the approvers
// confirm. Only "idle" has nothing newer to present, and is reported as unchanged. No write is lost.
func TestAppOpensAllMapsAfterALoss(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		v.writeToMaps("written", "idle")
		v.loseEntriesOf(func() { v.writeToMaps("written", "written", "written", "new", "new") })
		v.restartUntilLogged(allChecked)

		count, err := v.App.Cluster.CountRegisters(t.Context(), api.RegisterCountRequest{Constraint: v.cfg.Policy})
		mustSucceed(t, err)
		want := stores.Report{Workload: "app/vault", Epoch: count.Epoch, Unchanged: 1}
		if got := v.listStoreReports(); count.Unconfirmed != 1 || len(got) != 1 || got[0] != want {
			t.Errorf("%d registers are unconfirmed, and the reports are %+v", count.Unconfirmed, got)
		}

		v.confirmRegisters()
		v.restartUntilLogged("msg=ready")
		v.wantWrites("written", 4)
		v.wantWrites("new", 2)
		v.wantWrites("idle", 1)
		if got := v.listStoreReports(); len(got) > 0 {
			t.Errorf("the reports stay after the confirmation: %+v", got)
		}
	})
}

// After a recovery with data loss, the host presents an outdated copy of a map. The app must report it to the approvers as failed, not as
// unchanged, because the newest copy is somewhere else.
func TestOutdatedCopyIsNotReportedAsUnchanged(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	v.writeToMaps("a")
	old := v.takeSnapshot()
	v.writeToMaps("a", "a")
	v.loseEntriesOf(func() {})
	v.putBack(old, false)
	v.restartUntilLogged("msg=ready")
	if got := v.listStoreReports(); len(got) != 1 || got[0].Unchanged != 0 || got[0].Failed != 1 {
		t.Errorf("the reports are %+v", got)
	}
}

// The recovery has lost the register of a map, so the map looks like that of another app. Its key version must stay protected.
func TestMapWithALostRegisterHoldsItsKeyVersion(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	v := newVault(t, nil)
	var newest snapshot
	v.loseEntriesOf(func() {
		v.writeToMaps("new", "new", "new")
		newest = v.takeSnapshot()
		v.putBack(snapshot{disk: Disk{}}, false)
	})
	v.confirmRegisters()
	v.putBack(newest, false)
	v.policy.Rotate()
	cfg, lines := withLogFilter(v.cfg, "to the newest key version")
	v.Running = v.machine.Start(cfg)
	if line := <-lines; !strings.Contains(line, "newer than its register") {
		t.Errorf("the rotation has skipped the map: %s", line)
	}
	if v.policy.Retire() == nil {
		t.Error("the version of the map was retired")
	}
}

// The approvers confirm the recovered registers while the app's disk is missing. When the disk returns, its map is newer than the register.
// The error must say so, must not suggest a rollback, and must name the state to accept.
func TestNewerMapIsNotCalledOutdated(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	v.writeToMaps("a")
	registered, _ := v.readRegister("a")
	var newest snapshot
	v.loseEntriesOf(func() {
		v.writeToMaps("a", "a", "a")
		newest = v.takeSnapshot()
		v.putBack(snapshot{disk: Disk{}}, false)
	})
	v.confirmRegisters()
	v.putBack(newest, false)
	v.restartUntilLogged("msg=ready")

	_, err := v.App.Map(t.Context(), "a")
	if !errors.Is(err, persist.ErrRolledBack) || !strings.Contains(err.Error(), "newer than its register") || !strings.Contains(err.Error(), "Do not replace") {
		t.Fatalf("the newer map: %v", err)
	}
	if wrong := regexp.MustCompile(`(?i)rollback|rolled|outdated|restored|newest data`).FindString(strings.ReplaceAll(err.Error(), v.machine.Dir(), "")); wrong != "" {
		t.Errorf("the message says %q: %v", wrong, err)
	}
	_, digest, _ := strings.Cut(err.Error(), " --name vault/store/a --accept ")
	v.acceptState("a", api.ID(mustGet(hex.DecodeString(digest))(t)), registered)
	v.wantWrites("a", 4)
}
