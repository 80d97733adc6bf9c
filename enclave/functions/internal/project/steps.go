package project

import (
	"hash/maphash"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
)

// A call that others have overtaken need not run again, because most often its data has not changed. Its steps are done again on the newest
// state, and each answer must be the one that the function got.

type stepKind byte

const (
	stepGet stepKind = iota
	stepList
	stepPut
	stepDelete
)

// step is one kv operation.
type step struct {
	kind    stepKind
	key     string // in the store; of a list, the prefix
	after   string
	limit   int
	value   []byte
	expires time.Time // zero: the value stays
	answer  uint64    // the hash of its first result
}

type stepResult struct {
	value   []byte
	there   bool
	keys    []string
	hash    uint64 // of what the function learns
	changed bool
}

// answerSeed is secret, so that nobody can write another value with the same hash.
var answerSeed = maphash.MakeSeed()

func (s *step) do(tx *persist.Tx) (r stepResult, err error) {
	key := []byte(s.key)
	switch s.kind {
	case stepGet:
		if r.value, r.there, err = tx.Get(key); r.there {
			r.hash = maphash.Bytes(answerSeed, r.value) | 1
		}
	case stepList:
		var h maphash.Hash
		h.SetSeed(answerSeed)
		r.keys = []string{}
		for k := range tx.KeysAfter(key, []byte(s.after)) {
			if len(r.keys) >= s.limit {
				break
			}
			r.keys = append(r.keys, string(k))
			maphash.WriteComparable(&h, string(k))
		}
		r.hash, err = h.Sum64(), tx.Err() // after an error the list may be short
	case stepPut:
		r.changed, err = true, records.Set(tx, key, s.value, s.expires)
	case stepDelete:
		if r.changed, err = tx.Has(key); err == nil {
			err = records.Unset(tx, key)
		}
	}
	return r, err
}

// size is about what the step adds to the store.
func (s *step) size() int {
	n := len(s.key) + len(s.value)
	if !s.expires.IsZero() {
		n += 2 * (len(s.key) + 32 + entryBytes)
	}
	return n
}

// steps are those of one run, in order.
type steps struct {
	list    []*step
	touched map[string]struct{} // keys that the run has read or changed. Reading one again tells nothing new
	lost    bool                // there was no room for all steps
}

func (l *steps) needs(s *step) bool {
	_, touched := l.touched[s.key]
	return !l.lost && (!touched || s.kind != stepGet)
}

func (l *steps) add(s *step, room bool) {
	if !room {
		*l = steps{lost: true}
		return
	}
	if l.list = append(l.list, s); l.touched == nil {
		l.touched = map[string]struct{}{}
	}
	if s.kind != stepList {
		l.touched[s.key] = struct{}{}
	}
}
