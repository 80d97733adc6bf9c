package dotenv

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	composeenv "github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/sirupsen/logrus"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
)

// compose-go logs to standard error, and would print the part of a password that follows a dollar sign.
func init() { logrus.SetOutput(io.Discard) }

const (
	// maxExpansion bounds the bytes that all references of a file add. Each line could otherwise double a value.
	maxExpansion = 1 << 20
	// maxRescanned bounds the work of compose-go, which reads the rest of a line again for each ${.
	maxRescanned = 2 << 20
)

var (
	lineNumber = lazyregexp.New(`^failed to read : (line \d+)`)

	composeSyntax = syntax{
		name:       lazyregexp.New(`^[\pL\pN_.\[\]-]+$`),
		nameAdvice: `a name has only letters, digits, "_", ".", "-", "[" and "]"`,
		separator:  lazyregexp.New(`=|:[ \t]`),
	}
)

// Expanded is a file as Docker Compose reads it.
type Expanded struct {
	Values    map[string]string
	UsesUnset bool // the file refers to a variable that has no value
}

// Expand reads a file with the parser of Docker Compose. A reference takes its value from lookup, else from a previous line, else
// from earlier. Errors quote nothing from the file.
func Expand(text []byte, lookup func(string) (string, bool), earlier map[string]string) (Expanded, error) {
	source := strings.ReplaceAll(string(text), "\r\n", "\n") + "\n"
	var rescanned, added int64
	for line := range strings.Lines(source) {
		rescanned += int64(strings.Count(line, "${")) * int64(len(line))
	}
	if rescanned > maxRescanned {
		return Expanded{}, errors.New("its lines have too many references to variables")
	}
	file := Expanded{Values: map[string]string{}}
	err := composeenv.ParseWithFormat(strings.NewReader(source), "", file.Values, func(name string) (string, bool) {
		value, found := lookup(name)
		if !found {
			value, found = file.Values[name]
		}
		if !found {
			value, found = earlier[name]
		}
		file.UsesUnset = file.UsesUnset || !found
		added += int64(len(value))
		if added > maxExpansion {
			return "", true // the parser cannot be stopped
		}
		return value, found
	}, composeenv.DotEnv)
	if added > maxExpansion {
		return Expanded{}, fmt.Errorf("its variables expand to more than %d MiB", maxExpansion>>20)
	}
	if err != nil {
		line := lineNumber.ReplaceAllString(lineNumber.FindString(err.Error()), "$1")
		return Expanded{}, fmt.Errorf("%s is malformed; write NAME=value, close all quotes, and put a value with $ in single quotes", cmp.Or(line, "a line"))
	}
	return file, nil
}

// ParseFields is Parse for a file that Docker Compose may read too. It also accepts Compose's names and "NAME: value". The values
// are those of Parse, and each one that Compose reads differently has a note.
func ParseFields(raw []byte) ([]Entry, error) {
	entries, err := composeSyntax.parse(raw)
	if err != nil {
		return nil, err
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	inCompose, err := Expand(text, func(string) (string, bool) { return "", false }, nil)
	if err != nil {
		return entries, nil // Compose refuses the file, so it has no second reading
	}
	for i, e := range entries {
		if inCompose.Values[e.Name] != e.Value && !slices.Contains(e.Notes, dollarNote) {
			entries[i].Notes = append(e.Notes, "is read differently by Docker Compose and 'claviger guest up'; write the exact value in single quotes")
		}
	}
	return entries, nil
}
