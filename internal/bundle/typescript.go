package bundle

import (
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// token is a piece of TypeScript, as far as the members of classes need it.
type token struct {
	text    string // a text, a template, a regular expression or a JSX element has its first character alone
	at, end int
	newline bool // before it
	value   bool // an expression can end with it: what follows is an operator, or another member
	pair    int  // the index of the bracket that belongs to this one; 0 for what is no bracket
}

// named reports whether a token may begin the name of a member.
func (t token) named() bool { return isWord(t.text[0]) || oneOf(" [ ' \" ", t.text) }

// class is the body of a class.
type class struct {
	end     int // where it is closed
	derived bool
	members []member
}

// place is what the scanner is inside of.
type place struct {
	kind    byte // a bracket, 'c' the head of a class, 'b' its body, '`' a template, '<' a tag of JSX, '>' what is in an element
	open    int  // index of the bracket
	block   bool // a brace that holds statements, or a parenthesis before one
	angles  int  // type arguments in the head of a class, or in a tag
	derived bool
}

// scanner reads source code that esbuild has accepted.
type scanner struct {
	src     string
	jsx     bool
	at      int
	newline bool
	tokens  []token
	classes []class
	places  []place
}

// operators are words before which an expression does not end.
const operators = " return typeof case in of instanceof new delete void throw do else yield await extends "

// scan finds the classes of a source. If it does not understand it, places are left.
func scan(src string, jsx bool) *scanner {
	s := &scanner{src: src, jsx: jsx, tokens: []token{{}}, places: []place{{}}}
	for s.at < len(src) {
		s.next()
	}
	return s
}

func (s *scanner) top() *place  { return &s.places[len(s.places)-1] }
func (s *scanner) last() token  { return s.tokens[len(s.tokens)-1] }
func (s *scanner) rest() string { return s.src[s.at:] }

func (s *scanner) next() {
	switch s.top().kind {
	case '`':
		s.template()
		return
	case '<':
		s.tag()
		return
	case '>':
		s.content()
		return
	}
	rest := s.rest()
	c := rest[0]
	switch {
	case c == '\n' || c == '\r':
		s.newline = true
		s.at++
	case c <= ' ':
		s.at++
	case strings.HasPrefix(rest, "\u2028"), strings.HasPrefix(rest, "\u2029"), strings.HasPrefix(rest, "\ufeff"), strings.HasPrefix(rest, "\u00a0"):
		_, n := utf8.DecodeRuneInString(rest)
		s.at += n
	case comment(rest) > 0:
		s.newline = s.newline || strings.Contains(rest[:comment(rest)], "\n")
		s.at += comment(rest)
	case s.at == 0 && strings.HasPrefix(rest, "#!"):
		s.at += until(rest, "\n", 0)
	case c == '"' || c == '\'':
		s.add(quoted(rest), true)
	case c == '`':
		s.add(1, false)
		s.places = append(s.places, place{kind: '`'})
	case isWord(c):
		s.word(wordLength(rest))
	case c == '/' && !s.last().value:
		s.add(pattern(rest), true)
	case s.jsx && c == '<' && !s.last().value && element(rest):
		s.add(1, false)
		s.places = append(s.places, place{kind: '<'})
	default:
		s.sign(rest)
	}
}

func until(text, end string, from int) int {
	if i := strings.Index(text[from:], end); i >= 0 {
		return from + i
	}
	return len(text)
}

// comment returns the length of a comment, if there is one.
func comment(text string) int {
	switch {
	case strings.HasPrefix(text, "//"):
		return until(text, "\n", 2)
	case strings.HasPrefix(text, "/*"):
		return min(until(text, "*/", 2)+2, len(text))
	}
	return 0
}

// quoted returns the length of a text in quotes.
func quoted(text string) int {
	for i := 1; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case text[0]:
			return i + 1
		}
	}
	return len(text)
}

// pattern returns the length of a regular expression without its flags.
func pattern(text string) int {
	set := false
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '[' || c == ']':
			set = c == '['
		case c == '/' && !set:
			return i + 1 + wordLength(text[i+1:])
		}
	}
	return len(text)
}

func isWord(c byte) bool {
	return c >= 0x80 || c == '_' || c == '$' || c == '#' || c == '\\' || ('0' <= c && c <= '9') || ('a' <= c|0x20 && c|0x20 <= 'z')
}

// wordLength is that of a name, which may have escapes such as \u{61}, or of a number.
func wordLength(text string) int {
	i := 0
	for i < len(text) && (isWord(text[i]) || (text[i] == '.' && '0' <= text[0] && text[0] <= '9')) {
		if strings.HasPrefix(text[i:], `\u{`) {
			i = until(text, "}", i)
		}
		i++
	}
	return min(i, len(text))
}

func (s *scanner) add(length int, value bool) {
	length = min(length, len(s.src)-s.at)
	text := s.src[s.at : s.at+length]
	if !isWord(text[0]) {
		text = text[:1]
	}
	s.tokens = append(s.tokens, token{text: text, at: s.at, end: s.at + length, newline: s.newline, value: value})
	s.at, s.newline = s.at+length, false
}

func (s *scanner) word(length int) {
	member := s.last().text == "."
	s.add(length, true)
	word := s.last().text
	s.tokens[len(s.tokens)-1].value = member || !oneOf(operators, word)
	after := strings.TrimLeft(s.rest(), " \t\r\n")
	switch {
	case member:
	case word == "class" && after != "" && (isWord(after[0]) || strings.ContainsRune("{</", rune(after[0]))):
		s.places = append(s.places, place{kind: 'c'})
	case word == "extends" && s.top().kind == 'c' && s.top().angles == 0:
		s.top().derived = true
	}
}

// sign reads a bracket or an operator.
func (s *scanner) sign(rest string) {
	c, before, top := rest[0], s.last(), s.top()
	switch c {
	case '(', '[', '{':
		p := place{kind: c, open: len(s.tokens)}
		switch {
		case c == '(':
			p.block = oneOf(" if while for with ", before.text) && s.tokens[len(s.tokens)-2].text != "."
		case c == '{' && top.kind == 'c' && top.angles == 0 && !oneOf(" extends implements , ", before.text):
			p.kind, p.derived = 'b', top.derived
			s.places = s.places[:len(s.places)-1]
		case c == '{':
			p.block = oneOf(" ) ; { } => else do try finally ", before.text)
		}
		s.add(1, false)
		s.places = append(s.places, p)
	case ')', ']', '}':
		for top.kind == 'c' { // it was none
			s.places = s.places[:len(s.places)-1]
			top = s.top()
		}
		s.add(1, !top.block)
		if len(s.places) > 1 {
			s.close(*top)
		}
	default:
		length := 1
		double := strings.HasPrefix(rest, "++") || strings.HasPrefix(rest, "--")
		if double || strings.HasPrefix(rest, "=>") || strings.HasPrefix(rest, "?.") {
			length = 2
		}
		if top.kind == 'c' && length == 1 {
			top.angles += strings.Count(rest[:1], "<") - strings.Count(rest[:1], ">")
		}
		s.add(length, double || (c == '!' && before.value && !strings.HasPrefix(rest, "!=")))
		if strings.HasPrefix(rest, "?.") {
			s.tokens[len(s.tokens)-1].text = "."
		}
		if strings.HasPrefix(rest, "=>") {
			s.tokens[len(s.tokens)-1].text = "=>"
		}
	}
}

// close ends the innermost place with the token that was just added.
func (s *scanner) close(p place) {
	s.places = s.places[:len(s.places)-1]
	end := len(s.tokens) - 1
	if p.open > 0 {
		s.tokens[p.open].pair, s.tokens[end].pair = end, p.open
	}
	if p.kind == 'b' {
		s.classes = append(s.classes, class{s.tokens[end].at, p.derived, s.members(p.open, end)})
	}
}

// template goes on to the end of a template, or into an expression in it.
func (s *scanner) template() {
	for rest := s.rest(); rest != ""; rest = s.rest() {
		switch {
		case rest[0] == '`':
			s.places = s.places[:len(s.places)-1]
			s.add(1, true)
			return
		case strings.HasPrefix(rest, "${"):
			s.at++
			s.places = append(s.places, place{kind: '{', open: len(s.tokens)})
			s.add(1, false)
			return
		case rest[0] == '\\':
			s.at++
		}
		s.at = min(s.at+1, len(s.src))
	}
}

// element reports whether a < begins an element of JSX, and no type parameters.
func element(text string) bool {
	name := strings.TrimLeft(text[1:], " \t\r\n")
	length := 0
	for length < len(name) && (isWord(name[length]) || strings.IndexByte(".-:", name[length]) >= 0) {
		length++
	}
	after := strings.TrimLeft(name[length:], " \t\r\n")
	switch {
	case after == "" || after[0] == ',' || after[0] == '=' || strings.HasPrefix(after, "extends "):
		return false
	case after[0] == '>':
		return strings.Contains(after, "</"+name[:length])
	}
	return true
}

// tag goes on in an opening tag.
func (s *scanner) tag() {
	rest := s.rest()
	switch c := rest[0]; {
	case comment(rest) > 0:
		s.at += comment(rest)
	case strings.HasPrefix(rest, "/>"):
		s.places = s.places[:len(s.places)-1]
		s.add(2, true)
	case c == '<': // type arguments
		s.at++
		s.top().angles++
	case strings.HasPrefix(rest, "=>"):
		s.at += 2
	case c == '>' && s.top().angles > 0:
		s.at++
		s.top().angles--
	case c == '>':
		s.at++
		s.top().kind = '>'
	case c == '"' || c == '\'': // without escapes
		s.at += min(until(rest, rest[:1], 1)+1, len(rest))
	case c == '{':
		s.places = append(s.places, place{kind: '{', open: len(s.tokens)})
		s.add(1, false)
	default:
		s.at++
	}
}

// content goes on between the tags of an element.
func (s *scanner) content() {
	rest := s.rest()
	switch {
	case strings.HasPrefix(rest, "</"):
		s.places = s.places[:len(s.places)-1]
		s.add(min(until(rest, ">", 0)+1, len(rest)), true)
	case rest[0] == '<':
		s.at++
		s.places = append(s.places, place{kind: '<'})
	case rest[0] == '{':
		s.places = append(s.places, place{kind: '{', open: len(s.tokens)})
		s.add(1, false)
	default:
		s.at++
	}
}

// member is a name that a class declares.
type member struct {
	name   string // as the source has it
	static bool
	hidden bool // private or protected; other fields count because they may replace a protected one
}

// modifiers may stand before the name of a member.
const modifiers = " public private protected static readonly override abstract async declare accessor get set * "

func oneOf(list, text string) bool { return text != "" && strings.Contains(list, " "+text+" ") }

// members returns what a class declares as private or protected between two of its brackets, and its other fields. Parameters of its
// constructor that are members are among it. In a class, private and protected are reserved: with a name behind them they are modifiers.
func (s *scanner) members(open, end int) (list []member) {
	m, begins, goesOn := member{}, false, false
	for i := open + 1; i < end; i++ {
		t, before, after := s.tokens[i], s.tokens[i-1], s.tokens[i+1]
		if !goesOn {
			begins = oneOf(" { ; } ", before.text) || (t.newline && (before.value || oneOf(" > void ", before.text)))
		}
		if goesOn = t.text == "@"; goesOn {
			i = s.decorator(i + 1)
			continue
		}
		if oneOf(modifiers, t.text) && before.text != "." && (after.named() || after.text == "*") {
			m.static = m.static || t.text == "static"
			m.hidden = m.hidden || oneOf(" private protected ", t.text)
			begins, goesOn = begins || t.text == "public", true
			continue
		}
		if t.text != "constructor" && (m.hidden || (begins && t.named() && (after.newline || oneOf(" = : ; ? ! } , ) ", after.text)))) {
			m.name = s.src[t.at:max(t.end, s.tokens[t.pair].end)]
			list = append(list, m)
		}
		m = member{}
		if t.text == "(" && strings.Trim(s.src[before.at:before.end], `'"`) == "constructor" {
			list = append(list, s.members(i, t.pair)...)
		}
		i = max(i, t.pair)
	}
	return list
}

// decorator returns the last token of a decorator: a name with its package, or an expression, and arguments.
func (s *scanner) decorator(i int) int {
	for s.tokens[i+1].text == "." {
		i += 2
	}
	if s.tokens[i+1].text == "(" && s.tokens[i].pair == 0 {
		i++
	}
	return max(i, s.tokens[i].pair)
}

// mark is how a class says at run time what a member is: as the name of a method that nobody calls. Where it does not name an identifier,
// the source is an expression for it.
func (m member) mark() string {
	word := "public "
	if m.hidden {
		word = "private "
	}
	name := `"` + word + m.name + `"`
	if c := m.name[0]; !isWord(c) || ('0' <= c && c <= '9') {
		inner := m.name
		if c == '[' {
			inner = inner[1 : len(inner)-1]
		}
		name = `["` + word + `"+String(` + inner + ")]"
	}
	if m.static {
		name = "static " + name
	}
	return name + "(){}"
}

// copies finds what may copy an object.
var copies = regexp.MustCompile(`\.\.\.|\bassign\b`)

// exportsLiteral reports whether the default export is a function, a class, or an object whose functions are written there.
func (s *scanner) exportsLiteral() bool {
	for i := 1; i+2 < len(s.tokens); i++ {
		if s.tokens[i].text != "export" || s.tokens[i-1].text == "." || s.tokens[i+1].text != "default" {
			continue
		}
		first := s.tokens[i+2]
		if first.text != "{" {
			return oneOf(" function class abstract async ", first.text)
		}
		behind := first.pair + 1
		return !copies.MatchString(s.src[first.at:s.tokens[first.pair].end]) && !strings.Contains(s.src, "__proto__") && (behind == len(s.tokens) || s.tokens[behind].newline || oneOf(" ; as satisfies ", s.tokens[behind].text))
	}
	return false
}

// marked returns the source with marks at the end of classes: for private members, and for fields that a derived class may make public. copied
// says that objects may be copied.
func (s *scanner) marked(hidden map[string]bool, copied bool) string {
	var out strings.Builder
	at := 0
	for _, c := range s.classes { // in the order of their ends
		var marks []string
		for _, m := range c.members {
			if mark := m.mark(); (m.hidden || (c.derived && hidden[m.name])) && !slices.Contains(marks, mark) {
				marks = append(marks, mark)
			}
		}
		if copied && slices.ContainsFunc(c.members, func(m member) bool { return m.hidden && !m.static }) {
			marks = append(marks, copiedMark)
		}
		if len(marks) > 0 {
			out.WriteString(s.src[at:c.end] + ";" + strings.Join(marks, ""))
			at = c.end
		}
	}
	return out.String() + s.src[at:]
}
