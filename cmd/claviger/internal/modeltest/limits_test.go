//go:build linux

package modeltest

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"

	"github.com/claviger/claviger/kds/api"
)

// limit names a failure that docs/explanation/threat-model.md lists as a known limit. A sequence that reaches one ends with a panic of
// this type, and is counted instead of failing the test.
type limit string

const (
	limitUnnoticed   limit = "wrong key: no record, and a loss that was unnoticed or confirmed without its statements"
	limitRestored    limit = "wrong key: no record, and data restored from before a move"
	limitTampered    limit = "wrong key: the host has deleted or replaced the key map, and a loss has taken a move"
	limitUnseenMove  limit = "wrong key: a lost move that no record has seen"
	limitEarlyMove   limit = "wrong key: a move that was signed before the data had moved"
	limitEarlyCopy   limit = "wrong key: a backup from between a re-encryption and its recorded move"
	limitNoJournal   limit = "refusal: no journal and no record has the lost version"
	limitKeyMaterial limit = "refusal: no journal has the policy's first statement or the handover"
	limitRevoked     limit = "refusal: a lost handover needs a build that is revoked"
	limitHolders     limit = "refusal: a signed retirement, while the list of holders was incomplete"
)

// risk records the events in a workload's past that can excuse a failure as a known limit. Only the oracle reads it.
type risk struct {
	disturbed bool // after a loss, a restore or tampering, a refusal may need the operators' help

	noRecord     bool // the key record was deleted or replaced, and the workload has not rewritten it
	pinLost      bool // a loss has changed the version that the cluster pins for one of its keys
	handoverLost bool // that loss may include its handover
	confirmed    bool // that loss was repaired
	unguarded    bool // since then, the cluster has released keys without guarding against that loss
	restored     bool // the data was restored from before the last move
	earlyCopy    bool // when that backup was made, neither the cluster nor a key record had the preceding move
	oneMap       bool // only a part of the data was restored

	moves        int  // how often the data has changed its key version
	moveUnsigned bool // the last move is in no journal
	moveUnseen   bool // the last move is in no key record
	movedEarly   bool // the approvers have signed a move although the data was not re-encrypted

	unlisted        bool // the inventory may lack a version that the data needs
	retiredUnlisted bool // a version was retired while the inventory may have been incomplete
}

// pin is the version that the cluster has recorded for a key name.
type pin struct {
	generation, counter uint64
	handedOver          bool
}

func (wl *workload) readPins() (all []pin) {
	for _, key := range wl.keys {
		reply, _ := wl.w.adminClient.Versions(wl.w.callContext(), api.VersionsRequest{Constraint: wl.keyConstraint(), Name: key.name}) // the policy may be lost
		all = append(all, pin{reply.Pinned.Generation, reply.Pinned.Counter, reply.HandedOver})
	}
	return all
}

// noteLoss compares the workload's pins with those from before a loss.
func (wl *workload) noteLoss(before []pin) {
	r := &wl.risk
	r.confirmed = r.confirmed && r.pinLost
	r.unguarded = (r.unguarded && r.pinLost) || wl.w.past.unguarded
	if !slices.Equal(before, wl.readPins()) {
		r.pinLost = true
		r.handoverLost = r.handoverLost || (wl.withoutPolicy && wl.ownBuild == 0)
	}
	r.disturbed = true
	r.unlisted = true
	wl.stale = true
	wl.minCounter = 0
	if wl.saved != nil {
		wl.saved.holder, wl.saved.minCounter = "", 0
	}
}

// noteRestore records that the data now comes from the last backup. Only an app returns to the backup's key version without help.
func (wl *workload) noteRestore() {
	r, then := &wl.risk, wl.saved.risk
	r.restored = r.restored || then.restored || then.moves != r.moves
	r.unlisted = true
	r.earlyCopy = then.pinLost && then.moves > 0 && (then.moveUnseen || then.noRecord)
	r.disturbed = r.disturbed || (r.restored && !wl.hasStorage)
	if r.restored {
		r.noteMove(false, !then.moveUnseen)
	}
}

func (r *risk) noteMove(signed, seen bool) {
	r.moves++
	r.moveUnsigned, r.moveUnseen = !signed, !seen
}

// noteOpened clears the risks that no longer apply once a restarted process has read all its data on a repaired cluster.
func (wl *workload) noteOpened() {
	if r := &wl.risk; !wl.w.past.unrepaired && !wl.stale && len(wl.entries) > 0 {
		r.noRecord = false
		r.pinLost = false
		r.unguarded = false
		r.moveUnseen = false
		r.restored = false
		r.earlyCopy = false
		r.oneMap = false
		r.unlisted = r.unlisted && wl.name == "inbox" // this program gets all versions, and does not report which it needs
	}
}

// hasRecord reports whether an instance has an intact key record. Only the first instance has the data.
func (wl *workload) hasRecord(instance int) bool {
	return wl.keepsRecord && instance == 0 && !wl.risk.noRecord
}

// limitOfWrongKey returns the known limit that excuses a wrong key, or "" if there is none. These are the exceptions to property 1.
func (wl *workload) limitOfWrongKey(instance int) limit {
	r, noRecord := wl.risk, !wl.hasRecord(instance)
	blind := r.unguarded || (r.confirmed && wl.w.past.journalGap)
	// Until the confirmation, a workload without records must be refused. An outdated record can agree with the outdated hold.
	served := r.confirmed || (wl.keepsRecord && instance == 0)
	rootUnknown := wl.w.past.twoRoots && wl.w.past.journalGap && !wl.pinned
	unrecordedMoveLost := r.pinLost && r.moves > 0 && (noRecord || r.moveUnseen)
	switch {
	case noRecord && ((r.pinLost && blind) || rootUnknown):
		return limitUnnoticed
	case noRecord && r.restored:
		return limitRestored
	case unrecordedMoveLost && ((r.moveUnsigned && served) || blind):
		return limitUnseenMove
	case wl.keepsRecord && wl.hasStorage && r.noRecord && r.pinLost && r.moves > 0:
		return limitTampered
	case r.earlyCopy:
		return limitEarlyCopy
	case r.movedEarly && r.pinLost:
		return limitEarlyMove
	}
	return ""
}

// limitOfRefusal returns the known limit that excuses a permanent refusal, or "" if there is none. These are exceptions to property 2.
func (wl *workload) limitOfRefusal(refusal string) limit {
	past := wl.w.past
	switch {
	case wl.risk.retiredUnlisted && (strings.Contains(refusal, "retire") || !wl.hasStorage):
		return limitHolders
	case past.journalGap && wl.risk.handoverLost:
		return limitKeyMaterial
	case wl.postponed && !wl.w.allowedBuilds().containsBuild(wl.firstBuild) &&
		(strings.Contains(refusal, "handover was lost") || strings.Contains(refusal, "not configured to open the blob")):
		return limitRevoked
	case past.journalGap && !wl.hasRecord(0) && !wl.hasStorage && (past.twoRoots || wl.w.liveVersions().Counter < past.highest):
		return limitNoJournal
	}
	return ""
}

// endSequence ends the sequence at the known limit l, or fails it with err if l is empty.
func endSequence(l limit, err error) {
	if l != "" {
		panic(l)
	}
	panic(failure{err})
}

// readAllEntries reads all entries, and returns the error if the workload is refused. A wrong key ends the sequence.
func (wl *workload) readAllEntries() error {
	err := wl.readEntries(wl.entries)
	if errors.Is(err, errWrongKey) {
		endSequence(wl.limitOfWrongKey(0), err)
	}
	return err
}

// checkKeyOf checks that a new entry is encrypted with the same key as the earlier ones. The program does not check that itself.
func (wl *workload) checkKeyOf(e entry, instance int) {
	for _, old := range wl.entries {
		if id := keyIDOf(e.sealed); wl.pinned && old.key == e.key && old.requestedCounter == e.requestedCounter && id != keyIDOf(old.sealed) {
			endSequence(wl.limitOfWrongKey(instance), fmt.Errorf("%w: %s has written %s with another key than %s", errWrongKey, wl.name, e.name, old.name))
		}
	}
}

// owner simulates the person who runs a refused workload. It implements refusedWorkload.
type owner struct {
	*workload
	guessing bool // the last version tried was wrong, so the owner keeps the workload stopped
}

func (o *owner) restartAndRead() string {
	if o.guessing {
		return "no answer to the conflict opens the data"
	}
	o.shutDown()
	logged := len(o.logText())
	if err := o.readAllEntries(); err != nil {
		synctest.Wait()
		return o.logText()[logged:] + err.Error()
	}
	o.noteOpened()
	return ""
}

func (o *owner) opensWith(key string, reported bool) bool {
	r := &o.risk
	recordIsCurrent := o.hasRecord(0) && !r.oneMap && !r.moveUnseen && !r.movedEarly
	clusterIsComplete := !r.retiredUnlisted && !o.w.past.journalGap
	if !reported && o.guessing && recordIsCurrent && clusterIsComplete {
		panic(failure{fmt.Errorf("%w: %s has a record, but reports another version than that of its data", errWrongKey, o.name)})
	}
	o.shutDown()
	o.minCounter = 0
	err := o.readEntries(slices.DeleteFunc(slices.Clone(o.entries), func(e entry) bool { return o.keys[e.key].name != key }))
	if o.guessing = errors.Is(err, errWrongKey); !o.guessing {
		r.noteMove(true, err == nil)
	} else if !o.hasStorage && r.noRecord {
		o.deleteRecord() // the record now has the wrong version
	}
	return !o.guessing
}

// ruledOut assumes that a project's owner has noted the version that the inventory showed before the loss. That owner cannot try
// versions: getProjectKeyAt is refused while the name is ambiguous, and a function key moves only once for each report.
func (o *owner) ruledOut(v api.Version) bool {
	p, isProject := o.program.(*project)
	return isProject && len(o.entries) > 0 && p.pinned > 0 && p.pinned != v.Counter
}

func (o *owner) mustOpen(key string) {
	if !o.opensWith(key, true) {
		endSequence(o.limitOfPrintedMove(), fmt.Errorf("%w: %s, after the move that 'repair' has printed", errWrongKey, o.name))
	}
}

// limitOfPrintedMove returns the known limit that excuses a wrong --move command from 'claviger repair', or "" if there is none. The
// command takes its version from a key record, so it can be wrong if that record is.
func (o *owner) limitOfPrintedMove() limit {
	switch r := o.risk; {
	case o.keepsRecord && r.noRecord:
		return limitTampered
	case o.keepsRecord && r.moveUnseen:
		return limitUnseenMove
	case r.movedEarly:
		return limitEarlyMove
	}
	return ""
}

func (o *owner) keepGeneration(generation uint64) bool {
	return o.ownBuild != 0 && o.declareMoved(api.Version{Generation: generation, Counter: 1}) == nil && o.opensWith(o.name, false)
}

func (o *owner) removeRecordNamedIn(refusal string) bool {
	file := o.recordFile()
	if file == "" || (!o.risk.noRecord && !o.risk.movedEarly) || !strings.Contains(refusal, strings.TrimSuffix(filepath.Base(file), ".a")) {
		return false
	}
	o.w.countEvent(countRemedy + "a removed record")
	return o.deleteRecord()
}

func (o *owner) replaceRecord(candidates []api.Version) bool {
	if r := o.risk; filepath.Base(o.recordFile()) != recordName || (!r.noRecord && !r.movedEarly && !r.moveUnseen) {
		return false // without one of these causes, an outdated record is a defect
	}
	return o.keepIfDataOpens(o.pinnedVersion()) || slices.ContainsFunc(candidates, o.keepIfDataOpens)
}

// keepIfDataOpens tries version v on the data, and records it if all entries decrypt. 'claviger run' advises this for an outdated key
// record.
func (o *owner) keepIfDataOpens(v api.Version) bool {
	key, err := runProgram{baseProgram{o.workload}}.runWith(",version=" + versionText(v))
	if err != nil || slices.ContainsFunc(o.entries, func(e entry) bool { return decryptText(key, e.sealed) == "" }) {
		return false
	}
	if err = o.declareMoved(v); errorMentions(err, errors.New("remove the record's file")) && o.deleteRecord() {
		err = o.declareMoved(v)
	}
	if err == nil {
		o.guessing, o.minCounter = false, 0
		o.risk.noteMove(false, true)
	}
	return err == nil
}
