package history

import (
	"errors"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
)

// A project that its owner deletes or moves goes on in another store. Its history goes along, or callers would take that for a rollback.

// Export returns the whole history, for Inherit.
func Export(tx *persist.Tx) ([]byte, error) {
	r, err := read(tx)
	if err != nil || r.newest == (State{}) {
		return nil, err
	}
	terms, err := r.endedTerms()
	return pack(slices.Concat(r.past, terms, []State{r.newest})), err
}

// ErrNoHistory says that bytes are not from Export.
var ErrNoHistory = errors.New("invalid project history")

// Inherit adds the history of another store, whose data comes here. It changes nothing of this store's own life.
func Inherit(tx *persist.Tx, exported []byte) error {
	list, err := unpack(exported)
	if err != nil || len(list) > maxLives+MaxTerms+1 {
		return ErrNoHistory
	}
	r, err := read(tx)
	if err != nil {
		return err
	}
	for _, last := range list {
		known, _, err := r.inTerms(last)
		switch {
		case err != nil, known, last.life() == r.newest.life():
		case last.term() == randomID{}:
			r.past = r.past.with(last)
		default:
			err = r.putTerm(last)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(tx.Put([]byte(keyLives), pack(r.past)), r.dropOldTerms())
}

// End returns what a deletion leaves of the history, for Resume: how far each life got. A copy of the files may go on elsewhere.
func End(tx *persist.Tx) ([]byte, error) {
	exported, err := Export(tx)
	all, _ := unpack(exported)
	var past lives
	for _, last := range all {
		past = past.with(last)
	}
	return pack(past), err
}

// Resume begins the history of a new store with the result of End.
func Resume(tx *persist.Tx, past []byte) error {
	begun, err := tx.Has([]byte(keyState))
	if err != nil || begun || len(past) == 0 {
		return err
	}
	return tx.Put([]byte(keyLives), past)
}
