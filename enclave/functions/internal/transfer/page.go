package transfer

import (
	"bytes"
	"cmp"
	"crypto/cipher"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

// Entries are added to a page until their total weight would exceed pageBytes. The first entry is always added, however
// large it is. An entry weighs its size in bytes, plus the following amounts.
const (
	pageBytes   = 1 << 20
	entryWeight = 512      // for every entry, so that the number of entries stays within the limit of wire.Codec
	keyWeight   = 64 << 10 // for an entry whose value is a key that the cluster has to derive
)

// Page is one batch of the data of a frozen project.
type Page struct {
	After   []byte  `cbor:"1,keyasint,omitempty"` // the last key of the previous page
	Entries []Entry `cbor:"2,keyasint,omitempty"`
	Last    bool    `cbor:"3,keyasint,omitempty"`

	// Only the first page has the following fields. In ProjectKey and Versions, a retired key is represented by
	// records.RetiredKey, which is one byte long.
	ProjectKey []byte   `cbor:"4,keyasint,omitempty"`
	Versions   [][]byte `cbor:"5,keyasint,omitempty"` // all versions of the project's key, starting with version 1
	History    []byte   `cbor:"6,keyasint,omitempty"`
	MarkKeys   []byte   `cbor:"7,keyasint,omitempty"`

	move moveRecord
}

// Entry is an entry of the store.
type Entry struct {
	Key     []byte `cbor:"1,keyasint"`
	Value   []byte `cbor:"2,keyasint,omitempty"`
	Expires int64  `cbor:"3,keyasint,omitempty"` // Unix milliseconds
}

// UnderivedCode reports whether the entry is a placeholder for a code key that the cluster has yet to derive. If so, it
// also returns the hash of that code.
func (e *Entry) UnderivedCode() (code wire.CodeHash, ok bool) {
	hash, ok := bytes.CutPrefix(e.Key, []byte(records.PrefixCodeKey))
	copy(code[:], hash)
	return code, ok && len(e.Value) == 0
}

// migratedPrefixes returns the prefixes of the entries that migrate, in key order. Only a migration within one runtime
// (r.Private) is encrypted. The owner can read and change the pages of a migration between runtimes, so those include only
// entries that the owner could read and write anyway by deploying other code.
func (r *moveRecord) migratedPrefixes() []string {
	if r.Private {
		return []string{
			records.PrefixArgs,
			records.PrefixResult,
			records.PrefixJob,
			records.PrefixCodeKey,
			records.PrefixLog,
			records.PrefixSecret,
			records.PrefixRan,
			records.PrefixUser,
		}
	}
	return []string{records.PrefixSecret, records.PrefixUser}
}

// Export returns the page that follows a cursor. The caller must add the project's keys and the code keys to that page.
//
// The argument oldMarkKeys holds the old mark keys that the host keeps outside the store. A mark key decrypts the marks, which
// are the encrypted states of the project that callers keep.
func (c *Copy) Export(seals Seals, cursor, oldMarkKeys []byte) (p *Page, err error) {
	if c.move.Role != wire.RoleFrozen {
		return nil, refuseOrder("the project is not frozen")
	}
	if !bytes.Equal(c.move.State, c.state[:]) {
		return nil, refuseOrder("a host with an older software release has changed the frozen project: cancel the migration, and start it again")
	}
	p = &Page{move: c.move}
	p.After, err = seals.open(&c.move, kindCursor, cursor)
	if err != nil {
		return nil, err
	}
	if len(p.After) == 0 { // this is the first page
		if err := c.exportHistory(p, oldMarkKeys); err != nil {
			return p, err
		}
	}
	return p, p.fillEntries(c.tx)
}

// exportHistory adds the history to the first page. The old mark keys are added only if the page will be encrypted.
func (c *Copy) exportHistory(p *Page, oldMarkKeys []byte) (err error) {
	p.History, err = history.Export(c.tx)
	if err != nil || !c.move.Private {
		return err
	}
	p.MarkKeys, err = history.MarkKeys(c.tx, oldMarkKeys)
	return err
}

// fillEntries adds the entries that follow p.After until the page is full. It sets p.Last if none remain.
func (p *Page) fillEntries(tx *persist.Tx) error {
	weight := 0
	for _, prefix := range p.move.migratedPrefixes() {
		for key := range tx.KeysAfter([]byte(prefix), p.After) {
			value, expires, err := records.GetWithExpiry(tx, key)
			if err != nil {
				return err
			}
			e := Entry{Key: key, Value: value}
			if !expires.IsZero() {
				e.Expires = max(1, expires.UnixMilli()) // at least 1, because 0 means that the entry does not expire
			}
			if _, underived := e.UnderivedCode(); underived {
				weight += keyWeight
			}
			weight += entryWeight + len(key) + len(value)
			if weight > pageBytes && len(p.Entries) > 0 {
				return nil
			}
			p.Entries = append(p.Entries, e)
		}
	}
	p.Last = true
	return tx.Err()
}

// Seal encodes the page for the owner's client, and encrypts it if the migration stays within one runtime.
func (p *Page) Seal(seals Seals) ([]byte, error) {
	raw, err := wire.Codec.Marshal(p)
	return seals.seal(&p.move, kindPage, raw), err
}

// Import stores the next page in the target copy. After the last page, the copy starts to serve. The argument
// newestKeyVersion is the newest version of this runtime's keys.
func (c *Copy) Import(seals Seals, sealed []byte, newestKeyVersion uint64) error {
	move := c.move
	if move.Role != wire.RoleArriving {
		return refuseOrder("the project is not expecting migration data")
	}
	raw, err := seals.open(&move, kindPage, sealed)
	if err != nil {
		return err
	}
	p, err := wire.Decode[Page](raw)
	if err != nil || !bytes.Equal(p.After, move.After) {
		return refuseOrder("this is not the next page of the migration")
	}

	c.tx.Exceed(records.Reserve)
	if len(p.After) == 0 { // this is the first page
		if err := c.importKeysAndHistory(&p, newestKeyVersion); err != nil {
			return err
		}
	}
	for _, e := range p.Entries {
		if err := c.importEntry(&move, e); err != nil {
			return err
		}
	}
	secrets, err := records.ReadSecrets(c.tx)
	if err != nil || (len(secrets.List) > 0 && wire.CheckSecrets(secrets.List) != nil) {
		return cmp.Or(c.tx.Err(), refuseOrder("the page contains invalid secrets"))
	}

	if p.Last {
		move.Role = wire.RoleArrived
		move.After = nil
	}
	return c.saveMove(move)
}

func (c *Copy) importEntry(move *moveRecord, e Entry) error {
	hasPrefix := func(prefix string) bool { return bytes.HasPrefix(e.Key, []byte(prefix)) }
	if bytes.Compare(e.Key, move.After) <= 0 || !slices.ContainsFunc(move.migratedPrefixes(), hasPrefix) {
		return refuseOrder("the page contains an entry that is out of order, or not allowed in a migration")
	}
	move.After = e.Key
	if hasPrefix(records.PrefixUser) {
		move.Entries++
	}
	var expires time.Time
	if e.Expires != 0 {
		expires = time.UnixMilli(e.Expires)
	}
	return records.Set(c.tx, e.Key, e.Value, expires)
}

func (c *Copy) importKeysAndHistory(p *Page, newestKeyVersion uint64) error {
	isMalformed := func(key []byte) bool { return len(key) != records.KeySize && !records.IsRetired(key) }
	if slices.ContainsFunc(append(p.Versions, p.ProjectKey), isMalformed) {
		return refuseOrder("a project key must have %d bytes", records.KeySize)
	}
	historyErr := c.importHistory(p)
	if errors.Is(historyErr, history.ErrNoHistory) {
		return refuseOrder("%v", historyErr)
	}
	keysErr := records.InheritKeys(c.tx, c.keyID, p.ProjectKey, p.Versions, newestKeyVersion)
	return cmp.Or(historyErr, keysErr)
}

// importHistory is the counterpart of exportHistory.
func (c *Copy) importHistory(p *Page) error {
	if err := history.Inherit(c.tx, p.History); err != nil {
		return err
	}
	if !c.move.Private {
		return nil
	}
	return history.KeepMarkKeys(c.tx, p.MarkKeys)
}

// Seals encrypts the pages of a migration within one runtime, so that the owner cannot read them. It also encrypts the
// cursors. A cursor can be the store key of a call's result, and knowing that key is enough to fetch the result.
type Seals struct {
	Key     cipher.AEAD // from the newest key version, because a revoked build still has the older ones
	Project wire.ProjectID
}

const (
	kindPage   = "page"
	kindCursor = "cursor"
)

// ErrSeal reports that a page or a cursor belongs to another migration, or was encrypted with another key version.
var ErrSeal = errors.New("the page or its cursor cannot be decrypted; if the keys were just rotated, resume the migration in a minute")

func (s Seals) associatedData(r *moveRecord, kind string) []byte {
	return framing.Fields("claviger/functions/move/v1", []byte(kind), s.Project[:], []byte(r.ID))
}

func (s Seals) seal(r *moveRecord, kind string, plain []byte) []byte {
	if !r.Private {
		return plain
	}
	nonce := make([]byte, s.Key.NonceSize())
	_, _ = rand.Read(nonce) // never fails
	return s.Key.Seal(nonce, nonce, plain, s.associatedData(r, kind))
}

func (s Seals) open(r *moveRecord, kind string, sealed []byte) ([]byte, error) {
	if !r.Private {
		return sealed, nil
	}
	if n := s.Key.NonceSize(); len(sealed) >= n {
		if plain, err := s.Key.Open(nil, sealed[:n], sealed[n:], s.associatedData(r, kind)); err == nil {
			return plain, nil
		}
	}
	return nil, ErrSeal
}
