package functions

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A project's store holds what all its code shares and, apart from it, what belongs
// to single versions. Which of them a call finds follows from the settings that the
// owner signed with the running code, and from its hash: no redeployment, of
// whatever code and settings, leads into the data of another hash.
const (
	prefixCode    = "c/" // then a code hash and "/": data of that code
	prefixRelease = "r/" // then the code that released, who may have it, a hash of the prefix → the prefix
	prefixOrigin  = "o/" // then a code hash and another: the first has data from the second
)

// dataPlace returns what the keys of a code's data begin with in the store.
func dataPlace(s *Settings, code CodeHash) string {
	if wire.OwnData(s) {
		return placeOf(code)
	}
	return prefixUser
}

// placeOf returns the place of one version's data, for the zero CodeHash that of
// the data that all share.
func placeOf(code CodeHash) string {
	if code == (CodeHash{}) {
		return prefixUser
	}
	return prefixCode + string(code[:]) + "/"
}

// releases is what the records begin with by which one version hands over to another.
func releases(from, to CodeHash) string { return prefixRelease + string(from[:]) + string(to[:]) }

// origins is what the records begin with that name where a version's data is from.
func origins(of CodeHash) string { return prefixOrigin + string(of[:]) }

// CodeKey implements engine.CodeKeeper.
func (i *invocation) CodeKey(ctx context.Context) ([]byte, error) {
	key, err := i.project.codeKey(ctx, i.store, i.current)
	if err != nil {
		i.mu.Lock()
		defer i.mu.Unlock()
		return nil, i.note(errors.Join(errKey, err))
	}
	return key.Reveal(), nil
}

// KVRelease implements engine.CodeKeeper. The running code has the say over its
// data; its callers have read it. Data that all code of a project shares needs no
// release.
func (i *invocation) KVRelease(ctx context.Context, code, prefix string) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	to, err := ParseCodeHash(code)
	if err != nil {
		return i.note(err)
	}
	tx, err := i.begin(ctx)
	if err != nil || !wire.OwnData(&i.current.settings) {
		return err
	}
	name := sha256.Sum256([]byte(prefix))
	if err := i.take(ctx, len(name)+len(prefix)); err != nil {
		return err
	}
	i.changed = true
	s := step{do: stepPut, key: releases(i.current.CodeHash, to) + string(name[:]), value: []byte(prefix)}
	i.remember(ctx, s)
	_, err = s.repeat(tx)
	return i.note(err)
}

// stepBytes is about what one step of a handover moves: a store bounds its transactions.
const stepBytes = 2 << 20

// settleData gives the code in force what it continues and deletes what it discards,
// before its first call, and learns where its data is from. It works in steps: what a
// crash or a deadline leaves undone is done before the next call. The caller holds
// p.mu.
func (p *project) settleData(ctx context.Context) error {
	d := p.current
	if d.ready {
		return nil
	}
	// Another host may have put other code into force while this one was held up.
	update := func(fn func(*persist.Tx) error) error {
		return p.store.Update(ctx, func(tx *persist.Tx) error {
			if err := d.inForce(tx); err != nil {
				return err
			}
			return fn(tx)
		})
	}
	for _, from := range d.settings.Continues {
		if err := takeOver(update, from, d.CodeHash); err != nil {
			return err
		}
	}
	for _, gone := range d.settings.Discards {
		for _, prefix := range []string{placeOf(gone), prefixRelease + string(gone[:]), origins(gone)} {
			if err := move(update, prefix, "", ""); err != nil {
				return err
			}
		}
	}
	_ = p.settle(p.store, 0)
	if wire.OwnData(&d.settings) {
		err := p.store.View(ctx, func(tx *persist.Tx) error {
			d.origins = originsOf(tx, d.CodeHash)
			return nil
		})
		if err != nil {
			return err
		}
	}
	d.ready = true
	return nil
}

func originsOf(tx *persist.Tx, code CodeHash) (from []CodeHash) {
	of := origins(code)
	for key := range tx.Keys([]byte(of)) {
		from = append(from, CodeHash(key[len(of):]))
	}
	return from
}

// updater runs a function in a transaction, again if another host was first.
type updater func(func(*persist.Tx) error) error

// takeOver gives one version what another has released to it.
func takeOver(update updater, from, to CodeHash) error {
	released := map[string]string{} // records, and the prefixes of keys in them
	err := update(func(tx *persist.Tx) error {
		if from == (CodeHash{}) {
			for range tx.Keys([]byte(prefixUser)) {
				released[""] = ""
				break
			}
		}
		for record, prefix := range tx.Prefix([]byte(releases(from, to))) {
			released[string(record)] = string(prefix)
		}
		if len(released) == 0 {
			return nil
		}
		// First the origins: no data is anywhere without them, wherever this stops.
		for _, origin := range append(originsOf(tx, from), from) {
			if err := tx.Put([]byte(origins(to)+string(origin[:])), []byte{}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for record, prefix := range released {
		if err := move(update, placeOf(from)+prefix, placeOf(from), placeOf(to)); err != nil {
			return err
		}
		if record == "" {
			continue
		}
		if err := update(func(tx *persist.Tx) error { return tx.Delete([]byte(record)) }); err != nil {
			return err
		}
	}
	return nil
}

// move gives the keys that begin with prefix another place, or deletes them if there
// is none. What the new place has already stays, and so does what it would replace.
func move(update updater, prefix, from, to string) error {
	for after := []byte(nil); ; {
		var last []byte
		err := update(func(tx *persist.Tx) error {
			moved := 0
			for key := range tx.KeysAfter([]byte(prefix), after) {
				if moved >= stepBytes {
					return nil
				}
				last = key
				n, err := moveKey(tx, string(key), from, to)
				if err != nil {
					return err
				}
				moved += n
			}
			last = nil
			return nil
		})
		if err != nil || last == nil {
			return err
		}
		after = last
	}
}

func moveKey(tx *persist.Tx, key, from, to string) (bytes int, err error) {
	if to == "" {
		return len(key), errors.Join(clearExpiry(tx, []byte(key)), tx.Delete([]byte(key)))
	}
	target := []byte(to + key[len(from):])
	if there, err := tx.Has(target); there || err != nil {
		return len(key), err
	}
	value, _, err := tx.Get([]byte(key))
	if err != nil {
		return 0, err
	}
	expires, err := expiryOf(tx, []byte(key))
	if err != nil {
		return 0, err
	}
	// First the one, then the other: a full store has no room for both.
	err = errors.Join(clearExpiry(tx, []byte(key)), tx.Delete([]byte(key)), tx.Put(target, value))
	if err == nil && !expires.IsZero() {
		err = setExpiry(tx, target, value, expires)
	}
	return 2*len(key) + len(value), err
}

// serves decides whether this is what a caller has pinned: the code, the least that
// is promised about its data, and whose data it may have.
func (d *deployed) serves(code CodeHash, m *wire.CallMessage) *CallError {
	refused := &CallError{Code: CodePromise, InForce: d.CodeHash}
	switch {
	case d.CodeHash != code:
		refused.Code = CodeHashMismatch
		refused.Message = fmt.Sprintf("the code in force is %s under sequence %d", d.CodeHash, d.Sequence)
		return refused
	case m.Promise == "", d.settings.Data == DataNone && (m.Promise == DataNone || m.Promise == DataCode):
		return nil
	case wire.Promised(m.Promise) < 0 && m.Promise != DataNone:
		refused.Message = fmt.Sprintf("this runtime does not know the promise %.40q", m.Promise)
		return refused
	case m.Promise == DataNone || wire.Promised(m.Promise) > wire.Promised(d.settings.Data):
		refused.Message = fmt.Sprintf("the caller wants data: %s, and the owner deployed this code with data: %s", m.Promise, orProject(d.settings.Data))
		return refused
	}
	for _, origin := range d.origins {
		if slices.Contains(m.Trusted, origin) {
			continue
		}
		refused.Message = fmt.Sprintf("the code has taken over data of code %s, which the caller does not trust", origin)
		if origin == (CodeHash{}) {
			refused.Message = "the code has taken over data that any code of the project could write, which the caller does not trust"
		}
		return refused
	}
	return nil
}

func orProject(data string) string {
	if data == "" {
		return DataProject
	}
	return data
}
