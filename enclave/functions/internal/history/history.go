// Package history lets callers notice that a project's data was put back.
//
// A seal proves that stored data is genuine, but not that it is the newest. So callers keep the newest state that they have seen, and a
// project's store knows its own history. A caller whose state is not in that history has seen data that is gone.
//
// Three things name a state. A life lasts from the creation of a project to its deletion. A term is the work of one process on the project.
// Both are random, so a state after a rollback never passes for one before it. The version counts changes.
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
	keyState   = "s/state"  // the newest state
	prefixTerm = "s/reign/" // then a life and a term that is over → its last version
	keyLives   = "s/lives"  // see lives

	// MaxTerms is how many terms a store remembers. States of older terms pass, so that no honest caller is refused. A host that wants to hide
	// a rollback in this way must start the runtime that often, with a change each time.
	MaxTerms = 1000
	maxLives = 32
)

type randomID = [wire.IDSize]byte

// State names one state of a project's data: life, term and version. The zero State is none.
type State [2*wire.IDSize + 8]byte

func newState(life, term randomID, version uint64) State {
	return State(binary.BigEndian.AppendUint64(append(life[:], term[:]...), version))
}

// Life returns the random bytes that all states of one life have.
func (s State) Life() []byte { return s[:wire.IDSize] }

func (s State) life() randomID        { return randomID(s[:]) }
func (s State) term() randomID        { return randomID(s[wire.IDSize:]) }
func (s State) version() uint64       { return binary.BigEndian.Uint64(s[2*wire.IDSize:]) }
func (s State) sameTerm(t State) bool { return s.life() == t.life() && s.term() == t.term() }
func (s State) termKey() []byte       { return append([]byte(prefixTerm), s[:2*wire.IDSize]...) }

// lives has one state without a term for each life, the newest last. All states of that life pass up to that version: the owner has ended the
// life there, or the store has forgotten their terms.
type lives []State

func (l lives) last(life randomID) (version uint64) {
	for _, s := range l {
		if s.life() == life {
			version = s.version()
		}
	}
	return version
}

// with lets the states of a life pass up to the version of end.
func (l lives) with(end State) lives {
	last := max(end.version(), l.last(end.life()))
	l = slices.DeleteFunc(slices.Clone(l), func(s State) bool { return s.life() == end.life() })
	l = append(l, newState(end.life(), randomID{}, last))
	return l[max(0, len(l)-maxLives):]
}

func pack(list []State) (raw []byte) {
	for _, s := range list {
		raw = append(raw, s[:]...)
	}
	return raw
}

func unpack(raw []byte) (list []State, err error) {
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

// record is the history in a store.
type record struct {
	tx     *persist.Tx
	newest State
	past   lives
}

func read(tx *persist.Tx) (r record, err error) {
	r.tx = tx
	if r.newest, err = Current(tx); err != nil || r.newest == (State{}) {
		return r, err
	}
	raw, _, err := tx.Get([]byte(keyLives))
	if err == nil {
		r.past, err = unpack(raw)
	}
	return r, err
}

// inTerms reports whether a state is in a term that the store remembers. The states of a term are a chain, so its last version decides.
func (r *record) inTerms(s State) (found, remembered bool, err error) {
	if r.newest.sameTerm(s) {
		return s.version() <= r.newest.version(), true, nil
	}
	raw, remembered, err := r.tx.Get(s.termKey())
	if err != nil || !remembered {
		return false, false, err
	}
	if len(raw) != 8 {
		return false, true, fmt.Errorf("%w: the stored history", wire.ErrFormat)
	}
	return s.version() <= binary.BigEndian.Uint64(raw), true, nil
}

// includes reports whether a state is the newest one, or came before it.
func (r *record) includes(s State) (bool, error) {
	found, remembered, err := r.inTerms(s)
	if err != nil || remembered {
		return found, err
	}
	return s.version() <= r.past.last(s.life()), nil
}

// advance gives the store its next state.
func (r *record) advance(term randomID, version uint64) (State, error) {
	next := newState(r.newest.life(), term, version)
	if r.newest == (State{}) {
		next = newState(wire.NewInvocation(), term, version)
	} else if !next.sameTerm(r.newest) {
		if err := errors.Join(r.putTerm(r.newest), r.tx.Delete(next.termKey()), r.dropOldTerms()); err != nil {
			return next, err
		}
	}
	return next, r.tx.Put([]byte(keyState), next[:])
}

func (r *record) putTerm(last State) error {
	return r.tx.Put(last.termKey(), binary.BigEndian.AppendUint64(nil, last.version()))
}

// endedTerms returns the last state of each term that is over.
func (r *record) endedTerms() (last []State, err error) {
	for key, raw := range r.tx.Prefix([]byte(prefixTerm)) {
		if len(key) != len(prefixTerm)+2*wire.IDSize || len(raw) != 8 {
			return nil, fmt.Errorf("%w: the stored history", wire.ErrFormat)
		}
		last = append(last, State(slices.Concat(key[len(prefixTerm):], raw)))
	}
	return last, nil
}

// dropOldTerms forgets the terms that ended first, if there are too many.
func (r *record) dropOldTerms() error {
	terms, err := r.endedTerms()
	if err != nil || len(terms) <= MaxTerms {
		return err
	}
	slices.SortFunc(terms, func(a, b State) int { return cmp.Compare(a.version(), b.version()) })
	for _, last := range terms[:len(terms)-MaxTerms] {
		r.past = r.past.with(last)
		if err := r.tx.Delete(last.termKey()); err != nil {
			return err
		}
	}
	return r.tx.Put([]byte(keyLives), pack(r.past))
}
