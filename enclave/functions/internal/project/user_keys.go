package project

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

var errKeyRetired = errors.New("functions: this key version is retired, or older than the project")

// userKeys provides the keys that the functions of one deployment can obtain. Each key comes from its copy in the store
// if there is one, and from the cluster otherwise.
type userKeys struct {
	store  *storage
	keyID  wire.ProjectID // the id that names the project's key; see records.ProjectKeyID
	code   wire.CodeHash
	shift  uint64 // a version as functions number it, minus the runtime's number for it; see records.KeyShift
	pinned bool   // the project has "data: none", so all its sites must agree on (pin) each key version

	mu              chanMutex // guards the fields below, which cache each key once a function has asked for it
	project, ofCode secret.Key
	versions        map[uint64]secret.Key // the versions of the project's key
}

// newUserKeys returns the keys of the project that a store belongs to. The caller holds Project.mu.
func newUserKeys(store *storage) userKeys {
	if store.beside { // another site had the project first, and all sites use the same key
		return userKeys{mu: newChanMutex(), store: store, keyID: store.project.id}
	}
	return userKeys{mu: newChanMutex(), store: store, keyID: store.keyID}
}

func (k *userKeys) newestVersion() uint64 {
	return k.store.project.pool.Local.Keys.Live().Newest + k.shift
}

// revealOrRetired converts the result of a key lookup into the form in which a store keeps a key: its bytes, or
// records.RetiredKey.
func revealOrRetired(key secret.Key, err error) ([]byte, error) {
	if errors.Is(err, errKeyRetired) {
		return records.RetiredKey, nil
	}
	if err != nil {
		return nil, err
	}
	return key.Reveal(), nil
}

// keySource says where a key comes from.
type keySource struct {
	name        string
	version     uint64 // the version at which this store would have the cluster derive the key
	storedCopy  []byte // the store's copy of the key; empty if the cluster derives it
	copyVersion uint64 // the version of storedCopy; 0 if it is unknown, or if the copy comes from another runtime
}

// locateSource finds out where a key comes from. It sets source.version to the store's default, and calls locate in the same
// transaction to fill in the other fields.
func (k *userKeys) locateSource(ctx context.Context, locate func(*persist.Tx, *keySource) error) (source keySource, err error) {
	err = k.store.View(ctx, func(tx *persist.Tx) (err error) {
		source.version, err = records.DerivedVersion(tx)
		if err != nil {
			return err
		}
		return locate(tx, &source)
	})
	return source, err
}

// obtainKey returns a key, from its copy or from the cluster. The function locate says where to find it. If pin is set,
// obtainKey first agrees on the key with the other sites.
func (k *userKeys) obtainKey(ctx context.Context, pin bool, locate func(*persist.Tx, *keySource) error) (secret.Key, error) {
	source, err := k.locateSource(ctx, locate)
	if err != nil {
		return secret.Key{}, err
	}
	if pin {
		const withKey = true
		key, err := source.pinVersion(ctx, k.store, withKey)
		if err != nil || !key.IsZero() { // pinning may already have fetched the key
			return key, err
		}
	}
	switch {
	case records.IsRetired(source.storedCopy):
		return secret.Key{}, errKeyRetired
	case len(source.storedCopy) > 0:
		return secret.New(source.storedCopy)
	}
	return deriveUserKey(ctx, k.store.project.pool.Local.Keys, keyVersion{source.name, source.version})
}

// keyVersion names one version of a key.
type keyVersion struct {
	name    string
	version uint64
}

func deriveUserKey(ctx context.Context, cluster workloadkeys.Source, wanted keyVersion) (secret.Key, error) {
	key, err := cluster.At(ctx, wanted.name, userKeyPurpose, wanted.version)
	if err != nil {
		err = fmt.Errorf("functions: getting a key for the functions: %w", err)
	}
	return key, err
}

// projectKey returns the key that the project's functions share. It is the first version that was available to them, so
// it does not change with a rotation.
func (k *userKeys) projectKey(ctx context.Context) (_ secret.Key, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.project.IsZero() {
		k.project, err = k.obtainKey(ctx, k.pinned, k.locateProjectKey)
	}
	return k.project, err
}

// locateProjectKey looks for a copy of the project's key: the key that it adopted from another runtime, or else the oldest
// version that has been copied.
func (k *userKeys) locateProjectKey(tx *persist.Tx, source *keySource) (err error) {
	source.name = records.ProjectKeyName(k.keyID)
	source.storedCopy, _, err = tx.Get([]byte(records.KeyAdopted))
	if err != nil || len(source.storedCopy) > 0 {
		return err
	}
	// The store key of a copy ends with its version as 8 big-endian bytes, so the first entry is the oldest version.
	for storeKey, key := range tx.Prefix(records.ProjectKeyCopies(k.keyID)) {
		source.version = binary.BigEndian.Uint64(storeKey[len(storeKey)-8:])
		source.storedCopy = key
		source.copyVersion = source.version
		break
	}
	return nil
}

// forgetProjectKey makes the next call read the key again.
func (k *userKeys) forgetProjectKey() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.project = secret.Key{}
}

// projectKeyAt returns one version of the project's key.
func (k *userKeys) projectKeyAt(ctx context.Context, version uint64) (secret.Key, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if key, ok := k.versions[version]; ok {
		return key, nil
	}

	// Pin the project's key, but do not fetch it: the pinned version may be disabled, and is not needed here.
	var pinnedSource keySource
	if k.pinned {
		var err error
		pinnedSource, err = k.locateSource(ctx, k.locateProjectKey)
		if err != nil {
			return secret.Key{}, err
		}
		const withoutKey = false
		if _, err := pinnedSource.pinVersion(ctx, k.store, withoutKey); err != nil {
			return secret.Key{}, err
		}
	}

	// Convert the version to the runtime's numbering. The result is 0 for a version from before this runtime.
	runtimeVersion := version - min(version, k.shift)
	const withoutPinning = false // any pinning has been done above
	key, err := k.obtainKey(ctx, withoutPinning, k.versionLocator(version, runtimeVersion))
	if err != nil {
		return secret.Key{}, err
	}
	// The pin stands only for its own and later versions, so the cluster must be told separately that an older
	// version is needed.
	if runtimeVersion > 0 && runtimeVersion < pinnedSource.version {
		if err := workloadkeys.Need(ctx, k.store.project.pool.Local.Keys, records.ProjectKeyName(k.keyID), runtimeVersion); err != nil {
			return secret.Key{}, err
		}
	}

	if k.versions == nil {
		k.versions = map[uint64]secret.Key{}
	}
	k.versions[version] = key
	return key, nil
}

// versionLocator returns the function that locates one version of the project's key. The argument runtimeVersion is the
// same version in the numbering of this runtime's keys; see records.KeyShift.
func (k *userKeys) versionLocator(version, runtimeVersion uint64) func(*persist.Tx, *keySource) error {
	return func(tx *persist.Tx, source *keySource) (err error) {
		derivedVersion := source.version // locateSource has set this default
		source.name = records.ProjectKeyName(k.keyID)
		source.version = runtimeVersion

		source.storedCopy, _, err = tx.Get(records.InheritedKey(version))
		if err != nil || len(source.storedCopy) > 0 {
			return err
		}
		source.storedCopy, _, err = tx.Get(records.ProjectKeyCopy(k.keyID, runtimeVersion))
		if err != nil || len(source.storedCopy) > 0 {
			return err
		}
		// The store has no copy. Rotations copy only the versions from derivedVersion on, unless the key is pinned. An older
		// version would get lost, so it is treated as retired.
		if runtimeVersion < derivedVersion && !k.pinned {
			return errKeyRetired
		}
		return nil
	}
}

// codeKey returns the key of the deployed code.
func (k *userKeys) codeKey(ctx context.Context) (_ secret.Key, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ofCode.IsZero() {
		k.ofCode, err = k.keyOfCode(ctx, k.code)
	}
	return k.ofCode, err
}

func (k *userKeys) keyOfCode(ctx context.Context, code wire.CodeHash) (secret.Key, error) {
	return k.obtainKey(ctx, k.pinned, k.codeKeyLocator(code))
}

func (k *userKeys) codeKeyLocator(code wire.CodeHash) func(*persist.Tx, *keySource) error {
	return func(tx *persist.Tx, source *keySource) (err error) {
		source.name = records.CodeKeyName(k.store.project.id, code)
		source.storedCopy, _, err = tx.Get(records.CodeKeyCopy(code))
		return err
	}
}
