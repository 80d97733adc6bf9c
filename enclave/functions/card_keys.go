package functions

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// No list names the deleted projects, so a rotation cannot seal their cards anew. The host keeps the old keys of cards and marks
// instead, in one file under the newest key. Of a card under a retired key, only the past counts.
const (
	oldKeysFile  = "cards.keys"
	oldKeysLabel = "claviger/functions/old-card-keys/v1"
	maxOldKeys   = 64 // versions
	oldKeySize   = 32
)

// oldKeys are keys of earlier versions of the invocation key. Each list has them one after the other, the newest last.
type oldKeys struct {
	Cards []byte `cbor:"1,keyasint,omitempty"`
	Marks []byte `cbor:"2,keyasint,omitempty"`
}

// lastingKeys are the keys of cards and marks of each version that this process has had. A retirement can come before they are saved.
type lastingKeys struct {
	mu        sync.Mutex
	byVersion map[uint64]oldKeys
}

func (l *lastingKeys) add(version uint64, keys oldKeys) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.byVersion[version] = keys
}

// before returns a list with the keys of the versions before one added.
func (l *lastingKeys) before(version uint64, list oldKeys) oldKeys {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, v := range slices.Sorted(maps.Keys(l.byVersion)) {
		if v < version {
			list = list.with(l.byVersion[v])
		}
	}
	return list
}

func (o oldKeys) with(more oldKeys) oldKeys {
	return oldKeys{withKeys(o.Cards, more.Cards), withKeys(o.Marks, more.Marks)}
}

// withKeys returns a list of old keys with those that it lacks of another one.
func withKeys(list, more []byte) []byte {
	for key := range slices.Chunk(more, oldKeySize) {
		if !bytes.Contains(list, key) {
			list = slices.Concat(list, key)
		}
	}
	return list[max(0, len(list)-maxOldKeys*oldKeySize):]
}

// keepOldKeys brings the file up to date with the live versions, and returns what it has.
func (c *cards) keepOldKeys() (oldKeys, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	live := c.keys.All()
	if c.oldUnder == live[0] || live[0].version == 1 {
		return c.old, nil
	}
	sealed, err := c.readFile(oldKeysFile)
	if err != nil {
		return c.old, err
	}
	saved, under := openSealed[oldKeys](live, sealed, []byte(oldKeysLabel))
	c.old = c.keys.lasting.before(live[0].version, saved.with(c.old))
	if len(c.old.Cards) > 0 && (under != live[0] || !bytes.Equal(saved.Cards, c.old.Cards)) {
		if err := c.replace(oldKeysFile, live[0], c.old, []byte(oldKeysLabel)); err != nil {
			return c.old, err
		}
	}
	c.oldUnder = live[0]
	return c.old, nil
}

// knownOldKeys returns the old keys, saved or not. The caller holds c.mu.
func (c *cards) knownOldKeys() oldKeys {
	if newest := c.keys.Newest(); newest != c.oldUnder {
		return c.keys.lasting.before(newest.version, c.old)
	}
	return c.old
}

// pastUnderOldKey returns the past in a card whose key was retired, or nil. The caller holds c.mu.
func (c *cards) pastUnderOldKey(id ProjectID, sealed []byte) *card {
	for key := range slices.Chunk(c.knownOldKeys().Cards, oldKeySize) {
		aead, err := newCardCipher(key)
		if err != nil {
			return nil
		}
		if raw, err := aead.Open(nil, nil, sealed, id[:]); err == nil {
			if found, err := wire.DecodeOpen[card](raw); err == nil && len(found.Past) > 0 && len(found.Owner) == 0 {
				return &card{Past: found.Past}
			}
		}
	}
	return nil
}

// oldMarkKeys returns the old keys of marks that this host has seen.
func (c *cards) oldMarkKeys() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.knownOldKeys().Marks
}

// reseal puts a card under the newest key.
func (c *cards) reseal(id ProjectID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, err := c.readFile(cardName(id))
	live := c.keys.All()
	if is, under := openSealed[card](live, sealed, id[:]); under != nil && under != live[0] {
		return c.replace(cardName(id), live[0], is, id[:])
	}
	return err
}

// replace writes a sealed file. A crash or a full disk leaves the old one. The caller holds c.mu.
func (c *cards) replace(name string, key *invocationKey, v any, label []byte) error {
	const next = "cards.new"
	if err := c.writeFile(next, key, v, label); err != nil {
		return err
	}
	if err := c.files.Rename(next, name); err != nil {
		return err
	}
	return c.files.Sync()
}

// leaveOldInvocationKeys makes the project independent of all versions of the invocation key but the newest that keys.Live names. Its store gets
// the keys of old marks, and its card is sealed anew. A rotation calls it for every project that has a store, before it lets the old
// versions go. The caller holds p.mu. The store may be open or not.
func (p *project) leaveOldInvocationKeys(ctx context.Context) error {
	h := p.host
	if err := h.invocation.Follow(ctx); err != nil {
		return err
	}
	old, err := h.fileCards.keepOldKeys()
	if err != nil || len(old.Marks) == 0 {
		return err
	}
	if p.store == nil {
		defer p.closeUnloaded()
	}
	if err = p.openStore(ctx, false); err == nil {
		err = p.store.Update(ctx, func(tx *persist.Tx) error { return keepMarkKeys(tx, old.Marks) })
		_ = p.settle(p.store, 0)
	}
	switch {
	case errors.Is(err, persist.ErrTooLarge): // one owner must not hold up the rotation of all
		h.cfg.Logger.Warn("a project is full: after the retirement, other hosts may refuse callers with old marks as older_state", "project", p.id.String())
	case err != nil && !errors.Is(err, persist.ErrNotFound):
		return err
	}
	return h.fileCards.reseal(p.id)
}
