package catalog

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A site may have very many projects with schedules, and a host reads only what has changed. So the projects with work are in 256 parts, by the
// first byte of their ids. Each part has a counter of its changes.
const (
	prefixWork   = "w/" // then a project that has schedules or jobs → the sequence number of its deployment
	keyCounters  = "g"
	WorkParts    = 256
	countersSize = 4 * WorkParts
)

// WorkPart has projects with work, and the sequence numbers of their deployments.
type WorkPart map[wire.ProjectID]uint64

// News is what has changed in the catalog since a host has read it.
type News struct {
	Totals   Totals
	Counters []byte // for the next ReadNews
	Parts    map[int]WorkPart
}

// ReadNews reads the parts whose counters differ from the known ones.
func ReadNews(tx *persist.Tx, known []byte) (n News, err error) {
	n.Parts = map[int]WorkPart{}
	if n.Totals, err = readTotals(tx); err != nil {
		return n, err
	}
	if n.Counters, _, err = tx.Get([]byte(keyCounters)); err != nil {
		return n, err
	}
	all := len(known) != countersSize || len(n.Counters) != countersSize
	for part := range WorkParts {
		if at := 4 * part; !all && bytes.Equal(known[at:at+4], n.Counters[at:at+4]) {
			continue
		}
		n.Parts[part] = WorkPart{}
		for key, raw := range tx.Prefix(append([]byte(prefixWork), byte(part))) {
			if id, ok := idIn(key, prefixWork); ok && len(raw) == 8 {
				n.Parts[part][id] = binary.BigEndian.Uint64(raw)
			}
		}
	}
	return n, tx.Err()
}

// MakeCounters stores the counters, if there are none. Without them a host reads all parts each time.
func MakeCounters(tx *persist.Tx) error {
	counters, _, err := tx.Get([]byte(keyCounters))
	if err != nil || len(counters) == countersSize {
		return err
	}
	return tx.Put([]byte(keyCounters), make([]byte, countersSize))
}

// putWork notes whether a project has work.
func putWork(tx *persist.Tx, id wire.ProjectID, e *Entry) error {
	key := keyOf(prefixWork, id)
	var next []byte
	if e.Works {
		next = binary.BigEndian.AppendUint64(nil, e.Sequence)
	}
	before, there, err := tx.Get(key)
	if err != nil || (there == e.Works && bytes.Equal(before, next)) {
		return err
	}
	if e.Works {
		err = tx.Put(key, next)
	} else {
		err = tx.Delete(key)
	}
	counters, _, cerr := tx.Get([]byte(keyCounters))
	if len(counters) != countersSize {
		counters = make([]byte, countersSize)
	}
	counter := counters[4*int(id[0]):]
	binary.BigEndian.PutUint32(counter, binary.BigEndian.Uint32(counter)+1)
	return errors.Join(err, cerr, tx.Put([]byte(keyCounters), counters))
}

// Attended implements Catalog. Another host may have taken back the note that the project has work.
func (t *Table) Attended(ctx context.Context, id wire.ProjectID) bool {
	attended, _ := records.Read(ctx, t.Store, func(tx *persist.Tx) (bool, error) {
		works, err := tx.Has(keyOf(prefixWork, id))
		e, _ := readEntry(tx, id)
		return works && e != nil && e.Due == 0, err
	})
	return attended
}
