package state

import (
	"bytes"
	"errors"
	"io"

	"github.com/claviger/claviger/kds/api"
)

// Bounds in bytes of the holds in a snapshot, and of one of its values. No value is longer than it counts for the room.
const (
	maxHoldsSize  = policyHoldsRoom + constraintHoldsRoom + 64
	maxHoldsValue = holdOverhead + maxBuildMarks*buildMarkSize
)

var errHoldRows = errors.New("the holds do not fit the state")

// holdsSnapshot follows the registers from LevelHolds on. Then come the rows and the marks, each a value of its own, sorted.
type holdsSnapshot struct {
	_                 struct{} `cbor:",toarray"`
	Lost, Rows, Marks uint64
}

func (d *data) writeHolds(w io.Writer) (int64, error) {
	if d.level < LevelHolds {
		return 0, nil
	}
	s, out := &d.holds, newValues(w)
	out.write(holdsSnapshot{Lost: s.lost, Rows: uint64(s.rows.len()), Marks: uint64(s.builds.len())})
	if d.level >= LevelDisabling {
		out.write(s.nextRoot)
	}
	for _, row := range s.rows.from(nil) {
		if out.write(row); d.level >= LevelSecrets {
			out.write(row.(*holdRow).debug)
		}
		if d.level >= LevelDisabling {
			out.write(row.(*holdRow).note)
		}
	}
	for _, marks := range s.builds.from(nil) {
		out.write(marks)
	}
	return out.end()
}

// restoreHolds reads the holds of a state that has its policies, and checks what Apply would have guaranteed.
func (d *data) restoreHolds(src *source) error {
	if d.level < LevelHolds {
		return nil
	}
	var head holdsSnapshot
	if err := src.value(maxHoldsValue, &head); err != nil {
		return err
	}
	if d.level >= LevelDisabling {
		if err := src.value(maxHoldsValue, &d.holds.nextRoot); err != nil {
			return err
		}
		if err := d.governed.all(func(p *Policy) error { return p.checkVersions(d.generation, d.epoch) }); err != nil {
			return err
		}
	}
	if d.holds.lost = head.Lost; head.Lost > d.epoch || d.holds.nextRoot > d.generation {
		return errHoldRows
	}
	var last []byte
	for range head.Rows {
		r := new(holdRow)
		if err := src.value(maxHoldsValue, r); err != nil {
			return err
		}
		if d.level >= LevelSecrets {
			if err := src.value(1, &r.debug); err != nil {
				return err
			}
		}
		if d.level >= LevelDisabling {
			if err := src.value(maxHoldsValue, &r.note); err != nil {
				return err
			}
		}
		if bytes.Compare(last, r.key()) >= 0 || !d.couldHold(r) {
			return errHoldRows
		}
		last, r.Hold.Wrapped = r.key(), orNil(r.Hold.Wrapped)
		if d.holds.add(r); d.holds.policies > policyHoldsRoom || d.holds.constraints > constraintHoldsRoom {
			return ErrFull
		}
	}
	last = nil
	for range head.Marks {
		b := new(buildMarks)
		if err := src.value(maxHoldsValue, b); err != nil {
			return err
		}
		_, known := d.governed.get(b.Policy)
		if !known || bytes.Compare(last, b.Policy[:]) >= 0 || len(b.Recording) > maxBuildMarks || !d.holds.setMarks(*b) {
			return errHoldRows
		}
		last = b.Policy[:]
	}
	return nil
}

func (d *data) couldHold(r *holdRow) bool {
	newest := uint64(1)
	p, governed := d.governed.get(r.Owner)
	if governed {
		newest = p.Counter
	}
	if by, former := r.note.By, r.note.Former; by != nil && by.check() != nil ||
		former != nil && (r.Kind != api.HolderProgram || len(former.Wrapped) == 0 || former.Counter > newest || new(former.api()).Check() != nil) {
		return false
	}
	return r.check() == nil && max(r.note.Newest, r.note.MovedFrom) <= newest && governed == r.Governed && !(governed && r.debug) && r.Epoch <= d.epoch &&
		r.Hold.Counter > 0 && r.Hold.Counter <= newest && r.Hold.Generation <= d.generation
}
