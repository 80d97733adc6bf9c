// Package textfile converts text files that users have saved to UTF-8 without a byte-order mark, which all of Claviger's formats expect.
// Editors and shells, especially on Windows, often add a byte-order mark or write UTF-16.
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
	// ErrText means that a file is not text, or ends in the middle of a character.
	ErrText = errors.New("not text in UTF-8 or UTF-16")
	// ErrEncoding means that a file is text in a code page such as Windows-1252. The code page cannot be detected, and guessing it could
	// corrupt names in the file.
	ErrEncoding = errors.New("not encoded as UTF-8; save it as UTF-8")
)

// Text returns the content of a text file as UTF-8 without a byte-order mark. It also removes a Markdown code fence that was copied along
// with the content.
//
// Text recognizes UTF-16 even without a byte-order mark. That works because all the formats that it is used for, such as JSON, YAML, PEM and
// hexadecimal digits, begin with an ASCII character and contain no zero byte.
//
// Line numbers are preserved. So are line endings, except in a file that uses only carriage returns, where they become line feeds.
func Text(raw []byte) ([]byte, error) {
	text, err := decodeToUTF8(raw)
	if err != nil {
		return nil, err
	}
	if bytes.IndexByte(text, '\n') < 0 && bytes.IndexByte(text, '\r') >= 0 {
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	return stripCodeFence(text), nil
}

// stripCodeFence removes a Markdown code fence that encloses all of text. It leaves the first line empty, to preserve line numbers.
func stripCodeFence(text []byte) []byte {
	const fence = "```"
	trimmed := bytes.TrimRight(text, " \t\r\n")
	if !bytes.HasPrefix(text, []byte(fence)) || !bytes.HasSuffix(trimmed, []byte("\n"+fence)) {
		return text
	}
	firstLineEnd := bytes.IndexByte(trimmed, '\n')
	return trimmed[firstLineEnd : len(trimmed)-len(fence)]
}

func decodeToUTF8(raw []byte) ([]byte, error) {
	raw = bytes.TrimPrefix(raw, []byte("\xef\xbb\xbf")) // the byte-order mark of UTF-8
	switch {
	case bytes.HasPrefix(raw, []byte{0xff, 0xfe}): // the byte-order marks of UTF-16
		return fromUTF16(raw[2:], binary.LittleEndian)
	case bytes.HasPrefix(raw, []byte{0xfe, 0xff}):
		return fromUTF16(raw[2:], binary.BigEndian)
	case len(raw) > 1 && raw[0] != 0 && raw[1] == 0: // no mark, but an ASCII character in UTF-16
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
	// Decode replaces unpaired surrogates, so encoding the result again detects them.
	runes := utf16.Decode(units)
	if slices.Contains(units, 0) || !slices.Equal(utf16.Encode(runes), units) {
		return nil, ErrText
	}
	return []byte(string(runes)), nil
}
