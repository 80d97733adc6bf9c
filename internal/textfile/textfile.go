// Package textfile reads text files as people save them. Editors and shells, those of Windows above all, put a byte-order mark in
// front or write UTF-16, and the formats of this project are UTF-8 without a mark.
package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"unicode/utf16"
	"unicode/utf8"
)

var (
	// ErrText says that a file is not text, or breaks off within a character.
	ErrText = errors.New("not text in UTF-8 or UTF-16")
	// ErrEncoding says that a file is text in a code page such as Windows-1252. Which one cannot be told, so names in it would be altered.
	ErrEncoding = errors.New("not encoded as UTF-8; save it as UTF-8")
)

// Text returns the content of a text file in UTF-8, without a byte-order mark, and without the fence of Markdown that was copied with it.
// All formats it is for, such as JSON, YAML, PEM and hexadecimal digits, begin with an ASCII character and hold no zero byte, so UTF-16
// without a mark is recognised too. Lines keep their numbers and their ends, unless these are a carriage return alone.
func Text(raw []byte) ([]byte, error) {
	text, err := decoded(raw)
	if err != nil {
		return nil, err
	}
	if bytes.IndexByte(text, '\n') < 0 && bytes.IndexByte(text, '\r') >= 0 {
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	if fence := []byte("```"); bytes.HasPrefix(text, fence) {
		if end := bytes.TrimRight(text, " \t\r\n"); bytes.HasSuffix(end, append([]byte("\n"), fence...)) {
			return end[bytes.IndexByte(end, '\n') : len(end)-len(fence)], nil
		}
	}
	return text, nil
}

func decoded(raw []byte) ([]byte, error) {
	if text, marked := bytes.CutPrefix(raw, []byte("\xef\xbb\xbf")); marked {
		raw = text
	}
	switch {
	case bytes.HasPrefix(raw, []byte{0xff, 0xfe}):
		return fromUTF16(raw[2:], binary.LittleEndian)
	case bytes.HasPrefix(raw, []byte{0xfe, 0xff}):
		return fromUTF16(raw[2:], binary.BigEndian)
	case len(raw) > 1 && raw[0] != 0 && raw[1] == 0:
		return fromUTF16(raw, binary.LittleEndian)
	case len(raw) > 1 && raw[0] == 0 && raw[1] != 0:
		return fromUTF16(raw, binary.BigEndian)
	case bytes.IndexByte(raw, 0) >= 0:
		return nil, ErrText
	case !utf8.Valid(raw):
		return nil, ErrEncoding
	}
	return raw, nil
}

func fromUTF16(raw []byte, order binary.ByteOrder) ([]byte, error) {
	if len(raw)%2 != 0 {
		return nil, ErrText
	}
	units := make([]uint16, len(raw)/2)
	for i := range units {
		units[i] = order.Uint16(raw[2*i:])
	}
	runes := utf16.Decode(units) // replaces halves of a pair, which then do not come back
	if slices.Contains(units, 0) || !slices.Equal(utf16.Encode(runes), units) {
		return nil, ErrText
	}
	return []byte(string(runes)), nil
}
