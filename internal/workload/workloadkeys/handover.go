package workloadkeys

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/kds/api"
)

// In a handover, a build without a policy transfers its keys to a policy, so that later builds get the same bytes. The keys are
// encrypted (wrapped) with the policy's own key, and stored in the key name's hold, which is the cluster's entry for that name.
// Until the policy's approvers sign, they are only an offer.

// ErrTaken means that a handover would replace a key that the policy's programs have already received.
var ErrTaken = errors.New("workloads of the policy have already used another key with this name")

const (
	wrapLabel = "claviger/handover-key/v1"
	hashLabel = "claviger/handover-hash/v1"
)

// handedKeys are the keys of a handover or an offer, as the cluster stores them.
type handedKeys struct {
	handover.Keys
	wrappedAt api.Version
	hashes    string // one hash for each purpose, each followed by a space; empty if an earlier release has handed the keys over
}

// parseHandedKeys decodes the keys of a handover or an offer. It does not decrypt them.
func parseHandedKeys(h *api.HandedKeys) (*handedKeys, error) {
	keys, err := handover.Parse(h.Hold.Wrapped)
	if err != nil {
		return nil, fmt.Errorf("the keys that were handed over: %w", err)
	}
	wrappedAt := api.Version{Generation: h.Hold.Generation, Counter: h.Hold.Counter}
	return &handedKeys{Keys: *keys, wrappedAt: wrappedAt, hashes: h.Hashes}, nil
}

// wrappedHold returns a hold that carries keys, which must already be encrypted with the given version of the policy's key.
func wrappedHold(keys *handover.Keys, at api.Version) (*api.Hold, error) {
	raw, err := keys.Marshal()
	return &api.Hold{Generation: at.Generation, Counter: at.Counter, Wrapped: raw}, err
}

// hashHandedKeys returns the entry of handedKeys.hashes for the plaintext keys of one purpose, with its trailing space.
func hashHandedKeys(purpose string, plain []byte) string {
	framed := framing.Fields(hashLabel, []byte(purpose), plain)
	defer clear(framed)
	sum := sha256.Sum256(framed)
	return hex.EncodeToString(sum[:]) + " "
}

// wasOffered reports whether the approvers have signed for exactly these keys of a purpose. Keys that an earlier release has handed
// over have no hashes to compare with, and always pass.
func (h *handedKeys) wasOffered(purpose string, plain []byte) bool {
	hashes := strings.SplitAfter(h.hashes, " ")
	index := h.Find(purpose)
	return h.hashes == "" || (index < len(hashes) && hashes[index] == hashHandedKeys(purpose, plain))
}

// checkVersion returns ErrNoVersion unless the generation of v is among those that were handed over.
func (h *handedKeys) checkVersion(v api.Version) error {
	if v.Generation == 0 || v.Generation > h.Generations {
		return fmt.Errorf("%w: this key was handed over from an image, so key version 1 exists only as 1.1 to %d.1", ErrNoVersion, h.Generations)
	}
	return nil
}

// Waiting returns ErrWaiting while keys that were offered for the name wait for the approvers' signatures.
func (n *Name) Waiting() error {
	if n.lastReply.Offered == nil {
		return nil
	}
	return n.keys.waitingError(n.name)
}

// Inherits reports whether the given constraint has handed over its keys for a purpose to this name. Counter 1 of the name
// then refers to those keys.
func (n *Name) Inherits(constraint, purpose string) bool {
	return n.handed != nil && n.handed.From == sha256.Sum256([]byte(constraint)) && n.handed.Find(purpose) >= 0
}

// fetchHandedKey decrypts the handed-over keys of a purpose, and returns the one with the generation of v.
func (n *Name) fetchHandedKey(ctx context.Context, purpose string, v api.Version) (secret.Key, error) {
	if err := n.handed.checkVersion(v); err != nil {
		return secret.Key{}, err
	}

	live := n.lastReply.Live
	if counter := n.handedKeysCounter(); counter > live.Retired && counter <= live.Disabled {
		// Request the disabled key anyway, so that the cluster refuses it and records this holder.
		key, err := n.keys.At(ctx, n.name, purpose, counter)
		key.Destroy()
		if err != nil {
			return secret.Key{}, err
		}
	}

	index := n.handed.Find(purpose)
	if index < 0 {
		if err := n.Waiting(); err != nil {
			return secret.Key{}, err
		}
		return secret.Key{}, fmt.Errorf(
			"this key was handed over from an image, but not for the purpose %s: run the handover for that purpose in the old image, or use another name",
			purpose)
	}

	plain, err := n.newWrapper().unwrapKeys(ctx, n.handed, n.handed.Purposes[index])
	if err != nil {
		return secret.Key{}, err
	}
	defer clear(plain)
	// plain has one key for each generation, all of one size, beginning with generation 1; see concatGenerations.
	keySize := uint64(len(plain)) / n.handed.Generations
	start := (v.Generation - 1) * keySize
	return secret.New(plain[start : start+keySize])
}

// Rewrap encrypts the handed-over keys with the policy's newest version, so that older versions can be retired. The keys stay the
// same.
func (n *Name) Rewrap(ctx context.Context) error {
	if !n.HandedOver() || n.lastReply.Hold.Counter >= n.lastReply.Live.Counter {
		return nil
	}
	wrapper := n.newWrapper()
	hold, _, err := wrapper.wrapKeys(ctx, n.handed.Keys, func(p handover.Purpose) ([]byte, error) {
		return wrapper.unwrapKeys(ctx, n.handed, p)
	})
	if err != nil {
		return err
	}
	hold.Kept = n.lastReply.Hold.Kept
	// A conflict is not an error here. It means that another guest has already rewrapped the keys.
	return n.requestHold(ctx, api.HoldRequest{Set: hold, If: new(n.lastReply.Hold)})
}

// Unpinned returns a copy of the name without its version, so that HandOver offers version 1.1. An app without a policy always uses
// version 1.1, even if a guest's command has given the name another version.
func (n *Name) Unpinned() *Name {
	bare := *n
	bare.lastReply.Hold = api.Hold{}
	bare.handed = nil
	return &bare
}

// HandOver offers this name's keys of one purpose, in all generations, to a policy. The target is a key name of that policy.
// HandOver returns ErrWaiting until the approvers have signed the offer. Programs of the policy then get the same bytes.
//
// The name n must already have a version, and must belong to a constraint without a policy. Purposes that this constraint has
// offered before stay in the offer. With replaceUnsafe, the offer replaces any other key that the policy had for the name.
func (n *Name) HandOver(ctx context.Context, purpose string, target *Name, replaceUnsafe bool) error {
	if n.keys.Governed() || !target.keys.Governed() {
		return errors.New("keys can only be handed over from a constraint to a policy")
	}

	next := handover.Keys{
		From:        sha256.Sum256([]byte(n.keys.constraint)),
		Current:     max(n.Version().Generation, api.FirstGeneration),
		Generations: n.Live().Generation,
	}
	// If inherited is true, the target already has keys from this constraint.
	inherited := target.handed != nil && target.handed.From == next.From
	if err := target.checkHandoverChangesNoKey(ctx, inherited, next.Current); err != nil && !replaceUnsafe {
		return err
	}

	// Keep the purposes that this constraint has already handed over or offered, and add the new one.
	if inherited {
		next.Purposes = target.handed.Purposes
	}
	if target.lastReply.Offered != nil {
		if offered, err := parseHandedKeys(target.lastReply.Offered); err == nil && offered.From == next.From {
			next.Purposes = offered.Purposes
		}
	}
	if next.Find(purpose) < 0 {
		next.Purposes = append(slices.Clone(next.Purposes), handover.Purpose{Name: purpose})
	}

	hold, hashes, err := target.newWrapper().wrapKeys(ctx, next, func(p handover.Purpose) ([]byte, error) {
		return n.keys.concatGenerations(ctx, n.name, p.Name, next.Generations)
	})
	if err != nil {
		return err
	}
	hold.Kept = n.lastReply.Hold.Kept || (inherited && target.lastReply.Hold.Kept)
	if err := target.swapHold(ctx, hold, hashes); err != nil {
		return err
	}
	if inherited {
		return nil
	}
	// The handover has replaced the target's keys, so remove the hold on versions that were requested by number.
	return target.keys.HoldVersion(ctx, Holder{Named, target.name}, api.Version{})
}

// concatGenerations returns the keys with counter 1 of all generations, one after another. The caller clears them.
func (k *Keys) concatGenerations(ctx context.Context, name, purpose string, count uint64) (plain []byte, _ error) {
	for generation := range count {
		key, err := k.AtVersion(ctx, name, purpose, api.Version{Generation: generation + 1, Counter: 1})
		if err != nil {
			clear(plain)
			return nil, err
		}
		raw := key.Reveal()
		// Reserve space for all remaining keys at once, so that append leaves no copy of a key in an old buffer.
		plain = slices.Grow(plain, int(count-generation)*len(raw))
		plain = append(plain, raw...)
		clear(raw)
		key.Destroy()
	}
	return plain, nil
}

// checkHandoverChangesNoKey returns ErrTaken if a handover to n would change a key that the policy's programs have already received.
// The argument inherited says that n already has keys from the same constraint, and generation is the one that would become current.
func (n *Name) checkHandoverChangesNoKey(ctx context.Context, inherited bool, generation uint64) error {
	if inherited && n.HandedOver() {
		if n.handed.Current != generation {
			return fmt.Errorf("%w: version %d.1 of this image", ErrTaken, n.handed.Current)
		}
		return nil
	}
	numbered, err := n.keys.Held(ctx, Holder{Named, n.name})
	if err != nil {
		return err
	}
	if n.lastReply.Hold.Counter > 0 || numbered > 0 {
		return ErrTaken
	}
	return nil
}
