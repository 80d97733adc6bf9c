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

// ErrTaken refuses a handover that would replace a key which the policy's programs have already received.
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

func parseHanded(h *api.HandedKeys) (*handedKeys, error) {
	keys, err := handover.Parse(h.Hold.Wrapped)
	if err != nil {
		return nil, fmt.Errorf("the keys that were handed over: %w", err)
	}
	return &handedKeys{*keys, api.Version{Generation: h.Hold.Generation, Counter: h.Hold.Counter}, h.Hashes}, nil
}

func wrappedHold(keys *handover.Keys, at api.Version) (*api.Hold, error) {
	raw, err := keys.Marshal()
	return &api.Hold{Generation: at.Generation, Counter: at.Counter, Wrapped: raw}, err
}

func hashOf(purpose string, plain []byte) string {
	framed := framing.Fields(hashLabel, []byte(purpose), plain)
	defer clear(framed)
	sum := sha256.Sum256(framed)
	return hex.EncodeToString(sum[:]) + " "
}

// wasOffered reports whether the approvers have signed for exactly these keys of a purpose.
func (h *handedKeys) wasOffered(purpose string, plain []byte) bool {
	hashes := strings.SplitAfter(h.hashes, " ")
	at := h.Find(purpose)
	return h.hashes == "" || (at < len(hashes) && hashes[at] == hashOf(purpose, plain))
}

func (h *handedKeys) checkVersion(v api.Version) error {
	if v.Generation == 0 || v.Generation > h.Generations {
		return fmt.Errorf("%w: this key was handed over from an image, so key version 1 exists only as 1.1 to %d.1", ErrNoVersion, h.Generations)
	}
	return nil
}

// Waiting returns ErrWaiting while an offer for the name waits for the approvers.
func (n *Name) Waiting() error {
	if n.lastReply.Offered == nil {
		return nil
	}
	return n.keys.waitingError(n.name)
}

// Inherits reports whether a constraint has handed over its keys for a purpose. The name's counter 1 then refers to those keys.
func (n *Name) Inherits(constraint, purpose string) bool {
	return n.handed != nil && n.handed.From == sha256.Sum256([]byte(constraint)) && n.handed.Find(purpose) >= 0
}

func (n *Name) handedKey(ctx context.Context, purpose string, v api.Version) (secret.Key, error) {
	if err := n.handed.checkVersion(v); err != nil {
		return secret.Key{}, err
	}
	if counter := n.handedCounter(); counter > n.lastReply.Live.Retired && counter <= n.lastReply.Live.Disabled { // request the disabled key anyway, so that the cluster refuses it and records this holder
		key, err := n.keys.At(ctx, n.name, purpose, counter)
		if key.Destroy(); err != nil {
			return secret.Key{}, err
		}
	}
	at := n.handed.Find(purpose)
	if err := n.Waiting(); at < 0 && err != nil {
		return secret.Key{}, err
	}
	if at < 0 {
		return secret.Key{}, fmt.Errorf("this key was handed over from an image, but not for the purpose %s: run the handover for that purpose in the old image, or use another name", purpose)
	}
	plain, err := n.newWrapper().unwrapKeys(ctx, n.handed, n.handed.Purposes[at])
	if err != nil {
		return secret.Key{}, err
	}
	defer clear(plain)
	size := uint64(len(plain)) / n.handed.Generations
	return secret.New(plain[(v.Generation-1)*size:][:size])
}

// Rewrap encrypts the handed-over keys with the policy's newest version, so that older versions can be retired. The keys stay the
// same.
func (n *Name) Rewrap(ctx context.Context) error {
	if !n.HandedOver() || n.lastReply.Hold.Counter >= n.lastReply.Live.Counter {
		return nil
	}
	hold, _, err := n.newWrapper().wrapKeys(ctx, n.handed.Keys, func(p handover.Purpose) ([]byte, error) { return n.newWrapper().unwrapKeys(ctx, n.handed, p) })
	if err != nil {
		return err
	}
	hold.Kept = n.lastReply.Hold.Kept
	return n.requestHold(ctx, api.HoldRequest{Set: hold, If: new(n.lastReply.Hold)}) // a conflict means that another guest has already rewrapped the keys
}

// Unpinned returns a copy of the name without its version, so that HandOver offers version 1.1. An app without a policy always uses
// version 1.1, even if a guest's command has given the name another version.
func (n *Name) Unpinned() *Name {
	bare := *n
	bare.lastReply.Hold, bare.handed = api.Hold{}, nil
	return &bare
}

// HandOver offers the name's keys of one purpose, in all generations, to a name of a policy. It returns ErrWaiting until the approvers have
// signed. Programs of the policy then get the same bytes.
//
// The name must already have a version, and must belong to an inline constraint. Purposes that this constraint has offered before
// stay in the offer. With replaceUnsafe, the offer replaces any other key that the policy had for the name.
func (n *Name) HandOver(ctx context.Context, purpose string, heir *Name, replaceUnsafe bool) error {
	if n.keys.Governed() || !heir.keys.Governed() {
		return errors.New("keys can only be handed over from a constraint to a policy")
	}
	if !heir.Recorded() {
		return ErrNoHolds
	}
	next := handover.Keys{From: sha256.Sum256([]byte(n.keys.constraint)), Current: max(n.Version().Generation, api.FirstGeneration), Generations: n.Live().Generation}
	inherited := heir.handed != nil && heir.handed.From == next.From
	if err := heir.mayInherit(ctx, inherited, next.Current); err != nil && !replaceUnsafe {
		return err
	}
	if inherited {
		next.Purposes = heir.handed.Purposes
	}
	if heir.lastReply.Offered != nil {
		if offered, err := parseHanded(heir.lastReply.Offered); err == nil && offered.From == next.From {
			next.Purposes = offered.Purposes
		}
	}
	if next.Find(purpose) < 0 {
		next.Purposes = append(slices.Clone(next.Purposes), handover.Purpose{Name: purpose})
	}
	hold, hashes, err := heir.newWrapper().wrapKeys(ctx, next, func(p handover.Purpose) ([]byte, error) {
		return n.keys.concatGenerations(ctx, n.name, p.Name, next.Generations)
	})
	if err != nil {
		return err
	}
	hold.Kept = n.lastReply.Hold.Kept || (inherited && heir.lastReply.Hold.Kept)
	if err := heir.swapHold(ctx, hold, hashes); err != nil {
		return err
	}
	if inherited {
		return nil
	}
	return heir.keys.HoldVersion(ctx, Holder{Named, heir.name}, api.Version{})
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
		plain = append(slices.Grow(plain, int(count-generation)*len(raw)), raw...) // one buffer, so that no copy of a key stays in memory
		clear(raw)
		key.Destroy()
	}
	return plain, nil
}

// mayInherit returns nil if a handover changes no key that the policy's programs have already received.
func (n *Name) mayInherit(ctx context.Context, inherited bool, generation uint64) error {
	if inherited && n.HandedOver() {
		if n.handed.Current != generation {
			return fmt.Errorf("%w: version %d.1 of this image", ErrTaken, n.handed.Current)
		}
		return nil
	}
	numbered, err := n.keys.Held(ctx, Holder{Named, n.name})
	if err == nil && (n.lastReply.Hold.Counter > 0 || numbered > 0) {
		return ErrTaken
	}
	return err
}
