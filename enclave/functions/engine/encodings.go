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

// encodingOf finds an encoding by a label of the WHATWG's Encoding Standard, and its name there. UTF-8 is the prelude's own.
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
		e = simplifiedchinese.GB18030 // which the standard decodes GBK with
	case "iso-8859-8-i":
		e = charmap.ISO8859_8
	}
	return e, name
}

// encoding answers with the name of the encoding that a label means or, if there are bytes too, with how many at their end begin a
// character of which more may come.
func (c *hostCall) encoding() value {
	label := string(c.text(1, 64))
	if c.bad {
		return c.refuse(refuseInvalid)
	}
	e, name := encodingOf(label)
	if e == nil {
		return c.refuse(refuseInvalid)
	}
	if tagOf(c.arg(2)) == tagUndefined {
		return c.make(fnNewStringLen, []byte(name))
	}
	src := c.copied(2, maxCodec)
	if c.bad {
		return c.refuse(refuseLarge)
	}
	if name == "iso-2022-jp" { // what its bytes mean depends on all before them
		return mkInt(int32(len(src)))
	}
	_, rest := c.transcode(decoderOf(e, name), src)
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

// utf16Decoder writes one U+FFFD for each lone surrogate. The decoder of x/text takes two low surrogates for one error.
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
		if isHigh := r&0xfc00 == 0xd800; isHigh && read+4 > len(src) {
			break
		} else if isHigh && d.order.Uint16(src[read+2:])&0xfc00 == 0xdc00 {
			read += 2
			r = utf16.DecodeRune(r, rune(d.order.Uint16(src[read:])))
		}
		written += utf8.EncodeRune(dst[written:], r)
	}
	return written, read, nil
}

// transcode decodes src up to the bytes at its end that begin a character and do not complete it. It gives way to other calls.
func (c *hostCall) transcode(decoder transform.Transformer, src []byte) (out []byte, rest int) {
	piece := make([]byte, min(64<<10, 3*len(src)+16)) // pieces of a stream can be small
	for {
		n, read, err := decoder.Transform(piece, src, false)
		out, src = append(out, piece[:n]...), src[read:]
		c.st.pause()
		if !errors.Is(err, transform.ErrShortDst) {
			return out, len(src)
		}
	}
}

// decodeAs is decode for other encodings than UTF-8. The last argument has the label.
func (c *hostCall) decodeAs(b []byte, fatal bool) value {
	e, name := encodingOf(string(c.text(3, 64)))
	if c.bad || e == nil {
		return c.refuse(refuseInvalid)
	}
	var out []byte
	wrong := 0
	if table, ok := e.(*charmap.Charmap); ok {
		out, wrong = c.decodeBytes(table, b)
	} else {
		var rest int
		if out, rest = c.transcode(decoderOf(e, name), b); rest > 0 {
			out = append(out, replacement...) // one for all of it
		}
		wrong = bytes.Count(out, replacement) - replacements(name, b)
	}
	if fatal && wrong > 0 {
		return c.refuse(refuseEncoding)
	}
	return c.make(fnNewStringLen, out)
}

// decodeBytes decodes an encoding of single bytes, and counts the errors. Where the table has no character for one of 0x80 to 0x9F, the
// standard has the control character of that number.
func (c *hostCall) decodeBytes(table *charmap.Charmap, src []byte) (out []byte, wrong int) {
	out = make([]byte, 0, len(src)+len(src)/8)
	for piece := range slices.Chunk(src, 64<<10) {
		for _, b := range piece {
			r := table.DecodeByte(b)
			if r == utf8.RuneError && b >= 0x80 && b <= 0x9f {
				r = rune(b)
			} else if r == utf8.RuneError {
				wrong++
			}
			out = utf8.AppendRune(out, r)
		}
		c.st.pause()
	}
	return out, wrong
}

var replacement = []byte("\uFFFD")

// replacements counts the characters U+FFFD that b really has. A decoder writes one for each error too.
func replacements(name string, b []byte) (n int) {
	switch {
	case name == "gbk" || name == "gb18030":
		return bytes.Count(b, []byte{0x84, 0x31, 0xa4, 0x37})
	case strings.HasPrefix(name, "utf-16"):
		low := 0
		if name == "utf-16be" {
			low = 1
		}
		for i := 0; i+1 < len(b); i += 2 {
			if rune(b[i+low])|rune(b[i+1-low])<<8 == utf8.RuneError {
				n++
			}
		}
	}
	return n
}
