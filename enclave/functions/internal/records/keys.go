package records

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strconv"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Functions can obtain a key of their project and a key of their code. The cluster derives these keys, and they must
// never change. So a rotation copies them into the project's store before their key version can be retired.
//
// The comments on the prefixes say what follows the prefix in a store key and, after the arrow, what the value is.
const (
	// KeyDerived holds the lowest key version that has not been copied, and that the cluster therefore still derives. If
	// the entry is missing, that is the version with which the store was created.
	KeyDerived = "s/derived"

	prefixInherited = "v/"        // + version → that version of the project's key, from before a handover or a migration
	keyShift        = "v/shift"   // see KeyShift
	prefixVersion   = "s/key/"    // + the id that names the project's key + version → the copy of that key
	PrefixKeyRecord = "s/record/" // + key name → its workloadkeys.Record as JSON; only for projects with "data: none"
	PrefixCodeKey   = "k/"        // + code hash → the copy of that code's key; empty while the cluster still derives it
)

// KeySize is the size of a key that functions get, in bytes.
const KeySize = 32

// RetiredKey is stored in place of a key whose version was retired before a rotation could copy it.
var RetiredKey = []byte{0}

// IsRetired reports whether a stored key is RetiredKey. The length is enough to tell, because a real key has KeySize bytes.
func IsRetired(key []byte) bool { return len(key) == len(RetiredKey) }

// InheritedKey returns the store key for a version of the project's key that was derived for another runtime or host.
func InheritedKey(version uint64) []byte {
	return strconv.AppendUint([]byte(prefixInherited), version, 10)
}

// KeyShift returns by how much the version numbers of the project's key are ahead of those of the runtime's keys. A
// migrated project can bring more versions than its new runtime has. The shift ensures that the next rotation still
// yields a key that nobody has had before, and that the owner has not chosen.
func KeyShift(tx *persist.Tx) (uint64, error) {
	shift, _, err := Get[uint64](tx, []byte(keyShift))
	return shift, err
}

// InheritKeys stores the keys of a project that has migrated here. The list of versions starts with version 1 of the
// project's key. The argument newestRuntimeVersion is the newest key version of this runtime.
func InheritKeys(tx *persist.Tx, keyID wire.ProjectID, projectKey []byte, versions [][]byte, newestRuntimeVersion uint64) error {
	// The shift is the number of versions that the project has beyond those of this runtime, or 0.
	shift := max(uint64(len(versions)), newestRuntimeVersion) - newestRuntimeVersion
	if err := errors.Join(tx.Put([]byte(KeyAdopted), projectKey), Put(tx, []byte(keyShift), shift)); err != nil {
		return err
	}
	for i, key := range versions {
		version := uint64(i) + 1
		if err := tx.Put(InheritedKey(version), key); err != nil {
			return err
		}
		if version > newestRuntimeVersion || IsRetired(key) {
			continue
		}
		// This second copy is for hosts that run an earlier software release.
		if err := tx.Put(ProjectKeyCopy(keyID, version), key); err != nil {
			return err
		}
	}
	return nil
}

// ForgetInheritedKeys deletes the copies of the project's key if InheritKeys has written to the store. They are system
// entries, which FinishDeletion would leave in place.
func ForgetInheritedKeys(tx *persist.Tx, keyID wire.ProjectID) error {
	if !Any(tx, keyShift) { // InheritKeys always writes this entry
		return nil
	}
	return DeleteAll(tx, string(ProjectKeyCopies(keyID)))
}

// ProjectKeyName returns the name of the project's key in the cluster.
func ProjectKeyName(keyID wire.ProjectID) string { return "functions/project/" + keyID.String() }

// CodeKeyName returns the name, in the cluster, of the key of one code version.
func CodeKeyName(id wire.ProjectID, code wire.CodeHash) string {
	return "functions/code/" + id.String() + "/" + code.String()
}

// ProjectKeyCopies returns the prefix under which the copies of a project's key are stored.
func ProjectKeyCopies(keyID wire.ProjectID) []byte { return append([]byte(prefixVersion), keyID[:]...) }

// ProjectKeyCopy returns the store key for the copy of one version of the project's key.
func ProjectKeyCopy(keyID wire.ProjectID, version uint64) []byte {
	return binary.BigEndian.AppendUint64(ProjectKeyCopies(keyID), version)
}

// CodeKeyCopy returns the store key for the copy of a code version's key.
func CodeKeyCopy(code wire.CodeHash) []byte { return append([]byte(PrefixCodeKey), code[:]...) }

// ProjectKeyID returns the id that names the key which the project's functions get. Usually that is storeKeyID, which
// differs for each branch (see catalog.BranchOf). A project with "data: none" that also runs at other sites has the same
// key in all its branches, so it uses the project's id.
func ProjectKeyID(tx *persist.Tx, id, storeKeyID wire.ProjectID) (wire.ProjectID, error) {
	if beside, err := tx.Has([]byte(KeyBeside)); err != nil || beside {
		return id, err
	}
	return storeKeyID, nil
}

// DerivedVersion returns the version at which the cluster derives a key of which the store has no copy.
func DerivedVersion(tx *persist.Tx) (uint64, error) {
	raw, _, err := tx.Get([]byte(KeyDerived))
	if err != nil {
		return 0, err
	}
	if len(raw) == 8 {
		return binary.BigEndian.Uint64(raw), nil
	}
	// The entry is missing, so use the version with which the store was created. Versions start at 1.
	stats, err := tx.Map().Stats()
	return max(stats.FirstKeyVersion, 1), err
}

// NoteCode records that a code version has been deployed, so that the next rotation copies its key. The owner may deploy
// that code again after the rotation, and it must then get the same key.
func NoteCode(tx *persist.Tx, code wire.CodeHash) error {
	if noted, err := tx.Has(CodeKeyCopy(code)); err != nil || noted {
		return err
	}
	return tx.Put(CodeKeyCopy(code), nil)
}

// Codes returns the code versions that are deployed, have been deployed, or have private data.
func Codes(tx *persist.Tx) (map[wire.CodeHash]bool, error) {
	found := map[wire.CodeHash]bool{}
	for _, prefix := range []string{PrefixCode, prefixRelease, prefixOrigin, PrefixCodeKey} {
		collectCodes(tx, prefix, found)
	}
	d, err := Deployment(tx)
	if len(d.Owner) > 0 {
		found[d.CodeHash] = true
	}
	return found, err
}

// collectCodes adds each code hash that directly follows prefix in a key to the set. It reads only one key per hash.
func collectCodes(tx *persist.Tx, prefix string, codes map[wire.CodeHash]bool) {
	hashEnd := len(prefix) + len(wire.CodeHash{})
	var after []byte
	for {
		key, ok := firstKeyAfter(tx, prefix, after)
		if !ok {
			return
		}
		after = key
		if len(key) >= hashEnd {
			codes[wire.CodeHash(key[len(prefix):])] = true
			after = append(key[:hashEnd], maxKeySuffix...) // skip the other keys of this code
		}
	}
}

func firstKeyAfter(tx *persist.Tx, prefix string, after []byte) (key []byte, ok bool) {
	for key := range tx.KeysAfter([]byte(prefix), after) {
		return key, true
	}
	return nil, false
}

// maxKeySuffix sorts after everything that can follow a prefix in a key.
var maxKeySuffix = bytes.Repeat([]byte{0xff}, persist.MaxKey)
