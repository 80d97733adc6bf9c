package state

import (
	"bytes"
	"errors"
	"io"

	"github.com/claviger/claviger/kds/api"
)

// Size limits, in bytes, for the holds section of a snapshot and for the values in it. A hold records which key version a
// store, disk or program needs. Each hold counts against a capacity with at least its encoded size, so the capacities for
// holds also bound the section.
const (
	maxHoldsSize  = policyHoldsCapacity + constraintHoldsCapacity + 64 // the whole section; 64 bytes are for its header
	maxLossesSize = 16 * MaxGenerations                                // the list holds.losses
	maxHoldsValue = holdOverhead + maxBuildMarks*buildMarkSize         // any other single value
)

var errHoldRows = errors.New("the holds are inconsistent with the state")

// holdsSnapshot is the header of the holds section, which exists from LevelHolds on, and follows the registers. After the
// header come holds.nextRoot (from LevelDisabling on), holds.losses (from LevelKeyRecords on), the sorted rows, and the
// sorted build marks.
type holdsSnapshot struct {
	_           struct{} `cbor:",toarray"`
	Lost        uint64   // the epoch of the last recovery that lost entries
	Rows, Marks uint64   // how many rows (one for each hold) and how many buildMarks follow
}

func (d *data) writeHolds(w io.Writer) (int64, error) {
	if d.level < LevelHolds {
		return 0, nil
	}
	s := &d.holds
	out := newValueWriter(w)
	out.write(holdsSnapshot{Lost: s.lossEpoch, Rows: uint64(s.rows.len()), Marks: uint64(s.buildMarks.len())})
	if d.level >= LevelDisabling {
		out.write(s.nextRoot)
	}
	if d.level >= LevelKeyRecords {
		out.write(s.losses)
	}
	for _, value := range s.rows.iterateFrom(nil) {
		row := value.(*holdRow)
		out.write(row)
		if d.level >= LevelSecrets {
			out.write(row.debug)
		}
		if d.level >= LevelDisabling {
			out.write(row.note)
		}
		if d.level >= LevelKeyRecords {
			out.write(row.stamp)
		}
	}
	for _, marks := range s.buildMarks.iterateFrom(nil) {
		out.write(marks)
	}
	return out.flush()
}

// restoreHolds reads the holds, and refuses values that Apply cannot produce. The policies must be restored first.
func (d *data) restoreHolds(src *snapshotReader) error {
	if d.level < LevelHolds {
		return nil
	}
	var head holdsSnapshot
	if err := src.readValue(maxHoldsValue, &head); err != nil {
		return err
	}
	if d.level >= LevelDisabling {
		if err := src.readValue(maxHoldsValue, &d.holds.nextRoot); err != nil {
			return err
		}
		if err := d.policies.forEach(func(p *Policy) error { return p.checkVersions(d.generation, d.epoch) }); err != nil {
			return err
		}
	}
	if d.level >= LevelKeyRecords {
		if err := src.readValue(maxLossesSize, &d.holds.losses); err != nil {
			return err
		}
	}
	d.holds.lossEpoch = head.Lost
	d.holds.losses = orNil(d.holds.losses)
	if head.Lost > d.epoch || d.holds.nextRoot > d.generation {
		return errHoldRows
	}
	for _, l := range d.holds.losses {
		if l.Epoch > head.Lost || max(l.From, l.To) > d.generation {
			return errHoldRows
		}
	}

	if err := d.restoreHoldRows(src, head.Rows); err != nil {
		return err
	}
	return d.restoreBuildMarks(src, head.Marks)
}

// restoreHoldRows reads n rows, which must be sorted by their keys.
func (d *data) restoreHoldRows(src *snapshotReader, n uint64) error {
	var lastKey []byte
	for range n {
		r, err := readHoldRow(src, d.level)
		if err != nil {
			return err
		}
		if bytes.Compare(lastKey, r.key()) >= 0 || !d.validRestoredHold(r) {
			return errHoldRows
		}
		lastKey = r.key()

		r.Hold.Wrapped = orNil(r.Hold.Wrapped)
		d.holds.addRow(r)
		if d.holds.policyBytes > policyHoldsCapacity || d.holds.constraintBytes > constraintHoldsCapacity {
			return ErrFull
		}
	}
	return nil
}

// readHoldRow reads one row, together with the values that follow it at the snapshot's feature level.
func readHoldRow(src *snapshotReader, level uint64) (*holdRow, error) {
	r := new(holdRow)
	if err := src.readValue(maxHoldsValue, r); err != nil {
		return nil, err
	}
	if level >= LevelSecrets {
		if err := src.readValue(boolSize, &r.debug); err != nil {
			return nil, err
		}
	}
	if level >= LevelDisabling {
		if err := src.readValue(maxHoldsValue, &r.note); err != nil {
			return nil, err
		}
	}
	if level >= LevelKeyRecords {
		if err := src.readValue(maxHoldsValue, &r.stamp); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// restoreBuildMarks reads the marks of n policies, which must be sorted by id.
func (d *data) restoreBuildMarks(src *snapshotReader, n uint64) error {
	var lastID []byte
	for range n {
		b := new(buildMarks)
		if err := src.readValue(maxHoldsValue, b); err != nil {
			return err
		}
		_, known := d.policies.get(b.Policy)
		if !known || bytes.Compare(lastID, b.Policy[:]) >= 0 || len(b.Recording) > maxBuildMarks {
			return errHoldRows
		}
		if !d.holds.setMarks(*b) {
			return errHoldRows
		}
		lastID = b.Policy[:]
	}
	return nil
}

// validRestoredHold reports whether Apply could have produced a row that was read from a snapshot.
func (d *data) validRestoredHold(r *holdRow) bool {
	if r.checkWellFormed() != nil {
		return false
	}

	// The row must agree with the state on whether its owner is a policy. Policies never allow debug enclaves.
	p, ownedByPolicy := d.policies.get(r.Owner)
	if ownedByPolicy != r.Governed || (ownedByPolicy && r.debug) {
		return false
	}

	// The row must not name a counter, generation or epoch that does not exist.
	newestCounter := uint64(1) // an inline constraint has only counter 1
	if ownedByPolicy {
		newestCounter = p.Counter
	}
	if r.Hold.Counter == 0 || r.Hold.Counter > newestCounter {
		return false
	}
	if r.Hold.Generation > d.generation || r.Epoch > d.epoch {
		return false
	}

	return r.validNote(newestCounter) && r.validStamp(d.epoch, d.generation)
}

// validNote reports whether the note of a restored row is valid, given the owner's newest counter.
func (r *holdRow) validNote(newestCounter uint64) bool {
	n := &r.note
	if n.Newest > newestCounter || n.MovedFrom > newestCounter {
		return false
	}
	if n.By != nil && n.By.checkWellFormed() != nil {
		return false
	}
	if n.Former == nil {
		return true
	}
	// Former holds handed-over keys, which only a program can have.
	former := n.Former.toAPI()
	return r.Kind == api.HolderProgram && len(former.Wrapped) > 0 && former.Counter <= newestCounter && former.Check() == nil
}

// validStamp reports whether the stamp of a restored row is valid, given the cluster's epoch and newest generation.
func (r *holdRow) validStamp(epoch, generation uint64) bool {
	s := &r.stamp
	if s.Epoch > epoch || s.Root > generation || len(s.KeyCheck) > api.MaxKeyCheck {
		return false
	}
	if s.Wanted == nil {
		return true
	}
	// Only the report of a refusal has a wanted version.
	return r.Kind == api.HolderAsked && s.Wanted.toAPI().Check() == nil
}
