package pattern

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"
)

// class translates what stands behind an opening square bracket.
func (t *translator) class(m mode) {
	if t.flags.Sets {
		t.put(t.set(m).pattern())
		return
	}
	t.put("[")
	if t.accept("^") {
		t.put("^")
	}
	var forms []rune
	last, isRange := rune(-1), false // the character before, and whether a hyphen followed it
	for t.peek() != ']' {
		start := t.pos
		c := t.next()
		if c < 0 {
			return
		}
		switch {
		case c == '-' && last >= 0 && !isRange && t.peek() != ']':
			isRange = true
			t.put("-")
			continue
		case c == '\\' && strings.ContainsRune("dDsSwWpP", t.peek()):
			if c = t.next(); t.flags.byCodePoint() {
				if c == 'p' || c == 'P' {
					t.property(m)
				} else if c == 'W' && t.expands(m) {
					t.fail()
				} else if c == 'w' && t.expands(m) {
					forms = append(forms, 0x17F, 0x212A)
				}
			}
			c = -1
		case c == '\\':
			if t.peek() == 'b' {
				c = t.next() & 0x1F
			} else {
				c = t.escaped()
			}
		}
		if c >= 0 && isRange && last >= 0 {
			forms = append(forms, t.rangeForms(last, c, m)...)
			if c = -1; len(forms) > 1<<14 { // many ranges have the same letters
				slices.Sort(forms)
				forms = slices.Compact(forms)
			}
		} else if c >= 0 {
			forms = append(forms, t.forms(c, m)...)
		}
		last, isRange = c, false
		for _, c := range t.in[start:t.pos] {
			t.put(t.literal(c))
		}
	}
	t.pos++
	t.put(t.ranges(forms) + "]")
}

// set is what a class of the flag v matches.
type set struct {
	class []byte   // the inside of a class, or empty
	parts []string // further patterns, each for one character
	texts []string // patterns of texts that are not one character long; the longest match first
}

// one is a pattern for one character of the set.
func (s *set) one() string {
	class := "[" + string(s.class) + "]"
	if len(s.parts) == 0 {
		return class
	}
	if len(s.parts) == 1 && len(s.class) == 0 {
		return s.parts[0]
	}
	parts := s.parts
	if len(s.class) > 0 {
		parts = append([]string{class}, parts...)
	}
	return "(?:" + strings.Join(parts, "|") + ")"
}

func (s *set) pattern() string {
	if len(s.texts) == 0 {
		return s.one()
	}
	seen := map[string]bool{}
	texts := slices.DeleteFunc(slices.Clone(s.texts), func(text string) bool {
		again := seen[text]
		seen[text] = true
		return again
	})
	slices.SortStableFunc(texts, func(a, b string) int { return cmp.Compare(length(b), length(a)) })
	last := len(texts)
	if texts[last-1] == "" {
		last--
	}
	parts := append(slices.Clone(texts[:last]), s.one())
	return "(?:" + strings.Join(append(parts, texts[last:]...), "|") + ")"
}

// length counts the characters of a text of classes and escapes: each is in brackets.
func length(text string) int { return strings.Count(text, "[") }

func (s *set) add(other *set) {
	s.class = append(s.class, other.class...)
	s.parts = append(s.parts, other.parts...)
	s.texts = append(s.texts, other.texts...)
}

// keep keeps the texts that are in the other set, or those that are not.
func (s *set) keep(other *set, common bool) {
	there := map[string]bool{}
	for _, text := range other.texts {
		there[text] = true
	}
	s.texts = slices.DeleteFunc(s.texts, func(text string) bool { return there[text] != common })
}

// set reads a class behind its opening bracket.
func (t *translator) set(m mode) *set {
	if t.depth++; t.depth > maxDepth {
		t.fail()
	}
	defer func() { t.depth-- }()
	not, s := t.accept("^"), &set{}
	if t.peek() != ']' {
		s = t.operand(m, true)
		switch {
		case t.accept("--"):
			t.pos -= 2
			for t.accept("--") {
				other := t.operand(m, false)
				s.parts, s.class = []string{"(?:(?!" + other.one() + ")" + s.one() + ")"}, nil
				s.keep(other, false)
				t.check(s)
			}
		case t.accept("&&"):
			t.pos -= 2
			for t.accept("&&") {
				if t.peek() == '&' {
					t.fail()
				}
				other := t.operand(m, false)
				s.parts, s.class = []string{"(?:(?=" + other.one() + ")" + s.one() + ")"}, nil
				s.keep(other, true)
				t.check(s)
			}
		default:
			for t.peek() != ']' && !t.bad {
				other := t.operand(m, true)
				t.spend(len(other.class) + len(other.parts) + len(other.texts))
				s.add(other)
			}
		}
	}
	if t.next() != ']' {
		t.fail()
	}
	if !not {
		return s
	}
	if len(s.texts) > 0 {
		t.fail()
	}
	if len(s.parts) == 0 {
		s = &set{parts: []string{"[^" + string(s.class) + "]"}}
	} else {
		s = &set{parts: []string{"(?:(?!" + s.one() + ")[^])"}}
	}
	t.check(s)
	return s
}

// check bounds what operands are copied into, each time.
func (t *translator) check(s *set) {
	t.spend(len(s.parts[0]) + len(s.texts))
	if len(s.parts[0]) > maxText {
		t.fail()
	}
}

// operand reads a class, a text, an escape or a character, with a range where one may stand.
func (t *translator) operand(m mode, ranges bool) *set {
	start := t.pos
	switch {
	case t.accept("["):
		return t.set(m)
	case t.accept(`\q{`):
		return t.texts(m)
	case t.accept(`\`) && t.peek() >= 0 && strings.ContainsRune("dDsSwWpP", t.peek()):
		c := t.next()
		switch {
		case c == 'p' || c == 'P':
			t.property(m)
		case t.expands(m) && c == 'w':
			return &set{class: []byte(`\w\u017f\u212a`)}
		case t.expands(m) && c == 'W':
			return &set{parts: []string{`[^\w\u017f\u212a]`}}
		}
		return &set{class: []byte(string(t.in[start:t.pos]))}
	}
	t.pos = start
	from := t.setCharacter()
	text, forms := t.inClass(from), t.forms(from, m)
	if ranges && t.peek() == '-' && t.pos+1 < len(t.in) && t.in[t.pos+1] != '-' {
		t.pos++
		to := t.setCharacter()
		if to < from {
			t.fail()
		}
		text, forms = text+"-"+t.inClass(to), t.rangeForms(from, to, m)
	}
	return &set{class: []byte(text + t.ranges(forms))}
}

// inClass writes a character of a set for a class.
func (t *translator) inClass(c rune) string {
	if c < utf8.RuneSelf && strings.ContainsRune(`\]-^[`, c) {
		return `\` + string(c)
	}
	return t.literal(c)
}

// setCharacter reads ClassSetCharacter of ECMA-262.
func (t *translator) setCharacter() rune {
	c := t.next()
	switch {
	case c < 0:
		return c
	case c == '\\':
		next := t.peek()
		if next == 'b' {
			t.pos++
			return '\b'
		}
		if next < 0 || next >= utf8.RuneSelf || !strings.ContainsRune("&-!#%,:;<=>@`~^$\\.*+?()[]{}|/tnvfr0cxu", next) {
			t.fail()
			return -1
		}
		if next == '0' && t.pos+1 < len(t.in) && '0' <= t.in[t.pos+1] && t.in[t.pos+1] <= '9' {
			t.fail()
		}
		return t.escaped()
	case strings.ContainsRune("()[]{}/-|", c), c == t.peek() && strings.ContainsRune("&!#$%*+,.:;<=>?@^`~", c):
		t.fail()
	}
	return c
}

// texts reads the alternatives of \q{…}.
func (t *translator) texts(m mode) *set {
	s := &set{}
	for text, n, single := "", 0, ""; ; {
		switch c := t.peek(); c {
		case '|', '}':
			t.pos++
			if n == 1 {
				s.class = append(s.class, single...)
			} else {
				s.add(&set{texts: []string{text}})
			}
			if c == '}' {
				return s
			}
			text, n, single = "", 0, ""
		case -1:
			t.fail()
			return s
		default:
			c := t.setCharacter()
			if m.ignoreCase {
				c = foldCase(c) // set operations compare texts by their spelling
			}
			single = t.inClass(c) + t.ranges(t.forms(c, m))
			text += "[" + single + "]"
			n++
		}
		if len(text) > maxText {
			t.fail()
			return s
		}
	}
}
