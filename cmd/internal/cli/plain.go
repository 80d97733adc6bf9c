package cli

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// escapingWriter applies Plain to everything that is written. Output may contain text from files, reports, functions and
// peers. That text must not move the cursor, change colors or reverse a line that an operator reads before signing.
type escapingWriter struct{ w io.Writer }

// Write expects that b does not end in the middle of a UTF-8 sequence, which holds for the output of package fmt.
func (p escapingWriter) Write(b []byte) (int, error) {
	if isPlainASCII(b) {
		return p.w.Write(b)
	}
	if _, err := io.WriteString(p.w, Plain(string(b))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// isPlainASCII reports whether b contains only printable ASCII, newlines and tabs. Nearly all output does.
func isPlainASCII(b []byte) bool {
	for _, c := range b {
		if c > '~' || (c < ' ' && c != '\n' && c != '\t') {
			return false
		}
	}
	return true
}

// Plain replaces terminal control characters by escapes such as \u001b, and invalid UTF-8 by escapes such as \xff. Applied
// to JSON, it does not change the encoded value.
func Plain(s string) string {
	if strings.IndexFunc(s, isTerminalControl) < 0 && utf8.ValidString(s) {
		return s
	}
	var b strings.Builder
	for i, r := range s {
		_, size := utf8.DecodeRuneInString(s[i:])
		switch {
		case r == utf8.RuneError && size == 1:
			fmt.Fprintf(&b, `\x%02x`, s[i])
		case isTerminalControl(r):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

// isTerminalControl reports whether a terminal may interpret r instead of displaying it. That covers control characters
// other than newline and tab, the Unicode line and paragraph separators, and the bidirectional formatting characters.
func isTerminalControl(r rune) bool {
	switch {
	case r == '\n' || r == '\t':
		return false
	case r < ' ', r >= 0x7f && r < 0xa0:
		return true
	}
	return (r >= 0x2028 && r <= 0x202e) || (r >= 0x2066 && r <= 0x2069)
}
