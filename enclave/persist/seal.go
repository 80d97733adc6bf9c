package persist

import (
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
)

// sealer encrypts and decrypts the pages and the head (the root record) of one version of a store. Its keys are derived
// from the caller's key and the store's random id, so two stores cannot decrypt each other's data even if the caller uses
// one key for both. A sealer is immutable.
type sealer struct {
	name       string
	storeID    [32]byte
	header     []byte // the store's header, authenticated with its first key
	madeHeader bool   // this sealer's key is that first key, and the header's tag is valid

	keyID      keyID
	keyVersion uint64 // 0 if the caller's key has no versions
	pageKey

	// Each key rotation starts a new era. After the first one, heads carry a keyLabel and the following fields.
	labelled        bool
	firstKeyVersion uint64    // the key version that the store was created with
	era             uint8     // stored in the reference to each page that is encrypted with this key
	older           []pageKey // keys of earlier eras, newest first, while pages of those eras remain
}

// keyID distinguishes a wrong key from corrupt data.
type keyID [16]byte

// pageKey is the derived key that encrypts pages and heads.
type pageKey struct {
	raw  []byte
	aead cipher.AEAD
}

func newPageKey(raw []byte) (pageKey, error) {
	aead, err := chacha20poly1305.NewX(raw)
	return pageKey{raw, aead}, err
}

// magic begins a store's header. The v1 format uses "CLVPRST1".
const magic = "CLVPRST2"

const (
	storeIDSize = 32
	headerSize  = len(magic) + storeIDSize + len(keyID{}) + sha256.Size // magic, store id, key id, HMAC
	tagSize     = 16                                                    // of Poly1305

	// maxOlderKeys is the number of keys of earlier eras that a head can carry.
	maxOlderKeys = 7
)

// newSealer derives a sealer from key, with the header that a store has if it is created with this key.
func newSealer(key secret.Key, version uint64, name string, storeID [32]byte) (*sealer, error) {
	s := &sealer{name: name, storeID: storeID, madeHeader: true, keyVersion: version, firstKeyVersion: version}
	derive := func(label string, size int) ([]byte, error) {
		k, err := key.Derive(label+"/"+hex.EncodeToString(storeID[:]), size)
		if err != nil {
			return nil, fmt.Errorf("persist: deriving a key: %w", err)
		}
		defer k.Destroy()
		return k.Reveal(), nil
	}
	pageKeyBytes, err := derive("claviger/persist/pages/v2", chacha20poly1305.KeySize)
	if err != nil {
		return nil, err
	}
	id, err := derive("claviger/persist/key-id/v2", len(s.keyID))
	if err != nil {
		return nil, err
	}
	s.keyID = keyID(id)
	macKey, err := derive("claviger/persist/header/v2", sha256.Size)
	if err != nil {
		return nil, err
	}
	defer clear(macKey)
	s.header = slices.Concat([]byte(magic), s.storeID[:], s.keyID[:])
	mac := hmac.New(sha256.New, macKey)
	mac.Write(framing.Fields("claviger/persist/header/v2", []byte(s.name), s.header))
	s.header = slices.Clip(mac.Sum(s.header)) // append the HMAC; without spare capacity, later appends to the header copy it
	s.pageKey, err = newPageKey(pageKeyBytes)
	return s, err
}

// freshSealer returns the sealer for a new store, with a random store id.
func freshSealer(key secret.Key, version uint64, name string) (*sealer, error) {
	var id [32]byte
	if _, err := rand.Read(id[:]); err != nil {
		return nil, err
	}
	return newSealer(key, version, name, id)
}

// rotatedFrom returns a copy of s that succeeds the old sealer: it starts the next era, and carries the old sealer's keys.
func (s *sealer) rotatedFrom(old *sealer) *sealer {
	next := *s
	next.labelled = true
	next.firstKeyVersion = old.firstKeyVersion
	next.era = (old.era + 1) % tree.Eras
	next.older = append([]pageKey{old.pageKey}, old.older...)
	return &next
}

// withoutOlder returns a copy of s without the keys of earlier eras, for a store in which no page uses them any more.
func (s *sealer) withoutOlder() *sealer {
	next := *s
	next.older = nil
	return &next
}

// usesOlderKey reports whether a page is encrypted with the key of an earlier era.
func (s *sealer) usesOlderKey(r *tree.Ref) bool { return r.Era != s.era }

// sealPage encrypts a page in place. The slice must have spare capacity for the tag.
func (s *sealer) sealPage(page []byte) (r tree.Ref, err error) {
	if _, err := rand.Read(r.ID[:]); err != nil {
		return r, err
	}
	out := s.aead.Seal(page[:0], pageNonce(&r), page, nil)
	copy(r.Tag[:], out[len(page):])
	r.Era = s.era
	return r, nil
}

// pageNonce returns the page's id, padded with zeros. XChaCha20 passes those 16 random bytes through HChaCha20, so each
// page is in effect encrypted with a key of its own.
func pageNonce(r *tree.Ref) []byte {
	nonce := make([]byte, chacha20poly1305.NonceSizeX)
	copy(nonce, r.ID[:])
	return nonce
}

// cloneWithTagSpace returns a copy of an encrypted page with the spare capacity that openPage needs.
func cloneWithTagSpace(page []byte) []byte {
	return append(make([]byte, 0, len(page)+tagSize), page...)
}

// openPage decrypts a page in place. The slice must have spare capacity for the tag.
func (s *sealer) openPage(r *tree.Ref, sealed []byte) ([]byte, error) {
	erasAgo := int((s.era - r.Era) % tree.Eras) // era numbers wrap around
	if erasAgo > len(s.older) {
		return nil, fmt.Errorf("%w: a page is encrypted with a key that the store does not have", ErrCorrupt)
	}
	aead := s.aead
	if erasAgo > 0 {
		aead = s.older[erasAgo-1].aead // older[0] is the key of the previous era
	}
	page, err := aead.Open(sealed[:0], pageNonce(r), append(sealed, r.Tag[:]...), nil)
	if err != nil {
		return nil, fmt.Errorf("%w: a page does not authenticate", ErrCorrupt)
	}
	return page, nil
}

// keyLabel is the plaintext prefix of a head that identifies its key.
type keyLabel struct {
	version uint64
	id      keyID
}

const (
	labelMagic       = "CLVPRST3" // an unlabelled head starts with its version number, which never gets this large
	labelSize        = len(labelMagic) + 8 + len(keyID{})
	recordPrefixSize = 8 + chacha20poly1305.NonceSizeX // the plaintext between a record's label and its ciphertext: version and nonce
)

// labelOf parses the label of an encrypted head, and reports whether it has one.
func labelOf(raw []byte) (l keyLabel, labelled bool) {
	if len(raw) < labelSize || string(raw[:len(labelMagic)]) != labelMagic {
		return l, false
	}
	fields := raw[len(labelMagic):]
	return keyLabel{version: binary.BigEndian.Uint64(fields), id: keyID(fields[8:])}, true
}

// splitLabel returns the label of a sealed head, which may be empty, and the rest.
func splitLabel(raw []byte) (label, rest []byte) {
	if _, labelled := labelOf(raw); labelled {
		return raw[:labelSize], raw[labelSize:]
	}
	return nil, raw
}

// sealRecord encrypts plain for the given purpose, and prefixes the version. It pads with zeros so that the result is a
// multiple of unit.
func (s *sealer) sealRecord(purpose string, version uint64, plain []byte, unit int) ([]byte, error) {
	var label []byte
	if s.labelled {
		label = binary.BigEndian.AppendUint64([]byte(labelMagic), s.keyVersion)
		label = append(label, s.keyID[:]...)
	}
	prefixSize := len(label) + recordPrefixSize
	size := (prefixSize + len(plain) + tagSize + unit - 1) / unit * unit // rounded up to a multiple of unit

	b := append(make([]byte, 0, size), label...)
	b = binary.BigEndian.AppendUint64(b, version)
	nonce := b[len(b):prefixSize] // generated in place, in b's spare capacity
	if _, err := rand.Read(nonce); err != nil {
		return nil, err
	}
	padding := size - prefixSize - len(plain) - tagSize
	text := append(plain, make([]byte, padding)...)
	return s.aead.Seal(b[:prefixSize], nonce, text, s.associatedData(purpose, version, label)), nil
}

// associatedData returns the AEAD's associated data. A later key cannot verify the header's own tag, so a labelled head
// also covers the header.
func (s *sealer) associatedData(purpose string, version uint64, label []byte) []byte {
	fields := [][]byte{[]byte(s.name), s.storeID[:], binary.BigEndian.AppendUint64(nil, version)}
	if label != nil {
		fields = append(fields, label, s.header)
	}
	return framing.Fields(purpose, fields...)
}

// openRecord is the inverse of sealRecord.
func (s *sealer) openRecord(purpose string, raw []byte) (version uint64, plain []byte, err error) {
	return s.openRecordWith(s.aead, purpose, raw)
}

func (s *sealer) openRecordWith(aead cipher.AEAD, purpose string, raw []byte) (version uint64, plain []byte, err error) {
	label, raw := splitLabel(raw)
	if len(raw) < recordPrefixSize+tagSize {
		return 0, nil, fmt.Errorf("%w: a head is truncated", ErrCorrupt)
	}
	version = binary.BigEndian.Uint64(raw)
	nonce := raw[8:recordPrefixSize] // it follows the version
	plain, err = aead.Open(nil, nonce, raw[recordPrefixSize:], s.associatedData(purpose, version, label))
	if err != nil {
		return 0, nil, fmt.Errorf("%w: a head does not authenticate", ErrCorrupt)
	}
	return version, plain, nil
}

// canOpenHead reports whether one of the sealer's keys opens a head.
func (s *sealer) canOpenHead(raw []byte) bool {
	return slices.ContainsFunc(append([]pageKey{s.pageKey}, s.older...), func(k pageKey) bool {
		_, _, err := s.openRecordWith(k.aead, headLabel, raw)
		return err == nil
	})
}

// appendKeys encodes the key information with which a labelled head's plaintext begins.
func (s *sealer) appendKeys(b []byte) []byte {
	if !s.labelled {
		return b
	}
	b = binary.BigEndian.AppendUint64(b, s.firstKeyVersion)
	b = append(b, s.era, byte(len(s.older)))
	for _, k := range s.older {
		b = append(b, k.raw...)
	}
	return b
}

// readKeys is the inverse of appendKeys. s is the sealer that has decrypted the head. It returns a copy of s with the
// head's key information, and the rest of the plaintext.
func (s *sealer) readKeys(label keyLabel, b []byte) (withKeys *sealer, rest []byte, err error) {
	const fixedSize = 8 + 1 + 1 // first key version, era, number of older keys
	if len(b) < fixedSize {
		return nil, nil, errHeadFormat
	}
	era := b[8]
	olderKeys := int(b[9])
	end := fixedSize + olderKeys*chacha20poly1305.KeySize
	if era >= tree.Eras || olderKeys > maxOlderKeys || len(b) < end {
		return nil, nil, errHeadFormat
	}

	next := *s
	next.labelled = true
	next.keyVersion = label.version
	next.firstKeyVersion = binary.BigEndian.Uint64(b)
	next.era = era
	next.older = nil
	for raw := range slices.Chunk(b[fixedSize:end], chacha20poly1305.KeySize) {
		k, err := newPageKey(raw)
		if err != nil {
			return nil, nil, err
		}
		next.older = append(next.older, k)
	}
	return &next, b[end:], nil
}
