package records

import (
	"crypto/sha256"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A store holds the data that all code of the project shares, and separately the data that is private to single versions
// of the code. The signed settings and the hash of the running code decide which data a call sees. So no deployment can
// reach the private data of code with another hash.
//
// One version can release some of its data to another version, which takes it over when it is deployed.
const (
	PrefixCode    = "c/" // + code hash + "/": the private data of that code
	prefixRelease = "r/" // + releasing code + receiving code + hash of a key prefix → that key prefix
	prefixOrigin  = "o/" // + two code hashes: the first code has taken over data from the second
)

// stepBytes is roughly how many bytes one transaction of a takeover moves.
const stepBytes = 2 << 20

// Place returns the prefix under which the functions of a deployment store their data.
func Place(s *wire.Settings, code wire.CodeHash) string {
	if wire.OwnData(s) { // the data is private to the code version
		return dataPrefixOf(code)
	}
	return PrefixUser
}

// dataPrefixOf returns the prefix of one code version's private data. The zero CodeHash stands for the shared data.
func dataPrefixOf(code wire.CodeHash) string {
	if code == (wire.CodeHash{}) {
		return PrefixUser
	}
	return PrefixCode + string(code[:]) + "/"
}

func releasesPrefix(from, to wire.CodeHash) string {
	return prefixRelease + string(from[:]) + string(to[:])
}

func originsPrefix(code wire.CodeHash) string { return prefixOrigin + string(code[:]) }

// ReleaseKey returns the key of the entry by which one code version releases all its keys with a given prefix to another
// version. The entry's value is that prefix.
func ReleaseKey(from, to wire.CodeHash, prefix string) string {
	name := sha256.Sum256([]byte(prefix))
	return releasesPrefix(from, to) + string(name[:])
}

// Origins returns the code versions from which the given version has taken over data, directly or indirectly.
func Origins(tx *persist.Tx, code wire.CodeHash) (from []wire.CodeHash) {
	prefix := originsPrefix(code)
	for key := range tx.Keys([]byte(prefix)) {
		from = append(from, wire.CodeHash(key[len(prefix):]))
	}
	return from
}

// Updater runs a function in a write transaction. It runs the function again if another host has committed first.
type Updater func(func(*persist.Tx) error) error

// TakeOver gives a code version the data of the versions in s.Continues, and deletes the data of those in s.Discards. It
// uses many transactions. If it is interrupted, calling it again continues the work.
func TakeOver(update Updater, s *wire.Settings, code wire.CodeHash) error {
	for _, from := range s.Continues {
		if err := takeOverReleased(update, from, code); err != nil {
			return err
		}
	}
	for _, discarded := range s.Discards {
		// Delete the version's data, its release entries and its origins.
		const deleteKeys = "" // an empty newPrefix makes moveKeys delete the keys, and ignore oldPrefix
		for _, prefix := range []string{dataPrefixOf(discarded), prefixRelease + string(discarded[:]), originsPrefix(discarded)} {
			if err := moveKeys(update, prefix, "", deleteKeys); err != nil {
				return err
			}
		}
	}
	return nil
}

// takeOverReleased moves the data that the source version of the code has released to the target version.
func takeOverReleased(update Updater, source, target wire.CodeHash) error {
	released := map[string]string{} // key of a release entry → the released key prefix
	err := update(func(tx *persist.Tx) error {
		// The zero hash stands for the shared data, which can be taken over without a release entry. The empty key stands
		// for that missing entry, and the empty prefix matches all of the data.
		if source == (wire.CodeHash{}) && Any(tx, PrefixUser) {
			released[""] = ""
		}
		for key, prefix := range tx.Prefix([]byte(releasesPrefix(source, target))) {
			released[string(key)] = string(prefix)
		}
		if len(released) == 0 {
			return nil
		}
		// Record the origins before any data moves, so that an interruption never leaves data without its origins.
		for _, origin := range append(Origins(tx, source), source) {
			if err := tx.Put([]byte(originsPrefix(target)+string(origin[:])), nil); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	for key, prefix := range released {
		if err := moveKeys(update, dataPrefixOf(source)+prefix, dataPrefixOf(source), dataPrefixOf(target)); err != nil {
			return err
		}
		if key == "" { // shared data, which has no release entry to delete
			continue
		}
		if err := update(func(tx *persist.Tx) error { return tx.Delete([]byte(key)) }); err != nil {
			return err
		}
	}
	return nil
}

// moveKeys renames all keys that start with prefix, by replacing their leading part oldPrefix with newPrefix. If newPrefix is
// empty, it deletes them instead. If the new key already exists, both entries are left as they are. Each transaction handles
// about stepBytes.
func moveKeys(update Updater, prefix, oldPrefix, newPrefix string) error {
	var after []byte
	for {
		var last []byte // where the transaction has stopped, or nil if it has reached the end
		err := update(func(tx *persist.Tx) error {
			moved := 0
			for key := range tx.KeysAfter([]byte(prefix), after) {
				if moved >= stepBytes {
					return nil
				}
				n, err := moveKey(tx, key, oldPrefix, newPrefix)
				if err != nil {
					return err
				}
				last = key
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

// moveKey renames or deletes one key for moveKeys, and returns roughly how many bytes that involved.
func moveKey(tx *persist.Tx, key []byte, oldPrefix, newPrefix string) (size int, err error) {
	if newPrefix == "" {
		return len(key), Unset(tx, key)
	}
	target := append([]byte(newPrefix), key[len(oldPrefix):]...)
	if exists, err := tx.Has(target); exists || err != nil {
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
	// Delete the old entry first, because a full store has no space for both.
	return 2*len(key) + len(value), errors.Join(Unset(tx, key), Set(tx, target, value, expires)) // two keys are involved, the old and the new one
}
