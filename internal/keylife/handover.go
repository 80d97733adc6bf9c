package keylife

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// ErrTaken refuses a handover that would give the programs of a policy another key than they have had.
var ErrTaken = errors.New("programs of the policy have had another key of this name")

const wrapLabel = "claviger/handover-key/v1"

// handover is the content of api.Hold.Wrapped: the keys that a name had under an inline constraint. They are encrypted under the policy's
// key of the same name and purpose, in the version of the hold. So nodes store them and do not decrypt them.
type handover struct {
	_           struct{} `cbor:",toarray"`
	From        [32]byte // SHA-256 of the constraint
	Current     uint64   // the generation that the name has
	Generations uint64   // that were handed over, from 1
	Purposes    []wrappedKeys
}

// wrappedKeys are all generations of one purpose, one after another, in AES-256-GCM.
type wrappedKeys struct {
	_       struct{} `cbor:",toarray"`
	Purpose string
	Sealed  []byte
}

func (h *handover) find(purpose string) int {
	return slices.IndexFunc(h.Purposes, func(w wrappedKeys) bool { return w.Purpose == purpose })
}

// hold encodes the handover as a hold at a version.
func (h *handover) hold(v api.Version) (*api.Hold, error) {
	raw, err := api.MarshalCanonical(h)
	return &api.Hold{Generation: v.Generation, Counter: v.Counter, Wrapped: raw}, err
}

// wrapper returns the cipher for the keys of a purpose, under a version of the policy's key.
func (n *Name) wrapper(ctx context.Context, purpose string, v api.Version) (cipher.AEAD, error) {
	if v.Counter <= n.state.Live.Retired {
		return nil, fmt.Errorf("the handover is under counter %d: %w", v.Counter, ErrRetired)
	}
	key, err := n.derived(ctx, purpose, v)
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

func (n *Name) wrappedAt() api.Version {
	return api.Version{Generation: n.state.Hold.Generation, Counter: n.state.Hold.Counter}
}

// unwrap returns the keys of a purpose in the clear. The caller clears them.
func (n *Name) unwrap(ctx context.Context, w wrappedKeys) ([]byte, error) {
	aead, err := n.wrapper(ctx, w.Purpose, n.wrappedAt())
	if err != nil {
		return nil, err
	}
	plain, err := aead.Open(nil, nil, w.Sealed, n.handed.From[:])
	if err != nil || n.handed.Generations == 0 || uint64(len(plain))%n.handed.Generations != 0 {
		return nil, errors.New("the keys that were handed over do not open: hand them over again, in the old image")
	}
	return plain, nil
}

func (n *Name) handedVersion(v api.Version) error {
	if v.Counter != 1 || v.Generation == 0 || v.Generation > n.handed.Generations {
		return fmt.Errorf("%w: an image has handed this name over, so it has the versions 1.1 to %d.1 only. For a key of the policy itself, use another name", ErrNoVersion, n.handed.Generations)
	}
	return nil
}

func (n *Name) handedKey(ctx context.Context, purpose string, v api.Version) (secret.Key, error) {
	if err := n.handedVersion(v); err != nil {
		return secret.Key{}, err
	}
	at := n.handed.find(purpose)
	if at < 0 {
		return secret.Key{}, fmt.Errorf("an image has handed this name over, but not for the purpose %s: do that in the old image, or use another name", purpose)
	}
	plain, err := n.unwrap(ctx, n.handed.Purposes[at])
	if err != nil {
		return secret.Key{}, err
	}
	defer clear(plain)
	size := uint64(len(plain)) / n.handed.Generations
	return secret.New(plain[(v.Generation-1)*size:][:size])
}

func (n *Name) keepHanded(ctx context.Context, v api.Version) error {
	if err := n.handedVersion(v); err != nil {
		return err
	}
	next := *n.handed
	next.Current = v.Generation
	hold, err := next.hold(n.wrappedAt())
	if err != nil {
		return err
	}
	if n.state.Unconfirmed {
		return n.write(ctx, hold, nil)
	}
	return n.swap(ctx, hold)
}

// Rewrap puts keys that were handed over under the policy's newest version, so that older versions can be retired. The keys stay the same.
func (n *Name) Rewrap(ctx context.Context) error {
	live := n.state.Live
	if n.handed == nil || n.state.Hold.Counter >= live.Counter {
		return nil
	}
	newest, next := api.Version{Generation: live.Generation, Counter: live.Counter}, *n.handed
	next.Purposes = nil
	for _, w := range n.handed.Purposes {
		aead, err := n.wrapper(ctx, w.Purpose, newest)
		if err != nil {
			return err
		}
		plain, err := n.unwrap(ctx, w)
		if err != nil {
			return err
		}
		next.Purposes = append(next.Purposes, wrappedKeys{Purpose: w.Purpose, Sealed: aead.Seal(nil, nil, plain, next.From[:])})
		clear(plain)
	}
	hold, err := next.hold(newest)
	if err != nil {
		return err
	}
	return n.write(ctx, hold, new(n.state.Hold)) // after a conflict, another guest has done it
}

// HandOver gives the name's keys of one purpose to a policy, in all generations. Programs of the policy then get the same bytes for the
// name. The name must have its version, and belong to an inline constraint. With replaceUnsafe, the policy loses what it had for the name.
func (n *Name) HandOver(ctx context.Context, purpose string, to *Keys, replaceUnsafe bool) error {
	if n.keys.Governed() || !to.Governed() {
		return errors.New("keys are handed over from a constraint to a policy")
	}
	heir, err := to.Name(ctx, n.name)
	if err != nil {
		return err
	}
	if !heir.Recorded() {
		return ErrNoHolds
	}
	next, at, err := heir.inherit(ctx, n, replaceUnsafe)
	if err != nil {
		return err
	}
	var plain []byte
	for generation := range next.Generations {
		key, err := n.derived(ctx, purpose, api.Version{Generation: generation + 1, Counter: 1})
		if err != nil {
			return err
		}
		if plain == nil { // one buffer, so that no copy stays behind
			plain = make([]byte, 0, uint64(key.Len())*next.Generations)
			defer clear(plain[:cap(plain)])
		}
		raw := key.Reveal()
		plain = append(plain, raw...)
		clear(raw)
		key.Destroy()
	}
	aead, err := heir.wrapper(ctx, purpose, at)
	if err != nil {
		return err
	}
	next.Purposes = slices.DeleteFunc(slices.Clone(next.Purposes), func(w wrappedKeys) bool { return w.Purpose == purpose })
	next.Purposes = append(next.Purposes, wrappedKeys{Purpose: purpose, Sealed: aead.Seal(nil, nil, plain, next.From[:])})
	hold, err := next.hold(at)
	if err != nil {
		return err
	}
	if err := heir.swap(ctx, hold); err != nil {
		return err
	}
	return to.HoldVersion(ctx, Holder{named, n.name}, api.Version{})
}

// inherit returns the handover from an image that another purpose is added to, and the version of the policy's key that wraps it.
func (n *Name) inherit(ctx context.Context, from *Name, replaceUnsafe bool) (next handover, at api.Version, err error) {
	fresh := handover{From: sha256.Sum256([]byte(from.keys.constraint)), Current: from.Version().Generation, Generations: from.Live().Generation}
	live := n.state.Live
	if n.handed != nil && n.handed.From == fresh.From && n.state.Hold.Counter > live.Retired && !replaceUnsafe {
		if n.handed.Current != fresh.Current {
			return next, at, fmt.Errorf("%w: version %d.1 of this image", ErrTaken, n.handed.Current)
		}
		return *n.handed, n.wrappedAt(), nil
	}
	numbered, err := n.keys.Held(ctx, Holder{named, n.name})
	if err != nil {
		return next, at, err
	}
	if !replaceUnsafe && (n.state.Hold.Counter > 0 || numbered > 0) {
		return next, at, ErrTaken
	}
	return fresh, api.Version{Generation: live.Generation, Counter: live.Counter}, nil
}
