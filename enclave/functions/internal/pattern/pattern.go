package pattern

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// ErrPattern reports a pattern that is wrong, or that has no translation: a case-sensitive part of one that ignores case, and
// references to groups and properties of letters in a part that ignores case.
var ErrPattern = errors.New("pattern: not a regular expression that can be compiled")

// Bounds on a translation. Nobody else gets its processor meanwhile, and its memory is not the script's.
const (
	maxDepth  = 200
	maxText   = 1 << 20  // bytes before and after
	maxWork   = 16 << 20 // bytes copied and letters looked up for classes
	maxGroups = 255      // which is more than the compiler takes
)

// Flags are those of the expression that change what its text means.
type Flags struct {
	IgnoreCase, Multiline, DotAll, Unicode, Sets bool // i, m, s, u, v
}

// byCodePoint reports whether the text is read by code points, and not by UTF-16 code units.
func (f Flags) byCodePoint() bool { return f.Unicode || f.Sets }

// Translate returns the pattern in the older notation, or the same slice where nothing is newer. Surrogates may be encoded by
// themselves, as in CESU-8.
func Translate(text []byte, f Flags) ([]byte, error) {
	if !newer(text, f) {
		return text, nil
	}
	if len(text) > maxText {
		return nil, fmt.Errorf("%w: it has %d bytes", ErrPattern, len(text))
	}
	t := &translator{in: decode(text), flags: f, names: map[string][]int{}}
	if t.findNames(); t.groups > maxGroups {
		return nil, fmt.Errorf("%w: it has more than %d groups", ErrPattern, maxGroups)
	}
	t.pos = 0
	t.disjunction(mode{f.IgnoreCase, f.Multiline, f.DotAll})
	if t.bad || t.pos < len(t.in) {
		return nil, fmt.Errorf("%w, at character %d", ErrPattern, t.pos)
	}
	return t.out, nil
}

// newer reports whether a pattern may have something newer. Most have not, so it looks at the bytes only.
func newer(text []byte, f Flags) bool {
	if f.Sets && bytes.IndexByte(text, '[') >= 0 {
		return true
	}
	var names [][]byte
	for {
		at := bytes.Index(text, []byte("(?"))
		if at < 0 {
			return false
		}
		text = text[at+2:]
		if len(text) == 0 {
			return false
		}
		switch text[0] {
		case 'i', 'm', 's', '-':
			return true
		case '<':
			name, _, ok := bytes.Cut(text[1:], []byte(">"))
			if !ok || len(name) == 0 || name[0] == '=' || name[0] == '!' {
				continue
			}
			if len(names) > 255 || bytes.IndexByte(name, '\\') >= 0 || slices.ContainsFunc(names, func(n []byte) bool { return bytes.Equal(n, name) }) {
				return true
			}
			names = append(names, name)
		}
	}
}

func decode(text []byte) []rune {
	runes := make([]rune, 0, len(text))
	for len(text) > 0 {
		r, n := utf8.DecodeRune(text)
		if r == utf8.RuneError && n == 1 && len(text) >= 3 && text[0] == 0xED { // a surrogate
			r, n = 0xD000|rune(text[1]&0x3F)<<6|rune(text[2]&0x3F), 3
		}
		runes, text = append(runes, r), text[n:]
	}
	return runes
}

// mode is what the modifiers say at some place.
type mode struct{ ignoreCase, multiline, dotAll bool }

type translator struct {
	in     []rune
	pos    int
	out    []byte
	flags  Flags
	names  map[string][]int // the numbers of the groups with each name
	groups int
	depth  int
	work   int
	bad    bool
}

func (t *translator) fail() { t.bad, t.pos = true, len(t.in) }

func (t *translator) spend(work int) {
	if t.work += work; t.work > maxWork {
		t.fail()
	}
}

func (t *translator) peek() rune {
	if t.pos >= len(t.in) {
		return -1
	}
	return t.in[t.pos]
}

func (t *translator) next() rune {
	c := t.peek()
	if c < 0 {
		t.fail()
		return -1
	}
	t.pos++
	return c
}

// accept takes a text if it comes next.
func (t *translator) accept(text string) bool {
	end := t.pos + len(text)
	if end > len(t.in) || string(t.in[t.pos:end]) != text {
		return false
	}
	t.pos = end
	return true
}

func (t *translator) put(text string) {
	if len(t.out)+len(text) > maxText {
		t.fail()
		return
	}
	t.out = append(t.out, text...)
}

// literal is a character as it may stand anywhere in a pattern where it stood already.
func (t *translator) literal(c rune) string {
	switch {
	case c > 0 && c < utf8.RuneSelf:
		return string(c)
	case t.flags.byCodePoint():
		return fmt.Sprintf(`\u{%x}`, c)
	}
	return fmt.Sprintf(`\u%04x`, c)
}

// expands reports whether letters have to be written in all their forms here.
func (t *translator) expands(m mode) bool { return m.ignoreCase && !t.flags.IgnoreCase }

// findNames counts the groups, because a reference may come before its group.
func (t *translator) findNames() {
	for t.pos < len(t.in) && t.groups <= maxGroups {
		switch t.next() {
		case '\\':
			t.pos++
		case '[':
			for depth := 1; depth > 0 && t.pos < len(t.in); {
				switch t.next() {
				case '\\':
					t.pos++
				case '[':
					if t.flags.Sets {
						depth++
					}
				case ']':
					depth--
				}
			}
		case '(':
			if t.peek() != '?' {
				t.groups++
			} else if t.accept("?<") && t.peek() != '=' && t.peek() != '!' {
				t.groups++
				name := t.name()
				t.names[name] = append(t.names[name], t.groups)
			}
		}
	}
}

// name reads the name of a group up to its bracket.
func (t *translator) name() string {
	var name []rune
	for {
		c := t.next()
		if c < 0 || c == '>' {
			return string(name)
		}
		if c == '\\' {
			if !t.accept("u") {
				t.fail()
			}
			c = t.codePoint()
		}
		if at := t.pos; 0xD800 <= c && c < 0xDC00 { // the other half, in either notation
			next := t.next()
			if next == '\\' && t.accept("u") {
				next = t.codePoint()
			}
			if 0xDC00 <= next && next < 0xE000 {
				c = 0x10000 + (c-0xD800)<<10 + next - 0xDC00
			} else {
				t.pos = at
			}
		}
		name = append(name, c)
	}
}

// codePoint reads what stands behind \u.
func (t *translator) codePoint() rune {
	if t.accept("{") {
		start := t.pos
		for t.peek() >= 0 && t.peek() != '}' {
			t.pos++
		}
		text := string(t.in[start:t.pos])
		t.next()
		if v, err := strconv.ParseUint(text, 16, 32); err == nil && v <= utf8.MaxRune {
			return rune(v)
		}
		t.fail()
		return -1
	}
	return t.hex(4)
}

func (t *translator) hex(digits int) rune {
	if t.pos+digits <= len(t.in) {
		if v, err := strconv.ParseUint(string(t.in[t.pos:t.pos+digits]), 16, 32); err == nil {
			t.pos += digits
			return rune(v)
		}
	}
	t.fail()
	return -1
}

// disjunction translates up to a closing bracket or the end, and returns the names of the groups in it.
func (t *translator) disjunction(m mode) (names []string) {
	if t.depth++; t.depth > maxDepth {
		t.fail()
	}
	defer func() { t.depth-- }()
	var here []string // in this alternative: all its groups may take part in a match, so each has a name of its own
	for t.pos < len(t.in) && t.peek() != ')' {
		switch c := t.next(); c {
		case '|':
			names, here = append(names, here...), nil
			t.put("|")
		case '(':
			for _, name := range t.group(m) {
				if slices.Contains(here, name) {
					t.fail()
				}
				here = append(here, name)
			}
		case '[':
			t.class(m)
		case '\\':
			t.escape(m)
		case '.':
			t.put(when(m.dotAll == t.flags.DotAll, ".", when(m.dotAll, "[^]", notLineEnd)))
		case '^':
			t.assertion(when(m.multiline == t.flags.Multiline, "^", when(m.multiline, "(?<!"+notLineEnd+")", "(?<![^])")))
		case '$':
			t.assertion(when(m.multiline == t.flags.Multiline, "$", when(m.multiline, "(?!"+notLineEnd+")", "(?![^])")))
		default:
			t.character(c, m)
		}
	}
	// The same name may be in several alternatives, and counts once for what is around them.
	names = append(names, here...)
	slices.Sort(names)
	return slices.Compact(names)
}

const notLineEnd = `[^\n\r\u2028\u2029]`

func when(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

// assertion puts what takes no character, and therefore no repetition.
func (t *translator) assertion(text string) {
	if strings.ContainsRune("*+?", t.peek()) {
		t.fail()
	}
	t.put(text)
}

func (t *translator) group(m mode) (names []string) {
	for _, start := range []string{"?:", "?=", "?!", "?<=", "?<!"} {
		if t.accept(start) {
			t.put("(" + start)
			return t.inner(m)
		}
	}
	switch {
	case t.accept("?<"):
		name := t.name()
		t.put("(?<")
		for _, c := range name {
			if c > 0xFFFF && !t.flags.byCodePoint() {
				t.put(fmt.Sprintf(`\u%04x\u%04x`, 0xD800+(c-0x10000)>>10, 0xDC00+(c-0x10000)&0x3FF))
			} else {
				t.put(t.literal(c))
			}
		}
		t.put(">")
		if names = t.inner(m); slices.Contains(names, name) {
			t.fail()
		}
		return append(names, name)
	case t.accept("?"):
		t.put("(?:")
		return t.inner(t.modifiers(m))
	}
	t.put("(")
	return t.inner(m)
}

func (t *translator) inner(m mode) []string {
	names := t.disjunction(m)
	if t.next() != ')' {
		t.fail()
	}
	t.put(")")
	return names
}

// modifiers reads them up to their colon.
func (t *translator) modifiers(m mode) mode {
	seen, value := "", true
	for {
		c := t.next()
		switch {
		case c < 0 || strings.ContainsRune(seen, c):
			t.fail()
			return m
		case c == ':':
			if seen == "-" || !m.ignoreCase && t.flags.IgnoreCase {
				t.fail()
			}
			return m
		case c == 'i':
			m.ignoreCase = value
		case c == 'm':
			m.multiline = value
		case c == 's':
			m.dotAll = value
		case c == '-':
			value = false
		default:
			t.fail()
		}
		seen += string(c)
	}
}

func (t *translator) character(c rune, m mode) {
	if forms := t.forms(c, m); len(forms) > 0 {
		t.put("[" + t.literal(c) + t.ranges(forms) + "]")
		return
	}
	t.put(t.literal(c))
}

// escape translates what stands behind a backslash, outside of classes.
func (t *translator) escape(m mode) {
	start := t.pos
	c := t.next()
	expands, unicode := t.expands(m), t.flags.byCodePoint()
	switch {
	case c == 'k' && (unicode || len(t.names) > 0):
		if !t.accept("<") {
			t.fail()
		}
		groups := t.names[t.name()]
		if len(groups) == 0 || expands {
			t.fail()
		}
		t.put("(?:") // at most one of the groups has taken part, and the others match nothing
		for _, n := range groups {
			t.put(fmt.Sprintf(`(?:\%d)`, n))
		}
		t.put(")")
		return
	case '1' <= c && c <= '9' && expands && (unicode || c-'0' <= rune(t.groups)):
		t.fail()
	case c == 'p' || c == 'P':
		if unicode {
			t.property(m)
		}
	case expands && unicode && c == 'w':
		t.put(wordInAnyCase)
		return
	case expands && unicode && c == 'W':
		t.put(`[^\w\u017f\u212a]`)
		return
	case expands && unicode && (c == 'b' || c == 'B'):
		const at = `(?<=` + wordInAnyCase + `)(?!` + wordInAnyCase + `)|(?<!` + wordInAnyCase + `)(?=` + wordInAnyCase + `)`
		t.put(when(c == 'b', `(?:`+at+`)`, `(?!`+at+`)`))
		return
	case strings.ContainsRune("bBdDsSwWfnrtv0", c):
	case c == 'c':
		if t.controls() {
			t.pos++
		}
	case expands:
		t.pos = start
		if c = t.escaped(); c >= 0 {
			t.character(c, m)
			return
		}
	}
	t.put(`\`)
	for _, c := range t.in[start:t.pos] {
		t.put(t.literal(c))
	}
}

// wordInAnyCase are the letters of words where case is ignored: ſ and the Kelvin sign are forms of s and k.
const wordInAnyCase = `[\w\u017f\u212a]`

// property skips the name of a property. Those that are about case cannot ignore it.
func (t *translator) property(m mode) {
	start := t.pos
	if !t.accept("{") {
		t.fail()
	}
	for c := t.next(); c != '}' && !t.bad; c = t.next() { // the name is copied as it is
		if letter := c | 0x20; (letter < 'a' || letter > 'z') && (c < '0' || c > '9') && c != '_' && c != '=' {
			t.fail()
		}
	}
	if text := string(t.in[start:t.pos]); t.expands(m) {
		for _, about := range []string{"Lu}", "Ll}", "Lt}", "case_Letter}", "Case", "Lower", "Upper"} {
			if strings.Contains(text, about) {
				t.fail()
			}
		}
	}
}

// controls reports whether a letter follows, which \c makes a control character.
func (t *translator) controls() bool { return 'a' <= t.peek()|0x20 && t.peek()|0x20 <= 'z' }

// escaped reads an escaped character behind its backslash.
func (t *translator) escaped() rune {
	c := t.next()
	at := t.pos
	switch c {
	case 'u', 'x':
		if c == 'x' {
			c = t.hex(2)
		} else if t.flags.byCodePoint() || t.peek() != '{' {
			c = t.codePoint()
		}
		if c < 0 && !t.flags.byCodePoint() { // an escape that is none is the letter
			t.bad, t.pos = false, at
			return t.in[at-1]
		}
		if low := t.pos; 0xD800 <= c && c < 0xDC00 && t.flags.byCodePoint() && t.accept(`\u`) {
			if next := t.hex(4); 0xDC00 <= next && next < 0xE000 {
				return 0x10000 + (c-0xD800)<<10 + next - 0xDC00
			}
			t.bad, t.pos = false, low
		}
	case 'c':
		if !t.controls() {
			return '\\' // by itself, with a c behind it
		}
		return t.next() & 0x1F
	case '0':
		return 0
	}
	if i := strings.IndexRune("tnvfr", c); i >= 0 && at == t.pos {
		return rune('\t' + i)
	}
	return c
}
