// Package keyring holds the live (not yet retired) versions of a function host's invocation key, and the keys that are
// derived from them. The DESIGN.md of package functions explains which version is used for what.
package keyring

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// Key is one version of the invocation key, which decrypts requests, together with the keys derived from it.
type Key struct {
	Version   uint64
	Statement json.RawMessage // the cluster's statement of the public key, for browsers; nil if the source has none
	Identity  *mail.Identity  // decrypts calls, deployments and owner commands
	Sessions  cipher.Block    // encrypts session ids
	Peers     cipher.AEAD     // encrypts messages between hosts
	Entries   cipher.AEAD     // encrypts the catalog's files
	Marks     cipher.AEAD     // encrypts the project states that callers keep; see package history
	Moves     cipher.AEAD     // encrypts the pages of a project that migrates to another host
}

// Ring holds all live versions of the invocation key that are enabled.
type Ring struct {
	*workloadkeys.Ring[*Key]
	source workloadkeys.Source

	// oldByVersion keeps two keys of every version that this process has held: the entry key (see Key.Entries) and the mark
	// key (see Key.Marks). These two keys are still needed after a rotation, and their version can be retired before they have
	// been saved.
	mu           sync.Mutex
	oldByVersion map[uint64]Old
}

// Open fetches the live versions from source.
func Open(ctx context.Context, source workloadkeys.Source) (_ *Ring, err error) {
	if _, err := source.Refresh(ctx); err != nil {
		return nil, fmt.Errorf("functions: looking up the key versions: %w", err)
	}
	r := &Ring{source: source, oldByVersion: map[uint64]Old{}}
	r.Ring, err = workloadkeys.NewRing(ctx, source, wire.KeyInvoke, func(ctx context.Context, version uint64, key secret.Key) (*Key, error) {
		k, err := r.deriveKeys(version, key)
		if err != nil {
			return nil, err
		}
		if stater, ok := source.(workloadkeys.Stater); ok {
			k.Statement, err = stater.Statement(ctx, wire.KeyInvoke, version)
		}
		return k, err
	})
	if err != nil {
		return nil, fmt.Errorf("functions: getting the invocation key: %w", err)
	}
	return r, nil
}

// LacksDisabled reports whether the ring is missing older versions that are only disabled, and so may be enabled again.
func (r *Ring) LacksDisabled() bool {
	all := r.All() // newest first, so the last key is the oldest
	return all[len(all)-1].Version > r.source.Live().Oldest
}

// deriveKeys derives all keys of one version, and records its entry key and its mark key in r.oldByVersion.
func (r *Ring) deriveKeys(version uint64, key secret.Key) (*Key, error) {
	k := &Key{Version: version}
	var old Old
	var errs [8]error
	copyRawKey := func(raw []byte) ([]byte, error) { return slices.Clone(raw), nil }
	k.Identity, errs[0] = mail.NewIdentity(key)
	old.Entries, errs[1] = Derive(key, "claviger/functions/card/v1", copyRawKey)
	old.Marks, errs[2] = Derive(key, "claviger/functions/mark/v1", copyRawKey)
	k.Entries, errs[3] = NewGCM(old.Entries)
	k.Marks, errs[4] = chacha20poly1305.NewX(old.Marks)
	k.Sessions, errs[5] = Derive(key, "claviger/functions/session/v1", aes.NewCipher)
	k.Peers, errs[6] = Derive(key, "claviger/functions/peers/v1", chacha20poly1305.NewX)
	k.Moves, errs[7] = Derive(key, "claviger/functions/move/v1", chacha20poly1305.NewX)
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.oldByVersion[version] = old
	return k, nil
}

// Derive derives the subkey for a label, and returns the cipher that newCipher builds from it.
func Derive[C any](parent secret.Key, label string, newCipher func([]byte) (C, error)) (c C, err error) {
	key, err := parent.Derive(label, KeySize)
	if err != nil {
		return c, err
	}
	defer key.Destroy()
	return newCipher(key.Reveal())
}

// NewGCM returns AES-GCM with random nonces.
func NewGCM(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// CatchUp asks the cluster for new key versions, because a caller or another host may have seen a rotation first. Any
// error wraps wire.ErrUnreached.
func (r *Ring) CatchUp(ctx context.Context) error {
	if err := r.Refresh(ctx); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrUnreached, err)
	}
	return nil
}

// OpenRequest decrypts a call, a deployment or an owner command with any live version. If no version fits, it asks the
// cluster for new versions once, and tries those.
func (r *Ring) OpenRequest(ctx context.Context, info, sealed []byte) ([]byte, *mail.ReplySealer, error) {
	var tried uint64 // the newest version that has been tried without success
	for refreshed := false; ; refreshed = true {
		keys := r.All() // newest first
		for _, k := range keys {
			if k.Version <= tried {
				break
			}
			body, sealer, err := k.Identity.OpenRequest(info, nil, sealed)
			if err == nil {
				return body, sealer, nil
			}
			if !errors.Is(err, mail.ErrOpen) {
				return nil, nil, fmt.Errorf("%w: %w", wire.ErrFormat, err)
			}
		}
		if refreshed {
			return nil, nil, wire.ErrCannotOpen
		}
		tried = keys[0].Version // the newest version; the second pass tries only newer ones
		if err := r.CatchUp(ctx); err != nil {
			return nil, nil, err
		}
	}
}

// Limits of a list of old keys.
const (
	KeySize = 32 // bytes of one key
	MaxOld  = 64 // keys in one list
)

// Old holds the entry keys and the mark keys of earlier versions. Each list is a concatenation of keys, the newest last.
type Old struct {
	Entries []byte `cbor:"1,keyasint,omitempty"`
	Marks   []byte `cbor:"2,keyasint,omitempty"`
}

// With returns o extended by those extra keys that it does not contain yet.
func (o Old) With(extra Old) Old {
	return Old{Merge(o.Entries, extra.Entries), Merge(o.Marks, extra.Marks)}
}

// Merge returns list extended by those extra keys that it does not contain yet. It keeps only the last MaxOld keys.
func Merge(list, extra []byte) []byte {
	for key := range slices.Chunk(extra, KeySize) {
		if !bytes.Contains(list, key) {
			list = slices.Concat(list, key)
		}
	}
	return list[max(0, len(list)-MaxOld*KeySize):]
}

// OldBefore extends old by the keys that this process has held for all versions below the given one, and returns the result.
func (r *Ring) OldBefore(version uint64, old Old) Old {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, v := range slices.Sorted(maps.Keys(r.oldByVersion)) {
		if v < version {
			old = old.With(r.oldByVersion[v])
		}
	}
	return old
}
