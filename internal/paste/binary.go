package paste

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/textfile"
)

// decodeBinaryOrText returns the binary content of a file. If isBinary accepts raw, that is raw itself. Otherwise the file
// must be text: a hex dump, hexadecimal digits, a list of decimal bytes, or Base64. contentName, such as "quote", is for
// error messages.
func decodeBinaryOrText(raw []byte, contentName string, isBinary func([]byte) bool) ([]byte, error) {
	if err := checkSize(raw); err != nil {
		return nil, err
	}
	if isBinary(raw) {
		return raw, nil
	}
	plain, err := readText(raw)
	if errors.Is(err, textfile.ErrText) {
		return nil, fmt.Errorf("neither a binary %s nor text (%w)", contentName, err)
	}
	if err != nil {
		return nil, err
	}

	if out := fromDump(plain); out != nil {
		return out, nil
	}
	// Hexadecimal digits are also valid Base64. But the Base64 of a quote or of DER never consists of them alone, so
	// hexadecimal is tried first.
	if isHex(plain) {
		out := fromHex(plain)
		if out == nil { // a decimal list fails as hexadecimal, because some numbers have one or three digits
			out = fromDecimal(plain)
		}
		if out == nil {
			return nil, formatError("an incomplete byte in the hexadecimal text; some of the text is missing")
		}
		return out, nil
	}
	if out := fromBase64(plain); out != nil {
		return out, nil
	}

	// No format fits. Recognise common mistakes, to give a useful error.
	if before, _, found := bytes.Cut(plain, []byte("\n*")); found && isHex(before) {
		return nil, formatError("a hex dump in which * stands for missing lines; 'od -v' writes all of them")
	}
	if plain[0] == '{' || plain[0] == '<' {
		return nil, formatError("a whole document; save the value of the %s alone", contentName)
	}
	return nil, formatError("text that is neither hexadecimal digits nor Base64 of a %s; 'xxd -p FILE' and 'base64 FILE' write them", contentName)
}

// separators are the characters that may occur between groups of digits.
const separators = " \t\r\n:,;[]{}\"'"

func isSeparator(r rune) bool { return strings.ContainsRune(separators, r) }

// isHex reports whether text consists only of hexadecimal digits, the characters of 0x and \x, and separators.
func isHex(text []byte) bool {
	const allowed = "0123456789abcdefABCDEFxX\\" + separators
	return !bytes.ContainsFunc(text, func(r rune) bool { return !strings.ContainsRune(allowed, r) })
}

// fromHex decodes hexadecimal digits as tools and programming languages write them: in upper or lower case, in lines and
// groups of whole bytes, and optionally with 0x or \x before each group. It returns nil if a group does not decode to
// whole bytes, or if there are no digits.
func fromHex(text []byte) []byte {
	text = bytes.ReplaceAll(text, []byte(`\x`), []byte(" 0x"))
	out := make([]byte, 0, len(text)/2)
	for group := range bytes.FieldsFuncSeq(text, isSeparator) {
		digits, prefixed := bytes.CutPrefix(bytes.ToLower(group), []byte("0x"))
		if prefixed && len(digits) == 1 { // C allows 0x5 for the byte 0x05
			digits = append([]byte{'0'}, digits...)
		}
		var err error
		out, err = hex.AppendDecode(out, digits)
		if err != nil {
			return nil
		}
	}
	if len(out) == 0 {
		return nil
	}
	return out
}

// Binary returns the binary content of a file. The file is taken as binary if it begins with magic. Otherwise it must hold
// the content as text, such as hexadecimal digits or Base64. contentName is for error messages.
func Binary(raw []byte, contentName, magic string) ([]byte, error) {
	return decodeBinaryOrText(raw, contentName, func(raw []byte) bool { return bytes.HasPrefix(raw, []byte(magic)) })
}
