// Package dotenv reads files of NAME=value lines, as people save them.
//
//	# a comment
//	export USER = shop     # "export" and spaces are ignored, and a space before # begins a comment
//	PASSWORD='pa$$ #1\n'   # single quotes and backticks keep every character
//	NAME='it\'s'           # but \' is an apostrophe where the value cannot end, as python-dotenv writes it
//	NOTE="one\ntwo"        # double quotes know \n, \r, \t, \\, \" and \$, and keep other backslashes
//
// A value in quotes can span lines, and its line ends become "\n". Nothing is expanded: $HOME stays $HOME.
// Errors name a line and quote nothing of it, because any part of a broken file can be a secret.
package dotenv

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/claviger/claviger/internal/textfile"
)

// MaxSize is the size of the largest file, in bytes.
const MaxSize = 4 << 20

// Entry is one variable of a file.
type Entry struct {
	Name  string // ASCII letters, digits, "_", "." and "-". It begins with a letter or "_".
	Value string // UTF-8. It can be empty.
	Line  int    // The line of the name, from 1.
	// Notes say where other tools read the value otherwise. Each completes a sentence about the value, and quotes nothing of it.
	Notes []string
}

// blanks are ignored around names and values. Text from a web page has Unicode's spaces, and joined files have byte-order marks inside.
const blanks = " \t\v\f\u0085\u00a0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000\ufeff"

var (
	validName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]*$`)
	lineEnds  = strings.NewReplacer("\r\n", "\n", "\r", "\n")
	escapes   = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\t`, "\t", `\\`, `\`, `\"`, `"`, `\$`, `$`)

	comment       = regexp.MustCompile(`[` + blanks + `]#`)
	reference     = regexp.MustCompile(`(^|[^\\])\$[A-Za-z_(]`)
	singleEscapes = strings.NewReplacer(`\\`, `\`, `\'`, `'`)
	pythonEscape  = regexp.MustCompile(`(^|[^\\])(\\\\)*\\['abfv]`)
)

// Resembles reports whether a value is probably a whole file of variables. Base64 does not count, whose padding looks like the end of a name.
func Resembles(raw []byte) bool {
	entries, err := Parse(raw)
	return err == nil && slices.ContainsFunc(entries, func(e Entry) bool {
		return e.Name == strings.ToUpper(e.Name) && strings.Trim(e.Value, "=") != ""
	})
}

// Parse returns the variables of a file in their order. It refuses a name that is set twice.
func Parse(raw []byte) ([]Entry, error) {
	if len(raw) > MaxSize {
		return nil, fmt.Errorf("larger than %d MiB", MaxSize>>20)
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	lineOf := map[string]int{}
	for rest, line := lineEnds.Replace(string(text)), 1; rest != ""; {
		e, after, err := next(rest)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		if first, twice := lineOf[e.Name]; twice {
			return nil, fmt.Errorf("line %d: line %d sets the same name; remove one of them", line, first)
		}
		if e.Name != "" {
			e.Line, lineOf[e.Name] = line, line
			entries = append(entries, e)
		}
		line += strings.Count(rest[:len(rest)-len(after)], "\n")
		rest = after
	}
	return entries, nil
}

// next reads one variable from the start of text. The name is empty for a comment or an empty line.
func next(text string) (e Entry, rest string, err error) {
	line, rest, _ := strings.Cut(text, "\n")
	if isComment(line) {
		return Entry{}, rest, nil
	}
	left, right, found := strings.Cut(line, "=")
	if !found {
		return Entry{}, "", errors.New("expected NAME=value; a value of several lines needs quotes")
	}
	name := strings.Trim(left, blanks)
	if after, found := strings.CutPrefix(name, "export"); found && strings.TrimLeft(after, blanks) != after {
		name = strings.TrimLeft(after, blanks)
	}
	if !validName.MatchString(name) {
		return Entry{}, "", errors.New(`a name begins with a letter or "_", and has only ASCII letters, digits, "_", "." and "-"`)
	}
	start := strings.TrimLeft(right, blanks)
	switch {
	case startsWithAny(start, "\"'`"):
		e, rest, err = quoted(text[len(line)-len(start):])
		e.Name = name
		return e, rest, err
	case startsWithAny(start, "“”„‘’"):
		return Entry{}, "", errors.New(`the value begins with a typographic quote; use " or '`)
	}
	value := strings.Trim(comment.Split(right, 2)[0], blanks)
	return Entry{Name: name, Value: value, Notes: notesOn(value, 0)}, rest, nil
}

// quoted reads a value from its opening quote to the end of its last line.
func quoted(text string) (e Entry, rest string, err error) {
	quote := text[0]
	inner, tail, rest, closed := cutQuoted(text, quote == '"')
	value := inner
	if quote == '"' {
		value = escapes.Replace(inner)
	} else if quote == '\'' && strings.HasSuffix(inner, `\`) {
		if !isComment(tail) {
			inner, tail, rest, closed = cutQuoted(text, true)
			value = singleEscapes.Replace(inner)
		} else if _, after, _, closes := cutQuoted("'"+tail, true); closes && isComment(after) {
			return Entry{}, "", errors.New(`\' may be an apostrophe, or a backslash at the end of the value; use double quotes`)
		}
	}
	switch {
	case !closed:
		return Entry{}, "", errors.New(`the value has no closing quote, or a backslash escapes it`)
	case !isComment(tail):
		return Entry{}, "", errors.New("text follows the closing quote; a quote is missing, or the value needs another kind of quotes")
	}
	return Entry{Value: value, Notes: notesOn(inner, quote)}, rest, nil
}

// cutQuoted returns the text between the quotes, the rest of that line, and the lines after it.
func cutQuoted(text string, backslashEscapes bool) (inner, tail, rest string, closed bool) {
	for end := 1; end < len(text); end++ {
		if text[end] == text[0] {
			tail, rest, _ = strings.Cut(text[end+1:], "\n")
			return text[1:end], tail, rest, true
		}
		if backslashEscapes && text[end] == '\\' {
			end++
		}
	}
	return "", "", "", false
}

// notesOn takes a value as it is written, and its quote or 0. No command shows a secret, so nobody else would see these mistakes.
func notesOn(written string, quote byte) (notes []string) {
	if strings.Contains(written, "${") || (quote != '\'' && reference.MatchString(written)) {
		notes = append(notes, "has a $ that other tools expand; nothing is expanded here")
	}
	if quote == 0 && strings.Contains(written, "#") {
		notes = append(notes, "has a #, which is kept; a comment needs a space before it")
	}
	if (quote == '\'' && strings.Contains(written, `\\`)) || (quote == '"' && pythonEscape.MatchString(written)) {
		notes = append(notes, "has a backslash that tools read in different ways; backticks keep every character")
	}
	if strings.ContainsFunc(written, func(r rune) bool { return unicode.Is(unicode.Cf, r) }) {
		notes = append(notes, "has an invisible character, which is kept")
	}
	return notes
}

// isComment reports whether a line is blank or a comment.
func isComment(line string) bool {
	line = strings.TrimLeft(line, blanks)
	return line == "" || line[0] == '#'
}

func startsWithAny(text, chars string) bool { return strings.IndexAny(text, chars) == 0 }
