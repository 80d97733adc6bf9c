package records

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strconv"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Functions get keys of their project and of their code. The cluster derives them, and they must never change. So a rotation copies them into the
// project's store, before their version can be retired.
const (
	KeyDerived      = "s/derived" // the first version that is not copied; without it, the version that the store began with
	prefixInherited = "v/"        // then a number → that version of the project's key, from before a handover or a move
	keyShift        = "v/shift"   // see KeyShift
	prefixVersion   = "s/key/"    // then the id that names the project's key, and a version → that key
	PrefixKeyRecord = "s/record/" // then the name of a key → its workloadkeys.Record as JSON; only for a project without data
	PrefixCodeKey   = "k/"        // then a code hash → the key of that code; empty while the cluster derives it
)

// KeySize is the size of a key that functions get, in bytes.
const KeySize = 32

// RetiredKey stands for a key whose version was retired before a rotation could copy it.
var RetiredKey = []byte{0}

// IsRetired reports whether a stored key is RetiredKey.
func IsRetired(key []byte) bool { return len(key) == len(RetiredKey) }

// InheritedKey is where a version of the project's key is that another runtime or host has derived.
func InheritedKey(version uint64) []byte {
	return strconv.AppendUint([]byte(prefixInherited), version, 10)
}

// KeyShift returns how far the versions of the project's key are ahead of the runtime's. A project can bring more versions than its new runtime has.
// The next rotation must still give a key that nobody has had, and that the owner has not chosen.
func KeyShift(tx *persist.Tx) (uint64, error) {
	shift, _, err := Get[uint64](tx, []byte(keyShift))
	return shift, err
}

// InheritKeys stores the keys of a project that has moved here. Versions begin with 1. Newest is the newest version of the runtime.
func InheritKeys(tx *persist.Tx, named wire.ProjectID, projectKey []byte, versions [][]byte, newest uint64) error {
	err := errors.Join(tx.Put([]byte(KeyAdopted), projectKey), Put(tx, []byte(keyShift), max(uint64(len(versions)), newest)-newest))
	for i := 0; err == nil && i < len(versions); i++ {
		version, key := uint64(i)+1, versions[i]
		if err = tx.Put(InheritedKey(version), key); err == nil && version <= newest && !IsRetired(key) { // for hosts of an earlier release
			err = tx.Put(ProjectKeyCopy(named, version), key)
		}
	}
	return err
}

// ForgetInheritedKeys deletes the copies that InheritKeys has made. They are system keys, which FinishDeletion leaves.
func ForgetInheritedKeys(tx *persist.Tx, named wire.ProjectID) error {
	if !Any(tx, keyShift) {
		return nil
	}
	return DeleteAll(tx, string(ProjectKeyCopies(named)))
}

// ProjectKeyName is the name of the project's key in the cluster.
func ProjectKeyName(named wire.ProjectID) string { return "functions/project/" + named.String() }

// CodeKeyName is the name of the key of one version of the code.
func CodeKeyName(id wire.ProjectID, code wire.CodeHash) string {
	return "functions/code/" + id.String() + "/" + code.String()
}

// ProjectKeyCopies is the prefix of the copies of a project's key.
func ProjectKeyCopies(named wire.ProjectID) []byte { return append([]byte(prefixVersion), named[:]...) }

// ProjectKeyCopy is where one version is copied to.
func ProjectKeyCopy(named wire.ProjectID, version uint64) []byte {
	return binary.BigEndian.AppendUint64(ProjectKeyCopies(named), version)
}

// CodeKeyCopy is where the key of a version of the code is copied to.
func CodeKeyCopy(code wire.CodeHash) []byte { return append([]byte(PrefixCodeKey), code[:]...) }

// ProjectKeyID returns the id that names the project's key. A project without data has the same key in all its branches.
func ProjectKeyID(tx *persist.Tx, id, named wire.ProjectID) (wire.ProjectID, error) {
	if beside, err := tx.Has([]byte(KeyBeside)); err != nil || beside {
		return id, err
	}
	return named, nil
}

// DerivedVersion returns the version that a key has if the store has no copy of it.
func DerivedVersion(tx *persist.Tx) (uint64, error) {
	raw, _, err := tx.Get([]byte(KeyDerived))
	if err != nil {
		return 0, err
	}
	if len(raw) == 8 {
		return binary.BigEndian.Uint64(raw), nil
	}
	stats, err := tx.Map().Stats()
	return max(stats.FirstKeyVersion, 1), err
}

// NoteCode remembers code that was in force. Its owner may deploy it again after a rotation, and its key must then be the same.
func NoteCode(tx *persist.Tx, code wire.CodeHash) error {
	if there, err := tx.Has(CodeKeyCopy(code)); err != nil || there {
		return err
	}
	return tx.Put(CodeKeyCopy(code), nil)
}

// Codes returns the versions of the code that are in force, were in force, or have data of their own.
func Codes(tx *persist.Tx) (map[wire.CodeHash]bool, error) {
	found := map[wire.CodeHash]bool{}
	for _, prefix := range []string{PrefixCode, prefixRelease, prefixOrigin, PrefixCodeKey} {
		for after, more := []byte(nil), true; more; {
			more = false
			for key := range tx.KeysAfter([]byte(prefix), after) {
				if after, more = key, true; len(key) >= len(prefix)+len(wire.CodeHash{}) {
					found[wire.CodeHash(key[len(prefix):])] = true
					after = append(key[:len(prefix)+len(wire.CodeHash{})], lastKey...) // skips the other keys of this code
				}
				break
			}
		}
	}
	d, err := Deployment(tx)
	if len(d.Owner) > 0 {
		found[d.CodeHash] = true
	}
	return found, err
}

// lastKey sorts behind all that can follow a prefix.
var lastKey = bytes.Repeat([]byte{0xff}, persist.MaxKey)
