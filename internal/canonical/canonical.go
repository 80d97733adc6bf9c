// Package canonical encodes messages as deterministic CBOR (RFC 8949, section 4.2.1), so that each value has exactly one
// encoding. Use it for data that is hashed, signed, stored or used in a key derivation.
//
//	var codec = canonical.New(1024)    // the maximum number of elements in an array
//	raw, err := codec.Marshal(v)
//	err := codec.Unmarshal(raw, &v)    // ErrEncoding unless v encodes to the same bytes
//
// Decoding refuses unknown and duplicate fields, tags, indefinite lengths, invalid UTF-8 and trailing bytes. It does not
// limit the size of a message, so the caller must check that first.
package canonical

import (
	"bytes"
	"errors"
	"sync"

	"github.com/fxamacker/cbor/v2"
)

// ErrEncoding reports that a message is well-formed, but not in its canonical encoding.
var ErrEncoding = errors.New("not in its canonical encoding")

// Codec encodes and decodes the messages of one format.
type Codec struct {
	cbor.UserBufferEncMode
	strict  cbor.DecMode // refuses unknown fields
	lenient cbor.DecMode // ignores unknown fields
}

// New returns a codec that decodes arrays of at most the given number of elements. It encodes a nil slice as an empty one.
func New(elements int) *Codec { return newCodec(elements, cbor.NilContainerAsEmpty) }

// NewWithNull is like New, but encodes a nil slice as null, as older formats do. In those formats, a nil slice and an empty
// slice are different messages.
func NewWithNull(elements int) *Codec { return newCodec(elements, cbor.NilContainerAsNull) }

func newCodec(elements int, null cbor.NilContainersMode) *Codec {
	enc := cbor.CoreDetEncOptions()
	enc.NilContainers = null
	dec := cbor.DecOptions{
		DupMapKey:        cbor.DupMapKeyEnforcedAPF,
		IndefLength:      cbor.IndefLengthForbidden,
		TagsMd:           cbor.TagsForbidden,
		UTF8:             cbor.UTF8RejectInvalid,
		MaxNestedLevels:  8,
		MaxArrayElements: elements,
		MaxMapPairs:      32,
	}
	c := &Codec{UserBufferEncMode: must(enc.UserBufferEncMode()), lenient: must(dec.DecMode())}
	dec.ExtraReturnErrors = cbor.ExtraDecErrorUnknownField
	c.strict = must(dec.DecMode())
	return c
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // the options are constants of the program
	}
	return v
}

// Unmarshal decodes a message into v, which must be a pointer. After an error, the caller must not use v.
func (c *Codec) Unmarshal(raw []byte, v any) error {
	if err := c.strict.Unmarshal(raw, v); err != nil {
		return err
	}
	return c.checkCanonical(raw, v)
}

// UnmarshalFirst is like Unmarshal, but decodes the first of several messages and returns the remaining bytes.
func (c *Codec) UnmarshalFirst(raw []byte, v any) (rest []byte, err error) {
	rest, err = c.strict.UnmarshalFirst(raw, v)
	if err != nil {
		return nil, err
	}
	return rest, c.checkCanonical(raw[:len(raw)-len(rest)], v)
}

// Marshal encodes v.
func (c *Codec) Marshal(v any) (raw []byte, err error) {
	err = c.WithEncoding(v, func(b []byte) { raw = append(make([]byte, 0, len(b)), b...) })
	return raw, err
}

// checkCanonical returns ErrEncoding unless v encodes to exactly raw.
func (c *Codec) checkCanonical(raw []byte, v any) error {
	same := false
	err := c.WithEncoding(v, func(b []byte) { same = bytes.Equal(raw, b) })
	if err != nil {
		return err
	}
	if !same {
		return ErrEncoding
	}
	return nil
}

// buffers holds the temporary buffers of WithEncoding.
var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// maxPooledBuffer is the capacity of the largest buffer that is reused.
const maxPooledBuffer = 1 << 20

// WithEncoding calls f with the encoding of v, which saves the copy that Marshal makes. It wipes the encoding afterwards, because v
// may be a secret, so f must not keep it.
func (c *Codec) WithEncoding(v any, f func(b []byte)) error {
	buffer := buffers.Get().(*bytes.Buffer)
	buffer.Reset()
	err := c.MarshalToBuffer(v, buffer)
	if err == nil {
		f(buffer.Bytes())
	}
	clear(buffer.Bytes())
	if buffer.Cap() <= maxPooledBuffer {
		buffers.Put(buffer)
	}
	return err
}

// UnmarshalAny is like Unmarshal, but also accepts a non-canonical encoding. Use it only for messages whose original bytes
// are never hashed or stored.
func (c *Codec) UnmarshalAny(raw []byte, v any) error { return c.strict.Unmarshal(raw, v) }

// UnmarshalOpen is like UnmarshalAny, but ignores fields that v does not have. Use it for messages that may come from a
// newer version.
func (c *Codec) UnmarshalOpen(raw []byte, v any) error { return c.lenient.Unmarshal(raw, v) }
