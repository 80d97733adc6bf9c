package records

import (
	"crypto/sha256"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A store has the data that all code shares, and apart from it the data of single versions. The signed settings and the hash of the running code
// decide which a call finds. So no deployment leads into the data of another hash.
const (
	PrefixCode    = "c/" // then a code hash and "/": data of that code
	prefixRelease = "r/" // then the code that released, the code that may take over, and a hash of the prefix → the prefix
	prefixOrigin  = "o/" // then two code hashes: the first has data from the second
)

// stepBytes is about how much one transaction of a takeover moves.
const stepBytes = 2 << 20

// Place returns the prefix of the keys that a deployment's functions use.
func Place(s *wire.Settings, code wire.CodeHash) string {
	if wire.OwnData(s) {
		return placeOf(code)
	}
	return PrefixUser
}

// placeOf returns the prefix of one version's data. The zero CodeHash stands for the shared data.
func placeOf(code wire.CodeHash) string {
	if code == (wire.CodeHash{}) {
		return PrefixUser
	}
	return PrefixCode + string(code[:]) + "/"
}

func releases(from, to wire.CodeHash) string { return prefixRelease + string(from[:]) + string(to[:]) }
func origins(of wire.CodeHash) string        { return prefixOrigin + string(of[:]) }

// ReleaseKey is the key of the entry by which one version hands the keys with a prefix to another. The value is the prefix.
func ReleaseKey(from, to wire.CodeHash, prefix string) string {
	name := sha256.Sum256([]byte(prefix))
	return releases(from, to) + string(name[:])
}

// Origins returns the versions whose data a version has taken over.
func Origins(tx *persist.Tx, code wire.CodeHash) (from []wire.CodeHash) {
	of := origins(code)
	for key := range tx.Keys([]byte(of)) {
		from = append(from, wire.CodeHash(key[len(of):]))
	}
	return from
}

// Updater runs a function in a transaction, and again if another host was first.
type Updater func(func(*persist.Tx) error) error

// TakeOver gives a version the data that it continues, and deletes the data that it discards. It works in steps, and goes on when it is called again.
func TakeOver(update Updater, s *wire.Settings, code wire.CodeHash) error {
	for _, from := range s.Continues {
		if err := takeReleased(update, from, code); err != nil {
			return err
		}
	}
	for _, gone := range s.Discards {
		for _, prefix := range []string{placeOf(gone), prefixRelease + string(gone[:]), origins(gone)} {
			if err := move(update, prefix, "", ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// takeReleased gives one version what another has released to it.
func takeReleased(update Updater, from, to wire.CodeHash) error {
	released := map[string]string{} // keys of releases → prefixes
	err := update(func(tx *persist.Tx) error {
		if from == (wire.CodeHash{}) && Any(tx, PrefixUser) { // shared data needs no release
			released[""] = ""
		}
		for key, prefix := range tx.Prefix([]byte(releases(from, to))) {
			released[string(key)] = string(prefix)
		}
		if len(released) == 0 {
			return nil
		}
		// The origins come first. Then no data is without them, wherever this stops.
		for _, origin := range append(Origins(tx, from), from) {
			if err := tx.Put([]byte(origins(to)+string(origin[:])), nil); err != nil {
				return err
			}
		}
		return nil
	})
	for key, prefix := range released {
		if err == nil {
			err = move(update, placeOf(from)+prefix, placeOf(from), placeOf(to))
		}
		if err == nil && key != "" {
			err = update(func(tx *persist.Tx) error { return tx.Delete([]byte(key)) })
		}
	}
	return err
}

// move gives the keys with a prefix another place, or deletes them if to is empty. A key that the new place has already stays in both places.
func move(update Updater, prefix, from, to string) error {
	for after := []byte(nil); ; {
		var last []byte
		err := update(func(tx *persist.Tx) error {
			moved := 0
			for key := range tx.KeysAfter([]byte(prefix), after) {
				if moved >= stepBytes {
					return nil
				}
				n, err := moveKey(tx, key, from, to)
				if err != nil {
					return err
				}
				last, moved = key, moved+n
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

func moveKey(tx *persist.Tx, key []byte, from, to string) (size int, err error) {
	if to == "" {
		return len(key), Unset(tx, key)
	}
	target := append([]byte(to), key[len(from):]...)
	if there, err := tx.Has(target); there || err != nil {
		return len(key), err
	}
	value, _, err := tx.Get(key)
	if err != nil {
		return 0, err
	}
	expires, err := expiryOf(tx, key)
	if err != nil {
		return 0, err
	}
	// The old entry goes first, because a full store has no room for both.
	return 2*len(key) + len(value), errors.Join(Unset(tx, key), Set(tx, target, value, expires))
}
