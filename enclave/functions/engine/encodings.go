package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/simplifiedchinese"
	"golang.org/x/text/transform"
)

// encodingOf looks up a label of the WHATWG Encoding Standard, and returns the encoding and its standard name. It
// returns nil for an unsupported label. UTF-8 is recognised earlier, by the JavaScript side of TextDecoder.
func encodingOf(label string) (encoding.Encoding, string) {
	e, err := htmlindex.Get(label)
	if err != nil {
		return nil, ""
	}
	name, err := htmlindex.Name(e)
	if err != nil || name == "replacement" {
		return nil, ""
	}
	switch name {
	case "gbk":
		e = simplifiedchinese.GB18030 // the standard specifies this decoder for GBK
	case "iso-8859-8-i":
		e = charmap.ISO8859_8
	}
	return e, name
}

// encodingInfo implements opEncoding. Given only a label, it returns the standard name of the encoding. Given a label
// and bytes, it returns the number of trailing bytes that a streaming decoder must hold back, because they start a
// character that is not yet complete.
func (c *hostCall) encodingInfo() value {
	const maxLabel = 64 // bytes
	label := string(c.textArg(1, maxLabel))
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}
	e, name := encodingOf(label)
	if e == nil {
		return c.refuse(refuseInvalid)
	}
	if tagOf(c.arg(2)) == tagUndefined {
		return c.newValue(fnNewStringLen, []byte(name))
	}
	src := c.copyBytesArg(2, maxCodec)
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	if name == "iso-2022-jp" { // this encoding is stateful, so all bytes must be held back
		return mkInt(int32(len(src)))
	}
	_, rest := c.decodeComplete(decoderOf(e, name), src)
	return mkInt(int32(rest))
}

func decoderOf(e encoding.Encoding, name string) transform.Transformer {
	switch name {
	case "utf-16le":
		return utf16Decoder{order: binary.LittleEndian}
	case "utf-16be":
		return utf16Decoder{order: binary.BigEndian}
	}
	return e.NewDecoder()
}

// utf16Decoder decodes UTF-16, and writes one U+FFFD for each lone surrogate. The decoder of x/text cannot be used,
// because it treats two consecutive low surrogates as a single error.
type utf16Decoder struct {
	transform.NopResetter
	order binary.ByteOrder
}

// Transform implements transform.Transformer. It leaves an incomplete character at the end unread.
func (d utf16Decoder) Transform(dst, src []byte, _ bool) (written, read int, err error) {
	for ; read+2 <= len(src); read += 2 {
		if written+utf8.UTFMax > len(dst) {
			return written, read, transform.ErrShortDst
		}
		r := rune(d.order.Uint16(src[read:]))
		if isHighSurrogate := r&0xfc00 == 0xd800; isHighSurrogate {
			if read+4 > len(src) {
				break
			}
			next := rune(d.order.Uint16(src[read+2:]))
			if isLowSurrogate := next&0xfc00 == 0xdc00; isLowSurrogate {
				read += 2
				r = utf16.DecodeRune(r, next)
			}
		}
		written += utf8.EncodeRune(dst[written:], r) // EncodeRune writes U+FFFD for a lone surrogate
	}
	return written, read, nil
}

// decodeComplete decodes all complete characters in src to UTF-8. It also returns the number of trailing bytes that
// belong to an incomplete character. It yields to other calls between pieces of output.
func (c *hostCall) decodeComplete(decoder transform.Transformer, src []byte) (out []byte, rest int) {
	// A chunk of a stream may be small, and then needs no large buffer: an input byte yields at most three bytes of UTF-8.
	piece := make([]byte, min(64<<10, 3*len(src)+16))
	for {
		written, read, err := decoder.Transform(piece, src, false)
		out = append(out, piece[:written]...)
		src = src[read:]
		c.st.checkpoint()
		if !errors.Is(err, transform.ErrShortDst) {
			return out, len(src)
		}
	}
}

// decodeAs implements opDecode for encodings other than UTF-8. Argument 3 is the label of the encoding. If fatal is set,
// it refuses invalid input.
func (c *hostCall) decodeAs(b []byte, fatal bool) value {
	const maxLabel = 64 // bytes
	e, name := encodingOf(string(c.textArg(3, maxLabel)))
	if c.badArgs || e == nil {
		return c.refuse(refuseInvalid)
	}
	var out []byte
	invalid := 0
	if table, ok := e.(*charmap.Charmap); ok {
		out, invalid = c.decodeSingleByte(table, b)
	} else {
		var rest int
		out, rest = c.decodeComplete(decoderOf(e, name), b)
		if rest > 0 {
			out = append(out, replacementChar...) // the incomplete character counts as one error
		}
		invalid = bytes.Count(out, replacementChar) - countReplacements(name, b)
	}
	if fatal && invalid > 0 {
		return c.refuse(refuseEncoding)
	}
	return c.newValue(fnNewStringLen, out)
}

// decodeSingleByte decodes a single-byte encoding to UTF-8, and counts the invalid bytes. If the table has no character
// for a byte from 0x80 to 0x9F, the standard maps it to the control character with the same number.
func (c *hostCall) decodeSingleByte(table *charmap.Charmap, src []byte) (out []byte, invalid int) {
	out = make([]byte, 0, len(src)+len(src)/8) // leave some room for characters of several bytes
	for piece := range slices.Chunk(src, 64<<10) {
		for _, b := range piece {
			r := table.DecodeByte(b)
			if r == utf8.RuneError && b >= 0x80 && b <= 0x9f {
				r = rune(b)
			} else if r == utf8.RuneError {
				invalid++
			}
			out = utf8.AppendRune(out, r)
		}
		c.st.checkpoint()
	}
	return out, invalid
}

var replacementChar = []byte("\uFFFD")

// countReplacements counts the U+FFFD characters that are genuinely encoded in the input b. A decoder also writes U+FFFD
// for each error, so the genuine ones must be subtracted to count the errors.
func countReplacements(encodingName string, b []byte) (n int) {
	switch {
	case encodingName == "gbk" || encodingName == "gb18030":
		return bytes.Count(b, []byte{0x84, 0x31, 0xa4, 0x37}) // U+FFFD in GB18030
	case strings.HasPrefix(encodingName, "utf-16"):
		low := 0 // index of the low byte in a code unit
		if encodingName == "utf-16be" {
			low = 1
		}
		for i := 0; i+1 < len(b); i += 2 {
			high := 1 - low
			codeUnit := rune(b[i+low]) | rune(b[i+high])<<8
			if codeUnit == utf8.RuneError {
				n++
			}
		}
	}
	return n
}
