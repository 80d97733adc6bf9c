package bundle

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/evanw/esbuild/pkg/api"
)

const (
	// maxMessages is the largest number of messages in an Error.
	maxMessages = 10
	// maxQuotedLine is the length, in bytes, of the longest source line that Message.String quotes.
	maxQuotedLine = 400
)

// Message describes one problem in the sources.
type Message struct {
	Text   string `json:"text"`
	File   string `json:"file,omitempty"`   // relative to the project, with slashes
	Line   int    `json:"line,omitempty"`   // from 1
	Column int    `json:"column,omitempty"` // in characters, from 1
	Source string `json:"source,omitempty"` // the text of that line
}

// String formats the message as file:line:column: text, with the source line and a caret below it.
func (m Message) String() string {
	if m.File == "" {
		return m.Text
	}
	text := fmt.Sprintf("%s:%d:%d: %s", m.File, m.Line, m.Column, m.Text)
	line := m.Source
	runes := []rune(line)
	if strings.TrimSpace(line) == "" || len(line) > maxQuotedLine || m.Column > len(runes)+1 {
		return text
	}
	// Keep the tabs, so that the caret lines up with its character in any terminal.
	indent := strings.Map(func(r rune) rune {
		if r == '\t' {
			return r
		}
		return ' '
	}, string(runes[:m.Column-1]))
	return fmt.Sprintf("%s\n    %s\n    %s^", text, line, indent)
}

// Error lists the problems in the sources of a bundle.
type Error struct {
	Messages []Message
	More     bool // there are more problems than Messages lists
}

func (e *Error) Error() string {
	lines := make([]string, len(e.Messages))
	for i, m := range e.Messages {
		lines[i] = m.String()
	}
	if e.More {
		lines = append(lines, "and more")
	}
	return strings.Join(lines, "\n")
}

// Reason returns a machine-readable name for the error.
func (*Error) Reason() string { return "build_failed" }

// sourceErrorf returns an Error with a single message that has no position.
func sourceErrorf(format string, args ...any) *Error {
	return &Error{Messages: []Message{{Text: fmt.Sprintf(format, args...)}}}
}

// convertMessage converts a message of esbuild.
func convertMessage(m api.Message) Message {
	out := Message{Text: m.Text}
	if at := m.Location; at != nil {
		column := min(at.Column, len(at.LineText)) // esbuild counts bytes, from 0
		out.File = filepath.ToSlash(at.File)
		out.Line = at.Line
		out.Source = strings.TrimRight(at.LineText, "\r")
		out.Column = utf8.RuneCountInString(at.LineText[:column]) + 1
	}
	return out
}

// buildError combines esbuild's errors into an *Error. For an import that was not found, it substitutes advice that is specific to
// this runtime.
func (r *resolver) buildError(list []api.Message) error {
	e := &Error{More: len(list) > maxMessages}
	for _, m := range list[:min(len(list), maxMessages)] {
		out := convertMessage(m)
		if name, ok := stringLiteralAt(m.Location); ok && r.missing[name] {
			out.Text = r.missingImportText(name, m.Location.File)
		}
		e.Messages = append(e.Messages, out)
	}
	return e
}

// stringLiteralAt returns the value of the string literal at a location, if the location covers exactly one such literal.
func stringLiteralAt(at *api.Location) (string, bool) {
	const minLiteral = 3 // two quotes and one character
	if at == nil || at.Length < minLiteral || at.Column+at.Length > len(at.LineText) {
		return "", false
	}
	text := at.LineText[at.Column : at.Column+at.Length]
	if text[0] != text[len(text)-1] || !strings.ContainsRune(`'"`+"`", rune(text[0])) {
		return "", false
	}
	text, err := strconv.Unquote(`"` + text[1:len(text)-1] + `"`)
	return text, err == nil
}

// missingImportText explains why the file at importerPath cannot import the given specifier, and what to do about it.
func (r *resolver) missingImportText(specifier, importerPath string) string {
	builtin, hasNodePrefix := strings.CutPrefix(specifier, "node:")
	instead, known := nodeBuiltins[packageName(builtin)]
	importedBy := ""
	if pkg := packageOf(importerPath); pkg != "" {
		importedBy = ", which the package " + pkg + " imports,"
	}
	switch {
	case hasNodePrefix || known:
		text := fmt.Sprintf("%s%s is part of Node, and functions do not run in Node", specifier, importedBy)
		if instead != "" {
			text += ": use " + instead
		}
		return text
	case strings.HasPrefix(specifier, "."), filepath.IsAbs(specifier):
		return fmt.Sprintf("%s does not exist", specifier)
	}
	pkg := packageName(specifier)
	if r.workspace.isInstalled(r.dir, pkg) {
		return fmt.Sprintf("the package %s has no browser export named %s", pkg, specifier)
	}
	if r.isListedDependency(pkg) {
		return fmt.Sprintf("the package %s%s is not installed: run 'npm install'", pkg, importedBy)
	}
	return fmt.Sprintf("the package %s%s is not installed: run 'npm install %s'", pkg, importedBy, pkg)
}

// isListedDependency reports whether the project's package.json mentions a package.
func (r *resolver) isListedDependency(pkg string) bool {
	raw, err := os.ReadFile(filepath.Join(r.dir, "package.json"))
	return err == nil && strings.Contains(string(raw), strconv.Quote(pkg))
}

// Largest names the n packages or files that contribute most to the code, with their sizes. It helps users to shrink a bundle.
func (r *Result) Largest(n int) string {
	sizes := map[string]int{}
	for name, in := range r.meta.Outputs[outfile].Inputs {
		if pkg := packageOf(name); pkg != "" {
			name = pkg
		}
		sizes[name] += in.Bytes
	}
	names := make([]string, 0, len(sizes))
	for name := range sizes {
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b string) int {
		if sizes[a] != sizes[b] {
			return sizes[b] - sizes[a] // largest first
		}
		return strings.Compare(a, b)
	})
	var parts []string
	for _, name := range names[:min(n, len(names))] {
		parts = append(parts, fmt.Sprintf("%s %d KB", name, (sizes[name]+999)/1000)) // rounded up
	}
	return strings.Join(parts, ", ")
}
