package state

import (
	"bytes"
	"errors"
	"io"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Size limits, in bytes, for the holds section of a snapshot and for one value in it. A hold is charged at least its encoded
// size, so all holds fit into their rooms.
const (
	maxHoldsSize  = policyHoldsRoom + constraintHoldsRoom + 64
	maxLossesSize = 16 * MaxGenerations
	maxHoldsValue = holdOverhead + maxBuildMarks*buildMarkSize
)

var errHoldRows = errors.New("the holds are inconsistent with the state")

// holdsSnapshot is the header of the holds section, which exists from LevelHolds on. The order in a snapshot is: registers, this
// header, sorted rows, sorted build marks.
type holdsSnapshot struct {
	_                 struct{} `cbor:",toarray"`
	Lost, Rows, Marks uint64
}

func (d *data) writeHolds(w io.Writer) (int64, error) {
	if d.level < LevelHolds {
		return 0, nil
	}
	s, out := &d.holds, newValueWriter(w)
	out.write(holdsSnapshot{Lost: s.lossEpoch, Rows: uint64(s.rows.len()), Marks: uint64(s.buildMarks.len())})
	if d.level >= LevelDisabling {
		out.write(s.nextRoot)
	}
	if d.level >= LevelKeyRecords {
		out.write(s.losses)
	}
	for _, row := range s.rows.iterateFrom(nil) {
		if out.write(row); d.level >= LevelSecrets {
			out.write(row.(*holdRow).debug)
		}
		if d.level >= LevelDisabling {
			out.write(row.(*holdRow).note)
		}
		if d.level >= LevelKeyRecords {
			out.write(row.(*holdRow).stamp)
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
	d.holds.lossEpoch, d.holds.losses = head.Lost, orNil(d.holds.losses)
	if head.Lost > d.epoch || d.holds.nextRoot > d.generation ||
		slices.ContainsFunc(d.holds.losses, func(l loss) bool { return l.Epoch > head.Lost || max(l.From, l.To) > d.generation }) {
		return errHoldRows
	}
	var last []byte
	for range head.Rows {
		r := new(holdRow)
		if err := src.readValue(maxHoldsValue, r); err != nil {
			return err
		}
		if d.level >= LevelSecrets {
			if err := src.readValue(1, &r.debug); err != nil {
				return err
			}
		}
		if d.level >= LevelDisabling {
			if err := src.readValue(maxHoldsValue, &r.note); err != nil {
				return err
			}
		}
		if d.level >= LevelKeyRecords {
			if err := src.readValue(maxHoldsValue, &r.stamp); err != nil {
				return err
			}
		}
		if bytes.Compare(last, r.key()) >= 0 || !d.validRestoredHold(r) {
			return errHoldRows
		}
		last, r.Hold.Wrapped = r.key(), orNil(r.Hold.Wrapped)
		if d.holds.addRow(r); d.holds.policyBytes > policyHoldsRoom || d.holds.constraintBytes > constraintHoldsRoom {
			return ErrFull
		}
	}
	last = nil
	for range head.Marks {
		b := new(buildMarks)
		if err := src.readValue(maxHoldsValue, b); err != nil {
			return err
		}
		_, known := d.policies.get(b.Policy)
		if !known || bytes.Compare(last, b.Policy[:]) >= 0 || len(b.Recording) > maxBuildMarks || !d.holds.setMarks(*b) {
			return errHoldRows
		}
		last = b.Policy[:]
	}
	return nil
}

func (d *data) validRestoredHold(r *holdRow) bool {
	newest := uint64(1)
	p, governed := d.policies.get(r.Owner)
	if governed {
		newest = p.Counter
	}
	if by, former := r.note.By, r.note.Former; (by != nil && by.checkWellFormed() != nil) ||
		(former != nil && (r.Kind != api.HolderProgram || len(former.Wrapped) == 0 || former.Counter > newest || new(former.toAPI()).Check() != nil)) {
		return false
	}
	if s := &r.stamp; s.Epoch > d.epoch || s.Root > d.generation || len(s.KeyCheck) > api.MaxKeyCheck ||
		(s.Wanted != nil && (r.Kind != api.HolderAsked || s.Wanted.toAPI().Check() != nil)) {
		return false
	}
	return r.checkWellFormed() == nil && max(r.note.Newest, r.note.MovedFrom) <= newest && governed == r.Governed && !(governed && r.debug) && r.Epoch <= d.epoch &&
		r.Hold.Counter > 0 && r.Hold.Counter <= newest && r.Hold.Generation <= d.generation
}
