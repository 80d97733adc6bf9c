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

// The store that all hosts share has an index of the projects with background work. There may be very many of them, so a
// host must be able to read only what has changed. The index is therefore split into 256 partitions by the first byte of the
// project id, and each partition has a change counter.
const (
	prefixWork   = "w/" // + id of a project that has schedules or jobs → the sequence number of its deployment
	keyCounters  = "g"  // → the change counters of all partitions
	WorkParts    = 256
	counterSize  = 4 // bytes
	countersSize = counterSize * WorkParts
)

// WorkPart is one partition of the work index. It maps each project to the sequence number of its deployment.
type WorkPart map[wire.ProjectID]uint64

// News is what has changed in the catalog since a host last read it.
type News struct {
	Totals   Totals
	Counters []byte           // to be passed to the next ReadNews
	Parts    map[int]WorkPart // the partitions that have changed
}

// ReadNews reads the totals, and the partitions of the work index whose counters differ from knownCounters.
func ReadNews(tx *persist.Tx, knownCounters []byte) (n News, err error) {
	n.Parts = map[int]WorkPart{}
	n.Totals, err = readTotals(tx)
	if err != nil {
		return n, err
	}
	n.Counters, _, err = tx.Get([]byte(keyCounters))
	if err != nil {
		return n, err
	}

	haveCounters := len(knownCounters) == countersSize && len(n.Counters) == countersSize
	for part := range WorkParts {
		at := counterSize * part
		if haveCounters && bytes.Equal(knownCounters[at:at+counterSize], n.Counters[at:at+counterSize]) {
			continue
		}
		n.Parts[part] = WorkPart{}
		for key, raw := range tx.Prefix(append([]byte(prefixWork), byte(part))) {
			if id, ok := projectIDInKey(key, prefixWork); ok && len(raw) == 8 { // the sequence number has 8 bytes
				n.Parts[part][id] = binary.BigEndian.Uint64(raw)
			}
		}
	}
	return n, tx.Err()
}

// MakeCounters creates the change counters if they do not exist. Without them, ReadNews reads all partitions every time.
func MakeCounters(tx *persist.Tx) error {
	counters, _, err := tx.Get([]byte(keyCounters))
	if err != nil || len(counters) == countersSize {
		return err
	}
	return tx.Put([]byte(keyCounters), make([]byte, countersSize))
}

// updateWorkIndex adds a project to the work index or removes it, according to its entry. If that changes the index, it
// also increments the partition's counter.
func updateWorkIndex(tx *persist.Tx, id wire.ProjectID, e *Entry) error {
	key := projectKey(prefixWork, id)
	var next []byte
	if e.Works {
		next = binary.BigEndian.AppendUint64(nil, e.Sequence)
	}
	before, listed, err := tx.Get(key)
	unchanged := listed == e.Works && bytes.Equal(before, next)
	if err != nil || unchanged {
		return err
	}
	if e.Works {
		err = tx.Put(key, next)
	} else {
		err = tx.Delete(key)
	}
	return errors.Join(err, incrementCounter(tx, id))
}

// incrementCounter increments the change counter of a project's partition.
func incrementCounter(tx *persist.Tx, id wire.ProjectID) error {
	counters, _, err := tx.Get([]byte(keyCounters))
	if len(counters) != countersSize {
		counters = make([]byte, countersSize)
	}
	counter := counters[counterSize*int(id[0]):] // the first byte of the id selects the partition
	binary.BigEndian.PutUint32(counter, binary.BigEndian.Uint32(counter)+1)
	return errors.Join(err, tx.Put([]byte(keyCounters), counters))
}

// Attended implements Catalog: it reports whether other hosts would run the project's jobs if this host stopped now. It reads
// the shared store, because another host may have removed the project from the work index, or may have planned its next work
// for later.
func (t *Table) Attended(ctx context.Context, id wire.ProjectID) bool {
	attended, _ := records.Read(ctx, t.Store, func(tx *persist.Tx) (bool, error) {
		works, err := tx.Has(projectKey(prefixWork, id))
		e, _ := readEntry(tx, id)
		return works && e != nil && e.Due == 0, err
	})
	return attended
}
