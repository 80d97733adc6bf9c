//go:build linux

package modeltest

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// This file is the oracle. It tracks which entries each workload must be able to read, and checks that after the steps.

// entry is a piece of data that a workload has written successfully.
type entry struct {
	name, text       string
	sealed           []byte      // the workload's ciphertext, unless its store has it
	version          api.Version // the key version that the workload reports; zero if the entry depends only on its store or disk
	root             api.ID      // the id of the key's root, if the program stores it
	key              int         // index of its key in workloadKind.keys, and of its map
	requestedCounter uint64      // the counter that a function has requested explicitly, or 0
	minCounter       uint64      // the lowest counter that the documentation allows for this entry
}

// needsCounterUpTo reports whether the entry needs a key with this counter or an earlier one.
func (e entry) needsCounterUpTo(counter uint64) bool {
	return e.version.Counter != 0 && e.version.Counter <= counter
}

// workload is a program that uses keys, together with the oracle's expectations of it.
type workload struct {
	program
	*workloadKind
	w *world

	mu  sync.Mutex // guards log
	log strings.Builder

	machine, dir string
	firstBuild   int // the build that it ran before its handover
	ownBuild     int // the build that it runs while it has no policy, or 0 under the policy

	entries           []entry   // must stay readable
	minCounter        uint64    // the lowest counter that new entries may have
	givenUp           uint64    // the approvers have accepted the loss of entries up to this counter, which running processes may still use
	noticesRotationAt time.Time // when its processes will have noticed the last rotation
	saved             *savedState
	risk              risk
	stale             bool // a process may have keys from before the last loss in memory
	gone              bool // the approvers have accepted the loss of its only copy of a key

	choseRoot bool   // its owner has asked for a root generation by its number, or for the newest
	oldRecord []byte // an earlier key record, which the host can replay
	postponed bool   // a repair has skipped its lost handover
}

// workloadNamed returns the workload with this name, and creates it on first use. A workload that starts after a rotation must never get an
// earlier version.
func (w *world) workloadNamed(name string) *workload {
	if at := slices.IndexFunc(w.workloads, func(wl *workload) bool { return wl.name == name }); at >= 0 {
		return w.workloads[at]
	}
	at := slices.IndexFunc(workloadKinds, func(k workloadKind) bool { return k.name == name })
	if at < 0 {
		failOnError(fmt.Errorf("there is no workload %q", name))
	}
	wl := &workload{workloadKind: &workloadKinds[at], w: w, machine: w.newName("machine"), dir: w.pathOf(w.newName(name)), minCounter: w.liveVersions().Counter}
	if wl.withoutPolicy {
		wl.firstBuild, wl.ownBuild, wl.minCounter = w.builds.newest, w.builds.newest, 0
	}
	wl.risk.disturbed = w.past.losses > 0
	if w.past.unrepaired || slices.ContainsFunc(w.listHolders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderBuild }) {
		wl.minCounter = 0 // docs/reference/key-versions.md: a name may then have data that the cluster does not know
	}
	failOnError(os.Mkdir(wl.dir, 0o700))
	wl.program = wl.new(wl)
	w.workloads = append(w.workloads, wl)
	return wl
}

func (wl *workload) currentBuild() int { return cmp.Or(wl.ownBuild, wl.w.builds.newest) }

// configuredPolicy returns the policy in the workload's configuration, or "" before its handover.
func (wl *workload) configuredPolicy() string {
	if wl.ownBuild != 0 {
		return ""
	}
	return wl.w.constraint
}

// keyConstraint returns the constraint to which the workload's keys are bound.
func (wl *workload) keyConstraint() string {
	return cmp.Or(wl.configuredPolicy(), wl.w.imageOf(wl.workloadKind, wl.currentBuild()).Constraint())
}

func (wl *workload) launchBuild() *platform.Place {
	return wl.w.launchBuild(wl.machine, wl.workloadKind, wl.currentBuild())
}

// newestVersion returns the newest counter, with the root generation that this kind of workload requests.
func (wl *workload) newestVersion() api.Version {
	live := wl.w.liveVersions()
	if !wl.usesNewestRoot {
		live.Generation = api.FirstGeneration
	}
	return api.Version{Generation: live.Generation, Counter: live.Counter}
}

// awaitNotice waits until the workload's processes know the newest version.
func (wl *workload) awaitNotice() {
	time.Sleep(time.Until(wl.noticesRotationAt))
}

func (wl *workload) shutDown() {
	wl.stopProcesses()
	wl.noticesRotationAt = time.Time{}
	wl.givenUp = 0
	wl.stale = false
}

func (wl *workload) moveMachine() bool {
	wl.shutDown()
	wl.machine = wl.w.newName("machine")
	return true
}

// addEntry writes a new entry at an instance, and checks its key. It returns false if the write is refused.
func (wl *workload) addEntry(instance int) bool {
	if instance > 0 && !wl.twoInstances {
		return false
	}
	e := entry{name: wl.w.newName("entry"), text: wl.w.newName("text") + ".", minCounter: wl.minCounter}
	if wl.twoMaps && len(wl.entries)%2 == 1 {
		e.key, e.minCounter = 1, 0
	}
	if wl.followsRotations && wl.ownBuild == 0 && !time.Now().Before(wl.noticesRotationAt) {
		e.minCounter = wl.w.liveVersions().Counter
	}
	if err := wl.writeEntry(instance, &e, false); err != nil {
		wl.w.logf("the write is refused: %v", err)
		return false
	}
	wl.checkKeyOf(e, instance)
	wl.checkRootOf(e)
	wl.copyRecord()
	wl.risk.noRecord = wl.risk.noRecord || (instance > 0 && len(wl.entries) == 0) // the first instance has not used the key yet
	wl.entries = append(wl.entries, wl.withMinCounter(e))
	wl.checkForLeaks(wl.entries[len(wl.entries)-1:])
	wl.giveUp(func(e entry) bool { return e.needsCounterUpTo(wl.givenUp) }) // a running process may still write under a version whose loss was accepted
	return true
}

// withMinCounter returns a written entry with its final lowest counter. Nothing is guaranteed for a workload without a policy.
func (wl *workload) withMinCounter(e entry) entry {
	e.minCounter = max(e.minCounter, e.version.Counter)
	if wl.ownBuild != 0 {
		e.minCounter = 0
	}
	return e
}

// readEntries returns errWrongKey if an entry has another text, and the program was not refused.
func (wl *workload) readEntries(entries []entry) error {
	if len(entries) == 0 {
		return nil
	}
	texts, err := wl.readTexts(entries)
	for i, text := range texts {
		if text != entries[i].text {
			return fmt.Errorf("%w: %s reads %s of version %s", errWrongKey, wl.name, entries[i].name, versionText(entries[i].version))
		}
	}
	if err != nil {
		wl.w.logf("the read is refused: %v", err)
	}
	return err
}

// verifyEntries checks that all entries are readable. A refused workload must recover by itself within a minute, except after a loss, a
// restore or an attack, when the operators help. It reports whether any entry was read.
func (wl *workload) verifyEntries() bool {
	err := wl.readAllEntries()
	if err != nil && wl.w.refusalsExpected() {
		wl.w.countEvent(countExpectedRefusal)
		return false
	}
	if errors.Is(err, workloadkeys.ErrWaiting) && wl.w.rejectOffers() { // the refusal names the command that lists a planted offer
		err = wl.readAllEntries()
	}
	if err != nil && wl.risk.disturbed {
		err = wl.involveOperators()
	} else if err != nil {
		time.Sleep(time.Minute + noticeTime)
		err = wl.readAllEntries()
	}
	if err != nil {
		endSequence(wl.limitOfRefusal(err.Error()), fmt.Errorf("%w: %s: %w", errLost, wl.name, err))
	}
	wl.noteOpened()
	wl.w.counts[countOpened+wl.name] += len(wl.entries)
	return len(wl.entries) > 0
}

// involveOperators lets the operators work on a refusal, and returns it if they cannot resolve it. Their search for a root is slow, so it is
// skipped where a known limit applies.
func (wl *workload) involveOperators() error {
	ops, refused := operators{wl.w}, &owner{workload: wl}
	wl.repeatPostponedHandover()
	refusal := ops.resolveRefusals(refused)
	for wl.w.liveVersions().Counter < wl.w.past.highest && ops.tryRotation(refusal) {
		refusal = ops.resolveRefusals(refused)
	}
	if refusal == "" || (wl.w.past.twoRoots && wl.limitOfRefusal(refusal) == "" && ops.tryRoots(refused)) {
		return nil
	}
	return errors.New(refusal)
}

// reencryptEntries re-encrypts the entries of the first key under the newest version. With signed, the approvers then sign the move;
// otherwise the program declares it. The oracle expects the old entries until that has succeeded.
func (wl *workload) reencryptEntries(signed bool) bool {
	if wl.ownBuild != 0 || wl.readAllEntries() != nil {
		return false
	}
	if wl.waitsBeforeMove {
		wl.awaitNotice()
	}
	wl.choseRoot = wl.choseRoot || wl.usesNewestRoot
	next, version := slices.Clone(wl.entries), wl.newestVersion()
	for i := range next {
		if next[i].key != 0 {
			continue
		}
		next[i].name, next[i].minCounter = wl.w.newName("entry"), 0
		if wl.writeEntry(0, &next[i], true) != nil {
			return false
		}
		if next[i].version.Counter != 0 && next[i].version.Counter <= version.Counter {
			version.Counter = next[i].version.Counter
		}
		next[i] = wl.withMinCounter(next[i])
	}
	declare := wl.declareMoved
	if signed && !wl.namesVersion {
		declare = wl.signMoved
	}
	if err := declare(version); err != nil {
		wl.w.logf("the move is refused: %v", err)
		return false
	}
	if signed || !wl.isProject() {
		wl.risk.noteMove(signed, !signed)
	}
	wl.entries = next
	if !wl.w.past.unrepaired {
		wl.minCounter = max(wl.minCounter, version.Counter)
	}
	wl.checkForLeaks(wl.entries)
	return true
}

// signMoved lets the approvers sign 'key moved' for the workload's holders. They leave a project's default version alone, because its
// code requests the new one by number.
func (wl *workload) signMoved(v api.Version) error {
	wl.choseRoot = wl.choseRoot || wl.usesNewestRoot
	if !wl.usesNewestRoot { // the header of a blob names the root of its version
		v.Generation = api.FirstGeneration
	}
	command := []string{"key", "moved", policyName, "--generation", fmt.Sprint(v.Generation), "--key-version", fmt.Sprint(v.Counter)}
	for _, h := range wl.w.listHolders() {
		if !wl.ownsHolder(h) {
			continue
		}
		ofSecondMap := wl.twoMaps && h.Name == wl.keys[1].name
		movable := (h.Kind == api.HolderProgram && !wl.isProject()) || h.Kind == api.HolderNamed
		if !ofSecondMap && movable {
			command = append(command, h.Kind+":"+h.Name)
		}
	}
	err := wl.w.asApprover(command...)
	if err == nil && hasRecordFile(wl.workloadKind) && !wl.hasStorage { // a signed move does not update the file of record=
		wl.deleteRecord()
	}
	return err
}

// signMovedTooEarly simulates a mistake: the approvers sign a move although nothing was re-encrypted. They thereby accept the loss of
// the old entries.
func (wl *workload) signMovedTooEarly() bool {
	newest := wl.newestVersion()
	if wl.ownBuild != 0 || wl.signMoved(newest) != nil {
		return false
	}
	if s := wl.saved; s != nil && slices.EqualFunc(s.entries, wl.entries, func(a, b entry) bool { return a.name == b.name }) {
		wl.saved = nil // the move covers exactly this data, so restoring it would not bring the old version back
	}
	wl.risk.noteMove(true, false)
	wl.givenUp, wl.risk.movedEarly = newest.Counter-1, true
	wl.giveUp(func(e entry) bool { return e.key == 0 && e.version.Counter != 0 && e.version != newest })
	return true
}

// ownsHolder reports whether a holder in the inventory belongs to this workload.
func (wl *workload) ownsHolder(h api.PolicyHolder) bool {
	name, _, _ := strings.Cut(h.Name, "@")
	return slices.ContainsFunc(wl.keys, func(k keyName) bool { return k.name == name }) || (h.Kind == api.HolderStore && wl.ownsStore(name))
}

// usesKey reports whether a key belongs to this workload. That includes the keys of its stores, whose names can change.
func (wl *workload) usesKey(name string) bool {
	return wl.ownsHolder(api.PolicyHolder{Name: name}) || strings.HasPrefix(name, wl.name+"/") || (wl.isProject() && strings.HasPrefix(name, "functions/store/"))
}

// ownsStore reports whether a store holder belongs to this workload. A function host keeps its holder's id in projects.json.
func (wl *workload) ownsStore(name string) bool {
	id, ofHost := strings.CutPrefix(name, "functions/files-")
	for instance := 0; ofHost && instance < 2; instance++ {
		if list, _ := os.ReadFile(filepath.Join(wl.instanceDir(instance), "projects.json")); strings.Contains(string(list), id) {
			return true
		}
	}
	return name == "app/"+wl.name
}

// giveUp stops expecting the entries whose loss the approvers have accepted.
func (wl *workload) giveUp(lost func(entry) bool) {
	before := len(wl.entries)
	wl.entries = slices.DeleteFunc(wl.entries, lost)
	wl.w.counts[countSignedLoss] += before - len(wl.entries)
}

// noteRetirement drops the entries and backups that a retirement up to counter may destroy, as exceptions to property 2. Signed lists
// the holders that the approvers have given up. With unknownToo, they have also given up all holders that the inventory lacks. Backups
// lists the backups that they were warned about.
func (wl *workload) noteRetirement(counter uint64, signed []api.PolicyHolder, unknownToo bool, backups []string) {
	if wl.ownBuild != 0 {
		return
	}
	wl.risk.retiredUnlisted = wl.risk.retiredUnlisted || wl.risk.unlisted
	ofRetiredKey := func(e entry) bool { return e.needsCounterUpTo(counter) }
	signed = slices.DeleteFunc(slices.Clone(signed), func(h api.PolicyHolder) bool { return !wl.ownsHolder(h) })
	whole := func(h api.PolicyHolder) bool { return h.Kind == api.HolderStore || h.Kind == api.HolderDisk }
	if unknownToo || slices.ContainsFunc(signed, func(h api.PolicyHolder) bool { return !whole(h) }) {
		wl.givenUp = counter
		wl.giveUp(ofRetiredKey)
		if wl.saved != nil && !wl.hasStorage { // such entries are in no backup
			if wl.saved.entries = slices.DeleteFunc(wl.saved.entries, ofRetiredKey); len(wl.saved.entries) == 0 {
				wl.saved = nil
			}
		}
	}
	if wl.keyInStore && len(signed) > 0 {
		wl.giveUp(func(entry) bool { return true })
		wl.gone, wl.saved = true, nil
	}
	if slices.ContainsFunc(signed, whole) {
		wl.shutDown() // it is gone, so it writes no more
		wl.giveUp(func(entry) bool { return wl.hasStorage })
		if !wl.hasStorage {
			wl.dir = wl.w.pathOf(wl.w.newName(wl.name))
		}
	}
	s := wl.saved
	if s == nil {
		return
	}
	// The cluster does not list plain file copies. As documented, they become unreadable when their version is retired.
	needsRetiredKey := (s.counter != 0 && s.counter <= counter) || slices.ContainsFunc(s.entries, ofRetiredKey)
	if slices.Contains(backups, s.holder) || (s.holder == "" && needsRetiredKey) {
		wl.saved = nil
	}
}

// handOverToPolicy performs a legitimate handover: the old build offers its keys, and the approvers accept them. If an unrepaired loss
// prevents that, they repair it first.
func (wl *workload) handOverToPolicy() bool {
	if wl.ownBuild < wl.w.builds.oldest || !wl.w.allowedBuilds().containsBuild(wl.ownBuild) {
		return false
	}
	wl.shutDown()
	if wl.risk.disturbed && !wl.verifyEntries() {
		return false
	}
	if !wl.w.checkUnlessUnrepaired(wl.offerAndSign()) {
		wl.w.repairAndEnable()
		failOnError(wl.offerAndSign())
	}
	wl.shutDown()
	wl.ownBuild = 0
	return true
}

// offerAndSign lets the workload's own build offer its key. The approvers accept the offer of that build, and no other.
func (wl *workload) offerAndSign() error {
	var names []string
	for _, key := range wl.keys {
		names = append(names, key.name)
	}
	code := measurementsOf(wl.w.imageOf(wl.workloadKind, wl.ownBuild))
	wl.w.settleOffers(func(string) bool { return true }, append(names, "--reject")...)
	err := wl.handOver(false)
	if wl.w.settleOffers(func(offering string) bool { return strings.Contains(offering, code) }, names...) {
		err = wl.handOver(false) // succeeds now that the offer is accepted
	}
	if slices.ContainsFunc(wl.w.listHolders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderHandover && wl.ownsHolder(h) }) {
		return errors.Join(err, errors.New("the offer still waits"))
	}
	return err
}

// unversioned is the entry.minCounter of a stored secret, which a revocation protects without a rotation.
const unversioned = math.MaxUint64

func (wl *workload) newLogger() *slog.Logger { return slog.New(slog.NewTextHandler(wl, nil)) }

// Write appends a line to the workload's log.
func (wl *workload) Write(line []byte) (int, error) {
	wl.mu.Lock()
	defer wl.mu.Unlock()
	wl.w.logf("%s: %s", wl.name, line)
	return wl.log.Write(line)
}

func (wl *workload) logText() string {
	wl.mu.Lock()
	defer wl.mu.Unlock()
	return wl.log.String()
}
