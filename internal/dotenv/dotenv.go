// Package dotenv reads files of NAME=value lines, as people save them.
//
//	# a comment
//	export USER = shop     # "export" and spaces are ignored, and a space before # begins a comment
//	PASSWORD='pa$$ #1\n'   # single quotes and backticks keep every character
//	NOTE="one\ntwo"        # double quotes know \n, \r, \t, \\, \" and \$, and keep other backslashes
//
// A value in quotes can span lines, and its line ends become "\n". Nothing is expanded: $HOME stays $HOME.
// Errors name a line and quote nothing of it, because any part of a broken file can be a secret.
package dotenv

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/claviger/claviger/internal/saved"
)

// MaxSize is the size of the largest file, in bytes.
const MaxSize = 4 << 20

// Entry is one variable of a file.
type Entry struct {
	Name  string // ASCII letters, digits, "_", "." and "-". It begins with a letter or "_".
	Value string // UTF-8. It can be empty.
	Line  int    // The line of the name, from 1.
}

// blanks are ignored around names and values. Text from a web page has no-break spaces, and joined files have byte-order marks inside.
const blanks = " \t\u00a0\ufeff"

var (
	validName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]*$`)
	lineEnds  = strings.NewReplacer("\r\n", "\n", "\r", "\n")
	escapes   = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\t`, "\t", `\\`, `\`, `\"`, `"`, `\$`, `$`)
)

// Parse returns the variables of a file in their order. It refuses a name that is set twice.
func Parse(raw []byte) ([]Entry, error) {
	if len(raw) > MaxSize {
		return nil, fmt.Errorf("larger than %d MiB", MaxSize>>20)
	}
	text, err := saved.Text(raw)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	lineOf := map[string]int{}
	for rest, line := lineEnds.Replace(string(text)), 1; rest != ""; {
		name, value, after, err := next(rest)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		if first, twice := lineOf[name]; twice {
			return nil, fmt.Errorf("line %d: line %d sets the same name; remove one of them", line, first)
		}
		if name != "" {
			lineOf[name] = line
			entries = append(entries, Entry{Name: name, Value: value, Line: line})
		}
		line += strings.Count(rest[:len(rest)-len(after)], "\n")
		rest = after
	}
	return entries, nil
}

// next reads one variable from the start of text. The name is empty for a comment or an empty line.
func next(text string) (name, value, rest string, err error) {
	line, rest, _ := strings.Cut(text, "\n")
	if isComment(line) {
		return "", "", rest, nil
	}
	left, right, found := strings.Cut(line, "=")
	if !found {
		return "", "", "", errors.New("expected NAME=value; a value of several lines needs quotes")
	}
	name = strings.Trim(left, blanks)
	if after, found := strings.CutPrefix(name, "export"); found && strings.TrimLeft(after, blanks) != after {
		name = strings.TrimLeft(after, blanks)
	}
	if !validName.MatchString(name) {
		return "", "", "", errors.New(`a name begins with a letter or "_", and has only ASCII letters, digits, "_", "." and "-"`)
	}
	start := strings.TrimLeft(right, blanks)
	switch {
	case startsWithAny(start, "\"'`"):
		value, rest, err = quoted(text[len(line)-len(start):])
		return name, value, rest, err
	case startsWithAny(start, "“”„‘’"):
		return "", "", "", errors.New(`the value begins with a typographic quote; use " or '`)
	}
	return name, bare(right), rest, nil
}

// bare returns a value without its comment and the blanks around it.
func bare(text string) string {
	for _, comment := range []string{" #", "\t#"} {
		text, _, _ = strings.Cut(text, comment)
	}
	return strings.Trim(text, blanks)
}

// quoted reads a value from its opening quote to the end of its last line.
func quoted(text string) (value, rest string, err error) {
	quote, end := text[0], 1
	for ; end < len(text) && text[end] != quote; end++ {
		if quote == '"' && text[end] == '\\' {
			end++
		}
	}
	if end >= len(text) {
		return "", "", errors.New("the value has no closing quote")
	}
	tail, rest, _ := strings.Cut(text[end+1:], "\n")
	if !isComment(tail) {
		return "", "", errors.New("text follows the closing quote; a quote is missing, or the value needs another kind of quotes")
	}
	if value = text[1:end]; quote == '"' {
		value = escapes.Replace(value)
	}
	return value, rest, nil
}

// isComment reports whether a line is blank or a comment.
func isComment(line string) bool {
	line = strings.TrimLeft(line, blanks)
	return line == "" || line[0] == '#'
}

func startsWithAny(text, chars string) bool { return strings.IndexAny(text, chars) == 0 }
