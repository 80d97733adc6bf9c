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

// handedAt returns the hold that gives the name another of the versions that were handed over.
func (n *Name) handedAt(v api.Version) (*api.Hold, error) {
	if err := n.handedVersion(v); err != nil {
		return nil, err
	}
	next := *n.handed
	next.Current = v.Generation
	return next.hold(n.wrappedAt())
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
	hold.Kept = n.state.Hold.Kept
	return n.write(ctx, hold, new(n.state.Hold)) // after a conflict, another guest has done it
}

// HandOver gives the name's keys of one purpose to a policy, in all generations. Programs of the policy then get the same bytes for the
// name. The name must have its version, and belong to an inline constraint. Purposes that this constraint has handed over before stay.
// With replaceUnsafe, the policy loses what else it had for the name.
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
	next := handover{From: sha256.Sum256([]byte(n.keys.constraint)), Current: n.Version().Generation, Generations: n.Live().Generation}
	if !replaceUnsafe {
		if err := heir.mayInherit(ctx, &next); err != nil {
			return err
		}
	}
	purposes, kept := []string{purpose}, n.state.Hold.Kept
	if heir.inherited(&next) {
		kept = kept || heir.state.Hold.Kept
		for _, w := range heir.handed.Purposes {
			if w.Purpose != purpose {
				purposes = append(purposes, w.Purpose)
			}
		}
	}
	newest := api.Version{Generation: heir.state.Live.Generation, Counter: heir.state.Live.Counter}
	for _, purpose := range purposes {
		aead, err := heir.wrapper(ctx, purpose, newest)
		if err != nil {
			return err
		}
		sealed, err := n.wrap(ctx, purpose, aead, &next)
		if err != nil {
			return err
		}
		next.Purposes = append(next.Purposes, wrappedKeys{Purpose: purpose, Sealed: sealed})
	}
	hold, err := next.hold(newest)
	if err != nil {
		return err
	}
	hold.Kept = kept
	if err := heir.swap(ctx, hold); err != nil {
		return err
	}
	return to.HoldVersion(ctx, Holder{named, n.name}, api.Version{})
}

// wrap encrypts all generations of one purpose for a handover.
func (n *Name) wrap(ctx context.Context, purpose string, aead cipher.AEAD, h *handover) ([]byte, error) {
	var plain []byte
	for generation := range h.Generations {
		key, err := n.derived(ctx, purpose, api.Version{Generation: generation + 1, Counter: 1})
		if err != nil {
			return nil, err
		}
		if plain == nil { // one buffer, so that no copy stays behind
			plain = make([]byte, 0, uint64(key.Len())*h.Generations)
			defer clear(plain[:cap(plain)])
		}
		raw := key.Reveal()
		plain = append(plain, raw...)
		clear(raw)
		key.Destroy()
	}
	return aead.Seal(nil, nil, plain, h.From[:]), nil
}

// inherited reports whether the name has keys of the constraint that h is from.
func (n *Name) inherited(h *handover) bool { return n.handed != nil && n.handed.From == h.From }

// mayInherit returns nil if a handover changes no key that programs of the policy have had.
func (n *Name) mayInherit(ctx context.Context, h *handover) error {
	if n.inherited(h) {
		if n.handed.Current != h.Current {
			return fmt.Errorf("%w: version %d.1 of this image", ErrTaken, n.handed.Current)
		}
		return nil
	}
	numbered, err := n.keys.Held(ctx, Holder{named, n.name})
	if err == nil && (n.state.Hold.Counter > 0 || numbered > 0) {
		return ErrTaken
	}
	return err
}
