package config

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"unicode/utf16"
)

type kinds struct {
	Text  string            `yaml:"text"`
	List  []string          `yaml:"list"`
	Names map[string]string `yaml:"names"`
	Whole uint64            `yaml:"whole"`
	Small int               `yaml:"small"`
	On    bool              `yaml:"on"`
	Sub   struct {
		Text named `yaml:"text"`
	} `yaml:"sub"`
	Inline `yaml:",inline"`
}

type named string

// Inline has to be exported for the decoder.
type Inline struct {
	Image string `yaml:"image"`
}

// A string field keeps text that looks like a number exactly as typed. The parser reports where earlier releases read another value.
func TestTextStaysAsTyped(t *testing.T) {
	t.Parallel()
	for text, before := range map[string]string{
		"1.10": "1.1", "1.0": "1", "007": "7", "010": "8", "0x1F": "31", "0o17": "15", "0b11": "3", "1_000": "1000", "+5": "5", "True": "true",
		".inf": "+Inf", ".nan": "NaN",
		"7": "7", "1.1": "1.1", "true": "true", "no": "no", "2026-01-31": "2026-01-31", "12:30": "12:30", "1.2.3": "1.2.3", "1e3": "1e3",
		"18446744073709551616": "18446744073709551616",
	} {
		v, read, err := parse[kinds]([]byte("text: " + text + "\nlist: [" + text + "]\nnames:\n  a: " + text + "\nsub: {text: " + text + "}\nimage: " + text + " # a comment\n"))
		reread := read.reread
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		if v.Text != text {
			t.Errorf("text = %q, want %q", v.Text, text)
		}
		if v.List[0] != text {
			t.Errorf("list[0] = %q, want %q", v.List[0], text)
		}
		if v.Names["a"] != text {
			t.Errorf("names.a = %q, want %q", v.Names["a"], text)
		}
		if string(v.Sub.Text) != text {
			t.Errorf("sub.text = %q, want %q", v.Sub.Text, text)
		}
		if v.Image != text {
			t.Errorf("image = %q, want %q", v.Image, text)
		}
		if before == text {
			if len(reread) != 0 {
				t.Errorf("%s: reported a changed meaning %v, want none", text, reread)
			}
			continue
		}
		if len(reread) != 5 {
			t.Fatalf("%s: the values with a changed meaning are %+v, want 5", text, reread)
		}
		if reread[0].Before != before {
			t.Errorf("%s: earlier meaning = %q, want %q", text, reread[0].Before, before)
		}
		if reread[0].Text != text {
			t.Errorf("reported text = %q, want %q", reread[0].Text, text)
		}
		if reread[0].Line != 1 {
			t.Errorf("%s: reported line = %d, want 1", text, reread[0].Line)
		}
		if reread[3].Key != "sub.text" {
			t.Errorf("%s: fourth key = %q, want sub.text", text, reread[3].Key)
		}
	}
}

func TestQuotedAndNullStrings(t *testing.T) {
	t.Parallel()
	v, read, err := parse[kinds]([]byte("text: \"1.10\"\nlist: ['007', \"a\\tb\"]\nimage:\nnames: {a: ~}\n"))
	reread := read.reread
	if err != nil || len(reread) != 0 {
		t.Fatalf("parse quoted strings: error %v, changed meanings %v; want neither", err, reread)
	}
	if v.Text != "1.10" {
		t.Errorf("double-quoted text = %q, want 1.10", v.Text)
	}
	if v.List[0] != "007" {
		t.Errorf("single-quoted text = %q, want 007", v.List[0])
	}
	if v.List[1] != "a\tb" {
		t.Errorf("escaped text = %q, want a tab between a and b", v.List[1])
	}
	if v.Image != "" {
		t.Errorf("a key without a value gives %q, want an empty string", v.Image)
	}
	if v.Names["a"] != "" {
		t.Errorf("~ gives %q, want an empty string", v.Names["a"])
	}
}

func TestWholeNumbers(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]uint64{
		"0": 0, "7": 7, "007": 7, "0x10": 16, "1_000": 1000, "1e3": 1000, "2.0": 2, `"12"`: 12, "18446744073709551615": 1<<64 - 1, "9007199254740993": 9007199254740993,
	} {
		if v, err := Parse[kinds]([]byte("whole: " + text)); err != nil || v.Whole != want {
			t.Errorf("%s is %d, %v; want %d", text, v.Whole, err, want)
		}
	}
	for text, says := range map[string]string{
		"2.9": "line 1: whole: 2.9 is not a whole number", "0.5": "not a whole number", "18446744073709551616": "in its range", "1e19": "in its range", "1e999": "in its range",
		`"2.9"`: "not a whole number", "010": "may mean 10 or 8", "-1": "", "two": "", ".inf": "", "true": "",
	} {
		if v, err := Parse[kinds]([]byte("whole: " + text)); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%s is %d, %v; want ErrInvalid with %q", text, v.Whole, err, says)
		}
	}
	if v, err := Parse[kinds]([]byte("small: -3")); err != nil || v.Small != -3 {
		t.Errorf("-3 is %d, %v; want -3", v.Small, err)
	}
	if v, err := Parse[kinds]([]byte("small: 9223372036854775808")); err == nil {
		t.Errorf("2^63 is %d; want an overflow error", v.Small)
	}
}

func TestValuesOfTheWrongTypeAreRefused(t *testing.T) {
	t.Parallel()
	for text, says := range map[string]string{
		"list: a":                            "line 1: list: want a list",
		"list:\n- a\n-\n- b":                 "line 3: list: an entry is empty",
		"text: [a]":                          "line 1: text: want one value",
		"on: maybe":                          "line 1: on: maybe is neither true nor false",
		"sub: x":                             "line 1: sub: want keys and their values, as in text: …",
		"sub:\n  txt: x":                     `line 2: there is no key "txt"; the keys here are text`,
		"txt: x":                             "text, list, names, whole, small, on, sub, image",
		"text: a\ntext: b":                   "line 2: text: the key is already defined in line 1",
		"text: M\xfcller":                    "line 1: text: M\ufffdller has characters that are not UTF-8",
		"? [a, b]\n: c":                      "there is no key",
		"- 1":                                "line 1: want keys and their values",
		"text:\u00a0a":                       "line 1 has a non-breaking space",
		"sub:\n\u00a0text: a":                "line 2 has a non-breaking space",
		"sub:\n\ttext: a":                    "line 2 is indented with a tab",
		"text: 'a":                           "end of stream",
		"text: a\n\tlist: b":                 "line 2",
		"text: " + nestToFileLimit("[", "]"): "max depth",
		"x: " + nestToFileLimit("[", "]"):    "max depth",
		nestToFileLimit("a: {", "}"):         "",
		nestToFileLimit("{", "}"):            "",
		nestToFileLimit("- ", "a"):           "",
		nestToFileLimit("? ", "a"):           "",
		"names: {" + nestToFileLimit("a: b, ", "") + "}": "names.a: the key is already defined in line 1",
	} {
		if v, err := Parse[kinds]([]byte(text)); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), says) || len(err.Error()) > 1000 {
			t.Errorf("parse %.40q: %+v, %.1000v; want a short ErrInvalid with %q", text, v, err, says)
		}
	}
	if v, err := Parse[kinds]([]byte("# M\xfcller\ntext: a")); err != nil || v.Text != "a" {
		t.Errorf("a comment in another encoding: %v", err)
	}
}

// nestToFileLimit returns the deepest nesting that fits into MaxFile.
func nestToFileLimit(open, closing string) string {
	n := MaxFile/(len(open)+len(closing)) - 16
	return strings.Repeat(open, n) + strings.Repeat(closing, n)
}

// The encoding, line endings and extra whitespace of a file do not change the result.
func TestSavedByEditors(t *testing.T) {
	t.Parallel()
	const text = "# größer\ntext: 1.10\nlist:\n  - a\n  - b\non: true\nsub:\n  text: x\n"
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	var wide []byte
	for _, u := range utf16.Encode([]rune("\ufeff" + windows)) {
		wide = binary.LittleEndian.AppendUint16(wide, u)
	}
	for name, raw := range map[string][]byte{
		"as it is": []byte(text), "byte-order mark": []byte("\ufeff" + text), "line ends of Windows": []byte(windows), "both": []byte("\ufeff" + windows),
		"UTF-16": wide, "no final newline": []byte(strings.TrimSuffix(text, "\n")), "blank lines": []byte("\n\n" + text + "\n\n"),
		"spaces at the ends": []byte(strings.ReplaceAll(text, "\n", "  \n")), "old line ends": []byte(strings.ReplaceAll(text, "\n", "\r")),
	} {
		v, err := Parse[kinds](raw)
		if err != nil {
			t.Fatalf("%s: parse the file: %v", name, err)
		}
		if v.Text != "1.10" {
			t.Errorf("%s: text = %q, want 1.10", name, v.Text)
		}
		if len(v.List) != 2 {
			t.Fatalf("%s: list = %q, want 2 entries", name, v.List)
		}
		if v.List[1] != "b" {
			t.Errorf("%s: list[1] = %q, want b", name, v.List[1])
		}
		if !v.On {
			t.Errorf("%s: on = false, want true", name)
		}
		if v.Sub.Text != "x" {
			t.Errorf("%s: sub.text = %q, want x", name, v.Sub.Text)
		}
	}
	if _, err := Parse[kinds]([]byte("text: a\x00b")); !errors.Is(err, ErrInvalid) {
		t.Errorf("a zero byte: %v; want ErrInvalid", err)
	}
}

func TestNumbersAsKeys(t *testing.T) {
	t.Parallel()
	type file struct {
		PCRs map[int]string `yaml:"pcrs"`
	}
	for _, text := range []string{`{"pcrs": {"4": "a", "11": "b"}}`, "pcrs: {4: a, 11: b}"} {
		if f, err := Parse[file]([]byte(text)); err != nil || f.PCRs[4] != "a" || f.PCRs[11] != "b" {
			t.Errorf("parse %s: %v, %v; want a in PCR 4 and b in PCR 11", text, f, err)
		}
	}
	for _, text := range []string{"pcrs: {4: a, 04: b}", "pcrs: {4: a, 0x4: b}", "pcrs: {four: a}"} {
		if f, err := Parse[file]([]byte(text)); err == nil {
			t.Errorf("%s is read as %v; want an error", text, f)
		}
	}
}
