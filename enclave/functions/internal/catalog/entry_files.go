package catalog

import (
	"bytes"
	"errors"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A key rotation cannot re-encrypt the catalog entries of deleted projects, because no list names them. Instead, the host
// keeps the keys of earlier versions in OldKeysFile, which is encrypted with the newest key. There are two kinds: entry keys,
// which encrypt catalog entries, and mark keys, which encrypt the project states that callers keep (see package history).
//
// If an entry can be decrypted only with a retired key, just Entry.Past is used, which is the deleted project's history.
const (
	OldKeysFile  = "cards.keys"
	oldKeysLabel = "claviger/functions/old-card-keys/v1"
	maxSealed    = 2<<10 + 2*keyring.MaxOld*keyring.KeySize // the maximum size of an entry file or of OldKeysFile
)

// EntryFile returns the name of the file that holds a project's entry.
func EntryFile(id wire.ProjectID) string { return StoreName(id) + ".card" }

// EntryFiles keeps each catalog entry in a small encrypted file. These files do not need to be backed up.
type EntryFiles struct {
	files persist.Files
	keys  *keyring.Ring

	mu  sync.Mutex // guards the files and the fields below
	old keyring.Old
	// syncedNewest and syncedOldest are the newest and the oldest key of the ring when KeepOldKeys last brought
	// OldKeysFile up to date. The oldest key changes, for example, when a disabled version is enabled again.
	syncedNewest *keyring.Key
	syncedOldest *keyring.Key
}

// NewEntryFiles returns an EntryFiles. It does not read any file yet.
func NewEntryFiles(files persist.Files, keys *keyring.Ring) *EntryFiles {
	return &EntryFiles{files: files, keys: keys}
}

// Read implements Catalog.
func (c *EntryFiles) Read(id wire.ProjectID) *Entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, _ := c.readSealed(EntryFile(id))
	if e, key := openSealed[Entry](c.keys.All(), sealed, id[:]); key != nil {
		return &e
	}

	// The entry of a deleted project may be encrypted with a retired key.
	var retired []*keyring.Key
	for key := range slices.Chunk(c.knownOldKeys().Entries, keyring.KeySize) {
		if aead, err := keyring.NewGCM(key); err == nil {
			retired = append(retired, &keyring.Key{Entries: aead})
		}
	}
	e, _ := openSealed[Entry](retired, sealed, id[:])
	isDeleted := len(e.Past) > 0 && len(e.Owner) == 0
	if isDeleted {
		return &Entry{Past: e.Past}
	}
	return nil
}

// Write implements Catalog.
func (c *EntryFiles) Write(id wire.ProjectID, e *Entry) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writeSealed(EntryFile(id), c.keys.Newest(), e, id[:])
}

// Reseal re-encrypts a project's entry with the newest key.
func (c *EntryFiles) Reseal(id wire.ProjectID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, err := c.readSealed(EntryFile(id))
	if err != nil {
		return err
	}
	live := c.keys.All() // newest first
	newest := live[0]
	if e, key := openSealed[Entry](live, sealed, id[:]); key != nil && key != newest {
		return c.writeSealed(EntryFile(id), newest, e, id[:])
	}
	return nil
}

// KeepOldKeys brings OldKeysFile up to date with the live key versions, and returns the old keys.
func (c *EntryFiles) KeepOldKeys() (keyring.Old, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	live := c.keys.All() // newest first
	newest, oldest := live[0], live[len(live)-1]
	upToDate := c.syncedNewest == newest && c.syncedOldest == oldest
	if upToDate || newest.Version == 1 { // before the first rotation there are no old keys
		return c.old, nil
	}

	sealed, err := c.readSealed(OldKeysFile)
	if err != nil {
		return c.old, err
	}
	saved, savedWith := openSealed[keyring.Old](live, sealed, []byte(oldKeysLabel))
	c.old = c.keys.OldBefore(newest.Version, saved.With(c.old))
	undecryptable := len(sealed) > 0 && savedWith == nil
	if undecryptable && c.keys.LacksDisabled() { // do not overwrite a file whose key may be enabled again
		return c.old, nil
	}

	fileOutdated := savedWith != newest || !bytes.Equal(saved.Entries, c.old.Entries)
	if len(c.old.Entries) > 0 && fileOutdated {
		if err := c.writeSealed(OldKeysFile, newest, c.old, []byte(oldKeysLabel)); err != nil {
			return c.old, err
		}
	}
	c.syncedNewest = newest
	c.syncedOldest = oldest
	return c.old, nil
}

// OldMarkKeys returns the old mark keys (see package history) that this host has seen.
func (c *EntryFiles) OldMarkKeys() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.knownOldKeys().Marks
}

// knownOldKeys returns the old keys, including those that have not been saved yet. The caller holds c.mu.
func (c *EntryFiles) knownOldKeys() keyring.Old {
	if newest := c.keys.Newest(); newest != c.syncedNewest {
		return c.keys.OldBefore(newest.Version, c.old)
	}
	return c.old
}

// readSealed returns the content of an encrypted file. For a file that is missing or too large it returns nil and no
// error, so that callers treat it like a damaged file.
func (c *EntryFiles) readSealed(name string) ([]byte, error) {
	sealed, err := readFile(c.files, name, maxSealed)
	if errors.Is(err, wire.ErrFormat) {
		err = nil
	}
	return sealed, err
}

func (c *EntryFiles) writeSealed(name string, key *keyring.Key, v any, label []byte) error {
	raw, err := wire.Codec.Marshal(v)
	if err != nil {
		return err
	}
	return replaceFile(c.files, name, key.Entries.Seal(nil, nil, raw, label))
}

// openSealed decrypts and decodes a value with the first of the keys that works. It also returns that key, or nil if none
// works.
func openSealed[T any](keys []*keyring.Key, sealed, label []byte) (v T, usedKey *keyring.Key) {
	for _, key := range keys {
		raw, err := key.Entries.Open(nil, nil, sealed, label)
		if err != nil {
			continue
		}
		v, err = wire.DecodeOpen[T](raw)
		if err == nil {
			return v, key
		}
	}
	return v, nil
}
