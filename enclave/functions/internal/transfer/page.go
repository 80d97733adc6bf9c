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

// A page has one entry at least. Beyond that, its entries weigh up to pageBytes.
const (
	pageBytes   = 1 << 20
	entryWeight = 512      // so that the list stays within the bound of wire.Codec
	keyWeight   = 64 << 10 // of a key that the cluster has to derive
)

// Page is a part of a frozen project.
type Page struct {
	After   []byte  `cbor:"1,keyasint,omitempty"` // the last key of the page before
	Entries []Entry `cbor:"2,keyasint,omitempty"`
	Last    bool    `cbor:"3,keyasint,omitempty"`

	// Only the first page has the rest. A key of one byte is retired.
	ProjectKey []byte   `cbor:"4,keyasint,omitempty"`
	Versions   [][]byte `cbor:"5,keyasint,omitempty"` // of the project's key, from 1
	History    []byte   `cbor:"6,keyasint,omitempty"`
	MarkKeys   []byte   `cbor:"7,keyasint,omitempty"`

	move record
}

// Entry is an entry of the store.
type Entry struct {
	Key     []byte `cbor:"1,keyasint"`
	Value   []byte `cbor:"2,keyasint,omitempty"`
	Expires int64  `cbor:"3,keyasint,omitempty"` // Unix milliseconds
}

// UnderivedCode reports whether the entry stands for the key of a code, which the cluster has yet to derive.
func (e *Entry) UnderivedCode() (code wire.CodeHash, ok bool) {
	hash, ok := bytes.CutPrefix(e.Key, []byte(records.PrefixCodeKey))
	copy(code[:], hash)
	return code, ok && len(e.Value) == 0
}

// prefixes lists the entries that move, in their order. The owner can read and write those of a move to another runtime anyway, by other code.
func (r *record) prefixes() []string {
	if r.Private {
		return []string{
			records.PrefixArgs, records.PrefixResult, records.PrefixJob, records.PrefixCodeKey, records.PrefixLog, records.PrefixSecret, records.PrefixRan, records.PrefixUser,
		}
	}
	return []string{records.PrefixSecret, records.PrefixUser}
}

// Export returns the page behind a cursor. The caller adds the keys. OldMarkKeys are those that the host has beside the store.
func (c *Copy) Export(seals Seals, cursor, oldMarkKeys []byte) (p *Page, err error) {
	if c.move.Role != wire.RoleFrozen {
		return nil, refuse("the project is not frozen")
	}
	if !bytes.Equal(c.move.State, c.state[:]) {
		return nil, refuse("a host with an older software release has changed the frozen project: cancel the migration, and start it again")
	}
	p = &Page{move: c.move}
	if p.After, err = seals.open(&c.move, kindCursor, cursor); err != nil {
		return nil, err
	}
	if len(p.After) == 0 {
		if p.History, err = history.Export(c.tx); err == nil && c.move.Private {
			p.MarkKeys, err = history.MarkKeys(c.tx, oldMarkKeys)
		}
	}
	if err == nil {
		err = p.fill(c.tx)
	}
	return p, err
}

func (p *Page) fill(tx *persist.Tx) error {
	weight := 0
	for _, prefix := range p.move.prefixes() {
		for key := range tx.KeysAfter([]byte(prefix), p.After) {
			value, expires, err := records.GetWithExpiry(tx, key)
			if err != nil {
				return err
			}
			e := Entry{Key: key, Value: value}
			if !expires.IsZero() {
				e.Expires = max(1, expires.UnixMilli())
			}
			if _, underived := e.UnderivedCode(); underived {
				weight += keyWeight
			}
			if weight += entryWeight + len(key) + len(value); weight > pageBytes && len(p.Entries) > 0 {
				return nil
			}
			p.Entries = append(p.Entries, e)
		}
	}
	p.Last = true
	return tx.Err()
}

// Seal returns the page for the owner's client.
func (p *Page) Seal(seals Seals) ([]byte, error) {
	raw, err := wire.Codec.Marshal(p)
	return seals.seal(&p.move, kindPage, raw), err
}

// Import stores the next page. After the last one, the project serves. Newest is the newest version of the runtime's keys.
func (c *Copy) Import(seals Seals, sealed []byte, newest uint64) error {
	r := c.move
	if r.Role != wire.RoleArriving {
		return refuse("the project is not expecting migration data")
	}
	raw, err := seals.open(&r, kindPage, sealed)
	if err != nil {
		return err
	}
	p, err := wire.Decode[Page](raw)
	if err != nil || !bytes.Equal(p.After, r.After) {
		return refuse("this is not the next page of the migration")
	}
	c.tx.Exceed(records.Reserve)
	if len(p.After) == 0 {
		if err := c.importKeysAndHistory(&p, newest); err != nil {
			return err
		}
	}
	for _, e := range p.Entries {
		if err := c.importEntry(&r, e); err != nil {
			return err
		}
	}
	if secrets, err := records.ReadSecrets(c.tx); err != nil || (len(secrets.List) > 0 && wire.CheckSecrets(secrets.List) != nil) {
		return cmp.Or(c.tx.Err(), refuse("the page contains invalid secrets"))
	}
	if p.Last {
		r.Role, r.After = wire.RoleArrived, nil
	}
	return c.save(r)
}

func (c *Copy) importEntry(r *record, e Entry) error {
	under := func(prefix string) bool { return bytes.HasPrefix(e.Key, []byte(prefix)) }
	if bytes.Compare(e.Key, r.After) <= 0 || !slices.ContainsFunc(r.prefixes(), under) {
		return refuse("the page contains an entry that is out of order, or not allowed in a migration")
	}
	if r.After = e.Key; under(records.PrefixUser) {
		r.Entries++
	}
	var expires time.Time
	if e.Expires != 0 {
		expires = time.UnixMilli(e.Expires)
	}
	return records.Set(c.tx, e.Key, e.Value, expires)
}

func (c *Copy) importKeysAndHistory(p *Page, newest uint64) error {
	if slices.ContainsFunc(append(p.Versions, p.ProjectKey), func(key []byte) bool { return len(key) != records.KeySize && !records.IsRetired(key) }) {
		return refuse("a project key must have %d bytes", records.KeySize)
	}
	err := history.Inherit(c.tx, p.History)
	if errors.Is(err, history.ErrNoHistory) {
		return refuse("%v", err)
	}
	if err == nil && c.move.Private {
		err = history.KeepMarkKeys(c.tx, p.MarkKeys)
	}
	return cmp.Or(err, records.InheritKeys(c.tx, c.named, p.ProjectKey, p.Versions, newest))
}

// Seals hide the pages of a move within one runtime from the owner. They hide the cursors too, because the key of a result is enough to get it.
type Seals struct {
	Key     cipher.AEAD // of the newest version, because a shut-out build has the others
	Project wire.ProjectID
}

const kindPage, kindCursor = "page", "cursor"

// ErrSeal says that a page or a cursor is not of this move, or under another version of the keys.
var ErrSeal = errors.New("the page or its cursor cannot be decrypted; if the keys were just rotated, resume the migration in a minute")

func (s Seals) label(r *record, kind string) []byte {
	return framing.Fields("claviger/functions/move/v1", []byte(kind), s.Project[:], []byte(r.ID))
}

func (s Seals) seal(r *record, kind string, plain []byte) []byte {
	if !r.Private {
		return plain
	}
	nonce := make([]byte, s.Key.NonceSize())
	_, _ = rand.Read(nonce) // never fails
	return s.Key.Seal(nonce, nonce, plain, s.label(r, kind))
}

func (s Seals) open(r *record, kind string, sealed []byte) ([]byte, error) {
	if !r.Private {
		return sealed, nil
	}
	if n := s.Key.NonceSize(); len(sealed) >= n {
		if plain, err := s.Key.Open(nil, sealed[:n], sealed[n:], s.label(r, kind)); err == nil {
			return plain, nil
		}
	}
	return nil, ErrSeal
}
