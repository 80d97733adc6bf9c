package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/claviger/claviger/enclave/secret"
)

// KeyVersions provides the versions of a store's key, which count from 1. A version is live until it is retired. An
// implementation must be safe for concurrent use.
//
// A store can be opened as long as its key version is live. Each commit uses the newest version that Known reports, and
// [Map.Rekey] re-encrypts the rest of the store.
type KeyVersions interface {
	// Known returns the range of live versions that the last call to Ask found. It does not block.
	Known() (oldest, newest uint64)
	// Ask fetches the current range of live versions.
	Ask(ctx context.Context) (oldest, newest uint64, err error)
	// Key returns one version of the key, which has at least 32 bytes. The caller destroys it.
	Key(ctx context.Context, version uint64) (secret.Key, error)
}

// keyFailure means that a key could not be obtained. It says nothing about the store.
type keyFailure struct{ error }

func (e keyFailure) Unwrap() error { return e.error }

func isKeyFailure(err error) bool {
	_, is := errors.AsType[keyFailure](err)
	return is
}

// askVersions calls keys.Ask, and wraps its error in a keyFailure.
func askVersions(ctx context.Context, keys KeyVersions) (oldest, newest uint64, err error) {
	oldest, newest, err = keys.Ask(ctx)
	if err != nil {
		err = keyFailure{fmt.Errorf("persist: fetching the store's key versions: %w", err)}
	}
	return oldest, newest, err
}

// withKey calls fn with one version of the key.
func withKey(ctx context.Context, keys KeyVersions, version uint64, fn func(secret.Key, uint64) error) error {
	failure := func(err error) error {
		return keyFailure{fmt.Errorf("persist: getting version %d of the store's key: %w", version, err)}
	}
	key, err := keys.Key(ctx, version)
	if err != nil {
		return failure(err)
	}
	defer key.Destroy()
	if key.Len() < minKeySize {
		return failure(fmt.Errorf("%w: a key needs at least 32 bytes", ErrOptions))
	}
	return fn(key, version)
}

// freshSealer returns the sealer (the cipher and its keys) for a new store. It uses the newest key version. Options.Key
// counts as version 0.
func (o *Options) freshSealer(ctx context.Context) (s *sealer, err error) {
	if o.Keys == nil {
		return freshSealer(o.Key, 0, o.Name)
	}
	// Do not rely on Known, which may report an older version that is about to be retired.
	_, newest, err := askVersions(ctx, o.Keys)
	if err != nil {
		return nil, err
	}
	err = withKey(ctx, o.Keys, newest, func(key secret.Key, version uint64) (err error) {
		s, err = freshSealer(key, version, o.Name)
		return err
	})
	return s, err
}

// tryKeys calls fn with each live key version, newest first, until fn returns something other than ErrWrongKey. The search
// is necessary because a store records its key version only after its first rotation.
//
// If the key service refuses one version during the search, the search continues with the others, because the cluster must
// see a request for the version that the store needs.
func (o *Options) tryKeys(ctx context.Context, fn func(secret.Key, uint64) error) error {
	if o.Keys == nil {
		return fn(o.Key, 0)
	}
	// Usually the newest known version is the right one, and no call to Ask is needed.
	_, triedVersion := o.Keys.Known()
	err := withKey(ctx, o.Keys, triedVersion, fn)
	if !errors.Is(err, ErrWrongKey) && !isKeyFailure(err) {
		return err
	}

	oldest, newest, askErr := askVersions(ctx, o.Keys)
	if askErr != nil {
		return askErr
	}
	triedLiveVersion := triedVersion >= oldest && triedVersion <= newest
	if isKeyFailure(err) && triedLiveVersion {
		return err // that version is still live, so an outdated result of Known does not explain the failure
	}

	var firstKeyFailure error
	for version := newest; version >= max(oldest, 1); version-- {
		if version == triedVersion {
			continue
		}
		err := withKey(ctx, o.Keys, version, fn)
		if isKeyFailure(err) {
			firstKeyFailure = cmp.Or(firstKeyFailure, err)
		} else if !errors.Is(err, ErrWrongKey) {
			return err
		}
	}
	if firstKeyFailure != nil {
		return firstKeyFailure
	}
	if oldest > 1 {
		return fmt.Errorf("%w, or %w: versions up to %d are retired", ErrWrongKey, ErrRetired, oldest-1)
	}
	return ErrWrongKey
}

// storeKeys finds the keys for the heads of one store. A head is the encrypted root record of a version of the store.
type storeKeys struct {
	name     string
	header   []byte
	versions KeyVersions // nil with Options.Key

	mu    sync.Mutex
	known map[keyID]*sealer
}

// newStoreKeys returns the keys of a store that was just created with s.
func newStoreKeys(s *sealer, versions KeyVersions) *storeKeys {
	return &storeKeys{name: s.name, header: s.header, versions: versions, known: map[keyID]*sealer{s.keyID: s}}
}

// readHeader parses the store header at the start of raw, and returns the storeKeys for that store. It does not
// authenticate the header. That happens when the first head is opened.
func readHeader(raw []byte, o *Options) (*storeKeys, error) {
	if len(raw) < headerSize || string(raw[:len(magic)]) != magic {
		return nil, fmt.Errorf("%w: no header", ErrCorrupt)
	}
	k := &storeKeys{name: o.Name, header: raw[:headerSize:headerSize], versions: o.Keys, known: map[keyID]*sealer{}}
	if o.Keys != nil {
		return k, nil
	}
	_, err := k.deriveSealer(o.Key, 0)
	return k, err
}

// deriveSealer derives the store's sealer for one key version, and caches it.
func (k *storeKeys) deriveSealer(key secret.Key, version uint64) (*sealer, error) {
	// The store id follows the magic in the header.
	s, err := newSealer(key, version, k.name, [32]byte(k.header[len(magic):]))
	if err != nil {
		return nil, err
	}
	// newSealer computed the header that a store created with this key would have. Replace it with the actual one.
	s.madeHeader = string(s.header) == string(k.header)
	s.header = k.header
	k.mu.Lock()
	defer k.mu.Unlock()
	k.known[s.keyID] = s
	return s, nil
}

func (k *storeKeys) cachedSealer(id keyID) *sealer {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.known[id]
}

// openHead decrypts a head. After a key rotation, a head begins with a plaintext label that identifies its key. A head
// without a label uses the key that the store's header identifies.
func (k *storeKeys) openHead(ctx context.Context, raw []byte) (*version, error) {
	label, labelled := labelOf(raw)
	if !labelled {
		label.id = keyID(k.header[len(magic)+storeIDSize:])
	}
	s := k.cachedSealer(label.id)
	if s == nil {
		if err := k.fetchKey(ctx, label); err != nil {
			return nil, err
		}
		s = k.cachedSealer(label.id)
	}
	if !labelled && !s.madeHeader {
		return nil, fmt.Errorf("%w: the header does not belong to store %q", ErrCorrupt, k.name)
	}
	// A label must name the real version of its key, or the holder of an old key could claim the newest version. A sealer
	// from Options.Key has version 0, so there is nothing to compare.
	if labelled && s.keyVersion != 0 && s.keyVersion != label.version {
		return nil, fmt.Errorf("%w: a head encrypted with key version %d claims version %d", ErrCorrupt, s.keyVersion, label.version)
	}
	return s.openHead(raw)
}

// fetchKey obtains the key that a label identifies. The label's version is 0 if the store does not record it.
func (k *storeKeys) fetchKey(ctx context.Context, label keyLabel) error {
	useIfMatching := func(key secret.Key, version uint64) error {
		s, err := k.deriveSealer(key, version)
		if err != nil {
			return err
		}
		if s.keyID != label.id {
			return ErrWrongKey
		}
		return nil
	}
	switch {
	case k.versions == nil:
		return ErrWrongKey
	case label.version == 0:
		opts := Options{Keys: k.versions}
		return opts.tryKeys(ctx, useIfMatching)
	}

	// If the version is known to be live, request it directly.
	var keyErr error
	if oldest, newest := k.versions.Known(); label.version >= oldest && label.version <= newest {
		keyErr = withKey(ctx, k.versions, label.version, useIfMatching)
		if !isKeyFailure(keyErr) {
			return keyErr
		}
	}

	// The known range may be outdated.
	oldest, newest, err := askVersions(ctx, k.versions)
	switch {
	case err != nil:
		return err
	case label.version < oldest:
		return fmt.Errorf("%w: %w: it needs version %d", ErrWrongKey, ErrRetired, label.version)
	case label.version > newest:
		return fmt.Errorf("%w: it needs version %d, and the newest is %d, so %w: ask the approvers to repeat it with 'claviger repair'",
			ErrWrongKey, label.version, newest, ErrLostRotation)
	case keyErr != nil: // the version is live, and the direct request above has already failed
		return keyErr
	}
	return withKey(ctx, k.versions, label.version, useIfMatching)
}

// sealerForCommit returns the sealer for the next commit, given the current sealer s. It uses the newest key version, and
// carries the keys of older pages.
func (k *storeKeys) sealerForCommit(ctx context.Context, s *sealer) (next *sealer, err error) {
	if k.versions == nil {
		return s, nil
	}
	_, newest := k.versions.Known()
	// A head has room for only maxOlderKeys keys. If it is full, the store keeps its key until Rekey has emptied the list.
	if newest <= s.keyVersion || len(s.older) == maxOlderKeys {
		return s, nil
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	err = withKey(ctx, k.versions, newest, func(key secret.Key, version uint64) error {
		fresh, err := k.deriveSealer(key, version)
		if err != nil {
			return err
		}
		next = fresh.rotatedFrom(s)
		return nil
	})
	return next, err
}

// mayFollow reports whether the unconfirmed version v may be confirmed. That is the case if v's writer could decrypt the
// previous head, which the host supplies, or if v uses the newest key version. The check is needed because a revoked build
// still has its old key, with which it could forge the next version of a store that has rotated to a newer key.
//
// The first version after a format conversion or a migration to a Table has no preceding head. It is accepted only
// under the newest key.
func (k *storeKeys) mayFollow(ctx context.Context, v *version, previousHead []byte) (bool, error) {
	if k.versions == nil || v.registered == 1 { // the key never rotates, or v is the first version in the register
		return true, nil
	}
	if digestOf(previousHead) == v.prev && v.seal.canOpenHead(previousHead) {
		return true, nil
	}
	_, newest, err := askVersions(ctx, k.versions)
	if err != nil {
		return false, err
	}
	return v.seal.keyVersion >= newest, nil
}
