package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// ErrLosesData refuses a retirement whose statement does not accept the loss of data.
var ErrLosesData = errors.New("state: a retirement destroys keys for good, so it needs --lose-data-unsafe")

// ErrNeeded refuses the retirement of keys that a holder (a store, disk or program) still needs, below LevelUnsafeRetirement.
var ErrNeeded = errors.New("state: the keys are still needed")

// Need is a holder of a policy's keys with the version that it needs.
type Need struct {
	Holder              api.Holder
	Generation, Counter uint64
	Use                 *Use       // set for a single build, with the kind api.HolderBuild; read only
	By                  *Requester // the enclave that was refused, or that offered the keys; read only
	HandedOver          bool       // the name uses keys from another constraint; if By is set, approvers have signed the handover
	Offer               api.ID     // the offer's id, for the kind api.HolderHandover
	Replaces            bool       // programs have already used a different key with this name
	MovedFrom           uint64     // see api.HoldReply
	Stamp               api.HoldStamp
	Wanted              *api.Wanted // set in the report of a refusal
}

// Prevents reports whether the holder is no backup, and so prevents a retirement below LevelUnsafeRetirement.
func (n *Need) Prevents() bool { return n.Holder.Kind != api.HolderBackup }

// Needs returns the holders of a policy, the oldest counter first. The list is empty below LevelHolds.
func (m *Machine) Needs(p *Policy) []Need { return m.frozenData().listNeeds(p) }

func (d *data) listNeeds(p *Policy) []Need {
	if d.level < LevelHolds {
		return nil
	}
	var list []Need
	for r := range d.holds.rowsOf(p.ID, "") {
		list = append(list, d.holds.needOf(r))
	}
	list = append(list, d.holds.buildsWithoutHolds(p)...)
	// Unknown holders may need any live counter, so each of the following placeholders needs the oldest one, p.Retired+1.
	if d.level >= LevelDisabling && p.versions.Checked < d.holds.lossEpoch {
		list = append(list, Need{Holder: lostHolders, Counter: p.Retired + 1})
	}
	if p.versions.Unlisted > p.Retired {
		list = append(list, Need{Holder: api.Holder{Kind: api.HolderBuild, Name: api.OtherHolders}, Counter: p.Retired + 1})
	}
	slices.SortStableFunc(list, func(a, b Need) int { return cmp.Compare(a.Counter, b.Counter) })
	return list
}

// lostHolders stands for all holders that a recovery may have lost.
var lostHolders = api.Holder{Kind: api.HolderBuild, Name: api.LostHolders}

func (s *holds) needOf(r *holdRow) Need {
	n := Need{
		Holder:     api.Holder{Kind: r.Kind, Name: r.Name},
		Generation: r.Hold.Generation,
		Counter:    r.Hold.Counter,
		MovedFrom:  r.note.MovedFrom,
		Stamp:      r.stamp.toAPI(),
		Wanted:     r.stamp.Wanted.toAPI(),
	}
	switch {
	case r.Kind == api.HolderHandover:
		n.By = r.note.By
		n.Offer = r.offerID()
		n.Replaces = s.offerReplacesKey(r)
	case r.Kind == api.HolderAsked || len(r.Hold.Wrapped) > 0:
		n.By = r.note.By
		n.HandedOver = r.Kind == api.HolderProgram
	}
	return n
}

// checkRetirement runs for each signature, so it also stops a proposal from before LevelUnsafeRetirement. It does not look at the
// holders: no list of them is complete, so none can make a retirement safe.
func (d *data) checkRetirement(p *Policy, s *govern.Statement) error {
	switch {
	case d.level < LevelUnsafeRetirement:
		return nil
	case s.Counter > max(p.Disabled(), p.Retired):
		return fmt.Errorf("%w: version %d is not disabled, so it cannot be retired; see 'claviger key disable --help'", ErrCounter, s.Counter)
	case !s.LoseDataUnsafe:
		return ErrLosesData
	}
	return nil
}

// maxHoldersInRefusal is how many holders the error of checkUnneeded lists by name.
const maxHoldersInRefusal = 20

// checkUnneeded returns nil if no holder needs the keys that a statement retires, or if the approvers have declared these
// holders gone. Only statements from below LevelUnsafeRetirement can fail it, and their logs must replay with the same result.
func (d *data) checkUnneeded(p *Policy, s *govern.Statement) error {
	if d.level < LevelHolds || s.LoseDataUnsafe {
		return nil
	}
	var names []string
	gone := strings.Fields(s.Gone)
	for _, n := range d.listNeeds(p) {
		losesItsVersion := n.Counter > p.Retired && n.Counter <= s.Counter
		if losesItsVersion && n.Prevents() && !slices.Contains(gone, n.Holder.String()) {
			names = append(names, fmt.Sprintf("%s (version %d)", n.Holder, n.Counter))
		}
	}
	if len(names) > maxHoldersInRefusal {
		names = append(names[:maxHoldersInRefusal], fmt.Sprintf("%d more", len(names)-maxHoldersInRefusal))
	}
	if len(names) > 0 {
		return fmt.Errorf("%w by %s", ErrNeeded, strings.Join(names, ", "))
	}
	if !d.policyConfirmed(p) {
		return fmt.Errorf("%w, possibly: a recovery has lost entries that may have recorded holders. The approvers must first run 'claviger repair --key KEY'",
			ErrNeeded)
	}
	return nil
}

// policyConfirmed reports whether the approvers have confirmed a policy since the last recovery that may have lost holds or
// secrets. It is true if there was no such recovery.
func (d *data) policyConfirmed(p *Policy) bool {
	return d.holds.lossEpoch == 0 || d.confirmedEpoch(p) >= d.holds.lossEpoch
}

// changeHolds applies a statement to the holds, which record the version that each holder needs. The argument before is the
// policy before the statement. p is the policy after the statement, and changeHolds may change it further.
func (d *data) changeHolds(before, p *Policy, s *govern.Statement) error {
	switch s.Kind {
	case govern.RetireKeys:
		if err := d.checkUnneeded(before, s); err != nil {
			return err
		}
		d.retireHolders(p, before.Retired, s)
	case govern.RotateKeys:
		if d.level >= LevelKeyRecords {
			d.holds.bindEarlierHolds(before, s.Counter)
		}
	case govern.MoveHolders:
		return d.setHolderVersions(p, s)
	case govern.SettleHandover:
		return d.settleOffers(before, s.Handover)
	}
	return nil
}

// retireHolders removes the holders of the versions that a statement retires. The argument retiredBefore is the highest
// counter that was retired earlier.
//
// A program's hold stays, so that its key name gets a refusal and never another key. A store's hold stays too, unless the
// approvers declare the store gone. If a key name has also been used with a version that is not retired, it gets a hold on the
// remaining versions.
func (d *data) retireHolders(p *Policy, retiredBefore uint64, s *govern.Statement) {
	gone := strings.Fields(s.Gone)
	if d.level >= LevelDisabling && slices.Contains(gone, lostHolders.String()) {
		p.versions.Checked = d.epoch
	}
	var usedLater []*holdRow
	for r := range d.holds.rowsOf(p.ID, "") {
		if r.note.Former != nil {
			d.holds.resetFormerKeys(r)
		}
		if r.Hold.Counter > s.Counter {
			continue
		}
		stays := r.Kind == api.HolderProgram || (r.Kind == api.HolderStore && !slices.Contains(gone, r.Kind+":"+r.Name))
		if !stays {
			d.holds.removeRow(r)
		}
		newlyRetired := r.Hold.Counter > retiredBefore
		usedLiveCounter := r.note.Newest > s.Counter
		if usedLiveCounter && newlyRetired && len(r.Hold.Wrapped) == 0 {
			usedLater = append(usedLater, r)
		}
	}
	for _, r := range usedLater {
		d.holdLaterVersions(p, r, s.Counter+1)
	}
}

// resetFormerKeys runs at a retirement, for a name that once used keys handed over from an inline constraint. It sets the
// counter of those former keys to 1, which clients read as the oldest live version. The wrapped keys stay in the row,
// because the build from before the handover must still see that the handover took place.
func (s *holds) resetFormerKeys(r *holdRow) {
	former := *r.note.Former
	former.Counter = 1
	next := *r
	next.note.Former = &former
	_ = s.replaceRow(r, &next) // cannot fail, because the size stays the same
}

// holdLaterVersions adds a holder for the counters from oldestLive on, for a name whose row r is on a retired counter.
func (d *data) holdLaterVersions(p *Policy, r *holdRow, oldestLive uint64) {
	next := &holdRow{
		Owner:    p.ID,
		Governed: true,
		Kind:     api.HolderNamed,
		Name:     r.Name,
		Hold:     Hold{Generation: r.Hold.Generation, Counter: oldestLive},
		Epoch:    d.epoch,
		note:     holdNote{Newest: r.note.Newest},
	}
	if r.Kind == api.HolderAsked {
		next.Kind = api.HolderAsked
		next.note.By = r.note.By
	}
	old := d.holds.rowByKey(next.key())
	if old != nil {
		next.note.Newest = max(next.note.Newest, old.highestCounter())
	}
	if err := d.holds.replaceRow(old, next); err != nil { // the holder does not fit
		p.versions.Unlisted = max(p.versions.Unlisted, r.note.Newest)
	}
}

// setHolderVersions carries out a MoveHolders statement. With it, the approvers confirm that the holders' data uses the
// version that the statement names.
func (d *data) setHolderVersions(p *Policy, s *govern.Statement) error {
	target := Hold{Generation: max(s.Generation, api.FirstGeneration), Counter: s.Counter}
	if target.Counter > p.Counter || target.Generation > d.generation {
		return fmt.Errorf("%w: version %d.%d does not exist; the newest is %d.%d",
			ErrCounter, target.Generation, target.Counter, d.generation, p.Counter)
	}
	needsBefore := d.listNeeds(p)
	isRepetition := s.Repeats > 0 // the statement repeats one of epoch s.Repeats that a recovery has lost
	holdsMayBeLost := isRepetition || p.versions.Checked < d.holds.lossEpoch || !d.policyConfirmed(p)

	for text := range strings.FieldsSeq(s.Holders) {
		kind, name, _ := strings.Cut(text, ":")
		old := d.holds.findRow(p.ID, kind, name)
		if isRepetition && old != nil && old.stamp.Moved && old.stamp.Epoch > s.Repeats {
			continue // the holder was moved again after the lost statement
		}

		// Remove the reports of refusals for a program's key name. Such a report shows that the hold may be lost or wrong, even
		// if no recovery is known to have lost entries.
		mayBeLost := holdsMayBeLost
		if !isRepetition && kind == api.HolderProgram {
			hadReports := d.holds.removeReports(p.ID, name, func(*Wanted) bool { return true })
			mayBeLost = mayBeLost || hadReports
		}

		isListed := slices.ContainsFunc(needsBefore, func(n Need) bool { return n.Holder == api.Holder{Kind: kind, Name: name} })
		undoesMove := old != nil && old.note.MovedFrom == target.Counter
		switch {
		case isListed && kind == api.HolderBuild:
			if err := d.endBuildHolder(p, name, target.Counter); err != nil {
				return fmt.Errorf("%w: %s: %w", ErrStatement, text, err)
			}
		case kind == api.HolderProgram && isFunctionsKey(name) && !mayBeLost && !undoesMove:
			return fmt.Errorf("%w: %s is a function key, and cannot change its version because function hosts keep copies: keep that version, or delete the project",
				ErrStatement, text)
		case !isListed && kind == api.HolderProgram && mayBeLost: // create the hold again
			old = &holdRow{Owner: p.ID, Governed: true, Kind: kind, Name: name}
		case !isListed:
			return fmt.Errorf("%w: %s is not a holder; see 'claviger key inventory %s'", ErrStatement, text, p.Name)
		}
		if err := d.setHolderVersion(p, old, target, isRepetition); err != nil {
			return fmt.Errorf("%w: %s: %w", ErrStatement, text, err)
		}
	}
	return nil
}

// isFunctionsKey reports whether a function host uses a key for a project without data, or for a project's code. Approvers
// cannot change the version of such a key, except after a loss, or to undo an earlier change.
func isFunctionsKey(name string) bool {
	return strings.HasPrefix(name, "functions/project/") || strings.HasPrefix(name, "functions/code/")
}

// setHolderVersion changes the version that a holder needs to the target version. It is given the holder's current row.
func (d *data) setHolderVersion(p *Policy, old *holdRow, target Hold, isRepetition bool) error {
	if old == nil { // the holder is a build, or an earlier holder in the statement has removed it
		return nil
	}
	if old.Kind == api.HolderAsked {
		if target.Counter <= old.highestCounter() && old.stamp.Wanted == nil {
			return fmt.Errorf("it has asked for version %d, so name a later one", old.highestCounter())
		}
		d.holds.removeRow(old)
		return nil
	}

	isProgram := old.Kind == api.HolderProgram
	next := *old
	next.Hold = target
	next.Hold.Kept = isProgram
	next.Epoch = d.epoch
	next.stamp = d.newStamp(!isRepetition) // only an original statement marks the hold as moved

	if isRepetition { // the lost entries may also have had a later move, so a repetition confirms nothing
		next.Epoch = old.Epoch
		next.stamp.Disputed = old.stamp.Disputed
		if isProgram {
			d.holds.removeReports(p.ID, old.Name, next.settlesConflict)
		}
	}
	if err := next.inheritFrom(old); err != nil {
		return err
	}
	if next.Hold.Counter <= p.Retired {
		return ErrHoldRetired
	}

	if isProgram {
		// Record where the move began: at the start of an earlier move that is not acknowledged yet, or else at the old counter.
		if from := cmp.Or(old.note.MovedFrom, old.Hold.counterOfName()); from != target.Counter {
			next.note.MovedFrom = from
		}
		// The move also covers the program's requests for older versions by number.
		if named := d.holds.findRow(p.ID, api.HolderNamed, old.Name); named != nil && named.Hold.Counter < target.Counter {
			d.holds.removeRow(named)
		}
	}
	return d.holds.replaceRow(d.holds.rowByKey(next.key()), &next)
}
