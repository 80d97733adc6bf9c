package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/claviger/claviger/enclave/secret"
)

// KeyVersions gives the versions of a store's key, which count from 1. It is safe for concurrent use.
//
// A store opens under any live version. Each commit uses the newest one that Known reports, and [Map.Rekey] writes the rest of the store anew.
type KeyVersions interface {
	// Known returns the live versions as the last Ask has seen them. It does not wait.
	Known() (oldest, newest uint64)
	// Ask returns the live versions as they are now.
	Ask(ctx context.Context) (oldest, newest uint64, err error)
	// Key returns one version, of at least 32 bytes. The caller destroys it.
	Key(ctx context.Context, version uint64) (secret.Key, error)
}

// keyFailure means that a key could not be obtained. It says nothing about the store.
type keyFailure struct{ error }

func (e keyFailure) Unwrap() error { return e.error }

func isKeyFailure(err error) bool {
	_, is := errors.AsType[keyFailure](err)
	return is
}

func askVersions(ctx context.Context, keys KeyVersions) (oldest, newest uint64, err error) {
	if oldest, newest, err = keys.Ask(ctx); err != nil {
		err = keyFailure{fmt.Errorf("persist: fetching the store's key versions: %w", err)}
	}
	return oldest, newest, err
}

// withKey calls use with one version of the key.
func withKey(ctx context.Context, keys KeyVersions, version uint64, use func(secret.Key, uint64) error) error {
	key, err := keys.Key(ctx, version)
	if err == nil && key.Len() < 32 {
		err = fmt.Errorf("%w: a key needs at least 32 bytes", ErrOptions)
	}
	if err != nil {
		return keyFailure{fmt.Errorf("persist: getting version %d of the store's key: %w", version, err)}
	}
	defer key.Destroy()
	return use(key, version)
}

// freshSealer returns the sealer of a new store, with the newest key. Options.Key has version 0.
func (o *Options) freshSealer(ctx context.Context) (s *sealer, err error) {
	if o.Keys == nil {
		return freshSealer(o.Key, 0, o.Name)
	}
	_, newest, err := askVersions(ctx, o.Keys) // an older one may be about to be retired
	if err != nil {
		return nil, err
	}
	err = withKey(ctx, o.Keys, newest, func(key secret.Key, version uint64) (err error) {
		s, err = freshSealer(key, version, o.Name)
		return err
	})
	return s, err
}

// tryKeys calls use with each live key, the newest first, until it returns something other than ErrWrongKey. A store names the version of its key
// only after a rotation. A key that is refused does not end the search, because the cluster must learn of the version that the store needs.
func (o *Options) tryKeys(ctx context.Context, use func(secret.Key, uint64) error) error {
	if o.Keys == nil {
		return use(o.Key, 0)
	}
	_, tried := o.Keys.Known()
	err := withKey(ctx, o.Keys, tried, use)
	if !errors.Is(err, ErrWrongKey) && !isKeyFailure(err) {
		return err
	}
	oldest, newest, aerr := askVersions(ctx, o.Keys)
	if aerr != nil {
		return aerr
	}
	if isKeyFailure(err) && tried >= oldest && tried <= newest {
		return err
	}
	var refused error
	for version := newest; version >= max(oldest, 1); version-- {
		if version == tried {
			continue
		}
		if err := withKey(ctx, o.Keys, version, use); isKeyFailure(err) {
			refused = cmp.Or(refused, err)
		} else if !errors.Is(err, ErrWrongKey) {
			return err
		}
	}
	if refused != nil {
		return refused
	}
	if oldest > 1 {
		return fmt.Errorf("%w, or %w: versions up to %d are retired", ErrWrongKey, ErrRetired, oldest-1)
	}
	return ErrWrongKey
}

// storeKeys finds the key of each head of one store.
type storeKeys struct {
	name     string
	header   []byte
	versions KeyVersions // nil with Options.Key

	mu    sync.Mutex
	known map[keyID]*sealer
}

// keysOf returns the keys of a store that was just made.
func keysOf(s *sealer, versions KeyVersions) *storeKeys {
	return &storeKeys{name: s.name, header: s.header, versions: versions, known: map[keyID]*sealer{s.keyID: s}}
}

// readHeader returns the keys of the store that a header begins. The header is verified with the first head.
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

// deriveSealer returns the sealer of a key, and keeps it.
func (k *storeKeys) deriveSealer(key secret.Key, version uint64) (*sealer, error) {
	s, err := newSealer(key, version, k.name, [32]byte(k.header[len(magic):]))
	if err != nil {
		return nil, err
	}
	s.madeHeader, s.header = string(s.header) == string(k.header), k.header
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

// openHead opens a head under the key that it names, or else under the key of the header.
func (k *storeKeys) openHead(ctx context.Context, raw []byte) (*version, error) {
	label, labelled := labelOf(raw)
	if !labelled {
		label.id = keyID(k.header[len(magic)+32:])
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
	if labelled && s.version != 0 && s.version != label.version { // the holder of an old key could pass it off as the newest
		return nil, fmt.Errorf("%w: a head encrypted with key version %d claims version %d", ErrCorrupt, s.version, label.version)
	}
	return s.openHead(raw)
}

// fetchKey obtains the key that a label identifies. The label's version is 0 if the store does not record it.
func (k *storeKeys) fetchKey(ctx context.Context, label keyLabel) error {
	fits := func(key secret.Key, version uint64) error {
		s, err := k.deriveSealer(key, version)
		if err == nil && s.keyID != label.id {
			err = ErrWrongKey
		}
		return err
	}
	switch {
	case k.versions == nil:
		return ErrWrongKey
	case label.version == 0:
		return (&Options{Keys: k.versions}).tryKeys(ctx, fits)
	}
	var err error
	if oldest, newest := k.versions.Known(); label.version >= oldest && label.version <= newest {
		if err = withKey(ctx, k.versions, label.version, fits); !isKeyFailure(err) {
			return err
		}
	}
	switch oldest, newest, aerr := askVersions(ctx, k.versions); {
	case aerr != nil:
		return aerr
	case label.version < oldest:
		return fmt.Errorf("%w: %w: it needs version %d", ErrWrongKey, ErrRetired, label.version)
	case label.version > newest:
		return fmt.Errorf("%w: it needs version %d, and the newest is %d, so %w: rotate the keys again with 'claviger key rotate'", ErrWrongKey, label.version, newest, ErrLostRotation)
	case err != nil:
		return err
	}
	return withKey(ctx, k.versions, label.version, fits)
}

// forCommit returns the sealer for the next commit, given the current sealer s. It uses the newest key version, and
// carries the keys of older pages.
func (k *storeKeys) forCommit(ctx context.Context, s *sealer) (next *sealer, err error) {
	if k.versions == nil {
		return s, nil
	}
	_, newest := k.versions.Known()
	if newest <= s.version || len(s.older) == maxOlderKeys { // Rekey empties the list of older keys
		return s, nil
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	err = withKey(ctx, k.versions, newest, func(key secret.Key, version uint64) error {
		fresh, err := k.deriveSealer(key, version)
		if err == nil {
			next = fresh.rotatedFrom(s)
		}
		return err
	})
	return next, err
}

// mayFollow reports whether the writer of an unconfirmed version could read its predecessor, whose encrypted head the
// host supplies as before. A revoked build still has its old key. Without this check, it could forge the next version
// of a store that has rotated to a newer key.
//
// The first version after a format conversion or a migration to a Table has no preceding head. It is accepted only
// under the newest key.
func (k *storeKeys) mayFollow(ctx context.Context, v *version, before []byte) (bool, error) {
	if k.versions == nil || v.registered == 1 || (digestOf(before) == v.prev && v.seal.canOpenHead(before)) {
		return true, nil
	}
	_, newest, err := askVersions(ctx, k.versions)
	return err == nil && v.seal.version >= newest, err
}
