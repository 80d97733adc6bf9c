package rootsecrets

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"
	"filippo.io/age/tag"
)

// MaxRecipient bounds an age recipient, in bytes. Post-quantum recipients have about 2000 bytes.
const MaxRecipient = 4096

// ErrRecipient means that a share cannot be encrypted to the given age recipient.
var ErrRecipient = errors.New("kds: age recipient refused")

// CheckRecipient refuses a recipient that Share.Encrypt cannot use, and any spelling that is not canonical.
func CheckRecipient(text string) error {
	_, err := parseRecipient(text)
	return err
}

// parseRecipient accepts only recipients that need no plugin, because an enclave cannot start programs.
func parseRecipient(text string) (age.Recipient, error) {
	if len(text) > MaxRecipient {
		return nil, fmt.Errorf("%w: %d bytes, limit %d", ErrRecipient, len(text), MaxRecipient)
	}
	type printableRecipient interface {
		age.Recipient
		String() string
	}
	var r printableRecipient
	var err error
	// A recipient has the form age1<kind>1<data>, or age1<data> for X25519. Bech32 data never contains a "1".
	kind, _, hasKind := strings.Cut(strings.TrimPrefix(text, "age1"), "1")
	switch {
	case strings.HasPrefix(text, "AGE-SECRET-KEY-"):
		return nil, fmt.Errorf(
			"%w: this is a secret key, and it is now exposed: create a new one, and write its recipient, which begins with age1", ErrRecipient)
	case !strings.HasPrefix(text, "age1"):
		return nil, fmt.Errorf("%w: %.20q does not begin with age1; age-keygen prints one as the public key", ErrRecipient, text)
	case !hasKind:
		r, err = age.ParseX25519Recipient(text)
	case kind == "pq":
		r, err = age.ParseHybridRecipient(text)
	case kind == "tag" || kind == "tagpq":
		r, err = tag.ParseRecipient(text)
	default:
		return nil, fmt.Errorf(
			"%w: %.20q needs an age plugin, which an enclave cannot run; for a hardware key, use its recipient that begins with age1tag",
			ErrRecipient, text)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecipient, err)
	}
	if r.String() != text {
		return nil, fmt.Errorf("%w: write it as %.20s…", ErrRecipient, r)
	}
	return r, nil
}

// Encrypt encrypts the share to an age recipient, and returns a file in ASCII armour. The recipient's owner decrypts it with the
// tool age. The file holds the share as one line of hexadecimal digits.
func (s Share) Encrypt(recipient string) ([]byte, error) {
	r, err := parseRecipient(recipient)
	if err != nil {
		return nil, err
	}
	raw, err := s.Reveal()
	if err != nil {
		return nil, err
	}
	defer clear(raw)
	// The buffer has its final size, so that append leaves no uncleared copy of the share.
	text := make([]byte, 0, hex.EncodedLen(len(raw))+1) // one more byte for the newline
	text = hex.AppendEncode(text, raw)
	text = append(text, '\n')
	defer clear(text)

	var out bytes.Buffer
	armored := armor.NewWriter(&out)
	w, err := age.Encrypt(armored, r)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecipient, err)
	}
	_, err = w.Write(text)
	if err := errors.Join(err, w.Close(), armored.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}
