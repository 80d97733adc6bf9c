package state

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"

	"github.com/claviger/claviger/kds/api"
)

// Half or more of a record repeats what Apply already knows, and every byte of an entry is sent to each node, synced to its disk,
// and kept in its memory. So an entry carries short records, which omit those values. General compression would not be safe,
// because the size of an entry would then tell the host how similar the names in it are.
//
// For each of the knownValues in turn, a short record has the bytes that precede the value, after their length as a big-endian
// uint16. If the record does not contain the value, it has only the length valueAbsent. The rest of the record follows.
const (
	pieceLengthSize = 2
	valueAbsent     = 0xffff
	maxShortRecord  = maxTrailRecord + len(knownValues{})*pieceLengthSize
)

// knownValues are the cluster id, the constraint and the measurement of a release, in the order in which an api.Record has them.
type knownValues [3][]byte

func (d *Decision) knownValues(clusterID api.ID) knownValues {
	constraint := hex.AppendEncode([]byte("POLICY:"), d.Basis.Policy[:])
	return knownValues{clusterID[:], constraint, d.Use.Measurement}
}

// ShortRecord converts the encoded api.Record of a release under a policy into the form of AuditedReleases.Records.
func (j *Joining) ShortRecord(clusterID api.ID, record []byte) []byte {
	return j.decision.knownValues(clusterID).shorten(record)
}

func (known knownValues) shorten(record []byte) []byte {
	short := make([]byte, 0, len(record))
	for _, value := range known {
		before, after, found := bytes.Cut(record, value)
		if !found {
			short = binary.BigEndian.AppendUint16(short, valueAbsent)
			continue
		}
		short = binary.BigEndian.AppendUint16(short, uint16(len(before)))
		short = append(short, before...)
		record = after
	}
	return append(short, record...)
}

// expand reverses shorten. It returns nil if the short record is empty or malformed, or if the record would be too long.
func (known knownValues) expand(short []byte) []byte {
	record := make([]byte, 0, maxTrailRecord)
	for _, value := range known {
		if len(short) < pieceLengthSize {
			return nil
		}
		length := int(binary.BigEndian.Uint16(short))
		short = short[pieceLengthSize:]
		if length == valueAbsent {
			continue
		}
		if length > len(short) {
			return nil
		}
		record = append(record, short[:length]...)
		record = append(record, value...)
		short = short[length:]
	}
	record = append(record, short...)
	if len(record) > maxTrailRecord {
		return nil
	}
	return bytes.Clone(record) // the trail keeps it, so it must have no spare capacity
}

// expandRecords returns the whole record of each release, or nil for a release without a valid one.
func (e *AuditedReleases) expandRecords(clusterID api.ID) [][]byte {
	known := make([]knownValues, len(e.Releases.Decisions))
	for i := range known {
		known[i] = e.Releases.Decisions[i].knownValues(clusterID)
	}
	records := make([][]byte, len(e.Records))
	for i, short := range e.Records {
		records[i] = known[e.Releases.Leaves[i].Decision].expand(short)
	}
	return records
}
