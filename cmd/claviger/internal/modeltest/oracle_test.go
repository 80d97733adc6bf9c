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

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
)

// This file is the oracle. It tracks which entries each workload must be able to read, and checks that after the steps.

// entry is a piece of data that a workload has written successfully.
type entry struct {
	name, text string
	sealed     []byte      // the user's ciphertext, unless its store has it
	version    api.Version // the key version that the workload reports; zero if the entry depends only on its store or disk
	root       api.ID      // the id of the key's root, if the program stores it
	key        int         // index of its key in userKind.keys, and of its map
	asked      uint64      // the counter that a function has requested explicitly, or 0
	promised   uint64      // the lowest counter that the documentation allows for this entry
}

// under reports whether the entry needs a key with this counter or an earlier one.
func (e entry) under(counter uint64) bool {
	return e.version.Counter != 0 && e.version.Counter <= counter
}

// user is a program that uses keys, together with the oracle's expectations of it.
type user struct {
	program
	*userKind
	w *world

	mu  sync.Mutex // guards log
	log strings.Builder

	machine, dir string
	firstBuild   int // the build that it ran before its handover
	ownBuild     int // the build that it runs while it has no policy, or 0 under the policy

	entries []entry   // must stay readable
	floor   uint64    // the lowest counter that new entries may have
	givenUp uint64    // the approvers have accepted the loss of entries up to this counter, which running processes may still use
	notices time.Time // when its processes will have noticed the last rotation
	saved   *savedState
	risk    risk
	stale   bool // a process may have keys from before the last loss in memory
	gone    bool // the approvers have accepted the loss of its only copy of a key

	choseRoot bool   // its owner has asked for a root generation by its number, or for the newest
	oldRecord []byte // an earlier key record, which the host can replay
	postponed bool   // a repair has skipped its lost handover
}

// savedState is the last backup of a user.
type savedState struct {
	backupFile
	entries []entry
	floor   uint64
	risk    risk
}

// user returns the workload with this name, and creates it on first use. A workload that starts after a rotation must never get an
// earlier version.
func (w *world) user(name string) *user {
	if at := slices.IndexFunc(w.users, func(u *user) bool { return u.name == name }); at >= 0 {
		return w.users[at]
	}
	at := slices.IndexFunc(userKinds, func(k userKind) bool { return k.name == name })
	if at < 0 {
		check(fmt.Errorf("there is no workload %q", name))
	}
	u := &user{userKind: &userKinds[at], w: w, machine: w.newName("machine"), dir: w.path(w.newName(name)), floor: w.live().Counter}
	if u.withoutPolicy {
		u.firstBuild, u.ownBuild, u.floor = w.builds.newest, w.builds.newest, 0
	}
	u.risk.disturbed = w.past.losses > 0
	if w.past.unrepaired || slices.ContainsFunc(w.holders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderBuild }) {
		u.floor = 0 // docs/reference/key-versions.md: a name may then have data that the cluster does not know
	}
	check(os.Mkdir(u.dir, 0o700))
	u.program = u.new(u)
	w.users = append(w.users, u)
	return u
}

func (u *user) build() int { return cmp.Or(u.ownBuild, u.w.builds.newest) }

// policy returns the policy in the workload's configuration, or "" before its handover.
func (u *user) policy() string {
	if u.ownBuild != 0 {
		return ""
	}
	return u.w.constraint
}

// constraint returns the constraint to which the workload's keys are bound.
func (u *user) constraint() string {
	return cmp.Or(u.policy(), u.w.imageOf(u.userKind, u.build()).Constraint())
}

func (u *user) place() *platform.Place { return u.w.place(u.machine, u.userKind, u.build()) }

// newestVersion returns the newest counter, with the root generation that this kind of workload requests.
func (u *user) newestVersion() api.Version {
	live := u.w.live()
	if !u.generations {
		live.Generation = api.FirstGeneration
	}
	return api.Version{Generation: live.Generation, Counter: live.Counter}
}

// awaitNotice waits until the user's processes know the newest version.
func (u *user) awaitNotice() {
	time.Sleep(time.Until(u.notices))
}

func (u *user) shutDown() {
	u.stop()
	u.notices = time.Time{}
	u.givenUp = 0
	u.stale = false
}

func (u *user) moveMachine() bool {
	u.shutDown()
	u.machine = u.w.newName("machine")
	return true
}

// addEntry writes a new entry at an instance, and checks its key. It returns false if the write is refused.
func (u *user) addEntry(instance int) bool {
	if instance > 0 && !u.twoInstances {
		return false
	}
	e := entry{name: u.w.newName("entry"), text: u.w.newName("text") + ".", promised: u.floor}
	if u.twoMaps && len(u.entries)%2 == 1 {
		e.key, e.promised = 1, 0
	}
	if u.follows && u.ownBuild == 0 && !time.Now().Before(u.notices) {
		e.promised = u.w.live().Counter
	}
	if err := u.write(instance, &e, false); err != nil {
		u.w.logf("the write is refused: %v", err)
		return false
	}
	u.checkKeyOf(e, instance)
	u.checkRootOf(e)
	u.copyRecord()
	u.risk.noRecord = u.risk.noRecord || (instance > 0 && len(u.entries) == 0) // the first instance has not used the key yet
	u.entries = append(u.entries, u.judged(e))
	u.spy(u.entries[len(u.entries)-1:])
	u.giveUp(func(e entry) bool { return e.under(u.givenUp) }) // a running process may still write under a version whose loss was accepted
	return true
}

// judged returns a written entry with its final lowest counter. Nothing is guaranteed for a workload without a policy.
func (u *user) judged(e entry) entry {
	e.promised = max(e.promised, e.version.Counter)
	if u.ownBuild != 0 {
		e.promised = 0
	}
	return e
}

// readEntries returns errWrongKey if an entry has another text, and the program was not refused.
func (u *user) readEntries(entries []entry) error {
	if len(entries) == 0 {
		return nil
	}
	texts, err := u.read(entries)
	for i, text := range texts {
		if text != entries[i].text {
			return fmt.Errorf("%w: %s reads %s of version %s", errWrongKey, u.name, entries[i].name, versionText(entries[i].version))
		}
	}
	if err != nil {
		u.w.logf("the read is refused: %v", err)
	}
	return err
}

// verify checks that all entries are readable. A refused workload must recover by itself within a minute, except after a loss, a
// restore or an attack, when the operators help. It reports whether any entry was read.
func (u *user) verify() bool {
	err := u.open()
	if err != nil && u.w.closedForNow() {
		u.w.count(countClosedForNow)
		return false
	}
	if errors.Is(err, workloadkeys.ErrWaiting) && u.w.rejectOffers() { // the refusal names the command that lists a planted offer
		err = u.open()
	}
	if err != nil && u.risk.disturbed {
		err = u.askForHelp()
	} else if err != nil {
		time.Sleep(time.Minute + noticeTime)
		err = u.open()
	}
	if err != nil {
		endSequence(u.limitOfRefusal(err.Error()), fmt.Errorf("%w: %s: %w", errLost, u.name, err))
	}
	u.noteOpened()
	u.w.done[countOpened+u.name] += len(u.entries)
	return len(u.entries) > 0
}

// askForHelp lets the operators work on a refusal, and returns it if they cannot resolve it. Their search for a root is slow, so it is
// skipped where a known limit applies.
func (u *user) askForHelp() error {
	people, refused := operators{u.w}, &owner{user: u}
	u.repeatPostponedHandover()
	refusal := people.answer(refused)
	for u.w.live().Counter < u.w.past.highest && people.tryRotation(refusal) {
		refusal = people.answer(refused)
	}
	if refusal == "" || (u.w.past.twoRoots && u.limitOfRefusal(refusal) == "" && people.tryRoots(refused)) {
		return nil
	}
	return errors.New(refusal)
}

// encryptAgain re-encrypts the entries of the first key under the newest version. With signed, the approvers then sign the move;
// otherwise the program declares it. The oracle expects the old entries until that has succeeded.
func (u *user) encryptAgain(signed bool) bool {
	if u.ownBuild != 0 || u.open() != nil {
		return false
	}
	if u.lags {
		u.awaitNotice()
	}
	u.choseRoot = u.choseRoot || u.generations
	next, version := slices.Clone(u.entries), u.newestVersion()
	for i := range next {
		if next[i].key != 0 {
			continue
		}
		next[i].name, next[i].promised = u.w.newName("entry"), 0
		if u.write(0, &next[i], true) != nil {
			return false
		}
		if next[i].version.Counter != 0 && next[i].version.Counter <= version.Counter {
			version.Counter = next[i].version.Counter
		}
		next[i] = u.judged(next[i])
	}
	say := u.sayMoved
	if signed && !u.numbered {
		say = u.signMoved
	}
	if err := say(version); err != nil {
		u.w.logf("the move is refused: %v", err)
		return false
	}
	if signed || !u.isProject() {
		u.risk.noteMove(signed, !signed)
	}
	u.entries = next
	if !u.w.past.unrepaired {
		u.floor = max(u.floor, version.Counter)
	}
	u.spy(u.entries)
	return true
}

// signMoved lets the approvers sign 'key moved' for the workload's holders. They leave a project's default version alone, because its
// code requests the new one by number.
func (u *user) signMoved(v api.Version) error {
	u.choseRoot = u.choseRoot || u.generations
	if !u.generations { // the header of a blob names the root of its version
		v.Generation = api.FirstGeneration
	}
	command := []string{"key", "moved", policyName, "--generation", fmt.Sprint(v.Generation), "--counter", fmt.Sprint(v.Counter)}
	for _, h := range u.w.holders() {
		if !u.owns(h) {
			continue
		}
		ofSecondMap := u.twoMaps && h.Name == u.keys[1].name
		movable := (h.Kind == api.HolderProgram && !u.isProject()) || h.Kind == api.HolderNamed
		if !ofSecondMap && movable {
			command = append(command, h.Kind+":"+h.Name)
		}
	}
	err := u.w.sign(command...)
	if err == nil && hasRecordFile(u.userKind) && !u.container { // a signed move does not update the file of record=
		u.deleteRecord()
	}
	return err
}

// signMovedTooEarly simulates a mistake: the approvers sign a move although nothing was re-encrypted. They thereby accept the loss of
// the old entries.
func (u *user) signMovedTooEarly() bool {
	newest := u.newestVersion()
	if u.ownBuild != 0 || u.signMoved(newest) != nil {
		return false
	}
	if s := u.saved; s != nil && slices.EqualFunc(s.entries, u.entries, func(a, b entry) bool { return a.name == b.name }) {
		u.saved = nil // the move covers exactly this data, so restoring it would not bring the old version back
	}
	u.risk.noteMove(true, false)
	u.givenUp, u.risk.movedEarly = newest.Counter-1, true
	u.giveUp(func(e entry) bool { return e.key == 0 && e.version.Counter != 0 && e.version != newest })
	return true
}

// owns reports whether a holder in the inventory belongs to this workload.
func (u *user) owns(h api.PolicyHolder) bool {
	name, _, _ := strings.Cut(h.Name, "@")
	return slices.ContainsFunc(u.keys, func(k keyName) bool { return k.name == name }) || (h.Kind == api.HolderStore && u.ownsStore(name))
}

// usesKey reports whether a key belongs to this workload. That includes the keys of its stores, whose names can change.
func (u *user) usesKey(name string) bool {
	return u.owns(api.PolicyHolder{Name: name}) || strings.HasPrefix(name, u.name+"/") || (u.isProject() && strings.HasPrefix(name, "functions/store/"))
}

// ownsStore reports whether a store holder belongs to this workload. A function host keeps its holder's id in projects.json.
func (u *user) ownsStore(name string) bool {
	id, ofHost := strings.CutPrefix(name, "functions/files-")
	for instance := 0; ofHost && instance < 2; instance++ {
		if list, _ := os.ReadFile(filepath.Join(u.instanceDir(instance), "projects.json")); strings.Contains(string(list), id) {
			return true
		}
	}
	return name == "app/"+u.name
}

// giveUp stops expecting the entries whose loss the approvers have accepted.
func (u *user) giveUp(lost func(entry) bool) {
	before := len(u.entries)
	u.entries = slices.DeleteFunc(u.entries, lost)
	u.w.done[countSignedLoss] += before - len(u.entries)
}

// noteRetirement drops the entries and backups that a retirement up to counter may destroy, as exceptions to property 2. Signed lists
// the holders that the approvers have given up. With unknownToo, they have also given up all holders that the inventory lacks. Backups
// lists the backups that they were warned about.
func (u *user) noteRetirement(counter uint64, signed []api.PolicyHolder, unknownToo bool, backups []string) {
	if u.ownBuild != 0 {
		return
	}
	u.risk.retiredUnlisted = u.risk.retiredUnlisted || u.risk.unlisted
	ofRetiredKey := func(e entry) bool { return e.under(counter) }
	signed = slices.DeleteFunc(slices.Clone(signed), func(h api.PolicyHolder) bool { return !u.owns(h) })
	whole := func(h api.PolicyHolder) bool { return h.Kind == api.HolderStore || h.Kind == api.HolderDisk }
	if unknownToo || slices.ContainsFunc(signed, func(h api.PolicyHolder) bool { return !whole(h) }) {
		u.givenUp = counter
		u.giveUp(ofRetiredKey)
		if u.saved != nil && !u.container { // such entries are in no backup
			if u.saved.entries = slices.DeleteFunc(u.saved.entries, ofRetiredKey); len(u.saved.entries) == 0 {
				u.saved = nil
			}
		}
	}
	if u.keyInStore && len(signed) > 0 {
		u.giveUp(func(entry) bool { return true })
		u.gone, u.saved = true, nil
	}
	if slices.ContainsFunc(signed, whole) {
		u.shutDown() // it is gone, so it writes no more
		u.giveUp(func(entry) bool { return u.container })
		if !u.container {
			u.dir = u.w.path(u.w.newName(u.name))
		}
	}
	s := u.saved
	if s == nil {
		return
	}
	// The cluster does not list plain file copies. As documented, they become unreadable when their version is retired.
	needsRetiredKey := (s.counter != 0 && s.counter <= counter) || slices.ContainsFunc(s.entries, ofRetiredKey)
	if slices.Contains(backups, s.holder) || (s.holder == "" && needsRetiredKey) {
		u.saved = nil
	}
}

func (u *user) backUp() bool {
	if u.ownBuild != 0 || len(u.entries) == 0 {
		return false
	}
	time.Sleep(time.Second) // backups are named by their time in seconds
	file, err := u.backup(u.w.path(u.w.newName("backup")))
	if err != nil {
		u.w.logf("the backup is refused: %v", err)
		return false
	}
	u.saved = &savedState{file, slices.Clone(u.entries), u.floor, u.risk}
	return true
}

// restoreBackup replaces the workload's disk by its last backup. The approvers accept that backup, and thereby the loss of all later
// entries. If its version is disabled, they enable it after the first refusal.
func (u *user) restoreBackup() bool {
	if u.saved == nil {
		return false
	}
	u.moveMachine()
	u.entries = slices.Clone(u.saved.entries)
	u.floor = u.saved.floor
	u.dir = u.w.path(u.w.newName(u.name))
	u.noteRestore()
	u.risk.noRecord = u.saved.risk.noRecord
	err := u.restore(u.saved.backupFile)
	if u.w.closedForNow() {
		u.verify()
		u.w.reopen()
		if err != nil {
			u.shutDown()
			u.dir = u.w.path(u.w.newName(u.name))
			err = u.restore(u.saved.backupFile)
		}
	}
	if err != nil && strings.Contains(err.Error(), "only the unchanged stores open") && u.w.past.journalGap { // each store then names what it needs
		check(os.Remove(filepath.Join(u.dir, "backup.json")))
	}
	if err != nil && !u.risk.disturbed {
		endSequence(u.limitOfRefusal(err.Error()), fmt.Errorf("%w: %s: the backup: %w", errLost, u.name, err))
	}
	return u.verify()
}

// restoreMap restores the file of one map from the last backup. The approvers accept it when the app's error asks for that.
func (u *user) restoreMap(index int) bool {
	if u.saved == nil {
		return false
	}
	u.shutDown()
	dir := u.w.path(u.w.newName("restored"))
	must(u.w.claviger("backup", "restore", u.saved.file, dir))
	check(os.Rename(filepath.Join(dir, filepath.Base(u.mapFile(index))), u.mapFile(index)))
	u.entries = slices.DeleteFunc(u.entries, func(e entry) bool { return e.key == index })
	for _, e := range u.saved.entries {
		if e.key == index {
			u.entries = append(u.entries, e)
		}
	}
	u.noteRestore()
	u.floor = 0
	u.risk.oneMap = true
	u.risk.disturbed = true
	u.verify()
	return true
}

// handOverToPolicy performs a legitimate handover: the old build offers its keys, and the approvers accept them. If an unrepaired loss
// prevents that, they repair it first.
func (u *user) handOverToPolicy() bool {
	if u.ownBuild < u.w.builds.oldest || !u.w.allowed().has(u.ownBuild) {
		return false
	}
	u.shutDown()
	if u.risk.disturbed && !u.verify() {
		return false
	}
	if !u.w.worked(u.offerAndSign()) {
		u.w.reopen()
		check(u.offerAndSign())
	}
	u.shutDown()
	u.ownBuild = 0
	return true
}

// offerAndSign lets the user's own build offer its key. The approvers accept the offer of that build, and no other.
func (u *user) offerAndSign() error {
	var names []string
	for _, key := range u.keys {
		names = append(names, key.name)
	}
	code := measurementsOf(u.w.imageOf(u.userKind, u.ownBuild))
	u.w.settleOffers(func(string) bool { return true }, append(names, "--reject")...)
	err := u.handOver(false)
	if u.w.settleOffers(func(offering string) bool { return strings.Contains(offering, code) }, names...) {
		err = u.handOver(false) // succeeds now that the offer is accepted
	}
	if slices.ContainsFunc(u.w.holders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderHandover && u.owns(h) }) {
		return errors.Join(err, errors.New("the offer still waits"))
	}
	return err
}

// forEver is the entry.minCounter of a stored secret, which a revocation protects without a rotation.
const forEver = math.MaxUint64

func (u *user) logger() *slog.Logger { return slog.New(slog.NewTextHandler(u, nil)) }

// Write appends a line to the workload's log.
func (u *user) Write(line []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.w.logf("%s: %s", u.name, line)
	return u.log.Write(line)
}

func (u *user) logged() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.log.String()
}
