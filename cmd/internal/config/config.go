package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"reflect"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
)

// MaxFile is the largest configuration file that is read, in bytes.
const MaxFile = 256 << 10

// Errors of Parse and Load. They are wrapped with the position in the file, where there is one.
var (
	ErrTooLarge = errors.New("configuration file is too large")
	ErrEmpty    = errors.New("configuration file is empty")
	ErrFeature  = errors.New("YAML feature not allowed in a configuration file")
	ErrInvalid  = errors.New("invalid configuration file")
)

// Load reads a file and parses it into a T. It also returns the values that early software releases read differently; see
// Reread.
func Load[T any](name string) (v T, reread []Reread, err error) {
	var zero T
	raw, err := durable.ReadStart(name, MaxFile+1) // one more byte lets parse detect an oversized file
	if err != nil {
		return zero, nil, err
	}
	v, checked, err := parse[T](raw)
	if err != nil {
		return zero, nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := checkShellValues(checked.shellValues, filepath.Dir(name)); err != nil {
		return zero, nil, fmt.Errorf("%s: %w", name, err)
	}
	return v, checked.reread, nil
}

// Parse decodes exactly one YAML document into a T. Every key must be a field of T, and may occur only once. A string
// field receives the text exactly as it is written, even if it looks like a number.
func Parse[T any](raw []byte) (T, error) {
	v, _, err := parse[T](raw)
	return v, err
}

func parse[T any](raw []byte) (T, checker, error) {
	var v, zero T
	var c checker
	if r, ok := any(&v).(Restricted); ok {
		c.restrictions = r.Restrictions()
	}
	if len(raw) > MaxFile {
		return zero, c, fmt.Errorf("%w: at most %d bytes", ErrTooLarge, MaxFile)
	}
	text, err := textfile.Decode(raw)
	if err != nil {
		return zero, c, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	// Invalid UTF-8 is tolerated in comments. In a value, checkString refuses the replacement character.
	text, err = textfile.Normalize(bytes.ToValidUTF8(text, replacement))
	if err != nil {
		return zero, c, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	document, err := parseSingleDocument(text)
	if err != nil {
		return zero, c, adviseWhitespace(adviseQuotes(err, text), text)
	}
	if err := c.checkNode(document, reflect.TypeFor[T](), ""); err != nil {
		return zero, c, adviseWhitespace(err, text)
	}
	if err := document.Decode(&v); err != nil {
		return zero, c, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return v, c, nil
}

// adviseWhitespace adds a hint to err if the text contains a mistake that is invisible in an editor: a non-breaking space,
// or a tab in the indentation.
func adviseWhitespace(err error, text []byte) error {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		indent := line[:len(line)-len(bytes.TrimLeft(line, " \t"))]
		switch {
		case bytes.Contains(line, []byte("\u00a0")):
			return fmt.Errorf("%w; line %d has a non-breaking space: replace it with a plain space", err, n)
		case bytes.IndexByte(indent, '\t') >= 0 && len(bytes.TrimSpace(line)) > 0:
			return fmt.Errorf("%w; line %d is indented with a tab: use spaces", err, n)
		}
	}
	return err
}

// unquoted matches a line with a value that YAML parses as syntax, such as *.example.org, @daily, or the * of a schedule.
// Its second group is the offending character.
var unquoted = lazyregexp.New("^[^#\"']*?(^|: |- |\\[|,) *([*@`%])")

// adviseQuotes adds a hint to a syntax error. The hint names the first line whose value needs quotes.
func adviseQuotes(err error, text []byte) error {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		if m := unquoted.FindSubmatch(line); m != nil && errors.Is(err, ErrInvalid) {
			return fmt.Errorf("%w; line %d has a value that begins with %s: put it in quotes", err, n, m[2])
		}
	}
	return err
}

// replacement stands for bytes that are not UTF-8.
var replacement = []byte("\ufffd")

// parseSingleDocument returns the root node of a file that must contain exactly one YAML document.
func parseSingleDocument(text []byte) (*yaml.Node, error) {
	if line := directiveLine(text); line > 0 {
		return nil, fmt.Errorf("%w: line %d: directives; leave the line out", ErrFeature, line)
	}
	var first, second yaml.Node
	d := yaml.NewDecoder(bytes.NewReader(text))
	switch err := d.Decode(&first); {
	case errors.Is(err, io.EOF):
		return nil, ErrEmpty
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	switch err := d.Decode(&second); {
	case err == nil:
		return nil, fmt.Errorf("%w: line %d: a second document; use one file per configuration", ErrFeature, second.Line)
	case !errors.Is(err, io.EOF):
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if len(first.Content) != 1 || isNull(first.Content[0]) {
		return nil, ErrEmpty
	}
	return first.Content[0], nil
}

// directiveLine returns the line number of a YAML directive, or 0 if there is none. Directives must precede all content.
func directiveLine(text []byte) int {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		line = bytes.TrimSpace(line)
		if len(line) == 0 || line[0] == '#' {
			continue
		}
		if line[0] == '%' {
			return n
		}
		break
	}
	return 0
}
