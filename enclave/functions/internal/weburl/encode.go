package weburl

import "strings"

// set is a percent-encode set: the printable ASCII in it. Control characters and what is not ASCII belong to each.
type set string

const (
	controlSet      set = ""
	fragmentSet     set = " \"<>`"
	querySet        set = " \"#<>"
	specialQuerySet set = querySet + "'"
	pathSet         set = querySet + "?`{}"
	userinfoSet     set = pathSet + "/:;=@[\\]^|"
)

const upperHex = "0123456789ABCDEF"

func (s set) has(c byte) bool { return c < 0x20 || c > 0x7e || strings.IndexByte(string(s), c) >= 0 }

// encode writes the bytes of the set as %XX. A percent sign stays as it is: what was encoded before is not encoded twice.
func (s set) encode(text string) string {
	i := 0
	for i < len(text) && !s.has(text[i]) {
		i++
	}
	if i == len(text) {
		return text
	}
	b := append(make([]byte, 0, len(text)+16), text[:i]...)
	for ; i < len(text); i++ {
		if c := text[i]; s.has(c) {
			b = append(b, '%', upperHex[c>>4], upperHex[c&15])
		} else {
			b = append(b, c)
		}
	}
	return string(b)
}

func unhex(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c|0x20 && c|0x20 <= 'f':
		return c | 0x20 - 'a' + 10, true
	}
	return 0, false
}

// decode replaces %XX by its byte and leaves any other percent sign.
func decode(text string) string {
	if strings.IndexByte(text, '%') < 0 {
		return text
	}
	b := make([]byte, 0, len(text))
	for i := 0; i < len(text); i++ {
		if text[i] == '%' && i+2 < len(text) {
			hi, ok1 := unhex(text[i+1])
			lo, ok2 := unhex(text[i+2])
			if ok1 && ok2 {
				b = append(b, hi<<4|lo)
				i += 2
				continue
			}
		}
		b = append(b, text[i])
	}
	return string(b)
}
