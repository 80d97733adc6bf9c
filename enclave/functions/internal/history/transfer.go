package history

import (
	"errors"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
)

// A project continues in another store when its owner migrates it, or deletes it and deploys it again. The history has to
// be carried over, because callers would otherwise mistake the new store for a rollback. A life, below, is the span of a
// project in one store from its creation to its deletion.

// Export returns the store's whole history, encoded for Inherit.
func Export(tx *persist.Tx) ([]byte, error) {
	r, err := readHistory(tx)
	if err != nil || r.newest == (State{}) {
		return nil, err
	}
	terms, err := r.endedTerms()
	return encodeStates(slices.Concat(r.past, terms, []State{r.newest})), err
}

// ErrNoHistory reports that the input of Inherit is not a result of Export.
var ErrNoHistory = errors.New("invalid project history")

// Inherit adds the exported history of another store, whose data is migrating into this one. It ignores states of this
// store's own life.
func Inherit(tx *persist.Tx, exported []byte) error {
	list, err := decodeStates(exported)
	if err != nil || len(list) > maxLives+MaxTerms+1 {
		return ErrNoHistory
	}
	r, err := readHistory(tx)
	if err != nil {
		return err
	}
	for _, last := range list {
		known, _, err := r.findInTerms(last)
		if err != nil {
			return err
		}
		if known || last.life() == r.newest.life() {
			continue
		}
		if last.term() == (randomID{}) {
			r.past = r.past.withEnd(last)
			continue
		}
		if err := r.putTerm(last); err != nil {
			return err
		}
	}
	return errors.Join(tx.Put([]byte(keyLives), encodeStates(r.past)), r.dropOldTerms())
}

// End returns the part of the history that outlives a deletion, encoded for Resume: the last version of each life. Later
// versions stay unaccepted, because a copy of the project's files may continue elsewhere.
func End(tx *persist.Tx) ([]byte, error) {
	exported, err := Export(tx)
	all, _ := decodeStates(exported)
	var past lifeEnds
	for _, last := range all {
		past = past.withEnd(last)
	}
	return encodeStates(past), err
}

// Resume starts the history of a new store from the value that End returned. It does nothing if the store already has a
// state.
func Resume(tx *persist.Tx, past []byte) error {
	begun, err := tx.Has([]byte(keyState))
	if err != nil || begun || len(past) == 0 {
		return err
	}
	return tx.Put([]byte(keyLives), past)
}
