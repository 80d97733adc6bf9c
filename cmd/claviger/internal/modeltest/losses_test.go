//go:build linux

package modeltest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// history is the oracle's knowledge of the cluster's past. Operators and programs never read it.
type history struct {
	bootstrap, last, inEpoch nodeCopy // copies from before the team existed, the latest one, and the latest of this epoch
	restored                 nodeCopy // the copy from which the last declared loss was recovered

	highest  uint64            // the highest counter that ever existed
	roots    map[uint64]uint64 // the latest root generation of each counter
	twoRoots bool              // a counter was added again with another root

	losses       int
	unrepaired   bool // the last loss has not been repaired yet
	unguarded    bool // the cluster does not guard against it: it was not noticed, or the operators have excused the approver
	wasUnnoticed bool // this loss or an earlier one
	journalsLost int
	journalGap   bool // a loss has reached back before the start of the approver's journal
}

// nodeCopy is an older copy of the node's disk.
type nodeCopy struct {
	dir        string
	epoch      uint64
	generation uint64
	journals   int // how many journals had been lost before
}

const nodeDisk = "nodes/kds-a"

// copyNode copies the disk of the running node.
func (w *world) copyNode() bool {
	w.past.last = w.copyInEpoch()
	return true
}

func (w *world) copyInEpoch() nodeCopy {
	now := must(w.adminClient.Cluster(w.callContext()))
	w.past.inEpoch = nodeCopy{w.pathOf(w.newName("node")), now.Epoch, now.Generation, w.past.journalsLost}
	synctest.Wait()
	failOnError(os.CopyFS(w.past.inEpoch.dir, os.DirFS(w.pathOf(nodeDisk))))
	return w.past.inEpoch
}

// recoverAll recovers the cluster into a new epoch after a planned stop, which simcluster.Restart makes up for. The next declared loss
// discards that whole epoch, unless the node is copied first.
func (w *world) recoverAll() bool {
	w.copyNode()
	wasConfirmed := w.isConfirmed()
	failOnError(w.nodes.Kill(slots[0]))
	w.nodes = must(simcluster.Restart(w.t.Context(), w.nodes.World, w.pathOf("nodes"), slots, w.nodes.Memory(), quiet))
	if wasConfirmed && !w.isConfirmed() {
		failOnError(errors.New("a planned stop has closed the policy"))
	}
	w.copyInEpoch()
	return true
}

func (w *world) readStanding() api.RegisterCount {
	return must(w.adminClient.CountRegisters(w.callContext(), api.RegisterCountRequest{Constraint: w.constraint}))
}

func (w *world) isConfirmed() bool {
	return w.currentPolicy != nil && !w.readStanding().PolicyUnconfirmed
}

// recoverFrom replaces the node's archive by an older copy, and recovers. Without admitted, the copy passes for a planned
// stop. On real hardware that takes an operator with outdated copies of both the folder and KEY.epochs. The newest roots survive, so the
// loss of a whole epoch cannot stay unnoticed, and such a step is skipped.
func (w *world) recoverFrom(from nodeCopy, admitted bool) bool {
	if from.epoch < w.past.inEpoch.epoch && !admitted {
		return false
	}
	w.recoverWithout(api.ID(w.nodes.Node(slots[0]).ServerID()).String(), from, admitted)
	return true
}

// recoverWithout deletes the node's files that match the pattern lostFiles, and then recovers from a copy.
func (w *world) recoverWithout(lostFiles string, from nodeCopy, admitted bool) {
	wholeEpoch := from.epoch < w.past.inEpoch.epoch
	pins := make([][]pin, len(w.workloads))
	for i, wl := range w.workloads {
		pins[i] = wl.readPins()
	}
	failOnError(w.nodes.Kill(slots[0]))
	for _, name := range must(filepath.Glob(filepath.Join(w.pathOf(nodeDisk), lostFiles))) {
		failOnError(os.RemoveAll(name))
	}
	failOnError(os.CopyFS(w.pathOf("nodes/kds-copy"), os.DirFS(from.dir)))
	restart := simcluster.Restart
	if admitted {
		restart = simcluster.RestartWithLoss
		w.past.restored = from
	}
	w.nodes = must(restart(w.t.Context(), w.nodes.World, w.pathOf("nodes"), slots, w.nodes.Memory(), quiet))
	failOnError(os.RemoveAll(w.pathOf("nodes/kds-copy")))
	w.copyNode()
	w.observePolicy()
	if admitted && w.currentPolicy != nil && (w.isConfirmed() || !slices.ContainsFunc(w.listHolders(), isLostHolder)) {
		failOnError(errors.New("the recovery has not admitted its loss"))
	}

	if wholeEpoch {
		w.countEvent(countLostEpoch)
	} else {
		w.countEvent(countLostInEpoch)
	}
	w.past.losses++
	w.past.wasUnnoticed = w.past.wasUnnoticed || !admitted
	w.past.unrepaired, w.past.unguarded = true, !admitted
	w.past.journalGap = w.past.journalGap || from.journals < w.past.journalsLost
	for i, wl := range w.workloads {
		wl.noteLoss(pins[i])
	}
}

func (w *world) loseJournal() bool {
	w.past.journalsLost++
	w.past.journalGap = w.past.journalGap || w.past.unrepaired
	return os.Remove(w.pathOf("approver.journal")) == nil
}

// confirmTooEarly simulates a mistake: the operators excuse the only approver, so the policy is confirmed without its repair.
func (w *world) confirmTooEarly() bool {
	if !w.past.unrepaired || w.currentPolicy == nil || w.isConfirmed() {
		return false
	}
	failOnError(operators{w}.excuseEverybody())
	w.past.unguarded = true
	for _, wl := range w.workloads {
		wl.risk.unguarded = true
	}
	return true
}

// endLostHolders runs 'repair --all-started', the last round of a repair. That declaration can be false, because a workload may start
// without using its keys.
func (w *world) endLostHolders() bool {
	if w.past.unrepaired || !slices.ContainsFunc(w.listHolders(), isLostHolder) {
		return false
	}
	w.restartWorkloads()
	for _, wl := range w.workloads {
		wl.risk.unguarded = true
	}
	_, err := operators{w}.repairPolicy("--all-started")
	return err == nil && !slices.ContainsFunc(w.listHolders(), isLostHolder)
}

// beginRepair is the first run of 'claviger repair'. It confirms the policy, unless a task or a question is left.
func (w *world) beginRepair() bool {
	if !w.past.unrepaired {
		return false
	}
	operators{w}.repeatOwnStatements()
	_, err := operators{w}.repairPolicy()
	for _, wl := range w.workloads {
		wl.risk.confirmed = wl.risk.confirmed || w.isConfirmed()
	}
	return err == nil
}

// repairLoss lets the operators notice the loss, and repair it. With retire, they repeat a lost retirement.
func (w *world) repairLoss(retire bool) bool {
	if !w.past.unrepaired {
		return false
	}
	retired := w.liveVersions().Retired
	err := operators{w}.repairLoss(retire)
	if errorMentions(err, errors.New("must restore the cluster again")) { // a policy is missing, but the cluster knows of no loss
		w.recoverFrom(w.copyInEpoch(), true)
		err = operators{w}.repairLoss(retire)
	}
	if w.past.wasUnnoticed && errorMentions(err, errors.New("there is no team")) { // no list of losses has that statement
		must(w.asOperator("cluster", "team", "acme", "--member", governtest.New(1).Text()))
		err = operators{w}.repairLoss(retire)
	}
	switch {
	case w.past.journalsLost == 0:
		failOnError(err)
	case w.currentPolicy == nil:
		panic(limitKeyMaterial)
	case err != nil || w.allowedBuilds() != w.builds:
		operators{w}.repairWithoutJournal()
	}
	if w.allowedBuilds() != w.builds {
		failOnError(fmt.Errorf("the repaired policy allows the builds %v, and not %v", w.allowedBuilds(), w.builds))
	}
	if !w.past.journalGap && (w.liveVersions().Counter != w.past.highest || w.past.twoRoots) {
		failOnError(fmt.Errorf("the repair has not restored the %d versions with their roots", w.past.highest))
	}
	w.past.unrepaired, w.past.unguarded = false, false
	for _, wl := range w.workloads {
		wl.risk.confirmed = true
		wl.risk.retiredUnlisted = wl.risk.retiredUnlisted || w.liveVersions().Retired > retired
	}
	return true
}

// changeRoot switches a version that is in use to the newest root, and then back. In between, the workload may be refused, but must
// not get a different key.
func (wl *workload) changeRoot() bool {
	w := wl.w
	if w.refusalsExpected() || wl.ownBuild != 0 || !wl.verifyEntries() {
		return false
	}
	time.Sleep(noticeTime) // let stores finish re-encrypting, so that none moves to the changed version
	for _, other := range w.workloads {
		other.shutDown()
	}
	counter, twoRoots := wl.pinnedVersion().Counter, w.past.twoRoots
	root, newest := w.rootOf(counter), w.liveVersions().Generation
	if root == newest || !(operators{w}).setRoot(counter, newest) {
		return false
	}
	_ = wl.readAllEntries()
	wl.shutDown()
	if !(operators{w}).setRoot(counter, root) {
		failOnError(errors.New("the version does not get its root back"))
	}
	w.past.twoRoots = twoRoots
	return wl.verifyEntries()
}

func (w *world) restartWorkloads() {
	for _, wl := range w.workloads {
		wl.shutDown()
		if !wl.gone {
			_ = wl.startInstance(0) // a later read shows the refusal
		}
	}
}

// startOldBuild lets the build with these measurements offer a key again.
func (w *world) startOldBuild(code, key string) (err error) {
	for _, wl := range w.workloads {
		if wl.withoutPolicy && wl.usesKey(key) && strings.Contains(code, measurementsOf(w.imageOf(wl.workloadKind, wl.firstBuild))) {
			current := wl.ownBuild
			wl.ownBuild = wl.firstBuild
			if err = wl.handOver(true); errorMentions(err, workloadkeys.ErrAmbiguous) {
				failOnError(wl.declareMoved(wl.program.(runProgram).findVersionByTrial()))
				err = wl.handOver(true)
			}
			wl.shutDown()
			wl.ownBuild = current
		}
	}
	return err
}

// postponeHandover records that the repair has skipped a lost handover. That is acceptable only for an app whose key list is
// incomplete. Any other old build must offer its key again at once.
func (w *world) postponeHandover(key string) {
	for _, wl := range w.workloads {
		if !wl.postponed && wl.withoutPolicy && wl.hasStorage && wl.usesKey(key) {
			wl.postponed = strings.Contains(wl.logText(), "key list may be incomplete")
		}
	}
}

// repeatPostponedHandover hands the key over once more, now that the old build can open its stores.
func (wl *workload) repeatPostponedHandover() {
	if !wl.postponed || !wl.w.allowedBuilds().containsBuild(wl.firstBuild) {
		return
	}
	wl.ownBuild = wl.firstBuild
	err := wl.offerAndSign()
	wl.shutDown()
	wl.ownBuild = 0
	if err == nil && slices.ContainsFunc(wl.readPins(), func(p pin) bool { return p.handedOver }) {
		wl.postponed = false
		wl.w.countEvent(countRemedy + "a postponed handover")
	}
}
