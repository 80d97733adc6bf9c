package functions

import (
	"context"
	"errors"
	"hash/maphash"
	"math/rand/v2"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// A call that others have overtaken need not run again: as a rule, what it has read is still so. Its steps are repeated on the newest data, and
// each answer must be the one that the function got.

// errOvertaken: others have changed what the call has read.
var errOvertaken = errors.New("functions: other calls changed the project's data first")

// step is one thing that a call has done with its project's data.
type step struct {
	do     byte
	key    string // in the store; of a listing, what the keys begin with
	after  string
	limit  int
	answer uint64 // hash of what was read

	value   []byte
	expires time.Time // zero: it stays
}

const (
	stepGet = iota + 1
	stepList
	stepPut
	stepDelete
)

// repeat does the step. It reports whether the answer is the same.
func (s *step) repeat(tx *persist.Tx) (same bool, err error) {
	key := []byte(s.key)
	switch s.do {
	case stepGet:
		value, there, err := tx.Get(key)
		return hashValue(value, there) == s.answer, err
	case stepList:
		keys := s.list(tx)
		return hashKeys(keys) == s.answer, tx.Err()
	case stepDelete:
		return true, errors.Join(clearExpiry(tx, key), tx.Delete(key))
	}
	err = errors.Join(clearExpiry(tx, key), tx.Put(key, s.value))
	if err == nil && !s.expires.IsZero() {
		err = setExpiry(tx, key, s.value, s.expires)
	}
	return true, err
}

func (s *step) list(tx *persist.Tx) []string {
	keys := []string{}
	if s.limit <= 0 {
		return keys
	}
	for k := range tx.KeysAfter([]byte(s.key), []byte(s.after)) {
		keys = append(keys, string(k))
		if len(keys) == s.limit {
			break
		}
	}
	return keys
}

// hashing is secret, so that nobody writes another value with the same hash.
var hashing = maphash.MakeSeed()

func hashValue(value []byte, there bool) uint64 {
	if !there {
		return 0
	}
	return maphash.Bytes(hashing, value) | 1
}

func hashKeys(keys []string) uint64 {
	var h maphash.Hash
	h.SetSeed(hashing)
	for _, k := range keys {
		maphash.WriteComparable(&h, k)
	}
	return h.Sum64()
}

// steps are what a call has done, in order.
type steps struct {
	list  []step
	known map[string]struct{} // keys that the call has read or changed: it has seen them only once from outside
	lost  bool                // there was no room for all of them
	end   func(*persist.Tx) error
}

// remember adds a step, and takes the bytes for it. The caller holds i.mu.
func (i *invocation) remember(ctx context.Context, s step) {
	if s.do != stepList {
		if _, known := i.steps.known[s.key]; known && s.do == stepGet {
			return
		}
		if i.steps.known == nil {
			i.steps.known = map[string]struct{}{}
		}
		i.steps.known[s.key] = struct{}{}
	}
	n := int64(2*len(s.key)+len(s.after)+len(s.value)) + 2*entryBytes
	if i.steps.lost || i.project.host.reserve(ctx, n) != nil {
		i.steps.lost, i.steps.list = true, nil
		return
	}
	i.bytes += n
	i.steps.list = append(i.steps.list, s)
}

// redo begins anew, on the newest data and with the turn to write, and does all that the call has done: errOvertaken if the function would do
// something else now. The caller holds i.mu.
func (i *invocation) redo(ctx context.Context) error {
	i.tx.Rollback()
	if i.steps.lost {
		return errOvertaken
	}
	tx, err := i.fresh(ctx, i.store.Begin)
	if err != nil {
		return err
	}
	i.tx = tx
	if err := i.current.inForce(tx); err != nil {
		return err
	}
	if i.state, err = i.project.look(tx); err != nil { // the call goes on with these data
		return err
	}
	for n := range i.steps.list {
		s := &i.steps.list[n]
		if s.do == stepDelete && !i.changed { // there was nothing to delete before
			if i.changed, err = tx.Has([]byte(s.key)); err != nil {
				return err
			}
		}
		same, err := s.repeat(tx)
		if err != nil {
			return err
		}
		if !same {
			return errOvertaken
		}
	}
	if i.steps.end == nil {
		return nil
	}
	return i.steps.end(tx)
}

// rivals reports whether a commit has failed because another host was first.
func (h *Host) rivals(err error) bool {
	return h.common != nil && !errors.Is(err, persist.ErrFailed) && !errors.Is(err, persist.ErrOutcome) &&
		(errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrGone))
}

// overtaken reports whether the call can run again because others were first to change the data. One that has reached other servers cannot:
// they would hear of it twice.
func (i *invocation) overtaken() bool {
	return !i.reached.Load() && (errors.Is(i.err, errOvertaken) || i.project.host.rivals(i.err))
}

// pause lets others go on for a moment, longer after each try.
func pause(ctx context.Context, try int) error {
	return wait(ctx, rand.N(min(time.Millisecond<<min(try, 6), 50*time.Millisecond)))
}
