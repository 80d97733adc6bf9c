// Package textfile converts text files that users have saved to UTF-8 without a byte-order mark, which all of Claviger's formats expect.
// Editors and shells, especially on Windows, often add a byte-order mark or write UTF-16.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

var (
	// ErrText means that a file is not text, or ends in the middle of a character.
	ErrText = errors.New("not text")
	// ErrEncoding means that a file is text in a code page such as Windows-1252. The code page cannot be detected, and guessing it could
	// corrupt names in the file.
	ErrEncoding = errors.New("not encoded as UTF-8; save it as UTF-8")

	errZeros   = fmt.Errorf("%w: it has zero bytes, as binary data and UTF-16 without a byte-order mark do; save text as UTF-8", ErrText)
	errDamaged = fmt.Errorf("%w: it is marked as UTF-16, but has a damaged character or U+FFFD; save text as UTF-8", ErrText)
)

// newDecoder removes a byte-order mark, and converts UTF-16 if that mark says so. It leaves all other bytes as they are.
func newDecoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }

// NewReader is like Decode, for a stream. It replaces damaged UTF-16 with U+FFFD, so it must not read secrets.
func NewReader(r io.Reader) io.Reader { return transform.NewReader(r, newDecoder()) }

// Decode removes a byte-order mark, and converts the file from UTF-16 if that mark says so. Any other file is returned as a part of
// raw, whether or not it is UTF-8.
func Decode(raw []byte) ([]byte, error) {
	text, _, err := transform.Bytes(newDecoder(), raw)
	if err == nil && bytes.HasSuffix(raw, text) {
		clear(text) // the caller knows of no second copy of its secret
		return raw[len(raw)-len(text):], nil
	}
	// The decoder puts U+FFFD in place of a damaged character, which would alter a secret.
	if err != nil || bytes.ContainsRune(text, utf8.RuneError) {
		return nil, errDamaged
	}
	return text, nil
}

// Text returns the content of a text file as UTF-8. It applies Decode and Normalize.
func Text(raw []byte) ([]byte, error) {
	text, err := Decode(raw)
	if err != nil {
		return nil, err
	}
	text, err = Normalize(text)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(text) {
		return nil, ErrEncoding
	}
	return text, nil
}

// Normalize refuses decoded text that has a zero byte, and removes a Markdown code fence that was copied along with the content.
//
// Line numbers are preserved. So are line endings, except in a file that uses only carriage returns, where they become line feeds.
func Normalize(text []byte) ([]byte, error) {
	if err := CheckNoZeros(text); err != nil {
		return nil, err
	}
	if bytes.IndexByte(text, '\n') < 0 && bytes.IndexByte(text, '\r') >= 0 {
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	return stripCodeFence(text), nil
}

// CheckNoZeros returns an ErrText if decoded text has a zero byte.
func CheckNoZeros(text []byte) error {
	if bytes.IndexByte(text, 0) >= 0 {
		return errZeros
	}
	return nil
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
