// Package dotenv parses .env files, which consist of NAME=value lines. It accepts the common variants of the format:
//
//	# a comment
//	export USER = shop     # "export" and spaces are ignored, and a space before # begins a comment
//	PASSWORD='pa$$ #1\n'   # single quotes and backticks keep every character
//	NAME='it\'s'           # except that \' is an apostrophe if the value cannot end there, as in python-dotenv
//	NOTE="one\ntwo"        # double quotes unescape \n, \r, \t, \\, \" and \$, and keep other backslashes
//
// A quoted value can span lines, and its line endings become "\n". Variables are not expanded: $HOME stays $HOME.
// Errors give a line number but never quote the line, because any part of a malformed file can be a secret.
package dotenv

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
)

// MaxSize is the maximum size of a file, in bytes.
const MaxSize = 4 << 20

// Entry is one variable of a file.
type Entry struct {
	Name  string // From Parse: ASCII letters, digits, "_", "." and "-". It begins with a letter or "_".
	Value string // UTF-8. It can be empty.
	Line  int    // The number of the line with the name, counted from 1.
	// Notes warn about parts of the value that other tools would read differently. Each note completes a sentence that
	// begins with "the value", and never quotes the value.
	Notes []string
}

// blanks are the characters that are ignored around names and values. They include the Unicode spaces, which occur in
// text copied from web pages, and the byte-order mark, which occurs in the middle of concatenated files.
const blanks = " \t\v\f\u0085\u00a0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000\ufeff"

const dollarNote = "has a $ that other tools expand; nothing is expanded here"

// syntax says what may precede a value.
type syntax struct {
	name, separator *lazyregexp.Regexp
	nameAdvice      string
}

var (
	shellSyntax = syntax{
		name:       lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_.-]*$`),
		nameAdvice: `a name begins with a letter or "_", and has only ASCII letters, digits, "_", "." and "-"`,
		separator:  lazyregexp.New(`=`),
	}

	lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")
	escapes  = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\t`, "\t", `\\`, `\`, `\"`, `"`, `\$`, `$`)

	commentStart      = lazyregexp.New(`[` + blanks + `]#`)
	variableReference = lazyregexp.New(`(^|[^\\])\$[A-Za-z_(]`)
	singleEscapes     = strings.NewReplacer(`\\`, `\`, `\'`, `'`)   // the escapes that python-dotenv writes in single quotes
	pythonEscape      = lazyregexp.New(`(^|[^\\])(\\\\)*\\['abfv]`) // escapes in double quotes that only python-dotenv expands
)

// Resembles reports whether raw is probably a whole .env file: it parses, and has an upper-case name with a value. A
// value that consists only of "=" does not count, because Base64 text with padding would otherwise look like an
// assignment.
func Resembles(raw []byte) bool {
	entries, err := Parse(raw)
	return err == nil && slices.ContainsFunc(entries, func(e Entry) bool {
		return e.Name == strings.ToUpper(e.Name) && strings.Trim(e.Value, "=") != ""
	})
}

// Parse returns the variables of a file in the order in which they appear. It rejects a file that sets a name twice.
func Parse(raw []byte) ([]Entry, error) { return shellSyntax.parse(raw) }

func (s syntax) parse(raw []byte) ([]Entry, error) {
	if len(raw) > MaxSize {
		return nil, fmt.Errorf("larger than %d MiB", MaxSize>>20)
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, err
	}

	var entries []Entry
	lineOf := map[string]int{}
	rest := lineEnds.Replace(string(text))
	line := 1
	for rest != "" {
		e, after, err := s.parseEntry(rest)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		if first, twice := lineOf[e.Name]; twice {
			return nil, fmt.Errorf("line %d: line %d sets the same name; remove one of them", line, first)
		}
		if e.Name != "" {
			e.Line = line
			lineOf[e.Name] = line
			entries = append(entries, e)
		}
		consumed := rest[:len(rest)-len(after)]
		line += strings.Count(consumed, "\n")
		rest = after
	}
	return entries, nil
}

// parseEntry parses one variable at the start of text, and returns the remaining lines. For a comment or a blank line,
// the entry's name is empty.
func (s syntax) parseEntry(text string) (e Entry, rest string, err error) {
	line, rest, _ := strings.Cut(text, "\n")
	if isBlankOrComment(line) {
		return Entry{}, rest, nil
	}
	sides := s.separator.Split(line, 2)
	if len(sides) < 2 {
		return Entry{}, "", errors.New("expected NAME=value; a value of several lines needs quotes")
	}
	beforeEquals, afterEquals := sides[0], sides[1]
	name := strings.Trim(beforeEquals, blanks)
	if after, found := strings.CutPrefix(name, "export"); found && startsWithAny(after, blanks) {
		name = strings.TrimLeft(after, blanks)
	}
	if !s.name.MatchString(name) {
		return Entry{}, "", errors.New(s.nameAdvice)
	}

	start := strings.TrimLeft(afterEquals, blanks)
	switch {
	case startsWithAny(start, "\"'`"):
		quoteOffset := len(line) - len(start) // the value may continue past this line
		e, rest, err = parseQuoted(text[quoteOffset:])
		e.Name = name
		return e, rest, err
	case startsWithAny(start, "“”„‘’"):
		return Entry{}, "", errors.New(`the value begins with a typographic quote; use " or '`)
	}
	value := strings.Trim(commentStart.Split(afterEquals, 2)[0], blanks) // the text before a comment, if there is one
	const noQuote = 0
	return Entry{Name: name, Value: value, Notes: compatibilityNotes(value, noQuote)}, rest, nil
}

// parseQuoted parses a value whose opening quote is text[0]. It consumes the rest of the line that has the closing quote.
func parseQuoted(text string) (e Entry, rest string, err error) {
	quote := text[0]
	backslashEscapes := quote == '"'
	inner, tail, rest, closed := cutQuoted(text, backslashEscapes)
	value := inner
	if quote == '"' {
		value = escapes.Replace(inner)
	} else if quote == '\'' && strings.HasSuffix(inner, `\`) {
		// The value seems to end in \'. That is either a backslash and the closing quote, or an escaped apostrophe.
		if !isBlankOrComment(tail) {
			// The value cannot end here, so parse it again with escapes.
			const withEscapes = true
			inner, tail, rest, closed = cutQuoted(text, withEscapes)
			value = singleEscapes.Replace(inner)
		} else if canContinue(tail) {
			return Entry{}, "", errors.New(`\' may be an apostrophe, or a backslash at the end of the value; use double quotes`)
		}
	}
	switch {
	case !closed:
		return Entry{}, "", errors.New(`the value has no closing quote, or a backslash escapes it`)
	case !isBlankOrComment(tail):
		return Entry{}, "", errors.New("text follows the closing quote; a quote is missing, or the value needs another kind of quotes")
	}
	return Entry{Value: value, Notes: compatibilityNotes(inner, quote)}, rest, nil
}

// canContinue reports whether tail would also be valid as the remainder of a single-quoted value.
func canContinue(tail string) bool {
	const withEscapes = true
	_, after, _, closed := cutQuoted("'"+tail, withEscapes)
	return closed && isBlankOrComment(after)
}

// cutQuoted splits text, which begins with a quote, at the closing quote. It returns the text between the quotes, the
// remainder of that line, and the following lines. closed is false if there is no closing quote.
func cutQuoted(text string, backslashEscapes bool) (inner, tail, rest string, closed bool) {
	for end := 1; end < len(text); end++ {
		if text[end] == text[0] {
			tail, rest, _ = strings.Cut(text[end+1:], "\n")
			return text[1:end], tail, rest, true
		}
		if backslashEscapes && text[end] == '\\' {
			end++ // skip the escaped character
		}
	}
	return "", "", "", false
}

// compatibilityNotes returns the notes for a value, given its text as written in the file, and its quote character or 0 if
// it has none. The notes matter because no command displays a stored secret, so these mistakes would otherwise go unnoticed.
func compatibilityNotes(written string, quote byte) (notes []string) {
	if strings.Contains(written, "${") || (quote != '\'' && variableReference.MatchString(written)) {
		notes = append(notes, dollarNote)
	}
	if quote == 0 && strings.Contains(written, "#") {
		notes = append(notes, "has a #, which is kept; a comment needs a space before it")
	}
	ambiguousInSingle := quote == '\'' && strings.Contains(written, `\\`)
	ambiguousInDouble := quote == '"' && pythonEscape.MatchString(written)
	if ambiguousInSingle || ambiguousInDouble {
		notes = append(notes, "has a backslash that tools read in different ways; use double quotes, and write each backslash twice")
	}
	if strings.ContainsFunc(written, func(r rune) bool { return unicode.Is(unicode.Cf, r) }) {
		notes = append(notes, "has an invisible character, which is kept")
	}
	return notes
}

// isBlankOrComment reports whether a line is blank or a comment.
func isBlankOrComment(line string) bool {
	line = strings.TrimLeft(line, blanks)
	return line == "" || line[0] == '#'
}

func startsWithAny(text, chars string) bool { return strings.IndexAny(text, chars) == 0 }
