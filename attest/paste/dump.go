package paste

import (
	"bytes"
	"encoding/hex"
	"strconv"
	"strings"
)

// fromDecimal decodes a list of bytes as JSON, Python, Rust and Go print it. It returns nil if the text is anything else.
func fromDecimal(text []byte) (out []byte) {
	for number := range bytes.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(separators, r) }) {
		b, err := strconv.ParseUint(string(number), 10, 8)
		if err != nil || (len(number) > 1 && number[0] == '0') { // a zero in front means hexadecimal or octal
			return nil
		}
		out = append(out, byte(b))
	}
	return out
}

// fromDump decodes the output of xxd, hexdump and 'od -tx1'. Each line begins with its offset, which must be right.
// It returns nil if the text is anything else.
func fromDump(text []byte) []byte {
	if !bytes.HasPrefix(text, []byte("000000")) {
		return nil
	}
	if out := dumpIn(16, string(text)); out != nil {
		return out
	}
	return dumpIn(8, string(text))
}

// dumpIn is fromDump for offsets in one base.
func dumpIn(base int, text string) []byte {
	var out, last []byte
	lines, repeats := 0, false
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line == "*" { // the line before repeats up to the next offset
			repeats = true
			continue
		}
		first, rest, _ := strings.Cut(line, " ")
		digits, xxd := strings.CutSuffix(first, ":")
		offset, err := strconv.ParseUint(digits, base, 32)
		if err != nil || offset > MaxFile {
			return nil
		}
		for repeats && len(last) > 0 && len(out) < int(offset) {
			out = append(out, last...)
		}
		if rest == "" && len(out) == int(offset)+1 { // hexdump fills its last word with a zero
			out = out[:offset]
		}
		if last, err = dumpLine(rest, xxd); err != nil || len(out) != int(offset) {
			return nil
		}
		out, lines, repeats = append(out, last...), lines+1, false
	}
	if lines < 2 || repeats {
		return nil
	}
	return out
}

// dumpLine decodes a line without its offset, and leaves out the column of characters.
func dumpLine(line string, xxd bool) (out []byte, err error) {
	if xxd {
		line, _, _ = strings.Cut(line, "  ")
	} else if at := strings.IndexAny(line, "|>"); at >= 0 {
		line = line[:at]
	}
	for group := range strings.FieldsSeq(line) {
		if !xxd && len(group) == 4 { // hexdump prints little-endian words
			group = group[2:] + group[:2]
		}
		if out, err = hex.AppendDecode(out, []byte(group)); err != nil {
			return nil, err
		}
	}
	return out, nil
}
