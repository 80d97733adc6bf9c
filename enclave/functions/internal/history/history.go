// Package history lets callers detect that a project's data was rolled back.
//
// Authenticated encryption proves that stored data is genuine, but not that it is the newest. So each caller keeps the
// newest state that it has seen, and a project's store records its own history. If a caller's state is not part of that
// history, the caller has seen data that the store has since lost.
//
// A state is identified by three values:
//
//   - The life identifies the project from its creation to its deletion.
//   - The term identifies the changes that one process has made to the project.
//   - The version counts changes.
//
// Life and term are random, so a state written after a rollback cannot be mistaken for one from before it. Callers
// receive states in encrypted form, which is called a mark.
package history

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

const (
	keyState   = "s/state"  // → the newest state
	prefixTerm = "s/reign/" // + life + term → the last version of that term; only for terms that have ended
	keyLives   = "s/lives"  // → the encoded lifeEnds

	// MaxTerms is how many ended terms a store remembers. States of older terms are accepted, so that no honest caller
	// is refused. To hide a rollback in this way, the untrusted host must restart the runtime that many times, with a
	// change of the data each time.
	MaxTerms = 1000
	// maxLives is how many lives a store remembers.
	maxLives = 32

	// versionSize is the size of an encoded version, in bytes.
	versionSize = 8
)

type randomID = [wire.IDSize]byte

// State identifies one state of a project's data by its life, term and version. The zero State means "no state".
type State [2*wire.IDSize + versionSize]byte

func newState(life, term randomID, version uint64) State {
	return State(binary.BigEndian.AppendUint64(append(life[:], term[:]...), version))
}

// Life returns the random id that all states of one life share.
func (s State) Life() []byte { return s[:wire.IDSize] }

func (s State) life() randomID        { return randomID(s[:]) }
func (s State) term() randomID        { return randomID(s[wire.IDSize:]) }
func (s State) version() uint64       { return binary.BigEndian.Uint64(s[2*wire.IDSize:]) }
func (s State) sameTerm(t State) bool { return s.life() == t.life() && s.term() == t.term() }
func (s State) termKey() []byte       { return append([]byte(prefixTerm), s[:2*wire.IDSize]...) }

// lifeEnds covers the part of the history for which the store has no terms, either because the owner deleted the project
// or because the terms were forgotten. It has one State per life, in which the term is zero. Any state of that life is
// accepted up to the version in that State. The life that was changed most recently comes last.
type lifeEnds []State

// lastVersion returns the version up to which the states of a life are accepted, or 0 for an unknown life.
func (l lifeEnds) lastVersion(life randomID) (version uint64) {
	for _, s := range l {
		if s.life() == life {
			version = s.version()
		}
	}
	return version
}

// withEnd returns a copy of l that accepts the given state, and all earlier versions of the same life.
func (l lifeEnds) withEnd(state State) lifeEnds {
	last := max(state.version(), l.lastVersion(state.life()))
	l = slices.DeleteFunc(slices.Clone(l), func(s State) bool { return s.life() == state.life() })
	l = append(l, newState(state.life(), randomID{}, last))
	return l[max(0, len(l)-maxLives):] // keep only the last maxLives
}

func encodeStates(list []State) (raw []byte) {
	for _, s := range list {
		raw = append(raw, s[:]...)
	}
	return raw
}

func decodeStates(raw []byte) (list []State, err error) {
	if len(raw)%len(State{}) != 0 {
		return nil, fmt.Errorf("%w: a list of states", wire.ErrFormat)
	}
	for part := range slices.Chunk(raw, len(State{})) {
		list = append(list, State(part))
	}
	return list, nil
}

// Current returns the state that a transaction sees.
func Current(tx *persist.Tx) (State, error) {
	raw, ok, err := tx.Get([]byte(keyState))
	if err != nil || !ok {
		return State{}, err
	}
	if len(raw) != len(State{}) {
		return State{}, fmt.Errorf("%w: the stored state", wire.ErrFormat)
	}
	return State(raw), nil
}

// storedHistory is the history of a store, as one transaction sees it.
type storedHistory struct {
	tx     *persist.Tx
	newest State
	past   lifeEnds
}

func readHistory(tx *persist.Tx) (h storedHistory, err error) {
	h.tx = tx
	if h.newest, err = Current(tx); err != nil || h.newest == (State{}) {
		return h, err
	}
	raw, _, err := tx.Get([]byte(keyLives))
	if err != nil {
		return h, err
	}
	h.past, err = decodeStates(raw)
	return h, err
}

// findInTerms looks for a state in the terms that the store remembers. The result remembered says whether the store knows
// the state's term, and found whether the state is part of that term. The states of a term form a chain, so it is enough to
// compare with the term's last version.
func (h *storedHistory) findInTerms(s State) (found, remembered bool, err error) {
	if h.newest.sameTerm(s) {
		return s.version() <= h.newest.version(), true, nil
	}
	raw, remembered, err := h.tx.Get(s.termKey())
	if err != nil || !remembered {
		return false, false, err
	}
	if len(raw) != versionSize {
		return false, true, fmt.Errorf("%w: the stored history", wire.ErrFormat)
	}
	return s.version() <= binary.BigEndian.Uint64(raw), true, nil
}

// includes reports whether a state is the newest one, or came before it.
func (h *storedHistory) includes(s State) (bool, error) {
	found, remembered, err := h.findInTerms(s)
	if err != nil || remembered {
		return found, err
	}
	return s.version() <= h.past.lastVersion(s.life()), nil
}

// writeNextState stores the next state. The first state of a store starts a new life. If the term changes, the previous
// term is recorded as ended.
func (h *storedHistory) writeNextState(term randomID, version uint64) (State, error) {
	next := newState(h.newest.life(), term, version)
	if h.newest == (State{}) {
		next = newState(wire.NewInvocation(), term, version) // a new random id for the life
	} else if !next.sameTerm(h.newest) {
		// Record the previous term as ended. The next term may have ended before and be resuming, so delete its record.
		if err := errors.Join(h.putTerm(h.newest), h.tx.Delete(next.termKey()), h.dropOldTerms()); err != nil {
			return next, err
		}
	}
	return next, h.tx.Put([]byte(keyState), next[:])
}

// putTerm records that a term has ended, given the term's last state.
func (h *storedHistory) putTerm(last State) error {
	return h.tx.Put(last.termKey(), binary.BigEndian.AppendUint64(nil, last.version()))
}

// endedTerms returns the last state of each term that has ended.
func (h *storedHistory) endedTerms() (last []State, err error) {
	for key, raw := range h.tx.Prefix([]byte(prefixTerm)) {
		if len(key) != len(prefixTerm)+2*wire.IDSize || len(raw) != versionSize {
			return nil, fmt.Errorf("%w: the stored history", wire.ErrFormat)
		}
		last = append(last, State(slices.Concat(key[len(prefixTerm):], raw)))
	}
	return last, nil
}

// dropOldTerms forgets the oldest terms beyond MaxTerms, and extends h.past so that their states are still accepted.
func (h *storedHistory) dropOldTerms() error {
	terms, err := h.endedTerms()
	if err != nil || len(terms) <= MaxTerms {
		return err
	}
	slices.SortFunc(terms, func(a, b State) int { return cmp.Compare(a.version(), b.version()) })
	for _, last := range terms[:len(terms)-MaxTerms] {
		h.past = h.past.withEnd(last)
		if err := h.tx.Delete(last.termKey()); err != nil {
			return err
		}
	}
	return h.tx.Put([]byte(keyLives), encodeStates(h.past))
}
