package paste

import (
	"bytes"
	"encoding/hex"
	"errors"
	"strings"

	"github.com/claviger/claviger/internal/textfile"
)

// unarmoured returns what a file holds as binary or as text. isBinary tells the two apart.
func unarmoured(raw []byte, what string, isBinary func([]byte) bool) ([]byte, error) {
	if err := checkSize(raw); err != nil {
		return nil, err
	}
	if isBinary(raw) {
		return raw, nil
	}
	plain, err := readText(raw)
	if errors.Is(err, textfile.ErrText) {
		return nil, refuse("neither a binary %s nor text", what)
	}
	if err != nil {
		return nil, err
	}
	if out := fromDump(plain); out != nil {
		return out, nil
	}
	// Hexadecimal digits are letters of Base64 too, but neither a quote nor DER begins with digits alone there.
	if isHex(plain) {
		out := fromHex(plain)
		if out == nil { // a decimal list has numbers with one or three digits
			out = fromDecimal(plain)
		}
		if out == nil {
			return nil, refuse("an incomplete byte in the hexadecimal text; some of the text is missing")
		}
		return out, nil
	}
	if out := fromBase64(plain); out != nil {
		return out, nil
	}
	if before, _, found := bytes.Cut(plain, []byte("\n*")); found && isHex(before) {
		return nil, refuse("a hex dump in which * stands for missing lines; 'od -v' writes all of them")
	}
	if plain[0] == '{' || plain[0] == '<' {
		return nil, refuse("a whole document; save the value of the %s alone", what)
	}
	return nil, refuse("text that is neither hexadecimal digits nor Base64 of a %s; 'xxd -p FILE' and 'base64 FILE' write them", what)
}

// separators stand between hexadecimal digits.
const separators = " \t\r\n:,;[]{}\"'"

func isHex(text []byte) bool {
	return !bytes.ContainsFunc(text, func(r rune) bool { return !strings.ContainsRune("0123456789abcdefABCDEFxX\\"+separators, r) })
}

// fromHex decodes hexadecimal digits as tools and programming languages write them: in either case, in lines and groups of
// whole bytes, and with 0x or \x in front of each. It returns nil if there are no whole bytes.
func fromHex(text []byte) []byte {
	text = bytes.ReplaceAll(text, []byte(`\x`), []byte(" 0x"))
	out := make([]byte, 0, len(text)/2)
	for group := range bytes.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(separators, r) }) {
		digits, prefixed := bytes.CutPrefix(bytes.ToLower(group), []byte("0x"))
		if prefixed && len(digits) == 1 {
			digits = append([]byte{'0'}, digits...)
		}
		var err error
		if out, err = hex.AppendDecode(out, digits); err != nil {
			return nil
		}
	}
	if len(out) == 0 {
		return nil
	}
	return out
}

// Binary returns the content of a file that begins with magic, in binary, as hexadecimal digits or in Base64. What names it in
// errors.
func Binary(raw []byte, what, magic string) ([]byte, error) {
	return unarmoured(raw, what, func(raw []byte) bool { return bytes.HasPrefix(raw, []byte(magic)) })
}
