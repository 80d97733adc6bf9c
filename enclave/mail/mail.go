package mail

import (
	"bytes"
	"crypto/ecdh"
	"crypto/hpke"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
)

// Errors of this package; match them with errors.Is.
var (
	// ErrKey means that a public or private key is missing, or is of the wrong type.
	ErrKey = errors.New("mail: invalid key")
	// ErrFormat means that the bytes are not a message of a known format version.
	ErrFormat = errors.New("mail: not an encrypted message of this format version")
	// ErrOpen means that the message cannot be decrypted with this key, info and aad. It gives no further reason, because
	// that would tell an attacker which of the three was right.
	ErrOpen = errors.New("mail: the message cannot be decrypted")
	// ErrTooLarge means that the plaintext or the sealed message exceeds its limit.
	ErrTooLarge = errors.New("mail: message too large")
)

const (
	// MaxPlaintext is the maximum size of the plaintext of a request or a reply, in bytes.
	MaxPlaintext = maxBucket - prefixSize
	// MaxSealed is the maximum size of a sealed request or reply, in bytes. Messages that share a key agreement (see Line) may be
	// longer by their 32-byte salt.
	MaxSealed = 1 + encSize + maxBucket + tagSize // the 1 is the version byte

	// version1 also identifies the cipher suite below. Another suite would get another version byte.
	version1 = 1

	keySize    = 32
	encSize    = 32 // an HPKE encapsulated key
	tagSize    = 16
	prefixSize = keySize + 4 // before the plaintext: the reply key (zero in a reply) and the plaintext's length
	minBucket  = 1 << 10     // a bucket is a size to which plaintexts are padded; see bucketSize
	maxBucket  = 4 << 20

	requestLabel  = "claviger/mail/request/v1"
	replyLabel    = "claviger/mail/reply/v1"
	exportContext = "claviger/mail/reply-secret/v1"
	exportSize    = 32
)

func kem() hpke.KEM   { return hpke.DHKEM(ecdh.X25519()) }
func kdf() hpke.KDF   { return hpke.HKDFSHA256() }
func aead() hpke.AEAD { return hpke.ChaCha20Poly1305() }

// redacted is embedded in types that hold secrets, so that package fmt does not print their fields.
type redacted struct{}

// Format implements fmt.Formatter for every verb.
func (redacted) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, "mail(redacted)") }

// Recipient is a public key to seal requests to.
type Recipient struct{ key hpke.PublicKey }

// ParseRecipient decodes a raw X25519 public key of 32 bytes. The caller must make sure that the key belongs to the intended
// enclave, by checking the key service's signed reply.
func ParseRecipient(pub []byte) (*Recipient, error) {
	key, err := parsePublic(pub)
	if err != nil {
		return nil, err
	}
	return &Recipient{key}, nil
}

// Bytes returns the raw public key.
func (r *Recipient) Bytes() []byte { return r.key.Bytes() }

func parsePublic(pub []byte) (hpke.PublicKey, error) {
	if len(pub) != keySize {
		return nil, ErrKey
	}
	key, err := kem().NewPublicKey(pub)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	return key, nil
}

// Identity is a private key that opens requests and letters. It is redacted when formatted.
type Identity struct {
	redacted
	key   hpke.PrivateKey
	lines *lineCache
}

// NewIdentity returns the identity for a raw X25519 private key of 32 bytes, which is what the key service releases for the
// purpose x25519. The caller may destroy private afterwards.
func NewIdentity(private secret.Key) (*Identity, error) {
	if private.Len() != keySize {
		return nil, ErrKey
	}
	raw := private.Reveal()
	defer clear(raw)
	key, err := kem().NewPrivateKey(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	return &Identity{key: key, lines: new(lineCache)}, nil
}

// Recipient returns the identity's public key.
func (i *Identity) Recipient() *Recipient { return &Recipient{i.key.PublicKey()} }

// ReplyOpener opens the reply to one request. It is redacted when formatted.
type ReplyOpener struct {
	redacted
	key  hpke.PrivateKey
	line *Line // nil unless the request was sent on a Line
	info []byte
}

// ReplySealer seals the reply to one opened request. It is redacted when formatted.
type ReplySealer struct {
	redacted
	to   hpke.PublicKey
	from *Identity // nil unless the request was sent on a Line
	info []byte
}

// SealRequest seals plaintext, up to MaxPlaintext bytes, to a recipient. info and
// aad may be nil and must be known to the recipient. The ReplyOpener is for the
// reply to this request only.
func SealRequest(to *Recipient, info, aad, plaintext []byte) (sealed []byte, reply *ReplyOpener, err error) {
	if to.Suite() != X25519 {
		return nil, nil, ErrKey
	}
	replyKey, err := kem().GenerateKey()
	if err != nil {
		return nil, nil, fmt.Errorf("mail: making a reply key: %w", err)
	}
	padded, err := pad(replyKey.PublicKey().Bytes(), plaintext)
	if err != nil {
		return nil, nil, err
	}
	defer clear(padded)
	sealed, sender, err := sealHPKE(to.key, framing.Fields(requestLabel, info), aad, padded)
	if err != nil {
		return nil, nil, err
	}
	exported, err := sender.Export(exportContext, exportSize)
	if err != nil {
		return nil, nil, fmt.Errorf("mail: exporting the reply secret: %w", err)
	}
	return sealed, &ReplyOpener{key: replyKey, info: framing.Fields(replyLabel, exported, info)}, nil
}

// OpenRequest opens a request that SealRequest or Line.SealRequest has sealed with the same info and aad.
func (i *Identity) OpenRequest(info, aad, sealed []byte) (plaintext []byte, reply *ReplySealer, err error) {
	if i == nil || i.key == nil || suiteOf(i.key.KEM()) != X25519 {
		return nil, nil, ErrKey
	}
	if len(sealed) > 0 && sealed[0] == lineVersion {
		return i.openLine(info, aad, sealed)
	}
	padded, receiver, err := openHPKE(i.key, framing.Fields(requestLabel, info), aad, sealed)
	if err != nil {
		return nil, nil, err
	}
	rawKey, plaintext, err := unpad(padded)
	if err != nil {
		return nil, nil, err
	}
	to, err := parsePublic(rawKey)
	if err != nil {
		return nil, nil, ErrFormat
	}
	exported, err := receiver.Export(exportContext, exportSize)
	if err != nil {
		return nil, nil, fmt.Errorf("mail: exporting the reply secret: %w", err)
	}
	return plaintext, &ReplySealer{to: to, info: framing.Fields(replyLabel, exported, info)}, nil
}

// Seal seals the reply, up to MaxPlaintext bytes. aad may be nil. Seal fails if the request's reply key is a point of low
// order, and the request then gets no reply.
func (r *ReplySealer) Seal(aad, plaintext []byte) ([]byte, error) {
	if r == nil || r.to == nil {
		return nil, ErrKey
	}
	if r.from != nil {
		return r.sealLine(aad, plaintext)
	}
	padded, err := pad(make([]byte, keySize), plaintext)
	if err != nil {
		return nil, err
	}
	defer clear(padded)
	sealed, _, err := sealHPKE(r.to, r.info, aad, padded)
	return sealed, err
}

// Open opens the reply to the opener's request, sealed with the same aad.
func (r *ReplyOpener) Open(aad, sealed []byte) ([]byte, error) {
	if r == nil || r.key == nil {
		return nil, ErrKey
	}
	padded, err := r.openPadded(aad, sealed)
	if err != nil {
		return nil, err
	}
	key, plaintext, err := unpad(padded)
	if err != nil {
		return nil, err
	}
	if [keySize]byte(key) != [keySize]byte{} { // in a reply, the field for the reply key must be zero
		return nil, ErrFormat
	}
	return plaintext, nil
}

func (r *ReplyOpener) openPadded(aad, sealed []byte) ([]byte, error) {
	if r.line != nil {
		return r.openLine(aad, sealed)
	}
	padded, _, err := openHPKE(r.key, r.info, aad, sealed)
	return padded, err
}

// sealHPKE encrypts padded to a public key, and returns version ‖ encapsulated key ‖ ciphertext.
func sealHPKE(to hpke.PublicKey, info, aad, padded []byte) ([]byte, *hpke.Sender, error) {
	enc, sender, err := hpke.NewSender(to, kdf(), aead(), info)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	ct, err := sender.Seal(aad, padded)
	if err != nil {
		return nil, nil, fmt.Errorf("mail: sealing: %w", err)
	}
	sealed := make([]byte, 0, 1+len(enc)+len(ct))
	sealed = append(sealed, version1)
	sealed = append(sealed, enc...)
	sealed = append(sealed, ct...)
	return sealed, sender, nil
}

// openHPKE decrypts what sealHPKE has returned.
func openHPKE(key hpke.PrivateKey, info, aad, sealed []byte) ([]byte, *hpke.Recipient, error) {
	if len(sealed) > MaxSealed {
		return nil, nil, ErrTooLarge
	}
	const minSealed = 1 + encSize + minBucket + tagSize // the 1 is the version byte
	if len(sealed) < minSealed || sealed[0] != version1 {
		return nil, nil, ErrFormat
	}
	enc := sealed[1 : 1+encSize]
	ct := sealed[1+encSize:]
	receiver, err := hpke.NewRecipient(enc, key, kdf(), aead(), info)
	if err != nil {
		return nil, nil, ErrOpen
	}
	padded, err := receiver.Open(aad, ct)
	if err != nil {
		return nil, nil, ErrOpen
	}
	return padded, receiver, nil
}

// bucketSize returns the padded size for n bytes: the next power of two, at least
// minBucket.
func bucketSize(n int) int {
	b := minBucket
	for b < n {
		b *= 2
	}
	return b
}

// pad returns key ‖ length ‖ plaintext ‖ zeros, with as many zeros as fill the bucket; see bucketSize.
func pad(key, plaintext []byte) ([]byte, error) { return padWithHeadroom(0, key, plaintext) }

// padWithHeadroom is like pad, but leaves headroom bytes free at the start, and reserves capacity for an authentication tag
// at the end.
func padWithHeadroom(headroom int, key, plaintext []byte) ([]byte, error) {
	if len(plaintext) > MaxPlaintext {
		return nil, fmt.Errorf("%w: %d bytes of %d", ErrTooLarge, len(plaintext), MaxPlaintext)
	}
	size := headroom + bucketSize(prefixSize+len(plaintext))
	all := make([]byte, size, size+tagSize)
	b := all[headroom:]
	copy(b, key)
	binary.BigEndian.PutUint32(b[keySize:], uint32(len(plaintext)))
	copy(b[prefixSize:], plaintext)
	return all, nil
}

// unpad is the inverse of pad. It is strict, so each plaintext has exactly one padded form.
func unpad(b []byte) (key, plaintext []byte, err error) {
	if len(b) < minBucket {
		return nil, nil, ErrFormat
	}
	n := binary.BigEndian.Uint32(b[keySize:])
	if n > MaxPlaintext || bucketSize(prefixSize+int(n)) != len(b) {
		return nil, nil, ErrFormat
	}
	end := prefixSize + int(n)
	if !allZero(b[end:]) {
		return nil, nil, ErrFormat
	}
	return b[:keySize:keySize], b[prefixSize:end:end], nil
}

// allZero reports whether every byte of b is zero. It compares b with itself shifted by one byte, which is faster than a
// loop.
func allZero(b []byte) bool {
	return len(b) == 0 || (b[0] == 0 && bytes.Equal(b[1:], b[:len(b)-1]))
}
