package bundle

import (
	"fmt"
	"path"
	"regexp"
	"strconv"
	"strings"

	"github.com/go-sourcemap/sourcemap"
)

// Trace finds places of a bundle in its sources. A nil Trace knows none.
type Trace struct {
	sources *sourcemap.Consumer
	folder  string // of the map, relative to the project
}

// ReadTrace reads the source map of a bundle in a folder of the project, which the names in it start from.
func ReadTrace(raw []byte, folder string) (t *Trace, err error) {
	// The library trusts what a map says of itself, and this one may be damaged.
	defer func() {
		if r := recover(); r != nil {
			t, err = nil, fmt.Errorf("bundle: invalid source map: %v", r)
		}
	}()
	c, err := sourcemap.Parse("", raw)
	if err != nil {
		return nil, fmt.Errorf("bundle: the source map: %w", err)
	}
	return &Trace{c, folder}, nil
}

// frame is a place as the runtime names it: see engine.Place. The text before it is not a longer name.
var frame = regexp.MustCompile(`\bbundle:([0-9]{1,7}):([0-9]{1,7})\b`)

// Stack returns the frames of a stack with the places in the sources. Those that the map does not have stay.
func (t *Trace) Stack(stack string) string {
	return frame.ReplaceAllStringFunc(stack, func(text string) string {
		m := frame.FindStringSubmatch(text)
		if at := t.place(m[1], m[2]); at != "" {
			return at
		}
		return text
	})
}

// Place returns the source of the innermost frame as file:line:column; empty when there is none.
func (t *Trace) Place(stack string) string {
	m := frame.FindStringSubmatch(stack)
	if m == nil {
		return ""
	}
	return t.place(m[1], m[2])
}

// inText is how the runtime names a place in a sentence.
var inText = regexp.MustCompile(`\(line ([0-9]{1,7}), column ([0-9]{1,7})\)$`)

// Text returns a sentence of the runtime's with the place at its end in the sources.
func (t *Trace) Text(text string) string {
	m := inText.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	at := t.place(m[1], m[2])
	if at == "" {
		return text
	}
	return strings.TrimSuffix(text, m[0]) + "(" + at + ")"
}

func (t *Trace) place(line, column string) (at string) {
	if t == nil {
		return ""
	}
	defer func() {
		if recover() != nil { // as in ReadTrace
			at = ""
		}
	}()
	l, _ := strconv.Atoi(line) // up to seven digits
	c, _ := strconv.Atoi(column)
	source, _, l, c, ok := t.sources.Source(l, c-1)
	if !ok || source == "" || l < 1 {
		return ""
	}
	if !strings.Contains(source, "://") {
		source = path.Join(t.folder, source)
	}
	return fmt.Sprintf("%s:%d:%d", source, l, c+1)
}
