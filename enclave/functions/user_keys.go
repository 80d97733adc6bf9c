package functions

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keylife"
)

// Functions get keys of their project and of their code. The cluster derives them, and they must stay what they were. So a rotation copies them
// into the project's store before their version can be retired.
const (
	keyDerived    = "s/derived" // the first version that is not copied; without it, the version that the store began with
	prefixVersion = "s/key/"    // then what the project's key is named by, and a version → that key
	prefixGiven   = "k/"        // then a code hash → the key of that code; empty while the cluster derives it
	keyInherited  = "v/1"       // version 1 of the project's key, as a build had it before a handover
)

// retiredKey stands in place of a key whose version was retired before a rotation could copy it.
var retiredKey = []byte{0}

var errKeyRetired = errors.New("functions: the version of this key is retired")

func projectKeyName(named ProjectID) string { return "functions/project/" + named.String() }

func codeKeyName(id ProjectID, code CodeHash) string {
	return "functions/code/" + id.String() + "/" + code.String()
}

func versionsOf(named ProjectID) []byte { return append([]byte(prefixVersion), named[:]...) }

func givenTo(code CodeHash) []byte { return append([]byte(prefixGiven), code[:]...) }

// sharedKeyOf returns what the key of a project's functions is named by.
func sharedKeyOf(tx *persist.Tx, id, named ProjectID) (ProjectID, error) {
	if beside, err := tx.Has([]byte(keyBeside)); err != nil || beside {
		return id, err
	}
	return named, nil
}

// derivedVersion returns the version that a key has if the store has no copy of it.
func derivedVersion(tx *persist.Tx, store *persist.Map) (uint64, error) {
	raw, _, err := tx.Get([]byte(keyDerived))
	if err != nil || len(raw) == 8 {
		return binary.BigEndian.Uint64(append(raw, make([]byte, 8)...)), err
	}
	stats, err := store.Stats()
	return max(stats.FirstKeyVersion, 1), err
}

// userKey says where a key comes from.
type userKey struct {
	name    string
	version uint64 // 0 for one that came from another runtime
	copy    []byte // empty: the cluster derives it
}

// findKey returns a key, after find has looked in the store for where it comes from.
func (p *project) findKey(ctx context.Context, store *persist.Map, pin bool, find func(tx *persist.Tx, k *userKey) error) (secret.Key, error) {
	var k userKey
	err := store.View(ctx, func(tx *persist.Tx) (err error) {
		if k.version, err = derivedVersion(tx, store); err != nil {
			return err
		}
		return find(tx, &k)
	})
	if err == nil && pin && k.name != "" {
		err = p.host.pin(ctx, &k)
	}
	switch {
	case err != nil:
		return secret.Key{}, err
	case len(k.copy) == len(retiredKey):
		return secret.Key{}, errKeyRetired
	case len(k.copy) > 0:
		return secret.New(k.copy)
	}
	key, err := p.host.keys.At(ctx, k.name, "raw/32", k.version)
	if err != nil {
		err = fmt.Errorf("functions: getting a key for the functions: %w", err)
	}
	return key, err
}

// pin agrees on the version of a key with the other hosts of a project without data. Each of them has a store of its own, and a host that gets the
// project later has no copy. So the cluster keeps this version until the project is deleted.
func (h *Host) pin(ctx context.Context, k *userKey) error {
	if !keylife.Rotates(h.keys) {
		return nil
	}
	version, err := h.keys.Pin(ctx, k.name, k.version)
	live := h.keys.Live()
	switch {
	case err == nil && len(k.copy) == 0:
		k.version = version
	case err != nil && len(k.copy) == 0 && live.Newest > 1 && !errors.Is(err, keylife.ErrNoHolds):
		return fmt.Errorf("functions: asking for the version of a key: %w", err)
	}
	return nil
}

// unpin lets go of the keys of a project without data that is deleted.
func (p *project) unpin(ctx context.Context) error {
	names := []string{projectKeyName(p.id), projectKeyName(p.named)}
	err := p.store.View(ctx, func(tx *persist.Tx) error {
		codes, err := codesIn(tx)
		for code := range codes {
			names = append(names, codeKeyName(p.id, code))
		}
		return err
	})
	for _, name := range names {
		if err == nil {
			err = p.host.keys.Hold(ctx, keylife.Holder{Kind: keylife.Program, Name: name}, 0)
		}
	}
	if errors.Is(err, keylife.ErrNoHolds) {
		return nil
	}
	return err
}

// projectKey returns the key that the project's functions share: the first that they could get.
func (p *project) projectKey(ctx context.Context, store *persist.Map, d *deployed) (_ secret.Key, err error) {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	if !d.shared.IsZero() {
		return d.shared, nil
	}
	d.shared, err = p.findKey(ctx, store, d.settings.Data == DataNone, func(tx *persist.Tx, k *userKey) (err error) {
		if k.copy, _, err = tx.Get([]byte(keyAdopted)); err != nil || len(k.copy) > 0 {
			return err
		}
		k.name = projectKeyName(d.named)
		for at, key := range tx.Prefix(versionsOf(d.named)) {
			k.version, k.copy = binary.BigEndian.Uint64(at[len(at)-8:]), key
			break
		}
		return nil
	})
	return d.shared, err
}

// projectKeyAt returns one version of the project's key.
func (p *project) projectKeyAt(ctx context.Context, store *persist.Map, d *deployed, version uint64) (secret.Key, error) {
	if _, err := p.projectKey(ctx, store, d); err != nil && !errors.Is(err, errKeyRetired) { // a project without data gets its pin
		return secret.Key{}, err
	}
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	if key, ok := d.versions[version]; ok {
		return key, nil
	}
	key, err := p.findKey(ctx, store, false, func(tx *persist.Tx, k *userKey) (err error) {
		if version == 1 {
			k.copy, _, err = tx.Get([]byte(keyInherited))
		}
		if err == nil && len(k.copy) == 0 {
			k.copy, _, err = tx.Get(binary.BigEndian.AppendUint64(versionsOf(d.named), version))
		}
		if err == nil && len(k.copy) == 0 && version < k.version && d.settings.Data != DataNone { // no rotation would keep it
			err = fmt.Errorf("functions: the project began with version %d of its key", k.version)
		}
		k.name, k.version = projectKeyName(d.named), version
		return err
	})
	if err != nil {
		return secret.Key{}, err
	}
	if d.versions == nil {
		d.versions = map[uint64]secret.Key{}
	}
	d.versions[version] = key
	return key, nil
}

// codeKey returns the key of the code in force.
func (p *project) codeKey(ctx context.Context, store *persist.Map, d *deployed) (_ secret.Key, err error) {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	if !d.key.IsZero() {
		return d.key, nil
	}
	d.key, err = p.findKey(ctx, store, d.settings.Data == DataNone, func(tx *persist.Tx, k *userKey) (err error) {
		if k.copy, _, err = tx.Get(givenTo(d.CodeHash)); len(k.copy) == 0 {
			k.name = codeKeyName(p.id, d.CodeHash)
		}
		return err
	})
	return d.key, err
}

// noteCode remembers code that was in force. Its owner may deploy it again after a rotation, and its key must then be the same.
func noteCode(tx *persist.Tx, code CodeHash) error {
	if there, err := tx.Has(givenTo(code)); err != nil || there {
		return err
	}
	return tx.Put(givenTo(code), nil)
}

// codesIn returns the versions of the code that are in force, were, or have data of their own.
func codesIn(tx *persist.Tx) (map[CodeHash]bool, error) {
	found := map[CodeHash]bool{}
	for _, prefix := range []string{prefixCode, prefixRelease, prefixOrigin, prefixGiven} {
		for after, more := []byte(nil), true; more; {
			more = false
			for key := range tx.KeysAfter([]byte(prefix), after) {
				if after, more = key, true; len(key) >= len(prefix)+len(CodeHash{}) {
					found[CodeHash(key[len(prefix):])] = true
					after = append(key[:len(prefix)+len(CodeHash{})], lastKey...) // its other keys say nothing new
				}
				break
			}
		}
	}
	d, err := deploymentIn(tx)
	if len(d.Owner) > 0 {
		found[d.CodeHash] = true
	}
	return found, err
}

// lastKey sorts behind all that can follow a prefix.
var lastKey = bytes.Repeat([]byte{0xff}, persist.MaxKey)

// keyAt names one version of a key.
type keyAt struct {
	name    string
	version uint64
}

// errMoreKeys: a transaction needs keys that it must not wait for.
var errMoreKeys = errors.New("functions: more keys are needed")

// keepUserKeys copies the keys that functions may have been given into the store, but for those of the newest version. The caller holds p.mu.
func (p *project) keepUserKeys(ctx context.Context) error {
	live, keys := p.host.keys.Live(), map[keyAt][]byte{}
	defer func() {
		for _, key := range keys {
			clear(key)
		}
		_ = p.settle(p.store, 0)
	}()
	pins, err := p.pinsToCopy(ctx, live)
	if err != nil {
		return err
	}
	for {
		err := p.store.Update(ctx, func(tx *persist.Tx) error { return p.copyUserKeys(tx, live, pins, keys) })
		if !errors.Is(err, errMoreKeys) {
			return err
		}
		for at, known := range keys {
			if known != nil {
				continue
			}
			key, err := p.host.keys.At(ctx, at.name, "raw/32", at.version)
			if err != nil {
				return fmt.Errorf("functions: getting a key for the functions: %w", err)
			}
			keys[at] = key.Reveal()
			key.Destroy()
		}
	}
}

// pinsToCopy returns the pinned versions of the keys that have no copy yet, by name. Only a project without data has pins. Its functions get the
// pinned version, which can differ from the version of this host's store.
//
// A key that the code in force names gets its pin here at the latest. Otherwise a new host would pin another version than the copy has.
func (p *project) pinsToCopy(ctx context.Context, live keylife.Span) (map[string]uint64, error) {
	var from uint64
	named := map[string]bool{} // names of keys → the code in force names the key
	err := p.store.View(ctx, func(tx *persist.Tx) (err error) {
		if from, err = derivedVersion(tx, p.store); err != nil || from >= live.Newest {
			return err
		}
		d, err := deploymentIn(tx)
		if settings, _ := ParseSettings(d.Settings); err != nil || settings.Data != DataNone {
			return err
		}
		text, terr := getCode(tx)
		shared, serr := sharedKeyOf(tx, p.id, p.named)
		codes, err := codesIn(tx)
		named[projectKeyName(shared)] = bytes.Contains(text, []byte("getProjectKey"))
		for range tx.Keys(versionsOf(shared)) {
			delete(named, projectKeyName(shared))
		}
		for code := range codes {
			if given, _, _ := tx.Get(givenTo(code)); len(given) == 0 {
				named[codeKeyName(p.id, code)] = code == d.CodeHash && bytes.Contains(text, []byte("getCodeKey"))
			}
		}
		return errors.Join(terr, serr, err)
	})
	if err != nil {
		return nil, err
	}
	pins := map[string]uint64{}
	for name, inUse := range named {
		if inUse && from >= live.Oldest {
			pins[name], err = p.host.keys.Pin(ctx, name, from)
		} else {
			pins[name], err = p.host.keys.Held(ctx, keylife.Holder{Kind: keylife.Program, Name: name})
		}
		if err != nil && !errors.Is(err, keylife.ErrNoHolds) {
			return nil, fmt.Errorf("functions: asking for the version of a key: %w", err)
		}
	}
	return pins, nil
}

// copyUserKeys writes the copies. Keys that it lacks get a nil entry.
func (p *project) copyUserKeys(tx *persist.Tx, live keylife.Span, pins map[string]uint64, keys map[keyAt][]byte) error {
	from, err := derivedVersion(tx, p.store)
	if err != nil || from >= live.Newest {
		return err
	}
	wanted := map[string]keyAt{}
	names := []ProjectID{p.named}
	if beside, _ := tx.Has([]byte(keyBeside)); beside {
		names = append(names, p.id)
	}
	for _, named := range names {
		for version := cmp.Or(pins[projectKeyName(named)], from); version < live.Newest; version++ {
			wanted[string(binary.BigEndian.AppendUint64(versionsOf(named), version))] = keyAt{projectKeyName(named), version}
		}
	}
	codes, err := codesIn(tx)
	for code := range codes {
		if given, _, _ := tx.Get(givenTo(code)); len(given) == 0 {
			name := codeKeyName(p.id, code)
			wanted[string(givenTo(code))] = keyAt{name, cmp.Or(pins[name], from)}
		}
	}
	for place, at := range wanted {
		switch key := keys[at]; {
		case at.version < live.Oldest:
			err = errors.Join(err, tx.Put([]byte(place), retiredKey))
		case key == nil:
			keys[at], err = nil, errors.Join(err, errMoreKeys)
		default:
			err = errors.Join(err, tx.Put([]byte(place), key))
		}
	}
	return errors.Join(err, tx.Put([]byte(keyDerived), binary.BigEndian.AppendUint64(nil, live.Newest)))
}
