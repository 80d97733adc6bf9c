package canonical

import (
	"bytes"
	"encoding/hex"
	"errors"
	"strings"
	"testing"
)

type message struct {
	Number uint64   `cbor:"1,keyasint"`
	Text   string   `cbor:"2,keyasint,omitempty"`
	List   []uint64 `cbor:"3,keyasint"`
}

// TestEncoding freezes the encodings: stored data, signatures and keys depend on them.
func TestEncoding(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		codec *Codec
		v     any
		want  string
	}{
		{New(16), message{}, "a201000380"},
		{New(16), message{Text: "é"}, "a301000262c3a90380"},
		{New(16), message{Number: 500, List: []uint64{1}}, "a2011901f4038101"},
		{New(16), map[string]any{"b": -1, "a": 1.5, "aa": []byte{2}}, "a36161f93e006162206261614102"},
		{NewWithNull(16), message{}, "a2010003f6"},
		{NewWithNull(16), message{List: []uint64{}}, "a201000380"},
	} {
		raw, err := tc.codec.Marshal(tc.v)
		if err != nil || hex.EncodeToString(raw) != tc.want {
			t.Errorf("%+v: %x, %v; want %s", tc.v, raw, err, tc.want)
		}
	}
}

// Each input is accepted by the decoder that the table names, and by the more lenient ones. From strict to lenient, they are Unmarshal
// (0), UnmarshalAny (loose) and UnmarshalOpen (open).
func TestDecoding(t *testing.T) {
	t.Parallel()
	const loose, open, never = 1, 2, 3 // the strictest decoder that accepts a message; 0 is Unmarshal
	for raw, want := range map[string]int{
		"a201000380":                            0,
		"a201010380":                            0,
		"a20118010380":                          loose, // a number that is longer than it needs to be
		"a203800100":                            loose, // out of order
		"a2010003f6":                            loose, // null for an empty list
		"a301000380" + "0400":                   open,  // an unknown member
		"a301000100" + "0380":                   never, // a repeated one
		"a201000380" + "00":                     never, // bytes behind it
		"a2010003":                              never, // cut short
		"bf01000380ff":                          never, // of indefinite length
		"a2c101000380":                          never, // a tag
		"a301000261ff0380":                      never, // no UTF-8
		"a201000391" + strings.Repeat("00", 17): never, // too many elements
		"a20100" + "04" + strings.Repeat("81", 9) + "00": never, // too deep
	} {
		b, err := hex.DecodeString(raw)
		if err != nil {
			t.Fatal(err)
		}
		c := New(16)
		for way, decode := range []func([]byte, any) error{c.Unmarshal, c.UnmarshalAny, c.UnmarshalOpen} {
			if err := decode(b, new(message)); (err == nil) != (way >= want) {
				t.Errorf("%s with decoder %d: %v, want success: %t", raw, way, err, way >= want)
			} else if want == loose && way == 0 && !errors.Is(err, ErrEncoding) {
				t.Errorf("%s: %v is no ErrEncoding", raw, err)
			}
		}
		m := new(message)
		rest, err := c.UnmarshalFirst(append(b, 7), m)
		valid := want == 0 || raw == "a20100038000"
		if (err == nil) != valid {
			t.Errorf("UnmarshalFirst(%s): %v, want success: %t", raw, err, valid)
		}
		if valid && len(rest) != 1+len(b)-5 {
			t.Errorf("UnmarshalFirst(%s) left %x, want all that follows the message's 5 bytes", raw, rest)
		}
	}
}

// A message may be a secret: the buffer that it was encoded in keeps nothing of it.
func TestBuffersAreWiped(t *testing.T) {
	codec, m := New(16), message{Number: 1, Text: "a key of somebody"}
	raw, err := codec.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	for _, raw := range [][]byte{raw, append([]byte{0xb9, 0, raw[0] & 0x1f}, raw[1:]...)} { // the second encodes the map's length non-canonically
		_ = codec.Unmarshal(raw, new(message))
		b := buffers.Get().(*bytes.Buffer)
		if kept := b.Bytes()[:b.Cap()]; bytes.Contains(kept, []byte(m.Text)) {
			t.Errorf("%q is left", kept)
		}
	}
}
