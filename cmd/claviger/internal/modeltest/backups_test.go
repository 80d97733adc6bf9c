//go:build linux

package modeltest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file has the steps that back up and restore a workload's data.

// savedState is the last backup of a workload.
type savedState struct {
	backupFile
	entries    []entry
	minCounter uint64
	risk       risk
}

func (wl *workload) backUp() bool {
	if wl.ownBuild != 0 || len(wl.entries) == 0 {
		return false
	}
	time.Sleep(time.Second) // backups are named by their time in seconds
	file, err := wl.createBackup(wl.w.pathOf(wl.w.newName("backup")))
	if err != nil {
		wl.w.logf("the backup is refused: %v", err)
		return false
	}
	wl.saved = &savedState{file, slices.Clone(wl.entries), wl.minCounter, wl.risk}
	return true
}

// restoreBackup replaces the workload's disk by its last backup. The approvers accept that backup, and thereby the loss of all later
// entries. If its version is disabled, they enable it after the first refusal.
func (wl *workload) restoreBackup() bool {
	if wl.saved == nil {
		return false
	}
	wl.moveMachine()
	wl.entries = slices.Clone(wl.saved.entries)
	wl.minCounter = wl.saved.minCounter
	wl.dir = wl.w.pathOf(wl.w.newName(wl.name))
	wl.noteRestore()
	wl.risk.noRecord = wl.saved.risk.noRecord
	err := wl.restoreFrom(wl.saved.backupFile)
	if wl.w.refusalsExpected() {
		wl.verifyEntries()
		wl.w.repairAndEnable()
		if err != nil {
			wl.shutDown()
			wl.dir = wl.w.pathOf(wl.w.newName(wl.name))
			err = wl.restoreFrom(wl.saved.backupFile)
		}
	}
	if err != nil && strings.Contains(err.Error(), "only the unchanged stores open") && wl.w.past.journalGap { // each store then names what it needs
		failOnError(os.Remove(filepath.Join(wl.dir, "backup.json")))
	}
	if err != nil && !wl.risk.disturbed {
		endSequence(wl.limitOfRefusal(err.Error()), fmt.Errorf("%w: %s: the backup: %w", errLost, wl.name, err))
	}
	return wl.verifyEntries()
}

// restoreMap restores the file of one map from the last backup. The approvers accept it when the app's error asks for that.
func (wl *workload) restoreMap(index int) bool {
	if wl.saved == nil {
		return false
	}
	wl.shutDown()
	dir := wl.w.pathOf(wl.w.newName("restored"))
	must(wl.w.runClaviger("backup", "restore", wl.saved.file, dir))
	failOnError(os.Rename(filepath.Join(dir, filepath.Base(wl.mapFile(index))), wl.mapFile(index)))
	wl.entries = slices.DeleteFunc(wl.entries, func(e entry) bool { return e.key == index })
	for _, e := range wl.saved.entries {
		if e.key == index {
			wl.entries = append(wl.entries, e)
		}
	}
	wl.noteRestore()
	wl.minCounter = 0
	wl.risk.oneMap = true
	wl.risk.disturbed = true
	wl.verifyEntries()
	return true
}
