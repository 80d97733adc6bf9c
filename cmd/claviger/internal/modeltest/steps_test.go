//go:build linux

package modeltest

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// stepKind describes an event or a command, and when random sequences contain it. Exactly one of its three functions is set, and
// reports whether the step was carried out.
type stepKind struct {
	name   string
	weight int                      // its relative frequency
	always bool                     // no sequence leaves it out
	rare   bool                     // three of four sequences leave it out
	after  string                   // it is drawn only after a step with this name or group
	group  string                   // a name that several kinds share, for use in after
	then   []string                 // half of the time, one of these steps comes next
	only   func(*workloadKind) bool // the workloads to which it applies; nil means all

	ofAll      func(w *world) bool
	ofWorkload func(wl *workload) bool
	ofCounter  func(w *world, counter uint64) bool // counter is the newest one minus the step's number
}

var stepKinds = []stepKind{
	{name: "write", weight: 8, always: true, ofWorkload: func(wl *workload) bool { return wl.addEntry(0) }},
	{name: "write-at-second-instance", weight: 4, always: true, only: func(k *workloadKind) bool { return k.twoInstances }, ofWorkload: func(wl *workload) bool { return wl.addEntry(1) }},
	{name: "read", weight: 4, always: true, after: "write", ofWorkload: (*workload).verifyEntries},
	{name: "restart-and-read", weight: 1, after: "write", ofWorkload: func(wl *workload) bool { wl.shutDown(); return wl.verifyEntries() }},
	{name: "stop", weight: 2, ofWorkload: func(wl *workload) bool { wl.shutDown(); return true }},
	{name: "restart", weight: 2, ofWorkload: func(wl *workload) bool { wl.shutDown(); return wl.startInstance(0) == nil }},
	{name: "move-machine", weight: 1, ofWorkload: (*workload).moveMachine},
	{name: "wait", weight: 3, ofAll: func(*world) bool { time.Sleep(2 * noticeTime); return true }},

	// These are for aws_test.go and for replays. Their weight is 0, so drawSequence never draws them.
	{name: onInstances, always: true, ofAll: func(w *world) bool { return w.kind == enclave.NitroTPM }},
	{name: inEnclaves, always: true, ofAll: func(w *world) bool { return w.kind == enclave.Nitro }},
	{name: "aws-firmware", always: true, ofAll: (*world).updateAWSFirmware},
	{name: "outlive-evidence", always: true, ofAll: (*world).outliveEvidence},

	{name: "new-build", weight: 1, ofAll: (*world).releaseNewBuild},
	{name: "shut-out", weight: 3, ofAll: (*world).revokeOldBuilds},
	{name: "handover", weight: 3, then: []string{"write-at-second-instance"}, always: true, only: func(k *workloadKind) bool { return k.withoutPolicy }, ofWorkload: (*workload).handOverToPolicy},
	{name: "plant-handover", weight: 2, ofAll: (*world).plantHandovers},
	{name: "reject-handover", weight: 1, always: true, after: "plant-handover", ofAll: (*world).rejectOffers},

	{name: "rotate", weight: 5, then: []string{"moved", "key-moved", "write"}, always: true, ofAll: (*world).rotateKeys},
	{name: "moved", weight: 4, then: afterMove, always: true, after: "rotate", ofWorkload: func(wl *workload) bool { return wl.reencryptEntries(false) }},
	{name: "key-moved", weight: 2, then: afterMove, after: "rotate", ofWorkload: func(wl *workload) bool { return wl.reencryptEntries(true) }},
	{name: "copy-disk", weight: 6, always: true, after: "write", only: isDisk, ofWorkload: func(wl *workload) bool { return wl.reencryptEntries(false) }},
	{name: "key-moved-too-early", weight: 1, after: "rotate", ofWorkload: (*workload).signMovedTooEarly},
	{name: "key-moved-all-asked", weight: 1, always: true, after: "disable", ofAll: func(w *world) bool {
		return w.asApprover("key", "moved", policyName, "--all-asked", "--key-version", fmt.Sprint(w.liveVersions().Counter)) == nil
	}},
	{name: "disable", weight: 3, then: []string{"restart-and-read"}, after: "rotate", ofCounter: (*world).disableVersion},
	{name: "enable", weight: 2, always: true, after: "disable", ofAll: func(w *world) bool { return w.asApprover("key", "enable", policyName) == nil }},
	{name: "retire", weight: 4, always: true, after: "rotate", ofAll: func(w *world) bool { return w.retireUnneeded(nil) }},
	{name: "retire-counter", weight: 1, ofCounter: func(w *world, counter uint64) bool { return w.retireUpTo(counter, nil, false) }},
	{name: "retire-gone", weight: 3, after: "rotate", ofWorkload: func(wl *workload) bool { return wl.w.retireOld(wl.ownsHolder, false) }},
	{name: "retire-gone-lost", weight: 1, after: aLoss, ofAll: func(w *world) bool { return w.retireUnneeded(isLostHolder) }},
	{name: "retire-unsafe", weight: 1, after: "rotate", ofAll: func(w *world) bool { return w.retireOld(nil, true) }},

	{name: "backup", weight: 2, then: []string{"rotate"}, always: true, after: "write", ofWorkload: (*workload).backUp},
	{name: "restore", weight: 1, always: true, after: "backup", ofWorkload: (*workload).restoreBackup},
	{name: "restore-first-map", weight: 2, always: true, after: "backup", only: hasTwoMaps, ofWorkload: func(wl *workload) bool { return wl.restoreMap(0) }},
	{name: "restore-second-map", weight: 2, always: true, after: "backup", only: hasTwoMaps, ofWorkload: func(wl *workload) bool { return wl.restoreMap(1) }},

	{name: "delete-record", weight: 4, after: "write", only: hasRecordFile, ofWorkload: (*workload).deleteRecord},
	{name: "replay-record", weight: 4, after: "write", only: hasRecordFile, ofWorkload: (*workload).replayRecord},
	{name: "swap-record", weight: 3, after: "write", only: hasRecordFile, ofWorkload: (*workload).swapRecord},
	{name: "moved-by-old-build", weight: 4, then: afterMove, after: "rotate", only: func(k *workloadKind) bool { return k.keepsRecord && k.image == "" }, ofWorkload: (*workload).moveByOldBuild},
	{name: "change-root", weight: 2, always: true, after: "recover", only: func(k *workloadKind) bool { return k.pinned }, ofWorkload: (*workload).changeRoot},

	{name: "fn-move", weight: 2, always: true, after: "write", only: func(k *workloadKind) bool { return k.isProject() && k.hasStorage }, ofWorkload: func(wl *workload) bool { return wl.program.(*project).moveToNewHost() }},
	{name: "change-data", weight: 2, then: []string{"write-at-second-instance"}, always: true, after: "write", only: func(k *workloadKind) bool { return k.keyInStore }, ofWorkload: func(wl *workload) bool { return wl.program.(*project).changeData() }},

	{name: "recover", weight: 2, ofAll: (*world).recoverAll},
	{name: "copy-node", weight: 3, always: true, then: []string{"rotate"}, ofAll: (*world).copyNode},
	{name: "recover-from-copy", weight: 3, group: aLoss, then: afterLoss, after: "write", ofAll: func(w *world) bool { return w.recoverFrom(w.past.last, true) }},
	{name: "restore-again", weight: 3, always: true, then: afterLoss, after: "recover-from-copy", ofAll: (*world).restoreAgain},
	{name: "unnoticed-loss", weight: 2, group: aLoss, then: afterLoss, after: "write", ofAll: func(w *world) bool { return w.recoverFrom(w.past.inEpoch, false) }},
	{name: "lose-policy", weight: 1, rare: true, group: aLoss, then: afterLoss, after: "write", ofAll: func(w *world) bool { return w.recoverFrom(w.past.bootstrap, true) }},
	{name: "lose-policy-unnoticed", weight: 1, rare: true, group: aLoss, then: afterLoss, after: "write", ofAll: func(w *world) bool { return w.recoverFrom(w.past.bootstrap, false) }},
	{name: "lose-journal", weight: 2, then: []string{"recover-from-copy", "unnoticed-loss"}, rare: true, after: "rotate", ofAll: (*world).loseJournal},
	{name: "begin-repair", weight: 4, then: afterLoss, always: true, after: aLoss, ofAll: (*world).beginRepair},
	{name: "repair", weight: 8, then: afterLoss, always: true, after: aLoss, ofAll: func(w *world) bool { return w.repairLoss(false) }},
	{name: "repair-and-retire", weight: 2, after: aLoss, ofAll: func(w *world) bool { return w.repairLoss(true) }},
	{name: "confirm-too-early", weight: 2, then: afterLoss, after: aLoss, ofAll: (*world).confirmTooEarly},
	{name: "end-build-lost", weight: 2, after: "repair", ofAll: (*world).endLostHolders},
}

const aLoss = "a loss"

var afterMove = []string{"write", "disable", "retire", "recover-from-copy", "restore", "restore-second-map"}
var afterLoss = []string{"restart-and-read", "restart-and-read", "write-at-second-instance", "rotate"}

func isDisk(k *workloadKind) bool        { return k.name == "disk" }
func hasTwoMaps(k *workloadKind) bool    { return k.twoMaps }
func hasRecordFile(k *workloadKind) bool { return k.keepsRecord && k.pinned && !k.isProject() }

func (w *world) takeStep(s step) bool {
	switch {
	case s.kind.ofWorkload != nil:
		wl := w.workloadNamed(s.workload)
		return !wl.gone && s.kind.ofWorkload(wl)
	case s.kind.ofCounter != nil:
		return s.kind.ofCounter(w, max(w.liveVersions().Counter, s.number)-s.number)
	}
	return s.kind.ofAll(w)
}

func (w *world) disableVersion(counter uint64) bool {
	return w.asApprover("key", "disable", policyName, "--key-version", fmt.Sprint(counter)) == nil
}

// retireUnneeded retires all versions that the inventory shows as free. If there is none, it tries the oldest.
func (w *world) retireUnneeded(gone func(api.PolicyHolder) bool) bool {
	live := w.liveVersions()
	free := live.Counter - 1
	for _, h := range w.listHolders() {
		if h.Kind != api.HolderBackup && !isLostHolder(h) && h.Counter > live.Retired {
			free = min(free, h.Counter-1)
		}
	}
	return live.Retired+1 < live.Counter && w.retireUpTo(max(free, live.Retired+1), gone, false)
}

// retireOld retires all versions but the newest.
func (w *world) retireOld(gone func(api.PolicyHolder) bool, ignoreInventory bool) bool {
	live := w.liveVersions()
	return live.Retired+1 < live.Counter && w.retireUpTo(live.Counter-1, gone, ignoreInventory)
}

// noticeTime is longer than the 5 seconds in which a process notices a rotation.
const noticeTime = 6 * time.Second

func (w *world) rotateKeys() bool {
	return w.checkUnlessUnrepaired(w.asApprover("key", "rotate", policyName))
}

// checkUnlessUnrepaired reports whether err is nil. An error fails the sequence, unless a loss is still unrepaired.
func (w *world) checkUnlessUnrepaired(err error) bool {
	if !w.past.unrepaired {
		failOnError(err)
	}
	return err == nil
}

// releaseNewBuild allows the next build, and all workloads change to it.
func (w *world) releaseNewBuild() bool {
	if !w.checkUnlessUnrepaired(w.proposeBuilds(builds{w.builds.oldest, w.builds.newest + 1})) {
		return false
	}
	for _, wl := range w.workloads {
		wl.shutDown()
	}
	return true
}

// revokeOldBuilds revokes all builds but the newest, after allowing a new one if necessary. The revoked builds become attackers.
func (w *world) revokeOldBuilds() bool {
	if w.currentPolicy == nil || (w.builds.oldest == w.builds.newest && !w.releaseNewBuild()) {
		return false
	}
	if w.readStanding().Closed { // it releases nothing, and takes only its repair
		w.repairLoss(false)
	}
	w.addAttackers(w.builds.oldest, w.builds.newest-1)
	failOnError(w.proposeBuilds(builds{w.builds.newest, w.builds.newest})) // nothing else may block a revocation
	return true
}

// settleOffers accepts the handover offers whose measurements pick selects, or rejects them if more has --reject.
func (w *world) settleOffers(pick func(code string) bool, more ...string) (settled bool) {
	var list struct {
		Offers []struct {
			Offer    string
			Handover govern.Handover
		}
	}
	if !slices.ContainsFunc(w.listHolders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderHandover }) {
		return false
	}
	command := append([]string{"key", "handover", policyName}, more...)
	failOnError(json.Unmarshal([]byte(must(w.runClaviger(append(command, "--json", "--key", w.pathOf("approver"))...))), &list))
	for _, o := range list.Offers {
		if pick(o.Handover.Code) && w.checkUnlessUnrepaired(w.asApprover(append(command, "--offer", o.Offer)...)) {
			settled = true
		}
	}
	return settled
}

func (w *world) rejectOffers() bool {
	return w.settleOffers(func(string) bool { return true }, "--reject")
}

// holdersUpTo returns the holders, other than backups, that a retirement up to counter would leave without their keys.
func (w *world) holdersUpTo(counter uint64) []api.PolicyHolder {
	retired := w.liveVersions().Retired
	return slices.DeleteFunc(w.listHolders(), func(h api.PolicyHolder) bool {
		return h.Kind == api.HolderBackup || h.Counter <= retired || h.Counter > counter
	})
}

// isLostHolder reports whether h is build:lost, the placeholder for all holders that a recovery may have lost.
func isLostHolder(h api.PolicyHolder) bool {
	return h.Kind == api.HolderBuild && h.Name == api.LostHolders
}

// retireUpTo retires the versions up to counter, and tells the oracle what the approvers have given up. Unless they ignore the
// inventory, they first read it, and stop if it has a holder that gone does not select. So the oracle checks that it lists what is
// needed. Gone may be nil.
func (w *world) retireUpTo(counter uint64, gone func(api.PolicyHolder) bool, ignoreInventory bool) bool {
	var signed []api.PolicyHolder
	for _, h := range w.holdersUpTo(counter) {
		if !ignoreInventory && (gone == nil || !gone(h)) {
			w.counts[countRefusedRetirement]++
			return false
		}
		signed = append(signed, h)
	}
	if gone != nil && len(signed) == 0 {
		return false
	}
	shown, _ := w.adminClient.Versions(w.callContext(), api.VersionsRequest{Constraint: w.constraint, Retire: counter}) // a wrong counter is refused below
	if shown.Unconfirmed && !ignoreInventory {
		return false
	}
	if counter > w.liveVersions().Disabled && !w.disableVersion(counter) {
		return false
	}
	if err := w.asApprover("key", "retire", policyName, "--key-version", fmt.Sprint(counter), "--lose-data-unsafe"); err != nil {
		return false
	}
	for _, wl := range w.workloads {
		wl.noteRetirement(counter, signed, ignoreInventory, shown.Retirement.Backups)
	}
	return true
}

// refusalsExpected reports whether workloads may be refused for now, because a loss is unrepaired or a version is disabled.
func (w *world) refusalsExpected() bool {
	live := w.liveVersions()
	return w.past.unrepaired || live.Disabled > live.Retired
}

// repairAndEnable repairs the last loss, and enables all disabled versions.
func (w *world) repairAndEnable() {
	w.repairLoss(false)
	if w.refusalsExpected() {
		failOnError(w.asApprover("key", "enable", policyName))
	}
}

// runFinalAudit ends each sequence. The operators first resolve everything that is pending. Then every entry must be readable in place, on
// another machine, and from the last backup.
func (w *world) runFinalAudit() {
	w.repairAndEnable()
	w.rejectOffers()
	for _, wl := range w.workloads {
		wl.verifyEntries()
		wl.moveMachine()
		wl.verifyEntries()
		wl.checkForLeaks(wl.entries)
		if wl.pinned && !wl.gone {
			wl.addEntry(1)
		}
		wl.restoreBackup()
	}
}
