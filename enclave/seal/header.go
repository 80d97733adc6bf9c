package seal

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Magic begins every blob of this version.
const Magic = "CLVSEAL1"

const (
	fixedSize = len(Magic) + 32 + 8 + 8 + 32 + 2 + 2 // up to the texts
	saltSize  = 32
	// MaxHeader is the greatest size of a blob's header, in bytes.
	MaxHeader = fixedSize + api.MaxConstraint + api.MaxName + saltSize
)

// Header is what a blob says in the clear: which key opens it.
type Header struct {
	ClusterID  api.ID      `json:"cluster_id"`
	Constraint string      `json:"constraint"` // canonical
	Name       string      `json:"name"`       // of the key
	Version    api.Version `json:"version"`

	salt [saltSize]byte
}

// String names the key in a line.
func (h *Header) String() string {
	return fmt.Sprintf("%.150s, key %s, version %d.%d", h.Constraint, h.Name, h.Version.Generation, h.Version.Counter)
}

// marshal returns the one encoding of a header.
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

// Inspect reads the header of a blob, and nothing behind it. It verifies nothing: whoever wrote the file chose every value.
func Inspect(r io.Reader) (Header, error) {
	h, _, err := readHeader(r)
	return h, err
}

// readHeader also returns the bytes that were read.
func readHeader(r io.Reader) (Header, []byte, error) {
	raw := make([]byte, fixedSize, fixedSize+256)
	n, err := io.ReadFull(r, raw)
	if n < len(Magic) || string(raw[:len(Magic)]) != Magic {
		if err != nil && err != io.EOF && err != io.ErrUnexpectedEOF {
			return Header{}, nil, err
		}
		return Header{}, nil, notOurs(raw[:n])
	}
	if err != nil {
		return Header{}, nil, cutHeader(err)
	}
	var h Header
	at := raw[len(Magic):]
	at = at[copy(h.ClusterID[:], at):]
	h.Version.Generation, h.Version.Counter = binary.BigEndian.Uint64(at), binary.BigEndian.Uint64(at[8:])
	at = at[16:]
	at = at[copy(h.Version.GenerationID[:], at):]
	constraint, name := int(binary.BigEndian.Uint16(at)), int(binary.BigEndian.Uint16(at[2:]))
	if constraint > api.MaxConstraint || name > api.MaxName {
		return Header{}, nil, fmt.Errorf("%w: its header says that a constraint of %d bytes and a name of %d follow", ErrFormat, constraint, name)
	}
	rest := make([]byte, constraint+name+saltSize)
	if _, err := io.ReadFull(r, rest); err != nil {
		return Header{}, nil, cutHeader(err)
	}
	h.Constraint, h.Name = string(rest[:constraint]), string(rest[constraint:][:name])
	copy(h.salt[:], rest[constraint+name:])
	return h, append(raw, rest...), h.check()
}

// check wants what Seal writes: a header has one encoding, and its words can be printed.
func (h *Header) check() error {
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

func cutHeader(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return fmt.Errorf("%w: the file ends within its header", ErrFormat)
	}
	return err
}

// notOurs says what bytes may be that are no blob.
func notOurs(raw []byte) error {
	switch {
	case len(raw) == 0:
		return fmt.Errorf("%w: it is empty", ErrFormat)
	case bytes.HasPrefix(raw, []byte(Magic[:7])):
		return fmt.Errorf("%w of this version: a later release of claviger made it", ErrFormat)
	case len(raw) > 4 && raw[1] < 8 && raw[2] == 0 && raw[3] == 0: // the length of SGX key information
		return fmt.Errorf("%w: if EGo's ecrypto created it, open it with ecrypto.Unseal on the machine that sealed it, then seal it again", ErrFormat)
	}
	return fmt.Errorf("%w: it begins with %.8x", ErrFormat, raw)
}
