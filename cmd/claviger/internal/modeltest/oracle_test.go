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

// entry is a text that a user has confirmed.
type entry struct {
	name, text string
	sealed     []byte      // the user's ciphertext, unless its store has it
	version    api.Version // of its key, as the user says. Zero: it opens whenever its store or disk does
	root       api.ID      // if the program stores it
	key        int         // index of its key in userKind.keys, and of its map
	asked      uint64      // the counter that a function has named; 0: none
	promised   uint64      // the docs promise this counter at least
}

// under reports whether the entry needs a key with this counter or an earlier one.
func (e entry) under(counter uint64) bool {
	return e.version.Counter != 0 && e.version.Counter <= counter
}

// user is a program, and what the test expects of it.
type user struct {
	program
	*userKind
	w *world

	mu  sync.Mutex // guards log
	log strings.Builder

	machine, dir string
	firstBuild   int
	ownBuild     int // until its handover, it stays this build and has no policy; else 0

	entries []entry   // that must open
	floor   uint64    // new entries have this counter at least
	givenUp uint64    // people have signed for the loss of its entries up to this counter, and its processes may not know
	notices time.Time // when its processes know the last rotation
	saved   *savedState
	risk    risk
	stale   bool // a process may have keys from before the last loss in memory
	gone    bool // people have signed for the loss of its only copy of a key

	choseRoot bool   // its owner has asked for a root generation by its number, or for the newest
	oldRecord []byte // the host's copy
	postponed bool   // a repair has skipped its lost handover
}

// savedState is the last backup of a user.
type savedState struct {
	backupFile
	entries []entry
	floor   uint64
	risk    risk
}

// user returns the user of a name. A user that begins after a rotation must never get an earlier version.
func (w *world) user(name string) *user {
	if at := slices.IndexFunc(w.users, func(u *user) bool { return u.name == name }); at >= 0 {
		return w.users[at]
	}
	at := slices.IndexFunc(userKinds, func(k userKind) bool { return k.name == name })
	if at < 0 {
		check(fmt.Errorf("there is no user %q", name))
	}
	u := &user{userKind: &userKinds[at], w: w, machine: w.newName("machine"), dir: w.path(w.newName(name)), floor: w.live().Counter}
	if u.withoutPolicy {
		u.firstBuild, u.ownBuild, u.floor = w.builds.newest, w.builds.newest, 0
	}
	if u.risk.disturbed = w.past.losses > 0; w.past.unrepaired || slices.ContainsFunc(w.holders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderBuild }) {
		u.floor = 0 // docs/reference/key-versions.md: a name may then have data that the cluster does not know
	}
	check(os.Mkdir(u.dir, 0o700))
	u.program = u.new(u)
	w.users = append(w.users, u)
	return u
}

func (u *user) build() int { return cmp.Or(u.ownBuild, u.w.builds.newest) }

// policy is what the user's configuration names.
func (u *user) policy() string {
	if u.ownBuild != 0 {
		return ""
	}
	return u.w.constraint
}

// constraint is what the user's keys are bound to.
func (u *user) constraint() string {
	return cmp.Or(u.policy(), u.w.imageOf(u.userKind, u.build()).Constraint())
}

func (u *user) place() *platform.Place { return u.w.place(u.machine, u.userKind, u.build()) }

// newestVersion has the generation that the user asks for.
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
	u.notices, u.givenUp, u.stale = time.Time{}, 0, false
}

func (u *user) moveMachine() bool {
	u.shutDown()
	u.machine = u.w.newName("machine")
	return true
}

// addEntry writes at an instance. Only a confirmed write counts.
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
	u.risk.noRecord = u.risk.noRecord || instance > 0 && len(u.entries) == 0 // the first instance has not used the key yet
	u.entries = append(u.entries, u.judged(e))
	u.spy(u.entries[len(u.entries)-1:])
	u.giveUp(func(e entry) bool { return e.under(u.givenUp) }) // a process that was given up may still have its key
	return true
}

// judged completes an entry that was written.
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

// verify checks that all entries open. A refused user has a minute to go on by itself. People help only after a loss, a restore or an attack.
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

// askForHelp returns the refusal that the operators cannot end. Their search by trial is slow, so the test skips it where it must fail.
func (u *user) askForHelp() error {
	people, refused := operators{u.w}, &owner{user: u}
	u.repeatPostponedHandover()
	refusal := people.answer(refused)
	for u.w.live().Counter < u.w.past.highest && people.tryRotation(refusal) {
		refusal = people.answer(refused)
	}
	if refusal == "" || u.w.past.twoRoots && u.limitOfRefusal(refusal) == "" && people.tryRoots(refused) {
		return nil
	}
	return errors.New(refusal)
}

// encryptAgain decrypts the entries of the first key, and writes them under the newest version. Then the approvers sign the move, or the program
// declares it. The old entries count until that has worked.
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
	if u.entries = next; !u.w.past.unrepaired {
		u.floor = max(u.floor, version.Counter)
	}
	u.spy(u.entries)
	return true
}

// signMoved is sayMoved by the approvers. They leave a project's own version alone, because its code names the new one.
func (u *user) signMoved(v api.Version) error {
	u.choseRoot = u.choseRoot || u.generations
	if !u.generations { // the header of a blob names the root of its version
		v.Generation = api.FirstGeneration
	}
	command := []string{"key", "moved", policyName, "--generation", fmt.Sprint(v.Generation), "--counter", fmt.Sprint(v.Counter)}
	for _, h := range u.w.holders() {
		if u.owns(h) && !(u.twoMaps && h.Name == u.keys[1].name) && (h.Kind == api.HolderProgram && !u.isProject() || h.Kind == api.HolderNamed) {
			command = append(command, h.Kind+":"+h.Name)
		}
	}
	err := u.w.sign(command...)
	if err == nil && hasRecordFile(u.userKind) && !u.container { // a file of record= does not follow the approvers
		u.deleteRecord()
	}
	return err
}

// signMovedTooEarly is a mistake: no entry has moved. The approvers sign for their loss.
func (u *user) signMovedTooEarly() bool {
	newest := u.newestVersion()
	if u.ownBuild != 0 || u.signMoved(newest) != nil {
		return false
	}
	if s := u.saved; s != nil && slices.EqualFunc(s.entries, u.entries, func(a, b entry) bool { return a.name == b.name }) {
		u.saved = nil // they have signed for this very data, so its restore sets no name back
	}
	u.risk.noteMove(true, false)
	u.givenUp, u.risk.movedEarly = newest.Counter-1, true
	u.giveUp(func(e entry) bool { return e.key == 0 && e.version.Counter != 0 && e.version != newest })
	return true
}

// owns reports whether a holder is of this user.
func (u *user) owns(h api.PolicyHolder) bool {
	name, _, _ := strings.Cut(h.Name, "@")
	return slices.ContainsFunc(u.keys, func(k keyName) bool { return k.name == name }) || h.Kind == api.HolderStore && u.ownsStore(name)
}

// usesKey also knows the keys of stores, whose names can change.
func (u *user) usesKey(name string) bool {
	return u.owns(api.PolicyHolder{Name: name}) || strings.HasPrefix(name, u.name+"/") || u.isProject() && strings.HasPrefix(name, "functions/store/")
}

// ownsStore knows that a function host has the name of its holder in a file.
func (u *user) ownsStore(name string) bool {
	id, ofHost := strings.CutPrefix(name, "functions/files-")
	for instance := 0; ofHost && instance < 2; instance++ {
		if list, _ := os.ReadFile(filepath.Join(u.instanceDir(instance), "projects.json")); strings.Contains(string(list), id) {
			return true
		}
	}
	return name == "app/"+u.name
}

func (u *user) giveUp(lost func(entry) bool) {
	before := len(u.entries)
	u.entries = slices.DeleteFunc(u.entries, lost)
	u.w.done[countSignedLoss] += before - len(u.entries)
}

// noteRetirement has all exceptions from the first property that a retirement makes. Signed are the holders that the approvers have given up,
// and with unknownToo also all that the inventory lacks. Backups are those that they were shown.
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
		if u.giveUp(func(entry) bool { return u.container }); !u.container {
			u.dir = u.w.path(u.w.newName(u.name))
		}
	}
	// The cluster knows no plain copies, and the docs say that they end with their version.
	if s := u.saved; s != nil && (slices.Contains(backups, s.holder) || s.holder == "" && (s.counter != 0 && s.counter <= counter || slices.ContainsFunc(s.entries, ofRetiredKey))) {
		u.saved = nil
	}
}

func (u *user) backUp() bool {
	if u.ownBuild != 0 || len(u.entries) == 0 {
		return false
	}
	time.Sleep(time.Second) // the second is part of a backup's name
	file, err := u.backup(u.w.path(u.w.newName("backup")))
	if err != nil {
		u.w.logf("the backup is refused: %v", err)
		return false
	}
	u.saved = &savedState{file, slices.Clone(u.entries), u.floor, u.risk}
	return true
}

// restoreBackup loses the user's disk. People accept the last backup, and so the loss of all later entries. If its version is disabled,
// they enable it after the first refusal.
func (u *user) restoreBackup() bool {
	if u.saved == nil {
		return false
	}
	u.moveMachine()
	u.entries, u.floor, u.dir = slices.Clone(u.saved.entries), u.saved.floor, u.w.path(u.w.newName(u.name))
	u.noteRestore()
	u.risk.noRecord = u.saved.risk.noRecord
	err := u.restore(u.saved.backupFile)
	if u.w.closedForNow() {
		u.verify()
		if u.w.reopen(); err != nil {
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

// restoreMap puts back the file of one map from the last backup. People accept it when the app asks.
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
	u.floor, u.risk.oneMap, u.risk.disturbed = 0, true, true
	u.verify()
	return true
}

// handOverToPolicy is the honest handover. The approvers sign that the old build's key goes on. If a loss is in their way, they repair it.
func (u *user) handOverToPolicy() bool {
	if u.ownBuild < u.w.builds.oldest || !u.w.allowed().has(u.ownBuild) {
		return false
	}
	if u.shutDown(); u.risk.disturbed && !u.verify() {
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
		err = u.handOver(false) // it is done now
	}
	if slices.ContainsFunc(u.w.holders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderHandover && u.owns(h) }) {
		return errors.Join(err, errors.New("the offer still waits"))
	}
	return err
}

// forEver is promised for an entry without versions.
const forEver = math.MaxUint64

func (u *user) logger() *slog.Logger { return slog.New(slog.NewTextHandler(u, nil)) }

// Write takes a line of the user's log.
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
