package state

import (
	"bytes"
	"errors"
	"io"

	"github.com/claviger/claviger/kds/api"
)

// Size limits, in bytes, for the trails section of a snapshot and for the values in it.
const (
	maxTrailsSize = maxTrailsHead + api.MaxPolicies*maxTrailHead + trailsCapacity // the whole section
	maxTrailsHead = 32 * api.MaxEpoch                                             // the trailsSnapshot
	maxTrailHead  = 64                                                            // one trailSnapshot
)

var errTrailRows = errors.New("the audit trails are inconsistent with the state")

// trailsSnapshot is the header of the trails section, which ends a snapshot from LevelAudit on. The trails follow it, sorted by
// policy.
type trailsSnapshot struct {
	_          struct{} `cbor:",toarray"`
	Recoveries []trailRecovery
	Trails     uint64
}

// trailSnapshot is the header of one trail. The lines follow it, oldest first.
type trailSnapshot struct {
	_                struct{} `cbor:",toarray"`
	Policy           [32]byte
	StartedLate      bool
	Evicted          uint64
	LastEvictedIndex uint64
	Lines            uint64
}

func (d *data) writeTrails(w io.Writer) (int64, error) {
	if d.level < LevelAudit {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(trailsSnapshot{Recoveries: d.trails.recoveries, Trails: uint64(d.trails.byPolicy.len())})
	for t := range d.trails.allTrails() {
		out.write(trailSnapshot{
			Policy:           t.policy,
			StartedLate:      t.startedLate,
			Evicted:          t.evicted,
			LastEvictedIndex: t.lastEvictedIndex,
			Lines:            uint64(t.lines.len()),
		})
		for i := range t.lines.len() {
			out.write(t.lines.at(i))
		}
	}
	return out.flush()
}

// restoreTrails reads the trails, and refuses values that Apply cannot produce. The policies must be restored first.
func (d *data) restoreTrails(src *snapshotReader) error {
	if d.level < LevelAudit {
		return nil
	}
	var section trailsSnapshot
	if err := src.readValue(maxTrailsHead, &section); err != nil {
		return err
	}
	if !d.validTrailRecoveries(section.Recoveries) {
		return errTrailRows
	}
	d.trails.recoveries = orNil(section.Recoveries)

	var lastPolicy [32]byte
	for range section.Trails {
		var head trailSnapshot
		if err := src.readValue(maxTrailHead, &head); err != nil {
			return err
		}
		if bytes.Compare(lastPolicy[:], head.Policy[:]) >= 0 {
			return errTrailRows
		}
		lastPolicy = head.Policy
		if err := d.restoreTrail(src, &head); err != nil {
			return err
		}
	}
	return nil
}

func (d *data) validTrailRecoveries(list []trailRecovery) bool {
	var last trailRecovery
	for _, r := range list {
		if r.Epoch <= last.Epoch || r.Generation <= last.Generation || r.LogSize < max(last.LogSize, 1) {
			return false
		}
		last = r
	}
	return last.Epoch <= d.epoch && last.Generation <= d.generation && last.LogSize <= d.log.size
}

// restoreTrail reads the lines that follow a trail's header.
func (d *data) restoreTrail(src *snapshotReader, head *trailSnapshot) error {
	p, known := d.policies.get(head.Policy)
	// Each evicted line had a leaf of its own, and leaf 0 is no release.
	validEvictions := head.Evicted <= head.LastEvictedIndex && head.LastEvictedIndex < d.log.size
	if !known || !validEvictions || (head.Evicted == 0 && head.LastEvictedIndex > 0) {
		return errTrailRows
	}
	t := d.trails.copyOfTrail(p)
	t.startedLate = head.StartedLate
	t.evicted = head.Evicted
	t.lastEvictedIndex = head.LastEvictedIndex

	lastIndex := head.LastEvictedIndex
	for range head.Lines {
		var line trailLine
		if err := src.readValue(maxTrailRecord+trailLineOverhead, &line); err != nil {
			return err
		}
		validIndex := line.Index > lastIndex && line.Index < d.log.size
		if !validIndex || len(line.Record) == 0 || len(line.Record) > maxTrailRecord {
			return errTrailRows
		}
		lastIndex = line.Index
		t.appendLine(line)
		if d.trails.usedBytes+t.usedBytes > trailsCapacity {
			return ErrFull
		}
	}
	d.trails.storeTrail(t)
	return nil
}
