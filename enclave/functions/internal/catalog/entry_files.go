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

// No list names the deleted projects, so a rotation cannot seal their entries anew. The host keeps the old keys of entries and marks instead, in one
// file under the newest key. Under a retired key, only the past in an entry counts.
const (
	OldKeysFile  = "cards.keys"
	oldKeysLabel = "claviger/functions/old-card-keys/v1"
	maxSealed    = 2<<10 + 2*keyring.MaxOld*keyring.KeySize // bytes of an entry, or of the old keys
)

// EntryFile names the file with a project's entry.
func EntryFile(id wire.ProjectID) string { return StoreName(id) + ".card" }

// EntryFiles keeps each entry in a small sealed file. These files need no backup.
type EntryFiles struct {
	files persist.Files
	keys  *keyring.Ring

	mu       sync.Mutex // guards the files, and the rest
	old      keyring.Old
	oldUnder *keyring.Key // the newest key when old was saved
	oldFrom  *keyring.Key // and the oldest, which an enabled version replaces
}

// NewEntryFiles reads nothing yet.
func NewEntryFiles(files persist.Files, keys *keyring.Ring) *EntryFiles {
	return &EntryFiles{files: files, keys: keys}
}

// Read implements Catalog.
func (c *EntryFiles) Read(id wire.ProjectID) *Entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, _ := c.readSealed(EntryFile(id))
	if e, under := openSealed[Entry](c.keys.All(), sealed, id[:]); under != nil {
		return &e
	}
	var retired []*keyring.Key
	for key := range slices.Chunk(c.knownOldKeys().Entries, keyring.KeySize) {
		if aead, err := keyring.NewGCM(key); err == nil {
			retired = append(retired, &keyring.Key{Entries: aead})
		}
	}
	if e, _ := openSealed[Entry](retired, sealed, id[:]); len(e.Past) > 0 && len(e.Owner) == 0 {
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

// Reseal puts an entry under the newest key.
func (c *EntryFiles) Reseal(id wire.ProjectID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, err := c.readSealed(EntryFile(id))
	live := c.keys.All()
	if e, under := openSealed[Entry](live, sealed, id[:]); under != nil && under != live[0] {
		return c.writeSealed(EntryFile(id), live[0], e, id[:])
	}
	return err
}

// KeepOldKeys brings the file of old keys up to date with the live versions, and returns its keys.
func (c *EntryFiles) KeepOldKeys() (keyring.Old, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	live := c.keys.All()
	if (c.oldUnder == live[0] && c.oldFrom == live[len(live)-1]) || live[0].Version == 1 {
		return c.old, nil
	}
	sealed, err := c.readSealed(OldKeysFile)
	if err != nil {
		return c.old, err
	}
	saved, under := openSealed[keyring.Old](live, sealed, []byte(oldKeysLabel))
	c.old = c.keys.OldBefore(live[0].Version, saved.With(c.old))
	if len(sealed) > 0 && under == nil && c.keys.LacksDisabled() { // the file may open again
		return c.old, nil
	}
	if len(c.old.Entries) > 0 && (under != live[0] || !bytes.Equal(saved.Entries, c.old.Entries)) {
		if err := c.writeSealed(OldKeysFile, live[0], c.old, []byte(oldKeysLabel)); err != nil {
			return c.old, err
		}
	}
	c.oldUnder, c.oldFrom = live[0], live[len(live)-1]
	return c.old, nil
}

// OldMarkKeys returns the old keys of marks that this host has seen.
func (c *EntryFiles) OldMarkKeys() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.knownOldKeys().Marks
}

// knownOldKeys returns the old keys, saved or not. The caller holds c.mu.
func (c *EntryFiles) knownOldKeys() keyring.Old {
	if newest := c.keys.Newest(); newest != c.oldUnder {
		return c.keys.OldBefore(newest.Version, c.old)
	}
	return c.old
}

// readSealed treats a file that is too large like a damaged one.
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

// openSealed also returns the key that fits, or nil.
func openSealed[T any](keys []*keyring.Key, sealed, label []byte) (v T, under *keyring.Key) {
	for _, key := range keys {
		if raw, err := key.Entries.Open(nil, nil, sealed, label); err == nil {
			if v, err = wire.DecodeOpen[T](raw); err == nil {
				return v, key
			}
		}
	}
	return v, nil
}
