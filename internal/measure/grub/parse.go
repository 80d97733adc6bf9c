package grub

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrScript says that a configuration is not written as GRUB's language is, or uses a part of it that no configuration of a distribution has.
var ErrScript = errors.New("grub: cannot read the configuration")

// Limits of a configuration. Those of distributions have less than 100 KiB.
const (
	maxScript = 1 << 20
	maxDepth  = 50 // of blocks within each other
)

// script is source text, and where it comes from.
type script struct {
	name  string
	lines []int // number of each line in the file; nil if there are no gaps
	text  string
}

// newScript reads a configuration file. GRUB leaves out carriage returns, and the lines that begin with #, also within strings and blocks.
func newScript(name string, raw []byte) (*script, error) {
	if len(raw) > maxScript {
		return nil, fmt.Errorf("%w: %s has %d bytes, at most %d are read", ErrScript, name, len(raw), maxScript)
	}
	if slices.Contains(raw, 0) {
		return nil, fmt.Errorf("%w: %s has a zero byte", ErrScript, name)
	}
	s := &script{name: name}
	var b strings.Builder
	for i, line := range strings.SplitAfter(strings.ReplaceAll(string(raw), "\r", ""), "\n") {
		if !strings.HasPrefix(line, "#") {
			b.WriteString(line)
			s.lines = append(s.lines, i+1)
		}
	}
	s.text = b.String()
	return s, nil
}

// at says for people where an offset is.
func (s *script) at(offset int) string {
	n := strings.Count(s.text[:offset], "\n")
	if n < len(s.lines) {
		n = s.lines[n] - 1
	}
	return fmt.Sprintf("%s, line %d", s.name, n+1)
}

// partKind is how a part of a word was written.
type partKind int

const (
	literal  partKind = iota
	variable          // $name, which is split at blanks
	quoted            // "$name", which is not
	wildcard          // * or ? without quotes
)

// part is a piece of a word: text, or the name of a variable.
type part struct {
	kind partKind
	text string
}

// word is an argument before variables are put in.
type word []part

// statement is a command, or a group of them.
type statement struct {
	at    int // offset in the source
	words []word
	block string // the text between braces that ends a command, with them
	brace int    // offset of the first

	kind string // if, for, while, until, function; empty for a command
	name string // of the variable or function
	// when is the condition, then what follows it. An if may have more in other.
	when, then, other []statement
}

// token is a word, a character with a meaning, or the end.
type token struct {
	at   int
	mark string // newline, ;, {, }, or another character with a meaning; "end"; empty for a word
	word word
	bare string // the word as it is written, if nothing in it is quoted
}

type parser struct {
	*script
	pos   int
	next  token
	depth int
}

// parse returns the statements of the whole source.
func (s *script) parse() ([]statement, error) {
	p := &parser{script: s}
	if err := p.advance(); err != nil {
		return nil, err
	}
	list, err := p.list()
	if err == nil && p.next.mark != "end" {
		err = p.unexpected()
	}
	if err != nil {
		return nil, err
	}
	return list, nil
}

func (p *parser) errorf(at int, format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", ErrScript, p.script.at(at), fmt.Sprintf(format, args...))
}

func (p *parser) unexpected() error {
	what := p.next.mark
	if what == "" {
		what = p.next.bare
	}
	return p.errorf(p.next.at, "unexpected %q", what)
}

// advance reads the next token.
func (p *parser) advance() error {
	for p.pos < len(p.text) {
		switch c := p.text[p.pos]; {
		case c == ' ' || c == '\t':
			p.pos++
			continue
		case c == '#':
			for p.pos < len(p.text) && p.text[p.pos] != '\n' {
				p.pos++
			}
			continue
		case strings.HasPrefix(p.text[p.pos:], "\\\n"):
			p.pos += 2
			continue
		case strings.IndexByte("\n;{}|&<>", c) >= 0:
			p.next = token{at: p.pos, mark: string(c)}
			p.pos++
			return nil
		}
		return p.word()
	}
	p.next = token{at: p.pos, mark: "end"}
	return nil
}

// word reads a word: text, quotes and variables without blanks between them.
func (p *parser) word() error {
	start, plain := p.pos, true
	var w word
	var text strings.Builder
	flush := func() {
		if text.Len() > 0 {
			w = append(w, part{literal, text.String()})
			text.Reset()
		}
	}
	for p.pos < len(p.text) {
		c := p.text[p.pos]
		if strings.IndexByte("{}|&;<> \t\n", c) >= 0 {
			break
		}
		p.pos++
		switch c {
		case '\'':
			end := strings.IndexByte(p.text[p.pos:], '\'')
			if end < 0 {
				return p.errorf(start, "unterminated quote")
			}
			text.WriteString(p.text[p.pos : p.pos+end])
			p.pos, plain = p.pos+end+1, false
			w = append(w, part{literal, text.String()}) // also if it is empty
			text.Reset()
		case '"':
			plain = false
			flush()
			parts, err := p.double(start)
			if err != nil {
				return err
			}
			w = append(w, parts...)
		case '\\':
			plain = false
			if p.pos < len(p.text) {
				if p.text[p.pos] != '\n' {
					text.WriteByte(p.text[p.pos])
				}
				p.pos++
			}
		case '$':
			plain = false
			flush()
			name, err := p.variable(start)
			if err != nil {
				return err
			}
			w = append(w, part{variable, name})
		case '*', '?':
			plain = false
			flush()
			w = append(w, part{wildcard, string(c)})
		default:
			text.WriteByte(c)
		}
	}
	flush()
	p.next = token{at: start, word: w}
	if plain {
		p.next.bare = p.text[start:p.pos]
	}
	return nil
}

// double reads what follows a double quote, up to the next.
func (p *parser) double(start int) (w word, err error) {
	var text strings.Builder
	flush := func() {
		w = append(w, part{literal, text.String()})
		text.Reset()
	}
	for p.pos < len(p.text) {
		c := p.text[p.pos]
		p.pos++
		switch c {
		case '"':
			flush()
			return w, nil
		case '\\':
			if p.pos == len(p.text) {
				break
			}
			escaped := p.text[p.pos]
			if p.pos++; strings.IndexByte("$\\\"\n", escaped) < 0 {
				text.WriteByte(c)
			}
			if escaped != '\n' {
				text.WriteByte(escaped)
			}
		case '$':
			flush()
			name, err := p.variable(start)
			if err != nil {
				return nil, err
			}
			w = append(w, part{quoted, name})
		default:
			text.WriteByte(c)
		}
	}
	return nil, p.errorf(start, "unterminated quote")
}

// variable reads the name after a dollar.
func (p *parser) variable(start int) (string, error) {
	rest := p.text[p.pos:]
	if strings.HasPrefix(rest, "\"") {
		return "", p.errorf(start, "translated text, whose language is not known before the boot")
	}
	braces := strings.HasPrefix(rest, "{")
	if braces {
		rest = rest[1:]
	}
	n := nameLength(rest)
	if n == 0 || braces && !strings.HasPrefix(rest[n:], "}") {
		return "", p.errorf(start, "a $ without a variable name")
	}
	p.pos += n
	if braces {
		p.pos += 2
	}
	return rest[:n], nil
}

// nameLength is how much of a text is the name of a variable: a word, a number, or one of ?, #, * and @.
func nameLength(s string) int {
	if s == "" {
		return 0
	}
	if strings.IndexByte("?#*@", s[0]) >= 0 {
		return 1
	}
	digits := s[0] >= '0' && s[0] <= '9'
	for i := range len(s) {
		c := s[i]
		digit := c >= '0' && c <= '9'
		if !digit && (digits || c != '_' && (c|0x20 < 'a' || c|0x20 > 'z')) {
			return i
		}
	}
	return len(s)
}

// reserved are the words that begin or end a group of commands.
var reserved = map[string]bool{"then": true, "elif": true, "else": true, "fi": true, "do": true, "done": true}

// list reads statements up to a brace, a reserved word that ends a group, or the end.
func (p *parser) list() ([]statement, error) {
	if p.depth++; p.depth > maxDepth {
		return nil, p.errorf(p.next.at, "more than %d nested blocks", maxDepth)
	}
	defer func() { p.depth-- }()
	var all []statement
	for {
		if p.next.mark == "\n" || p.next.mark == ";" {
			if err := p.advance(); err != nil {
				return nil, err
			}
			continue
		}
		if p.next.mark != "" || reserved[p.next.bare] {
			if len(all) == 0 && p.depth > 1 { // only a whole file may be empty
				return nil, p.unexpected()
			}
			return all, nil
		}
		s, err := p.statement()
		if err != nil {
			return nil, err
		}
		all = append(all, s)
		if m := p.next.mark; m != "\n" && m != ";" && m != "end" && m != "}" {
			return nil, p.unexpected()
		}
	}
}

// expect reads a reserved word or mark.
func (p *parser) expect(what string) error {
	if p.next.mark != what && p.next.bare != what {
		return p.unexpected()
	}
	return p.advance()
}

func (p *parser) statement() (statement, error) {
	switch kind := p.next.bare; kind {
	case "if", "for", "while", "until", "function":
		if kind == "function" && p.depth > 1 {
			return statement{}, p.errorf(p.next.at, "a function within a block")
		}
		s := statement{at: p.next.at, kind: kind}
		err := p.advance()
		if err == nil {
			err = p.group(&s)
		}
		return s, err
	}
	return p.command()
}

// group reads what follows the word that a group of commands begins with.
func (p *parser) group(s *statement) (err error) {
	if s.kind == "for" || s.kind == "function" {
		if s.name = p.next.bare; s.name == "" || nameLength(s.name) != len(s.name) {
			return p.unexpected()
		}
		if err := p.advance(); err != nil {
			return err
		}
	}
	switch s.kind {
	case "function":
		for p.next.mark == "\n" {
			if err := p.advance(); err != nil {
				return err
			}
		}
		return p.body("{", &s.then, "}")
	case "for":
		if err := p.expect("in"); err != nil {
			return err
		}
		for p.next.mark == "" {
			s.words = append(s.words, p.next.word)
			if err := p.advance(); err != nil {
				return err
			}
		}
		for p.next.mark == "\n" || p.next.mark == ";" {
			if err := p.advance(); err != nil {
				return err
			}
		}
		return p.body("do", &s.then, "done")
	case "while", "until":
		if s.when, err = p.list(); err != nil {
			return err
		}
		return p.body("do", &s.then, "done")
	}
	if s.when, err = p.list(); err != nil {
		return err
	}
	if err := p.expect("then"); err != nil {
		return err
	}
	if s.then, err = p.list(); err != nil {
		return err
	}
	switch p.next.bare {
	case "elif":
		more := statement{at: p.next.at, kind: "if"}
		if p.depth++; p.depth > maxDepth {
			return p.errorf(p.next.at, "more than %d nested blocks", maxDepth)
		}
		defer func() { p.depth-- }()
		if err := p.advance(); err != nil {
			return err
		}
		err := p.group(&more)
		s.other = []statement{more}
		return err
	case "else":
		return p.body("else", &s.other, "fi")
	}
	return p.expect("fi")
}

// body reads a list between two words or marks.
func (p *parser) body(open string, to *[]statement, end string) (err error) {
	if err := p.expect(open); err != nil {
		return err
	}
	if *to, err = p.list(); err != nil {
		return err
	}
	return p.expect(end)
}

// command reads words up to the end of the line, and a block if one follows.
func (p *parser) command() (statement, error) {
	s := statement{at: p.next.at}
	for p.next.mark == "" {
		s.words = append(s.words, p.next.word)
		if err := p.advance(); err != nil {
			return s, err
		}
	}
	if p.next.mark != "{" {
		return s, nil
	}
	s.brace = p.next.at
	if err := p.advance(); err != nil {
		return s, err
	}
	if _, err := p.list(); err != nil { // GRUB reads it twice too: here, and when the entry is started
		return s, err
	}
	s.block = p.text[s.brace:p.pos]
	return s, p.expect("}")
}

// inside is the source within the block of a command, behind a line of its own that no file has.
func (s *script) inside(c *statement, first string) *script {
	n := min(strings.Count(s.text[:c.brace], "\n"), len(s.lines)-1)
	end := min(n+1+strings.Count(c.block, "\n"), len(s.lines))
	return &script{name: s.name, lines: slices.Concat(s.lines[n:n+1], s.lines[n:end]), text: first + "\n" + c.block[1:len(c.block)-1]}
}
