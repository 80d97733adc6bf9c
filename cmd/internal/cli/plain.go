package cli

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// plain writes text for people: what files, reports, functions and peers put into it moves no cursor, changes no colour and reverses no
// line of the terminal that an operator reads before signing.
type plain struct{ w io.Writer }

// Write takes whole strings, as package fmt writes them.
func (p plain) Write(b []byte) (int, error) {
	if ordinary(b) {
		return p.w.Write(b)
	}
	if _, err := io.WriteString(p.w, Plain(string(b))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// ordinary reports whether b is ASCII that no terminal obeys: nearly all output is.
func ordinary(b []byte) bool {
	for _, c := range b {
		if c > '~' || (c < ' ' && c != '\n' && c != '\t') {
			return false
		}
	}
	return true
}

// Plain writes what a terminal would obey as \u001b and so on, and leaves everything else as it is. JSON stays the same JSON.
func Plain(s string) string {
	if strings.IndexFunc(s, obeyed) < 0 && utf8.ValidString(s) {
		return s
	}
	var b strings.Builder
	for i, r := range s {
		switch _, size := utf8.DecodeRuneInString(s[i:]); {
		case r == utf8.RuneError && size == 1:
			fmt.Fprintf(&b, `\x%02x`, s[i])
		case obeyed(r):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

// obeyed reports whether r is an order to a terminal and not text: control characters except line breaks and tabs, the separators
// that some take for line breaks, and what turns the direction of the text around it.
func obeyed(r rune) bool {
	switch {
	case r == '\n' || r == '\t':
		return false
	case r < ' ', r >= 0x7f && r < 0xa0:
		return true
	}
	return (r >= 0x2028 && r <= 0x202e) || (r >= 0x2066 && r <= 0x2069)
}
