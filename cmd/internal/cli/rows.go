package cli

import (
	"fmt"
	"io"
	"strings"
)

// Rows prints names and values in two columns. Users read these rows before they sign, and the values may be untrusted. So
// each value is kept on one line, where it can neither imitate further rows nor push them off the screen.
type Rows struct{ W io.Writer }

// Add prints one row.
func (r Rows) Add(name string, format string, args ...any) {
	fmt.Fprintf(r.W, "%-15s %s\n", OneLine(name), OneLine(fmt.Sprintf(format, args...)))
}

// OneLine escapes text as Plain does, and replaces newlines by spaces.
func OneLine(text string) string { return strings.ReplaceAll(Plain(text), "\n", " ") }

// List prints a row for each element of list. Only the first row shows the name.
func (r Rows) List(name string, list []string) {
	for i, line := range list {
		if i > 0 {
			name = ""
		}
		r.Add(name, "%s", strings.TrimSpace(line))
	}
}
