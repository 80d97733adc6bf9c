package functions

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keylife"
)

// invocationKey is one version of the key that opens requests, with the keys that are derived from it.
type invocationKey struct {
	version      uint64
	statement    json.RawMessage // of the cluster, for browsers; nil if the KeySource has none
	identity     *mail.Identity
	sessions     cipher.Block
	peers        cipher.AEAD
	cards, marks cipher.AEAD
}

// invocationKeys are the live versions of the invocation key. DESIGN.md says which version does what.
type invocationKeys struct {
	*keylife.Ring[*invocationKey]
	lasting *lastingKeys
}

func getInvocationKeys(ctx context.Context, keys keylife.Source) (invocationKeys, error) {
	lasting := &lastingKeys{byVersion: map[uint64]oldKeys{}}
	ring, err := keylife.NewRing(ctx, keys, wire.KeyInvoke, func(ctx context.Context, version uint64, key secret.Key) (*invocationKey, error) {
		k, err := newInvocationKey(version, key, lasting)
		if stater, ok := keys.(keylife.Stater); ok && err == nil {
			k.statement, err = stater.Statement(ctx, wire.KeyInvoke, version)
		}
		return k, err
	})
	if err != nil {
		return invocationKeys{}, fmt.Errorf("functions: getting the invocation key: %w", err)
	}
	return invocationKeys{ring, lasting}, nil
}

func newInvocationKey(version uint64, key secret.Key, lasting *lastingKeys) (k *invocationKey, err error) {
	k = &invocationKey{version: version}
	if k.identity, err = mail.NewIdentity(key); err != nil {
		return nil, err
	}
	var old oldKeys
	if old.Cards, err = derived(key, "claviger/functions/card/v1", keepKey); err != nil {
		return nil, err
	}
	if old.Marks, err = derived(key, "claviger/functions/mark/v1", keepKey); err != nil {
		return nil, err
	}
	lasting.add(version, old)
	if k.cards, err = newCardCipher(old.Cards); err != nil {
		return nil, err
	}
	if k.marks, err = chacha20poly1305.NewX(old.Marks); err != nil {
		return nil, err
	}
	if k.sessions, err = derived(key, "claviger/functions/session/v1", aes.NewCipher); err != nil {
		return nil, err
	}
	if k.peers, err = derived(key, "claviger/functions/peers/v1", chacha20poly1305.NewX); err != nil {
		return nil, err
	}
	return k, nil
}

func keepKey(key []byte) ([]byte, error) { return slices.Clone(key), nil }

func derived[C any](from secret.Key, label string, use func([]byte) (C, error)) (c C, err error) {
	key, err := from.Derive(label, oldKeySize)
	if err != nil {
		return c, err
	}
	defer key.Destroy()
	return use(key.Reveal())
}

// watchKeys follows rotations and retirements until stop is called. It also keeps keys.Live up to date.
func (p *process) watchKeys(log *slog.Logger) (stop func()) {
	if !keylife.Rotates(p.keys) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var failed keylife.Span // one warning for each change
	follow := func(live keylife.Span) {
		limited, cancel := context.WithTimeout(ctx, commonTime)
		defer cancel()
		err := p.invocation.Follow(limited)
		if err == nil {
			_, err = p.fileCards.keepOldKeys()
		}
		if err != nil && ctx.Err() == nil && live != failed {
			failed = live
			log.Warn("the invocation key has not followed a rotation yet; the host tries again", "error", err)
		}
	}
	follow(p.keys.Live()) // before the first card is read
	var watching sync.WaitGroup
	watching.Go(func() { keylife.Watch(ctx, p.keys, follow) })
	return func() {
		cancel()
		watching.Wait()
	}
}

// refresh asks the cluster for a version that somebody else may have seen first.
func (r invocationKeys) refresh(ctx context.Context) error {
	if err := r.Refresh(ctx); err != nil {
		return fmt.Errorf("%w: %w", errUnreached, err)
	}
	return nil
}

// openRequest opens a call, a deployment or an order with whichever live version it was sealed to.
func (r invocationKeys) openRequest(ctx context.Context, info, sealed []byte) ([]byte, *mail.ReplySealer, error) {
	var tried uint64 // the newest version that has failed
	for refreshed := false; ; refreshed = true {
		keys := r.All()
		for _, k := range keys {
			if k.version <= tried {
				break
			}
			body, sealer, err := k.identity.OpenRequest(info, nil, sealed)
			if err == nil {
				return body, sealer, nil
			}
			if !errors.Is(err, mail.ErrOpen) {
				return nil, nil, fmt.Errorf("%w: %w", ErrFormat, err)
			}
		}
		if refreshed {
			return nil, nil, errCannotOpen
		}
		tried = keys[0].version
		if err := r.refresh(ctx); err != nil {
			return nil, nil, err
		}
	}
}

// catchUp gets the version that a client knows of, if the cluster has it. If that fails, the client gets what the host has.
func (r invocationKeys) catchUp(req *http.Request) {
	if req.URL.RawQuery == "" {
		return
	}
	if version, err := strconv.ParseUint(req.URL.Query().Get(wire.VersionParameter), 10, 64); err == nil && version > r.Newest().version {
		_ = r.Refresh(req.Context())
	}
}
