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
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

var errKeyRetired = errors.New("functions: this key version is retired, or older than the project")

// userKeys are the keys that the functions of one deployment get. Each comes from its copy in the store, or else from the cluster.
type userKeys struct {
	store  *storage
	named  wire.ProjectID // names the project's key
	code   wire.CodeHash
	shift  uint64 // see records.KeyShift
	pinned bool   // the project has no data; see pin

	mu              lock // guards the rest. A key is zero until a function asks for it
	project, ofCode secret.Key
	versions        map[uint64]secret.Key // of the project's key
}

// newUserKeys needs Project.mu.
func newUserKeys(store *storage) userKeys {
	if store.beside {
		return userKeys{mu: newLock(), store: store, named: store.project.id}
	}
	return userKeys{mu: newLock(), store: store, named: store.named}
}

func (k *userKeys) newestVersion() uint64 {
	return k.store.project.pool.Local.Keys.Live().Newest + k.shift
}

// revealOrRetired returns a key as a store keeps it.
func revealOrRetired(key secret.Key, err error) ([]byte, error) {
	if errors.Is(err, errKeyRetired) {
		return records.RetiredKey, nil
	} else if err != nil {
		return nil, err
	}
	return key.Reveal(), nil
}

// keySource says where a key comes from.
type keySource struct {
	name    string
	version uint64 // at which this store would derive the key
	copy    []byte // empty if the cluster derives the key
	copyOf  uint64 // the version of the copy; 0 if it is unknown, or if the key is from another runtime
}

// source lets locate look in the store for the source of a key.
func (k *userKeys) source(ctx context.Context, locate func(*persist.Tx, *keySource) error) (from keySource, err error) {
	err = k.store.View(ctx, func(tx *persist.Tx) (err error) {
		if from.version, err = records.DerivedVersion(tx); err != nil {
			return err
		}
		return locate(tx, &from)
	})
	return from, err
}

// find returns the key of a source.
func (k *userKeys) find(ctx context.Context, pin bool, locate func(*persist.Tx, *keySource) error) (key secret.Key, _ error) {
	from, err := k.source(ctx, locate)
	if err == nil && pin {
		key, err = from.pin(ctx, k.store, true)
	}
	switch {
	case err != nil || !key.IsZero():
		return key, err
	case records.IsRetired(from.copy):
		return secret.Key{}, errKeyRetired
	case len(from.copy) > 0:
		return secret.New(from.copy)
	}
	return deriveUserKey(ctx, k.store.project.pool.Local.Keys, keyAt{from.name, from.version})
}

// keyAt names one version of a key.
type keyAt struct {
	name    string
	version uint64
}

func deriveUserKey(ctx context.Context, cluster workloadkeys.Source, at keyAt) (secret.Key, error) {
	key, err := cluster.At(ctx, at.name, userKeyPurpose, at.version)
	if err != nil {
		err = fmt.Errorf("functions: getting a key for the functions: %w", err)
	}
	return key, err
}

// projectKey returns the key that the project's functions share: the first version that they could get.
func (k *userKeys) projectKey(ctx context.Context) (_ secret.Key, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.project.IsZero() {
		k.project, err = k.find(ctx, k.pinned, k.locateProjectKey)
	}
	return k.project, err
}

func (k *userKeys) locateProjectKey(tx *persist.Tx, from *keySource) (err error) {
	from.name = records.ProjectKeyName(k.named)
	if from.copy, _, err = tx.Get([]byte(records.KeyAdopted)); err != nil || len(from.copy) > 0 {
		return err
	}
	for at, key := range tx.Prefix(records.ProjectKeyCopies(k.named)) {
		from.version, from.copy = binary.BigEndian.Uint64(at[len(at)-8:]), key
		from.copyOf = from.version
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
	var pin keySource
	if k.pinned { // the project gets its pin. The pinned version may be disabled, and is not needed here
		var err error
		if pin, err = k.source(ctx, k.locateProjectKey); err == nil {
			_, err = pin.pin(ctx, k.store, false)
		}
		if err != nil {
			return secret.Key{}, err
		}
	}
	ofRuntime := version - min(version, k.shift)
	key, err := k.find(ctx, false, func(tx *persist.Tx, from *keySource) (err error) {
		if from.copy, _, err = tx.Get(records.InheritedKey(version)); err == nil && len(from.copy) == 0 {
			from.copy, _, err = tx.Get(records.ProjectKeyCopy(k.named, ofRuntime))
		}
		if err == nil && len(from.copy) == 0 && ofRuntime < from.version && !k.pinned { // no rotation would keep it
			err = errKeyRetired
		}
		from.name, from.version = records.ProjectKeyName(k.named), ofRuntime
		return err
	})
	if err == nil && ofRuntime > 0 && ofRuntime < pin.version { // the pin keeps only later versions from a retirement
		err = workloadkeys.Need(ctx, k.store.project.pool.Local.Keys, records.ProjectKeyName(k.named), ofRuntime)
	}
	if err != nil {
		return secret.Key{}, err
	}
	if k.versions == nil {
		k.versions = map[uint64]secret.Key{}
	}
	k.versions[version] = key
	return key, nil
}

// codeKey returns the key of the code in force.
func (k *userKeys) codeKey(ctx context.Context) (_ secret.Key, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ofCode.IsZero() {
		k.ofCode, err = k.keyOfCode(ctx, k.code)
	}
	return k.ofCode, err
}

func (k *userKeys) keyOfCode(ctx context.Context, code wire.CodeHash) (secret.Key, error) {
	return k.find(ctx, k.pinned, k.codeKeyLocator(code))
}

func (k *userKeys) codeKeyLocator(code wire.CodeHash) func(*persist.Tx, *keySource) error {
	return func(tx *persist.Tx, from *keySource) (err error) {
		from.name = records.CodeKeyName(k.store.project.id, code)
		from.copy, _, err = tx.Get(records.CodeKeyCopy(code))
		return err
	}
}
