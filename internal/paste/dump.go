package paste

import (
	"bytes"
	"encoding/hex"
	"strconv"
	"strings"
)

// fromDecimal decodes a list of bytes as JSON, Python, Rust and Go print it. It returns nil if the text is anything else.
func fromDecimal(text []byte) (out []byte) {
	for number := range bytes.FieldsFuncSeq(text, isSeparator) {
		b, err := strconv.ParseUint(string(number), 10, 8)
		if err != nil || (len(number) > 1 && number[0] == '0') { // a leading zero suggests hexadecimal or octal
			return nil
		}
		out = append(out, byte(b))
	}
	return out
}

// fromDump decodes the output of xxd, hexdump and 'od -tx1'. Each line must begin with its correct offset, in hexadecimal
// or in octal. It returns nil if the text is anything else.
func fromDump(text []byte) []byte {
	if !bytes.HasPrefix(text, []byte("000000")) { // the first offset is zero, and all these tools print at least six digits
		return nil
	}
	const hexadecimal, octal = 16, 8
	if out := fromDumpInBase(hexadecimal, string(text)); out != nil {
		return out
	}
	return fromDumpInBase(octal, string(text))
}

// fromDumpInBase is like fromDump, for offsets in the given base.
func fromDumpInBase(base int, text string) []byte {
	var out, previousLine []byte
	linesRead := 0
	repeatPrevious := false
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "*" { // the previous line repeats up to the next offset
			repeatPrevious = true
			continue
		}

		offsetField, rest, _ := strings.Cut(line, " ")
		digits, isXXD := strings.CutSuffix(offsetField, ":")
		offset, err := strconv.ParseUint(digits, base, 32)
		if err != nil || offset > MaxFile {
			return nil
		}
		for repeatPrevious && len(previousLine) > 0 && len(out) < int(offset) {
			out = append(out, previousLine...)
		}
		// The final line has no data, only the total length as its offset. If that length is odd, hexdump has padded the last
		// word with a zero, which is removed here.
		if rest == "" && len(out) == int(offset)+1 {
			out = out[:offset]
		}

		data, err := decodeDumpLine(rest, isXXD)
		if err != nil || len(out) != int(offset) {
			return nil
		}
		out = append(out, data...)
		previousLine = data
		linesRead++
		repeatPrevious = false
	}
	if linesRead < 2 || repeatPrevious { // a single line is not taken as a dump, and a * needs an offset after it
		return nil
	}
	return out
}

// decodeDumpLine decodes the part of a line that follows the offset. It ignores the column of characters at the end.
func decodeDumpLine(line string, isXXD bool) (out []byte, err error) {
	if isXXD {
		line, _, _ = strings.Cut(line, "  ") // two spaces precede xxd's column of characters
	} else if at := strings.IndexAny(line, "|>"); at >= 0 { // hexdump -C and od begin that column with | and >
		line = line[:at]
	}
	for group := range strings.FieldsSeq(line) {
		if !isXXD && len(group) == 4 { // hexdump prints little-endian words
			group = group[2:] + group[:2]
		}
		out, err = hex.AppendDecode(out, []byte(group))
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
