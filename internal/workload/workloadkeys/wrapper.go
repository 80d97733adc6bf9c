package workloadkeys

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/kds/api"
)

// keyWrapper encrypts the keys that a build hands over to a policy. It uses the policy's keys of the same name.
type keyWrapper struct {
	keys *Keys
	name string
	live api.LiveVersions
}

func (n *Name) newWrapper() keyWrapper {
	return keyWrapper{keys: n.keys, name: n.name, live: n.lastReply.Live}
}

// newCipher returns the cipher that wraps the keys of a purpose. Its key is derived from version v of the policy's key.
func (w keyWrapper) newCipher(ctx context.Context, purpose string, v api.Version) (cipher.AEAD, error) {
	if v.Counter <= w.live.Retired {
		return nil, fmt.Errorf("the handover is encrypted with key version %d: %w", v.Counter, ErrRetired)
	}
	key, err := w.keys.AtVersion(ctx, w.name, purpose, v)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	wrapping, err := key.Derive(wrapLabel, 32)
	if err != nil {
		return nil, err
	}
	defer wrapping.Destroy()
	raw := wrapping.Reveal()
	defer clear(raw)
	block, err := aes.NewCipher(raw)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// unwrapKeys decrypts the keys of a purpose. The caller clears them.
func (w keyWrapper) unwrapKeys(ctx context.Context, h *handedKeys, p handover.Purpose) ([]byte, error) {
	aead, err := w.newCipher(ctx, p.Name, h.wrappedAt)
	if err != nil {
		return nil, err
	}
	plain, err := aead.Open(nil, nil, p.Sealed, h.From[:])
	// The plaintext consists of one key for each generation, all of the same length.
	wellFormed := err == nil && h.Generations != 0 && uint64(len(plain))%h.Generations == 0
	if !wellFormed || !h.wasOffered(p.Name, plain) {
		return nil, errors.New("the keys that were handed over cannot be decrypted, or a build has replaced them: run the handover again in the old image")
	}
	return plain, nil
}

// wrapKeys encrypts the keys of each purpose with the policy's newest version. It returns the hold (the cluster's entry for the name)
// that carries them, and their hashes for the approvers to sign. It calls plain for each plaintext, and clears the result after use.
func (w keyWrapper) wrapKeys(
	ctx context.Context, keys handover.Keys, plain func(handover.Purpose) ([]byte, error),
) (_ *api.Hold, hashes string, _ error) {
	newest := api.Version{Generation: w.live.Generation, Counter: w.live.Counter}
	keys.Purposes = slices.Clone(keys.Purposes)
	for i, p := range keys.Purposes {
		aead, err := w.newCipher(ctx, p.Name, newest)
		if err != nil {
			return nil, "", err
		}
		raw, err := plain(p)
		if err != nil {
			return nil, "", err
		}
		keys.Purposes[i].Sealed = aead.Seal(nil, nil, raw, keys.From[:])
		hashes += hashHandedKeys(p.Name, raw)
		clear(raw)
	}
	hold, err := wrappedHold(&keys, newest)
	return hold, hashes, err
}
