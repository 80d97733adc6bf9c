package seal

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Magic is the prefix of every blob in this version of the format.
const Magic = "CLVSEAL1"

const (
	// fixedSize is the size of the header's fields before the constraint: the magic, the cluster id, the generation, the counter,
	// the generation's id, and the lengths of the constraint and of the name.
	fixedSize = len(Magic) + 32 + 8 + 8 + 32 + 2 + 2
	saltSize  = 32
	// MaxHeader is the maximum size of a blob's header, in bytes.
	MaxHeader = fixedSize + api.MaxConstraint + api.MaxName + saltSize
)

// Header is the unencrypted start of a blob. It identifies the key that opens the blob.
type Header struct {
	ClusterID  api.ID      `json:"cluster_id"`
	Constraint string      `json:"constraint"` // in canonical form
	Name       string      `json:"name"`       // the key's name
	Version    api.Version `json:"version"`

	salt [saltSize]byte
}

// String describes the key in one line.
func (h *Header) String() string {
	return fmt.Sprintf("%.150s, key %s, version %d.%d", h.Constraint, h.Name, h.Version.Generation, h.Version.Counter)
}

// marshal returns the canonical encoding of a header.
func (h *Header) marshal() []byte {
	b := make([]byte, 0, fixedSize+len(h.Constraint)+len(h.Name)+saltSize)
	b = append(b, Magic...)
	b = append(b, h.ClusterID[:]...)
	b = binary.BigEndian.AppendUint64(b, h.Version.Generation)
	b = binary.BigEndian.AppendUint64(b, h.Version.Counter)
	b = append(b, h.Version.GenerationID[:]...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(h.Constraint)))
	b = binary.BigEndian.AppendUint16(b, uint16(len(h.Name)))
	b = append(b, h.Constraint...)
	b = append(b, h.Name...)
	return append(b, h.salt[:]...)
}

// Inspect reads the header of a blob, and nothing after it. The header is not authenticated, so the author of the file may have chosen
// every value.
func Inspect(r io.Reader) (Header, error) {
	h, _, err := readHeader(r)
	return h, err
}

// readHeader reads and validates a header. It also returns the header's bytes.
func readHeader(r io.Reader) (Header, []byte, error) {
	raw := make([]byte, fixedSize, fixedSize+256) // with capacity for the rest of a typical header
	n, err := io.ReadFull(r, raw)
	if n < len(Magic) || string(raw[:len(Magic)]) != Magic {
		if err != nil && err != io.EOF && err != io.ErrUnexpectedEOF {
			return Header{}, nil, err
		}
		return Header{}, nil, explainWrongMagic(raw[:n])
	}
	if err != nil {
		return Header{}, nil, explainShortHeader(err)
	}

	var h Header
	fields := raw[len(Magic):]
	copy(h.ClusterID[:], fields)
	fields = fields[len(h.ClusterID):]
	h.Version.Generation = binary.BigEndian.Uint64(fields)
	h.Version.Counter = binary.BigEndian.Uint64(fields[8:])
	fields = fields[16:]
	copy(h.Version.GenerationID[:], fields)
	fields = fields[len(h.Version.GenerationID):]
	constraintLen := int(binary.BigEndian.Uint16(fields))
	nameLen := int(binary.BigEndian.Uint16(fields[2:]))
	if constraintLen > api.MaxConstraint || nameLen > api.MaxName {
		return Header{}, nil, fmt.Errorf("%w: its header says that a constraint of %d bytes and a name of %d follow",
			ErrFormat, constraintLen, nameLen)
	}

	rest := make([]byte, constraintLen+nameLen+saltSize)
	if _, err := io.ReadFull(r, rest); err != nil {
		return Header{}, nil, explainShortHeader(err)
	}
	saltStart := constraintLen + nameLen
	h.Constraint = string(rest[:constraintLen])
	h.Name = string(rest[constraintLen:saltStart])
	copy(h.salt[:], rest[saltStart:])
	return h, append(raw, rest...), h.validate()
}

// validate accepts only a header that Seal could have written. So each header has exactly one encoding, and its strings are safe to print.
func (h *Header) validate() error {
	c, err := policy.ParseConstraint(h.Constraint)
	switch {
	case err != nil || c.String() != h.Constraint:
		return fmt.Errorf("%w: its constraint is invalid", ErrFormat)
	case !api.ValidName(h.Name):
		return fmt.Errorf("%w: its key has no valid name", ErrFormat)
	case h.ClusterID.IsZero() || h.Version.Generation == 0 || h.Version.Counter == 0:
		return fmt.Errorf("%w: it does not identify its key", ErrFormat)
	}
	return nil
}

// explainShortHeader turns an end of file within the header into ErrFormat. It returns other errors unchanged.
func explainShortHeader(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return fmt.Errorf("%w: the file ends within its header", ErrFormat)
	}
	return err
}

// explainWrongMagic returns an ErrFormat for input that does not begin with Magic, with a guess at what the input is.
func explainWrongMagic(raw []byte) error {
	switch {
	case len(raw) == 0:
		return fmt.Errorf("%w: it is empty", ErrFormat)
	case bytes.HasPrefix(raw, []byte(Magic[:len(Magic)-1])): // only the version digit differs
		return fmt.Errorf("%w of this version: a later release of claviger made it", ErrFormat)
	case len(raw) > 4 && raw[1] < 8 && raw[2] == 0 && raw[3] == 0:
		// A blob of ecrypto begins with the length of the SGX key information, which is a small little-endian 32-bit number.
		return fmt.Errorf("%w: if EGo's ecrypto created it, open it with ecrypto.Unseal on the machine that sealed it, then seal it again", ErrFormat)
	}
	return fmt.Errorf("%w: it begins with %.8x", ErrFormat, raw)
}
