package functions

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Sealing proves that stored data is genuine, not that it is the newest. So callers keep the newest state that they have
// seen, and a project's store knows its own history: whoever shows a state that is not in it has seen data which is gone.
//
// A state is named by three things. The life of a project begins with its store and ends with its deletion. A term is what
// one process of the runtime does with the project; each is random, so what comes after a rollback never passes for what
// was there before it, however far it goes on. Versions count changes.
const (
	keyState   = "s/state"  // the newest state
	prefixTerm = "s/reign/" // then a life and a term that is over: its last version
	keyLives   = "s/lives"  // see lives

	// maxTerms is how many terms a store remembers. States under older ones are taken, so that nobody is refused for nothing:
	// a host that hides a rollback in this way has to start the runtime as often, with a change each time.
	maxTerms = 1000
	maxLives = 32
)

// stateID names one state of a project's data. Callers have it sealed; see marks.
type stateID [2*wire.IDSize + 8]byte

func newState(life, term [wire.IDSize]byte, version uint64) (s stateID) {
	copy(s[:], life[:])
	copy(s[wire.IDSize:], term[:])
	binary.BigEndian.PutUint64(s[2*wire.IDSize:], version)
	return s
}

func (s stateID) life() [wire.IDSize]byte { return [wire.IDSize]byte(s[:wire.IDSize]) }
func (s stateID) term() [wire.IDSize]byte { return [wire.IDSize]byte(s[wire.IDSize : 2*wire.IDSize]) }
func (s stateID) version() uint64         { return binary.BigEndian.Uint64(s[2*wire.IDSize:]) }

// sameTerm reports whether one of the two is the other or comes before it.
func (s stateID) sameTerm(t stateID) bool {
	return [2 * wire.IDSize]byte(s[:]) == [2 * wire.IDSize]byte(t[:])
}

// lives are states without a term, each of another life, the newest last. Of that life all states up to that version are taken:
// the owner has ended it there, or their terms are forgotten.
type lives []stateID

func (l lives) of(life [wire.IDSize]byte) (last uint64) {
	for _, s := range l {
		if s.life() == life {
			last = s.version()
		}
	}
	return last
}

// with enters up to which version the states of a life are taken.
func (l lives) with(life [wire.IDSize]byte, last uint64) lives {
	last = max(last, l.of(life))
	l = slices.DeleteFunc(slices.Clone(l), func(s stateID) bool { return s.life() == life })
	l = append(l, newState(life, [wire.IDSize]byte{}, last))
	return l[max(0, len(l)-maxLives):]
}

func packStates(list []stateID) (raw []byte) {
	for _, s := range list {
		raw = append(raw, s[:]...)
	}
	return raw
}

func unpackStates(raw []byte) (list []stateID, err error) {
	if len(raw)%len(stateID{}) != 0 {
		return nil, fmt.Errorf("%w: a list of states", ErrFormat)
	}
	for part := range slices.Chunk(raw, len(stateID{})) {
		list = append(list, stateID(part))
	}
	return list, nil
}

// storedState is the newest state in a store, and how far earlier lives got: the zero one has none yet.
type storedState struct {
	stateID
	past lives
}

func storedStateOf(tx *persist.Tx) (s storedState, err error) {
	raw, ok, err := tx.Get([]byte(keyState))
	if err != nil || !ok {
		return s, err
	}
	if len(raw) != len(s.stateID) {
		return s, fmt.Errorf("%w: the stored state", ErrFormat)
	}
	s.stateID = stateID(raw)
	if raw, _, err = tx.Get([]byte(keyLives)); err != nil {
		return s, err
	}
	s.past, err = unpackStates(raw)
	return s, err
}

// continues reports whether a state is this one or one before it, as far as the store remembers terms. The states of a term
// are a chain, so its last one tells.
func (s *storedState) continues(tx *persist.Tx, id stateID) (found, remembered bool, err error) {
	if s.sameTerm(id) {
		return id.version() <= s.version(), true, nil
	}
	raw, remembered, err := tx.Get([]byte(prefixTerm + string(id[:2*wire.IDSize])))
	if err != nil || !remembered {
		return false, false, err
	}
	if len(raw) != 8 {
		return false, true, fmt.Errorf("%w: the stored history", ErrFormat)
	}
	return id.version() <= binary.BigEndian.Uint64(raw), true, nil
}

// includes is continues for callers.
func (s *storedState) includes(tx *persist.Tx, id stateID) (bool, error) {
	found, remembered, err := s.continues(tx, id)
	if err != nil || remembered {
		return found, err
	}
	return id.version() <= s.past.of(id.life()), nil
}

// succeed gives the store its next state, under a term.
func (s *storedState) succeed(tx *persist.Tx, term [wire.IDSize]byte, version uint64) (next stateID, err error) {
	if s.stateID == (stateID{}) {
		var life [wire.IDSize]byte
		_, _ = rand.Read(life[:]) // never fails
		next = newState(life, term, version)
		return next, tx.Put([]byte(keyState), next[:])
	}
	next = newState(s.life(), term, version)
	if !next.sameTerm(s.stateID) {
		err := errors.Join(putTerm(tx, s.stateID), tx.Delete([]byte(prefixTerm+string(next[:2*wire.IDSize]))), forget(tx, s.past))
		if err != nil {
			return next, err
		}
	}
	return next, tx.Put([]byte(keyState), next[:])
}

// forget drops the terms that ended first, if there are too many.
func forget(tx *persist.Tx, past lives) error {
	terms, err := termsOf(tx)
	if err != nil || len(terms) <= maxTerms {
		return err
	}
	slices.SortFunc(terms, func(a, b stateID) int { return cmp.Compare(a.version(), b.version()) })
	for _, last := range terms[:len(terms)-maxTerms] {
		past = past.with(last.life(), last.version())
		if err := tx.Delete([]byte(prefixTerm + string(last[:2*wire.IDSize]))); err != nil {
			return err
		}
	}
	return tx.Put([]byte(keyLives), packStates(past))
}

func putTerm(tx *persist.Tx, last stateID) error {
	return tx.Put([]byte(prefixTerm+string(last[:2*wire.IDSize])), binary.BigEndian.AppendUint64(nil, last.version()))
}

// termsOf returns the last state of each term that is over.
func termsOf(tx *persist.Tx) (last []stateID, err error) {
	for key, raw := range tx.Prefix([]byte(prefixTerm)) {
		if len(key) != len(prefixTerm)+2*wire.IDSize || len(raw) != 8 {
			return nil, fmt.Errorf("%w: the stored history", ErrFormat)
		}
		last = append(last, stateID(slices.Concat(key[len(prefixTerm):], raw)))
	}
	return last, nil
}
