package functions

import (
	"context"
	"errors"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A project that its owner deletes or moves goes on in another store. What callers have seen of it before is then older, and
// no sign of a rollback.

// ending returns what a deletion leaves of the history: that all of it was ended, up to here. A copy of the files may go on
// elsewhere.
func ending(ctx context.Context, store *persist.Map) (past lives, err error) {
	err = store.View(ctx, func(tx *persist.Tx) error {
		s, err := storedStateOf(tx)
		if err == nil && s.stateID != (stateID{}) {
			terms, err := termsOf(tx)
			if err != nil {
				return err
			}
			past = s.past
			for _, ended := range slices.Concat(s.past, terms, []stateID{s.stateID}) {
				past = past.with(ended.life(), ended.version())
			}
		}
		return err
	})
	return past, err
}

// resume begins the history of a new store with what a deletion has left.
func resume(tx *persist.Tx, past []byte) error {
	begun, err := tx.Has([]byte(keyState))
	if err != nil || begun || len(past) == 0 {
		return err
	}
	return tx.Put([]byte(keyLives), past)
}

// history returns the history of the project's data, for a runtime that it moves to.
func (p *project) history(ctx context.Context) (raw []byte, refused *CallError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.openStore(ctx, false); err != nil {
		return nil, p.storeRefusal(err)
	}
	defer p.closeUnloaded()
	err := p.store.View(ctx, func(tx *persist.Tx) error {
		s, err := storedStateOf(tx)
		if err != nil || s.stateID == (stateID{}) {
			return err
		}
		terms, err := termsOf(tx)
		raw = packStates(slices.Concat(s.past, terms, []stateID{s.stateID}))
		return err
	})
	if err != nil {
		return nil, p.storeRefusal(err)
	}
	return raw, nil
}

// inherit enters the history of another store whose data comes here. It says nothing about this store's own life.
func (p *project) inherit(ctx context.Context, raw []byte) *CallError {
	list, err := unpackStates(raw)
	if err != nil || len(list) > maxLives+maxTerms+1 {
		return wire.Refuse(CodeBadOrder, "this is no history of a project")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.openStore(ctx, false); err != nil {
		return p.storeRefusal(err)
	}
	defer p.closeUnloaded()
	_, err = p.update(ctx, p.store, func(tx *persist.Tx) error {
		s, err := storedStateOf(tx)
		if err != nil {
			return err
		}
		for _, last := range list {
			known, _, err := s.continues(tx, last)
			if err != nil {
				return err
			}
			switch {
			case known, last.life() == s.life():
			case last.term() == [wire.IDSize]byte{}:
				s.past = s.past.with(last.life(), last.version())
			default:
				if err := putTerm(tx, last); err != nil {
					return err
				}
			}
		}
		return errors.Join(tx.Put([]byte(keyLives), packStates(s.past)), forget(tx, s.past))
	})
	_ = p.settle(p.store, 0)
	if err != nil {
		return p.storeRefusal(err)
	}
	return nil
}
