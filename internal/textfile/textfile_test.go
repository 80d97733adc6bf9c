package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

func utf16Bytes(text string, order binary.AppendByteOrder) (raw []byte) {
	for _, u := range utf16.Encode([]rune(text)) {
		raw = order.AppendUint16(raw, u)
	}
	return raw
}

func TestTextIsTheSameHoweverItWasSaved(t *testing.T) {
	t.Parallel()
	const text = "{\"name\": \"東京 😀\"}\r\n"
	little, big := utf16Bytes(text, binary.LittleEndian), utf16Bytes(text, binary.BigEndian)
	for name, raw := range map[string][]byte{
		"UTF-8": []byte(text), "UTF-8 with a mark": []byte("\ufeff" + text),
		"UTF-16LE with a mark": append([]byte{0xff, 0xfe}, little...),
		"UTF-16BE with a mark": append([]byte{0xfe, 0xff}, big...),
	} {
		if got, err := Text(raw); err != nil || string(got) != text {
			t.Errorf("%s: Text = %q, %v; want %q", name, got, err, text)
		}
	}
}

func TestRefusalsNameTheirCause(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		raw  []byte
		want string
	}{
		"UTF-16LE without a mark": {utf16Bytes("key=é", binary.LittleEndian), "UTF-16 without a byte-order mark"},
		"UTF-16BE without a mark": {utf16Bytes("key=a", binary.BigEndian), "UTF-16 without a byte-order mark"},
		"truncated UTF-16":        {utf16Bytes("\ufeffkey=😀", binary.LittleEndian)[:12], "damaged character"},
		"a code page":             {[]byte("\ufeffkey=\xe9"), "not encoded as UTF-8"},
	} {
		if _, err := Text(test.raw); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want an error with %q", name, err, test.want)
		}
	}
}

// A caller that clears what it has read leaves no copy of a key behind.
func TestUTF8IsNotCopied(t *testing.T) {
	t.Parallel()
	raw := []byte("\ufeffkey")
	text, err := Text(raw)
	clear(raw)
	if err != nil || string(text) != "\x00\x00\x00" {
		t.Errorf("after clearing the file: text = %q, %v; want three zeros", text, err)
	}
}

func TestTextStripsCodeFences(t *testing.T) {
	t.Parallel()
	for raw, want := range map[string]string{
		"```yaml\na: 1\n```\n":       "\na: 1\n", // errors name the line of the file
		"\ufeff```\r\n{}\r\n```\r\n": "\n{}\r\n",
		"```\n```":                   "\n",
		"```yaml\na: 1\n":            "```yaml\na: 1\n",
		"``` a ```":                  "``` a ```",
		"a: 1\rb: 2\r":               "a: 1\nb: 2\n",
		"a: 1\r\nb: 2\r":             "a: 1\r\nb: 2\r",
	} {
		if got, err := Text([]byte(raw)); err != nil || string(got) != want {
			t.Errorf("Text(%q) = %q, %v; want %q", raw, got, err, want)
		}
	}
}

func TestTextRefusesBinaryData(t *testing.T) {
	t.Parallel()
	for name, raw := range map[string][]byte{
		"half a character": {0xff, 0xfe, '{', 0, '}'}, "zeros": {0, 0, 0, 0}, "a zero byte": []byte("ab\x00c"),
		"a zero in UTF-16": {'a', 0, 0, 0}, "UTF-32": {0xff, 0xfe, 0, 0, '{', 0, 0, 0},
		"half a pair": {0xff, 0xfe, 'a', 0, 0x00, 0xd8, 'b', 0},
	} {
		if got, err := Text(raw); !errors.Is(err, ErrText) || got != nil {
			t.Errorf("%s: Text = %q, %v; want only ErrText", name, got, err)
		}
	}
	if got, err := Text([]byte("name: M\xfcller")); !errors.Is(err, ErrEncoding) || got != nil {
		t.Errorf("Windows-1252: %q, %v", got, err)
	}
	if got, err := Text([]byte("\ufffd")); err != nil || string(got) != "\ufffd" {
		t.Errorf("a replacement character that was there: %q, %v", got, err)
	}
	if got, err := Text(nil); err != nil || len(got) != 0 {
		t.Errorf("nothing: %q, %v", got, err)
	}
}

func FuzzText(f *testing.F) {
	for _, seed := range []string{"", "a", "\ufeffa", "\xff\xfea\x00", "\xfe\xff\x00a", "a\x00b\x00", "\x00a"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if text, err := Text(raw); err == nil && (bytes.IndexByte(text, 0) >= 0 || !utf8.Valid(text)) {
			t.Errorf("%q is no text", text)
		}
	})
}
