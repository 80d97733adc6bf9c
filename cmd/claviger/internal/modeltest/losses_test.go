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

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/kds/api"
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
	unguarded    bool // the cluster does not guard against it: it was not declared, or was confirmed too early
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
	now := must(w.people.Cluster(w.ctx()))
	w.past.inEpoch = nodeCopy{w.path(w.newName("node")), now.Epoch, now.Generation, w.past.journalsLost}
	synctest.Wait()
	check(os.CopyFS(w.past.inEpoch.dir, os.DirFS(w.path(nodeDisk))))
	return w.past.inEpoch
}

// recoverAll recovers the cluster into a new epoch without losing anything. The next declared loss discards that whole epoch, unless
// the node is copied first.
func (w *world) recoverAll() bool {
	w.copyNode()
	check(w.nodes.Kill(slots[0]))
	w.nodes = must(simcluster.Restart(w.t.Context(), w.nodes.World, w.path("nodes"), slots, w.nodes.Memory(), quiet))
	w.copyInEpoch()
	return true
}

// recoverFrom replaces the node's archive by an older copy, and recovers. With admitted, the operator declares the loss. The newest
// roots survive, so the loss of a whole epoch cannot stay undeclared, and such a step is skipped.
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
	pins := make([][]pin, len(w.users))
	for i, u := range w.users {
		pins[i] = u.pins()
	}
	check(w.nodes.Kill(slots[0]))
	for _, name := range must(filepath.Glob(filepath.Join(w.path(nodeDisk), lostFiles))) {
		check(os.RemoveAll(name))
	}
	check(os.CopyFS(w.path("nodes/kds-copy"), os.DirFS(from.dir)))
	restart := simcluster.Restart
	if admitted {
		restart = simcluster.RestartWithLoss
		w.past.restored = from
	}
	w.nodes = must(restart(w.t.Context(), w.nodes.World, w.path("nodes"), slots, w.nodes.Memory(), quiet))
	check(os.RemoveAll(w.path("nodes/kds-copy")))
	w.copyNode()
	w.observe()
	if admitted && w.now != nil && !slices.ContainsFunc(w.holders(), isLostHolder) {
		check(errors.New("the recovery has not admitted its loss"))
	}

	if wholeEpoch {
		w.count(countLostEpoch)
	} else {
		w.count(countLostInEpoch)
	}
	w.past.losses++
	w.past.unrepaired, w.past.unguarded = true, !admitted
	w.past.journalGap = w.past.journalGap || from.journals < w.past.journalsLost
	for i, u := range w.users {
		u.noteLoss(pins[i])
	}
}

func (w *world) loseJournal() bool {
	w.past.journalsLost++
	w.past.journalGap = w.past.journalGap || w.past.unrepaired
	return os.Remove(w.path("approver.journal")) == nil
}

// confirmTooEarly simulates a mistake: the approver confirms the policy without repairing it. The approver's journal prevents this
// while a statement is missing.
func (w *world) confirmTooEarly() bool {
	if !w.past.unrepaired {
		return false
	}
	confirmed := operators{w}.confirm()
	w.past.unguarded = w.past.unguarded || confirmed
	for _, u := range w.users {
		u.risk.unguarded = u.risk.unguarded || confirmed || u.ownBuild != 0
	}
	return confirmed
}

// endLostHolders runs 'repair --all-started', the last round of a repair. That declaration can be false, because a workload may start
// without using its keys.
func (w *world) endLostHolders() bool {
	if w.past.unrepaired || !slices.ContainsFunc(w.holders(), isLostHolder) {
		return false
	}
	w.restartWorkloads()
	for _, u := range w.users {
		u.risk.unguarded = true
	}
	_, err := operators{w}.repairPolicy("--all-started")
	return err == nil && !slices.ContainsFunc(w.holders(), isLostHolder)
}

// beginRepair is the first run of 'claviger repair'. Any step may follow before the confirmation.
func (w *world) beginRepair() bool {
	if !w.past.unrepaired {
		return false
	}
	operators{w}.repeatOwnStatements()
	_, err := operators{w}.repairPolicy()
	return err == nil
}

// repair lets the operators notice the loss, and repair it. With retire, they repeat a lost retirement.
func (w *world) repair(retire bool) bool {
	if !w.past.unrepaired {
		return false
	}
	retired := w.live().Retired
	err := operators{w}.repair(retire)
	switch {
	case w.past.journalsLost == 0:
		check(err)
	case w.now == nil:
		panic(limitKeyMaterial)
	default:
		operators{w}.repairWithoutJournal()
	}
	if w.allowed() != w.builds {
		check(fmt.Errorf("the repaired policy allows the builds %v, and not %v", w.allowed(), w.builds))
	}
	if !w.past.journalGap && (w.live().Counter != w.past.highest || w.past.twoRoots) {
		check(fmt.Errorf("the repair has not restored the %d versions with their roots", w.past.highest))
	}
	w.past.unrepaired, w.past.unguarded = false, false
	for _, u := range w.users {
		u.risk.confirmed = true
		u.risk.retiredUnlisted = u.risk.retiredUnlisted || w.live().Retired > retired
	}
	return true
}

// changeRoot switches a version that is in use to the newest root, and then back. In between, the workload may be refused, but must
// not get a different key.
func (u *user) changeRoot() bool {
	w := u.w
	if w.closedForNow() || u.ownBuild != 0 || !u.verify() {
		return false
	}
	time.Sleep(noticeTime) // let stores finish re-encrypting, so that none moves to the changed version
	for _, other := range w.users {
		other.shutDown()
	}
	counter, twoRoots := u.pinnedVersion().Counter, w.past.twoRoots
	root, newest := w.rootOf(counter), w.live().Generation
	if root == newest || !(operators{w}).setRoot(counter, newest) {
		return false
	}
	_ = u.open()
	u.shutDown()
	if !(operators{w}).setRoot(counter, root) {
		check(errors.New("the version does not get its root back"))
	}
	w.past.twoRoots = twoRoots
	return u.verify()
}

func (w *world) restartWorkloads() {
	for _, u := range w.users {
		u.shutDown()
		if !u.gone {
			_ = u.start(0) // a later read shows the refusal
		}
	}
}

// startOldBuild lets the build with these measurements offer a key again.
func (w *world) startOldBuild(code, key string) (err error) {
	for _, u := range w.users {
		if u.withoutPolicy && u.usesKey(key) && strings.Contains(code, measurementsOf(w.imageOf(u.userKind, u.firstBuild))) {
			current := u.ownBuild
			u.ownBuild = u.firstBuild
			if err = u.handOver(true); mentions(err, workloadkeys.ErrAmbiguous) {
				check(u.sayMoved(u.program.(runProgram).findVersionByTrial()))
				err = u.handOver(true)
			}
			u.shutDown()
			u.ownBuild = current
		}
	}
	return err
}

// postponeHandover records that the repair has skipped a lost handover. That is acceptable only for an app whose key list is
// incomplete. Any other old build must offer its key again at once.
func (w *world) postponeHandover(key string) {
	for _, u := range w.users {
		if !u.postponed && u.withoutPolicy && u.container && u.usesKey(key) {
			u.postponed = strings.Contains(u.logged(), "key list may be incomplete")
		}
	}
}

// repeatPostponedHandover hands the key over once more, now that the old build can open its stores.
func (u *user) repeatPostponedHandover() {
	if !u.postponed || !u.w.allowed().has(u.firstBuild) {
		return
	}
	u.ownBuild = u.firstBuild
	err := u.offerAndSign()
	u.shutDown()
	u.ownBuild = 0
	if err == nil && slices.ContainsFunc(u.pins(), func(p pin) bool { return p.handedOver }) {
		u.postponed = false
		u.w.count(countRemedy + "a postponed handover")
	}
}
