package api

import (
	"encoding/hex"
	"errors"
	"fmt"
)

// ErrHex means that a text is not lower-case hexadecimal of the right length.
var ErrHex = errors.New("api: want lower-case hexadecimal of the exact length")

// ID is a 32-byte identifier or hash, such as a cluster id, a server id, a leaf or a root hash. Its text and JSON form is
// 64 lower-case hexadecimal digits, and no other form is accepted. It is assignable to and from [32]byte.
type ID [32]byte

// String returns the 64 hexadecimal digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// IsZero reports whether all bytes are zero. A real id is never zero.
func (id ID) IsZero() bool { return id == ID{} }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, id[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler. The receiver changes only on success.
func (id *ID) UnmarshalText(text []byte) error {
	parsed, err := ParseID(string(text))
	if err != nil {
		return err
	}
	*id = parsed
	return nil
}

// ParseID reads 64 lower-case hexadecimal digits.
func ParseID(text string) (ID, error) {
	var id ID
	if len(text) != 2*len(id) {
		return ID{}, fmt.Errorf("%w: %d digits instead of %d", ErrHex, len(text), 2*len(id))
	}
	if err := decodeLowerHex(id[:], text); err != nil {
		return ID{}, err
	}
	return id, nil
}

// ReportData is the 64-byte field of a quote that the enclave chooses, for example to bind the quote to a key. Its text form is
// 128 lower-case hexadecimal digits.
type ReportData [64]byte

// MarshalText implements encoding.TextMarshaler.
func (r ReportData) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, r[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (r *ReportData) UnmarshalText(text []byte) error {
	var parsed ReportData
	if len(text) != 2*len(parsed) {
		return fmt.Errorf("%w: %d digits instead of %d", ErrHex, len(text), 2*len(parsed))
	}
	if err := decodeLowerHex(parsed[:], string(text)); err != nil {
		return err
	}
	*r = parsed
	return nil
}

// decodeLowerHex decodes text into dst. The caller must have checked the length. Upper case is refused so that one value has
// one text.
func decodeLowerHex(dst []byte, text string) error {
	for i := 0; i < len(text); i++ {
		c := text[i]
		isHexDigit := ('0' <= c && c <= '9') || ('a' <= c && c <= 'f')
		if !isHexDigit {
			return fmt.Errorf("%w: byte %q at offset %d", ErrHex, c, i)
		}
	}
	if _, err := hex.Decode(dst, []byte(text)); err != nil {
		return fmt.Errorf("%w: %w", ErrHex, err)
	}
	return nil
}
