// Package keyring holds the live versions of a function host's invocation key, and the keys that are derived from them. The DESIGN.md of
// package functions says which version does what.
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
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// Key is one version of the key that opens requests.
type Key struct {
	Version   uint64
	Statement json.RawMessage // of the cluster, for browsers; nil if the source has none
	Identity  *mail.Identity
	Sessions  cipher.Block
	Peers     cipher.AEAD // seals messages between hosts
	Entries   cipher.AEAD // seals the catalog's files
	Marks     cipher.AEAD
	Moves     cipher.AEAD // seals the pages of a project that moves to another host
}

// Ring has all live versions that are enabled.
type Ring struct {
	*workloadkeys.Ring[*Key]
	source workloadkeys.Source

	mu  sync.Mutex
	had map[uint64]Old // each version that this process has had. A retirement can come before they are saved
}

// Open gets the live versions.
func Open(ctx context.Context, source workloadkeys.Source) (_ *Ring, err error) {
	if _, err := source.Refresh(ctx); err != nil {
		return nil, fmt.Errorf("functions: looking up the key versions: %w", err)
	}
	r := &Ring{source: source, had: map[uint64]Old{}}
	r.Ring, err = workloadkeys.NewRing(ctx, source, wire.KeyInvoke, func(ctx context.Context, version uint64, key secret.Key) (*Key, error) {
		k, err := r.derive(version, key)
		if stater, ok := source.(workloadkeys.Stater); ok && err == nil {
			k.Statement, err = stater.Statement(ctx, wire.KeyInvoke, version)
		}
		return k, err
	})
	if err != nil {
		return nil, fmt.Errorf("functions: getting the invocation key: %w", err)
	}
	return r, nil
}

// LacksDisabled reports whether versions are missing that can come back.
func (r *Ring) LacksDisabled() bool {
	all := r.All()
	return all[len(all)-1].Version > r.source.Live().Oldest
}

func (r *Ring) derive(version uint64, key secret.Key) (*Key, error) {
	k, old := &Key{Version: version}, Old{}
	var errs [8]error
	keep := func(raw []byte) ([]byte, error) { return slices.Clone(raw), nil }
	k.Identity, errs[0] = mail.NewIdentity(key)
	old.Entries, errs[1] = Derive(key, "claviger/functions/card/v1", keep)
	old.Marks, errs[2] = Derive(key, "claviger/functions/mark/v1", keep)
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
	r.had[version] = old
	return k, nil
}

// Derive makes a cipher from the key with a label.
func Derive[C any](from secret.Key, label string, use func([]byte) (C, error)) (c C, err error) {
	key, err := from.Derive(label, KeySize)
	if err != nil {
		return c, err
	}
	defer key.Destroy()
	return use(key.Reveal())
}

// NewGCM returns AES-GCM with random nonces.
func NewGCM(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// CatchUp asks the cluster for a version that a caller or another host may have seen first. An error is wire.ErrUnreached.
func (r *Ring) CatchUp(ctx context.Context) error {
	if err := r.Refresh(ctx); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrUnreached, err)
	}
	return nil
}

// OpenRequest opens a call, a deployment or an order under any live version.
func (r *Ring) OpenRequest(ctx context.Context, info, sealed []byte) ([]byte, *mail.ReplySealer, error) {
	var tried uint64 // the newest version that has failed
	for refreshed := false; ; refreshed = true {
		keys := r.All()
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
		tried = keys[0].Version
		if err := r.CatchUp(ctx); err != nil {
			return nil, nil, err
		}
	}
}

// Sizes of a list of old keys.
const (
	KeySize = 32
	MaxOld  = 64 // versions
)

// Old are keys of earlier versions. Each list has its keys one after the other, the newest last.
type Old struct {
	Entries []byte `cbor:"1,keyasint,omitempty"`
	Marks   []byte `cbor:"2,keyasint,omitempty"`
}

// With adds the keys that o lacks.
func (o Old) With(more Old) Old {
	return Old{Merge(o.Entries, more.Entries), Merge(o.Marks, more.Marks)}
}

// Merge adds the keys that a list lacks, and drops the oldest beyond MaxOld.
func Merge(list, more []byte) []byte {
	for key := range slices.Chunk(more, KeySize) {
		if !bytes.Contains(list, key) {
			list = slices.Concat(list, key)
		}
	}
	return list[max(0, len(list)-MaxOld*KeySize):]
}

// OldBefore adds the keys of all versions before one that this process has had.
func (r *Ring) OldBefore(version uint64, list Old) Old {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, v := range slices.Sorted(maps.Keys(r.had)) {
		if v < version {
			list = list.With(r.had[v])
		}
	}
	return list
}
