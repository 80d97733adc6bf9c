package mail

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/asn1"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"

	"github.com/claviger/claviger/internal/framing"
)

// ErrSender means that a message's signature does not match the sender that it names, or that the receiver does not accept
// messages from that sender.
var ErrSender = errors.New("mail: not from this sender")

const (
	p256PublicKeySize = 65 // an uncompressed point
	p256ScalarSize    = 32
	signatureSize     = 64 // an Ed25519 signature, or r ‖ s of an ECDSA signature
	signingLabel      = "claviger/mail/sender/v2"
)

// SenderKey is the public key that identifies a sender to receivers. It is an Ed25519 key, or an ECDSA P-256 key for browsers
// that do not support Ed25519. SenderKeys can be compared with ==. The zero value identifies no sender.
type SenderKey struct{ raw string }

// ParseSenderKey decodes what Bytes returns.
func ParseSenderKey(raw []byte) (SenderKey, error) {
	switch len(raw) {
	case ed25519.PublicKeySize:
		return SenderKey{string(raw)}, nil
	case p256PublicKeySize:
		if _, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), raw); err == nil {
			return SenderKey{string(raw)}, nil
		}
	}
	return SenderKey{}, fmt.Errorf("%w: a sender key must be Ed25519 (32 bytes) or an uncompressed P-256 point (65 bytes)", ErrKey)
}

// Bytes returns the raw public key.
func (k SenderKey) Bytes() []byte { return []byte(k.raw) }

// String returns the key in hexadecimal.
func (k SenderKey) String() string { return hex.EncodeToString([]byte(k.raw)) }

// verify reports whether signature is the key's signature of message.
func (k SenderKey) verify(message, signature []byte) bool {
	if len(signature) != signatureSize {
		return false
	}
	if len(k.raw) == ed25519.PublicKeySize {
		return ed25519.Verify([]byte(k.raw), message, signature)
	}
	pub, err := ecdsa.ParseUncompressedPublicKey(elliptic.P256(), []byte(k.raw))
	if err != nil {
		return false
	}
	digest := sha256.Sum256(message)
	r := new(big.Int).SetBytes(signature[:p256ScalarSize])
	s := new(big.Int).SetBytes(signature[p256ScalarSize:])
	return ecdsa.Verify(pub, digest[:], r, s)
}

// Sender signs the messages that it sends. It is redacted when formatted, and is safe for concurrent use if its key is.
type Sender struct {
	redacted
	key    crypto.Signer
	public SenderKey
}

// NewSender returns a Sender for an Ed25519 or ECDSA P-256 key. The key may be held in hardware or by an agent.
func NewSender(key crypto.Signer) (*Sender, error) {
	if key == nil {
		return nil, fmt.Errorf("%w: a sender needs a key", ErrKey)
	}
	var raw []byte
	switch pub := key.Public().(type) {
	case ed25519.PublicKey:
		raw = pub
	case *ecdsa.PublicKey:
		raw, _ = pub.Bytes() // after an error raw is empty, and ParseSenderKey rejects it
	}
	public, err := ParseSenderKey(raw)
	if err != nil {
		return nil, err
	}
	return &Sender{key: key, public: public}, nil
}

// NewRandomSender returns a Sender with a new Ed25519 key. Use it if receivers need not recognize the sender later.
func NewRandomSender() (*Sender, error) {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	return NewSender(key)
}

// Key returns the public key that identifies this sender to receivers.
func (s *Sender) Key() SenderKey {
	if s == nil {
		return SenderKey{}
	}
	return s.public
}

// sign returns a signature of signatureSize bytes, which SenderKey.verify accepts.
func (s *Sender) sign(message []byte) ([]byte, error) {
	if len(s.public.raw) == ed25519.PublicKeySize {
		return s.key.Sign(rand.Reader, message, crypto.Hash(0)) // Ed25519 signs the message itself, not a hash
	}
	digest := sha256.Sum256(message)
	der, err := s.key.Sign(rand.Reader, digest[:], crypto.SHA256)
	if err != nil {
		return nil, err
	}
	return ecdsaSignatureFromDER(der)
}

// ecdsaSignatureFromDER converts a P-256 signature from the DER encoding that crypto.Signer returns to r ‖ s.
func ecdsaSignatureFromDER(der []byte) ([]byte, error) {
	var parsed struct{ R, S *big.Int }
	rest, err := asn1.Unmarshal(der, &parsed)
	wellFormed := err == nil && len(rest) == 0
	if !wellFormed || !fitsP256Scalar(parsed.R) || !fitsP256Scalar(parsed.S) {
		return nil, fmt.Errorf("%w: the key did not produce an ECDSA signature", ErrKey)
	}
	signature := make([]byte, signatureSize)
	parsed.R.FillBytes(signature[:p256ScalarSize])
	parsed.S.FillBytes(signature[p256ScalarSize:])
	return signature, nil
}

// fitsP256Scalar reports whether n can be encoded as an unsigned integer of p256ScalarSize bytes.
func fitsP256Scalar(n *big.Int) bool {
	return n.Sign() >= 0 && n.BitLen() <= 8*p256ScalarSize
}

// signingInput returns the bytes that a sender signs. They name the suite, the recipient's public key, and binder, which is a
// secret exported from the message's HPKE context. So the signature covers the key agreement, but not the contents.
//
// The contents are encrypted with another secret from the same context, which only the sender and the recipient know. The
// recipient can therefore be sure who wrote them. It cannot prove that to a third party, because it could have encrypted
// any contents itself.
func signingInput(s Suite, recipient, binder []byte) []byte {
	return framing.Fields(signingLabel, []byte{byte(s)}, recipient, binder)
}
