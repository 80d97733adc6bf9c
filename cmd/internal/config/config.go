package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"reflect"
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
)

// MaxFile is the largest configuration file that is read, in bytes.
const MaxFile = 256 << 10

// Errors of Parse and Load. Each is wrapped with the place in the file.
var (
	ErrTooLarge = errors.New("configuration file is too large")
	ErrEmpty    = errors.New("configuration file is empty")
	ErrFeature  = errors.New("YAML feature not allowed in a configuration file")
	ErrInvalid  = errors.New("invalid configuration file")
)

// Load reads and parses the file into a T. Reread lists the values that releases before this one have read as another text.
func Load[T any](name string) (v T, reread []Reread, err error) {
	var zero T
	raw, err := durable.ReadStart(name, MaxFile+1)
	if err != nil {
		return zero, nil, err
	}
	v, read, err := parse[T](raw)
	if err == nil {
		err = literal(read.shell, filepath.Dir(name))
	}
	if err != nil {
		return zero, nil, fmt.Errorf("%s: %w", name, err)
	}
	return v, read.reread, nil
}

// Parse decodes exactly one YAML document into a T; every key must be a field of T and occur once. Text is what the file shows,
// also where it looks like a number.
func Parse[T any](raw []byte) (T, error) {
	v, _, err := parse[T](raw)
	return v, err
}

func parse[T any](raw []byte) (T, fitter, error) {
	var v, zero T
	var f fitter
	if r, ok := any(&v).(Restricted); ok {
		f.restrictions = r.Restrictions()
	}
	if len(raw) > MaxFile {
		return zero, f, fmt.Errorf("%w: at most %d bytes", ErrTooLarge, MaxFile)
	}
	text, err := textfile.Text(raw)
	if errors.Is(err, textfile.ErrEncoding) {
		text, err = bytes.ToValidUTF8(raw, replacement), nil // good enough for a comment; fit refuses it elsewhere
	}
	if err != nil {
		return zero, f, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	document, err := only(text)
	if err != nil {
		return zero, f, hint(adviseQuotes(err, text), text)
	}
	if err := f.fit(document, reflect.TypeFor[T](), ""); err != nil {
		return zero, f, hint(err, text)
	}
	if err := document.Decode(&v); err != nil {
		return zero, f, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return v, f, nil
}

// hint adds what nobody sees to an error: spaces that are none for YAML.
func hint(err error, text []byte) error {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		switch indent := line[:len(line)-len(bytes.TrimLeft(line, " \t"))]; {
		case bytes.Contains(line, []byte("\u00a0")):
			return fmt.Errorf("%w; line %d has a non-breaking space: replace it with a plain space", err, n)
		case bytes.IndexByte(indent, '\t') >= 0 && len(bytes.TrimSpace(line)) > 0:
			return fmt.Errorf("%w; line %d is indented with a tab: use spaces", err, n)
		}
	}
	return err
}

// unquoted matches a line with a value that YAML takes for syntax: *.example.org, @daily, or the * of a schedule.
var unquoted = regexp.MustCompile("^[^#\"']*?(^|: |- |\\[|,) *([*@`%])")

// adviseQuotes adds to an error of syntax the first line that lacks quotes.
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

// only returns the content of the one document in a file.
func only(text []byte) (*yaml.Node, error) {
	if line := directive(text); line > 0 {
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

// directive returns the line of a directive, which can only be before all content, or 0.
func directive(text []byte) int {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		if line = bytes.TrimSpace(line); len(line) == 0 || line[0] == '#' {
			continue
		}
		if line[0] == '%' {
			return n
		}
		break
	}
	return 0
}
