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

// ErrSender: a letter is not from who it says, or from nobody whom the receiver takes letters from.
var ErrSender = errors.New("mail: not from this sender")

const (
	p256Size      = 65 // an uncompressed point
	signatureSize = 64
	signingLabel  = "claviger/mail/sender/v2"
)

// SenderKey is the public key by which receivers know a sender: Ed25519, or ECDSA on P-256 for browsers that lack it.
// Equal keys are ==. The zero SenderKey is nobody.
type SenderKey struct{ raw string }

// ParseSenderKey decodes what Bytes returns.
func ParseSenderKey(raw []byte) (SenderKey, error) {
	switch len(raw) {
	case ed25519.PublicKeySize:
		return SenderKey{string(raw)}, nil
	case p256Size:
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

// verify checks a signature of 64 bytes.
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
	r, s := new(big.Int).SetBytes(signature[:32]), new(big.Int).SetBytes(signature[32:])
	return ecdsa.Verify(pub, digest[:], r, s)
}

// Sender signs letters. It refuses to print itself and is safe for concurrent use if its key is.
type Sender struct {
	redacted
	key    crypto.Signer
	public SenderKey
}

// NewSender takes a key for Ed25519, or ECDSA on P-256, which may live in hardware or an agent.
func NewSender(key crypto.Signer) (*Sender, error) {
	if key == nil {
		return nil, fmt.Errorf("%w: a sender needs a key", ErrKey)
	}
	var raw []byte
	switch pub := key.Public().(type) {
	case ed25519.PublicKey:
		raw = pub
	case *ecdsa.PublicKey:
		raw, _ = pub.Bytes() // what is left empty is refused below
	}
	public, err := ParseSenderKey(raw)
	if err != nil {
		return nil, err
	}
	return &Sender{key: key, public: public}, nil
}

// NewRandomSender makes a sender with a fresh Ed25519 key, for one who need not be known again.
func NewRandomSender() (*Sender, error) {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	return NewSender(key)
}

// Key returns the key by which receivers know this sender.
func (s *Sender) Key() SenderKey {
	if s == nil {
		return SenderKey{}
	}
	return s.public
}

func (s *Sender) sign(message []byte) ([]byte, error) {
	if len(s.public.raw) == ed25519.PublicKeySize {
		return s.key.Sign(rand.Reader, message, crypto.Hash(0))
	}
	digest := sha256.Sum256(message)
	der, err := s.key.Sign(rand.Reader, digest[:], crypto.SHA256)
	if err != nil {
		return nil, err
	}
	var point struct{ R, S *big.Int }
	if rest, err := asn1.Unmarshal(der, &point); err != nil || len(rest) != 0 || point.R.BitLen() > 256 || point.S.BitLen() > 256 || point.R.Sign() < 0 || point.S.Sign() < 0 {
		return nil, fmt.Errorf("%w: the key did not produce an ECDSA signature", ErrKey)
	}
	signature := make([]byte, signatureSize)
	point.R.FillBytes(signature[:32])
	point.S.FillBytes(signature[32:])
	return signature, nil
}

// signed is what a sender signs: that this key agreement with this recipient is theirs. The contents are sealed with secrets
// of the same agreement, which only the two have. So the recipient knows who wrote, and can prove it to nobody else.
func signed(s Suite, recipient, binder []byte) []byte {
	return framing.Fields(signingLabel, []byte{byte(s)}, recipient, binder)
}
