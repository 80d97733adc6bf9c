package project

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
)

// When another call commits first, a function usually does not have to run again, because the data that it read is
// mostly unchanged. Instead, its kv operations (steps) are replayed on the newest state. The replay is valid if each
// step returns the same result that the function saw.

type stepKind byte

const (
	stepGet stepKind = iota
	stepList
	stepPut
	stepDelete
)

// step is one kv operation.
type step struct {
	kind       stepKind
	key        string // the key in the store; for stepList, the prefix
	after      string // for stepList
	limit      int    // for stepList
	value      []byte
	expires    time.Time // zero if the value does not expire
	resultHash [32]byte  // the hash of the result that the function saw
}

type stepResult struct {
	value   []byte
	found   bool
	keys    []string
	hash    [32]byte // covers everything that the function learns from the step
	changed bool
}

// apply performs the step in a transaction. It hashes with SHA-256, because a collision would let a transaction commit on a stale
// read. A seeded hash would not do: under EGo, the host chooses the seeds of package maphash.
func (s *step) apply(tx *persist.Tx) (r stepResult, err error) {
	key := []byte(s.key)
	switch s.kind {
	case stepGet:
		r.value, r.found, err = tx.Get(key)
		if r.found {
			r.hash = sha256.Sum256(r.value) // zeros stand for a missing key
		}
	case stepList:
		h := sha256.New()
		var size [4]byte
		r.keys = []string{}
		for k := range tx.KeysAfter(key, []byte(s.after)) {
			if len(r.keys) >= s.limit {
				break
			}
			r.keys = append(r.keys, string(k))
			binary.BigEndian.PutUint32(size[:], uint32(len(k)))
			h.Write(size[:])
			h.Write(k)
		}
		r.hash = [32]byte(h.Sum(nil))
		err = tx.Err() // after an error, the list may be incomplete
	case stepPut:
		r.changed = true
		err = records.Set(tx, key, s.value, s.expires)
	case stepDelete:
		r.changed, err = tx.Has(key)
		if err != nil {
			return r, err
		}
		err = records.Unset(tx, key)
	}
	return r, err
}

// storedSize estimates how many bytes the step adds to the store.
func (s *step) storedSize() int {
	n := len(s.key) + len(s.value)
	if !s.expires.IsZero() { // an expiry takes two more entries
		const expiryBytes = 32 // an allowance for the prefix, the time and the value's hash in each of them
		n += 2 * (len(s.key) + expiryBytes + entryBytes)
	}
	return n
}

// stepLog records the steps of one run in order, for a replay.
type stepLog struct {
	list       []*step
	touched    map[string]struct{} // the keys that the run has read or changed
	incomplete bool                // there was not enough memory for all steps, so no replay is possible
}

// needsRecording reports whether a replay would need the step. Reading a key again that the run has already touched
// reveals nothing new.
func (l *stepLog) needsRecording(s *step) bool {
	_, touched := l.touched[s.key]
	repeatedRead := touched && s.kind == stepGet
	return !l.incomplete && !repeatedRead
}

// add records a step. If no memory could be reserved for it, add discards the whole log instead.
func (l *stepLog) add(s *step, memoryReserved bool) {
	if !memoryReserved {
		*l = stepLog{incomplete: true}
		return
	}
	l.list = append(l.list, s)
	if l.touched == nil {
		l.touched = map[string]struct{}{}
	}
	if s.kind != stepList {
		l.touched[s.key] = struct{}{}
	}
}
