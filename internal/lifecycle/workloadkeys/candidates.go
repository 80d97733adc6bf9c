package workloadkeys

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// Candidates are the versions that a name may have had before a recovery lost its hold. They are all combinations of the generations
// and counters from Oldest to Newest. As an error, Candidates matches ErrAmbiguous.
type Candidates struct{ Oldest, Newest api.Version }

func (c Candidates) Error() string {
	return fmt.Sprintf("%v, and it could have been %s", ErrAmbiguous, c.Text())
}

func (c Candidates) Unwrap() error { return ErrAmbiguous }

// Text returns the range for people, as in "any from 1 to 3".
func (c Candidates) Text() string {
	if c.Newest.Generation == api.FirstGeneration {
		return fmt.Sprintf("any from %d to %d", c.Oldest.Counter, c.Newest.Counter)
	}
	return fmt.Sprintf("any from %s to %s", LongVersionText(c.Oldest), LongVersionText(c.Newest))
}

// rangeLabel marks a report of Candidates. The id of a root is a hash, so it does not begin with these 16 bytes.
const rangeLabel = "claviger/range/1"

// Report returns the report that tells the approvers of an ambiguous version.
//
// Key nodes accept only three reasons, and a new one would need a new feature level. So the report is a conflict about the oldest
// candidate, which it protects from retirement. In place of a root it has rangeLabel, followed by the generation and the counter of
// the newest candidate as big-endian 64-bit numbers. Nodes store that field of a conflict without interpreting it.
func (c Candidates) Report() *api.Wanted {
	mark := binary.BigEndian.AppendUint64([]byte(rangeLabel), c.Newest.Generation)
	mark = binary.BigEndian.AppendUint64(mark, c.Newest.Counter)
	return &api.Wanted{Reason: api.WantedConflict, Generation: c.Oldest.Generation, Counter: c.Oldest.Counter, Root: api.ID(mark)}
}

// ReportedCandidates recognises a report of Candidates.Report. The version and the root of such a report are not those of any data.
// The range is only a workload's word, so do not iterate over it without a bound.
func ReportedCandidates(w *api.Wanted) (_ Candidates, ambiguous bool) {
	newest, marked := bytes.CutPrefix(w.Root[:], []byte(rangeLabel))
	if !marked || w.Reason != api.WantedConflict {
		return Candidates{}, false
	}
	return Candidates{
		Oldest: api.Version{Generation: w.Generation, Counter: w.Counter},
		Newest: api.Version{Generation: binary.BigEndian.Uint64(newest), Counter: binary.BigEndian.Uint64(newest[8:])},
	}, true
}

// VersionText returns a version for people. The short form "2" stands for "1.2", so any other generation keeps the long form.
func VersionText(v api.Version) string {
	if v.Generation <= api.FirstGeneration {
		return fmt.Sprint(v.Counter)
	}
	return LongVersionText(v)
}

// LongVersionText returns GENERATION.COUNTER.
func LongVersionText(v api.Version) string { return fmt.Sprintf("%d.%d", v.Generation, v.Counter) }
