// Package canonical encodes messages as deterministic CBOR (RFC 8949, section 4.2.1), so that one meaning has one encoding: what is
// hashed, signed, stored or derived from.
//
//	var codec = canonical.New(1024)    // elements of an array, at the most
//	raw, err := codec.Marshal(v)
//	err := codec.Unmarshal(raw, &v)    // ErrEncoding unless v encodes to the same bytes
//
// Decoding refuses unknown and repeated members, tags, indefinite lengths, text that is not UTF-8 and bytes behind the message. It does
// not bound the size of a message: check that first.
package canonical

import (
	"bytes"
	"errors"
	"sync"

	"github.com/fxamacker/cbor/v2"
)

// ErrEncoding says that a message is well-formed, but not in its one encoding.
var ErrEncoding = errors.New("not in its canonical encoding")

// Codec encodes and decodes the messages of one format.
type Codec struct {
	cbor.UserBufferEncMode
	strict, open cbor.DecMode
}

// New returns a codec for arrays of up to so many elements. It encodes a nil list as an empty one.
func New(elements int) *Codec { return newCodec(elements, cbor.NilContainerAsEmpty) }

// NewWithNull returns a codec that encodes a nil list as null, as older formats do. There an empty list is another message.
func NewWithNull(elements int) *Codec { return newCodec(elements, cbor.NilContainerAsNull) }

func newCodec(elements int, null cbor.NilContainersMode) *Codec {
	enc := cbor.CoreDetEncOptions()
	enc.NilContainers = null
	dec := cbor.DecOptions{
		DupMapKey: cbor.DupMapKeyEnforcedAPF, IndefLength: cbor.IndefLengthForbidden, TagsMd: cbor.TagsForbidden,
		UTF8: cbor.UTF8RejectInvalid, MaxNestedLevels: 8, MaxArrayElements: elements, MaxMapPairs: 32,
	}
	c := &Codec{UserBufferEncMode: must(enc.UserBufferEncMode()), open: must(dec.DecMode())}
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

// Unmarshal decodes a message into v, a pointer. What v holds after an error is not to be used.
func (c *Codec) Unmarshal(raw []byte, v any) error {
	if err := c.strict.Unmarshal(raw, v); err != nil {
		return err
	}
	return c.check(raw, v)
}

// UnmarshalFirst is Unmarshal for the first of several messages, and returns the bytes behind it.
func (c *Codec) UnmarshalFirst(raw []byte, v any) (rest []byte, err error) {
	rest, err = c.strict.UnmarshalFirst(raw, v)
	if err != nil {
		return nil, err
	}
	return rest, c.check(raw[:len(raw)-len(rest)], v)
}

// Marshal encodes v.
func (c *Codec) Marshal(v any) (raw []byte, err error) {
	err = c.encode(v, func(b []byte) { raw = append(make([]byte, 0, len(b)), b...) })
	return raw, err
}

func (c *Codec) check(raw []byte, v any) error {
	same := false
	err := c.encode(v, func(b []byte) { same = bytes.Equal(raw, b) })
	if err == nil && !same {
		err = ErrEncoding
	}
	return err
}

// buffers are for encodings that are copied or compared.
var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// maxKept is the size of the largest buffer that is used again.
const maxKept = 1 << 20

// encode calls use with the encoding of v, and wipes it then: it may be a secret.
func (c *Codec) encode(v any, use func(b []byte)) error {
	buffer := buffers.Get().(*bytes.Buffer)
	buffer.Reset()
	err := c.MarshalToBuffer(v, buffer)
	if err == nil {
		use(buffer.Bytes())
	}
	clear(buffer.Bytes())
	if buffer.Cap() <= maxKept {
		buffers.Put(buffer)
	}
	return err
}

// UnmarshalAny is Unmarshal for a message that may have another encoding. It is for what nobody hashes or stores as it came.
func (c *Codec) UnmarshalAny(raw []byte, v any) error { return c.strict.Unmarshal(raw, v) }

// UnmarshalOpen is UnmarshalAny for a message that may be of a later version: it leaves out members that v does not have.
func (c *Codec) UnmarshalOpen(raw []byte, v any) error { return c.open.Unmarshal(raw, v) }
