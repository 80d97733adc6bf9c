package workloadkeys

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// Candidates is the range of versions that a key name may have had, before a recovery lost the cluster's record of its version. The
// range contains every combination of a generation and a counter from Oldest to Newest. As an error, Candidates matches ErrAmbiguous.
type Candidates struct{ Oldest, Newest api.Version }

func (c Candidates) Error() string {
	return fmt.Sprintf("%v, and it could have been %s", ErrAmbiguous, c.Text())
}

func (c Candidates) Unwrap() error { return ErrAmbiguous }

// Text formats the range for a message, as in "any from 1 to 3".
func (c Candidates) Text() string {
	if c.Newest.Generation == api.FirstGeneration {
		return fmt.Sprintf("any from %d to %d", c.Oldest.Counter, c.Newest.Counter)
	}
	return fmt.Sprintf("any from %s to %s", LongVersionText(c.Oldest), LongVersionText(c.Newest))
}

// rangeLabel marks a report that carries Candidates in the place of a root id. A real root id is a hash, so it does not
// begin with these 16 bytes.
const rangeLabel = "claviger/range/1"

// Report encodes the range as a report, which informs the approvers that the version is ambiguous.
//
// Key nodes accept only three reasons for a report, and a fourth would need a new feature level. The range is therefore
// reported as a conflict about the oldest candidate, which also lists that version in the inventory. The Root field
// contains rangeLabel, followed by the generation and the counter of the newest candidate as big-endian 64-bit numbers.
// Nodes store the Root field of a conflict without interpreting it.
func (c Candidates) Report() *api.Wanted {
	encoded := binary.BigEndian.AppendUint64([]byte(rangeLabel), c.Newest.Generation)
	encoded = binary.BigEndian.AppendUint64(encoded, c.Newest.Counter)
	return &api.Wanted{
		Reason:     api.WantedConflict,
		Generation: c.Oldest.Generation,
		Counter:    c.Oldest.Counter,
		Root:       api.ID(encoded),
	}
}

// ReportedCandidates decodes a report that Candidates.Report has made. For any other report, it returns false. In such a report,
// the version and root fields only encode the range, and do not describe any data. The range is an unverified claim by a
// workload, so do not iterate over it without a bound.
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

// VersionText formats a version for a message. The short form "2" stands for "1.2", so a version of any other generation
// keeps the long form.
func VersionText(v api.Version) string {
	if v.Generation <= api.FirstGeneration {
		return fmt.Sprint(v.Counter)
	}
	return LongVersionText(v)
}

// LongVersionText returns GENERATION.COUNTER.
func LongVersionText(v api.Version) string { return fmt.Sprintf("%d.%d", v.Generation, v.Counter) }
