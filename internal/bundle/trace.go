package bundle

import (
	"fmt"
	"path"
	"strconv"
	"strings"

	"github.com/go-sourcemap/sourcemap"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// Trace maps positions in a bundle to positions in its sources. A nil Trace maps nothing.
type Trace struct {
	sources *sourcemap.Consumer
	folder  string // the folder of the source map, relative to the project
}

// ReadTrace parses the source map of a bundle. folder is the map's folder relative to the project, and the source names in the map
// are relative to it.
func ReadTrace(raw []byte, folder string) (t *Trace, err error) {
	// The map may be damaged, and the library panics on inconsistent input.
	defer func() {
		if r := recover(); r != nil {
			t = nil
			err = fmt.Errorf("bundle: invalid source map: %v", r)
		}
	}()
	c, err := sourcemap.Parse("", raw)
	if err != nil {
		return nil, fmt.Errorf("bundle: the source map: %w", err)
	}
	return &Trace{c, folder}, nil
}

// framePattern matches a position in a stack trace of the runtime; see engine.Place. The leading \b excludes longer names that end
// in "bundle".
var framePattern = lazyregexp.New(`\bbundle:([0-9]{1,7}):([0-9]{1,7})\b`)

// Stack returns a stack trace with each position replaced by its position in the sources. Positions that are not in the map stay
// unchanged.
func (t *Trace) Stack(stack string) string {
	return framePattern.ReplaceAllStringFunc(stack, func(text string) string {
		m := framePattern.FindStringSubmatch(text)
		if at := t.sourcePosition(m[1], m[2]); at != "" { // line and column
			return at
		}
		return text
	})
}

// Place returns the source position of the innermost frame as file:line:column, or "" if there is none.
func (t *Trace) Place(stack string) string {
	m := framePattern.FindStringSubmatch(stack)
	if m == nil {
		return ""
	}
	return t.sourcePosition(m[1], m[2])
}

// trailingPosition matches the position that the runtime appends to a message.
var trailingPosition = lazyregexp.New(`\(line ([0-9]{1,7}), column ([0-9]{1,7})\)$`)

// Text returns a message of the runtime, with the position at its end replaced by the position in the sources.
func (t *Trace) Text(text string) string {
	m := trailingPosition.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	at := t.sourcePosition(m[1], m[2])
	if at == "" {
		return text
	}
	return strings.TrimSuffix(text, m[0]) + "(" + at + ")"
}

// sourcePosition maps a line and a column of the bundle, both decimal and from 1, to file:line:column. It returns "" if it cannot.
func (t *Trace) sourcePosition(line, column string) (at string) {
	if t == nil {
		return ""
	}
	defer func() {
		if recover() != nil { // as in ReadTrace
			at = ""
		}
	}()
	bundleLine, _ := strconv.Atoi(line) // cannot fail, because the patterns match at most seven digits
	bundleColumn, _ := strconv.Atoi(column)
	source, _, sourceLine, sourceColumn, ok := t.sources.Source(bundleLine, bundleColumn-1) // the library counts columns from 0
	if !ok || source == "" || sourceLine < 1 {
		return ""
	}
	if !strings.Contains(source, "://") {
		source = path.Join(t.folder, source)
	}
	return fmt.Sprintf("%s:%d:%d", source, sourceLine, sourceColumn+1)
}
