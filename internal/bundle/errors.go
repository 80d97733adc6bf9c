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

// maxMessages bounds what an Error lists.
const maxMessages = 10

// Message is one thing that is wrong with the sources.
type Message struct {
	Text   string `json:"text"`
	File   string `json:"file,omitempty"`   // relative to the project, with slashes
	Line   int    `json:"line,omitempty"`   // from 1
	Column int    `json:"column,omitempty"` // in characters, from 1
	Source string `json:"source,omitempty"` // the line
}

// String is the form that editors and people know, with the source line below.
func (m Message) String() string {
	if m.File == "" {
		return m.Text
	}
	text := fmt.Sprintf("%s:%d:%d: %s", m.File, m.Line, m.Column, m.Text)
	line, before := m.Source, []rune(m.Source)
	if strings.TrimSpace(line) == "" || len(line) > 400 || m.Column > len(before)+1 {
		return text
	}
	// Tabs stay, so that the mark stands below its character in any terminal.
	mark := strings.Map(func(r rune) rune {
		if r == '\t' {
			return r
		}
		return ' '
	}, string(before[:m.Column-1]))
	return fmt.Sprintf("%s\n    %s\n    %s^", text, line, mark)
}

// Error says all that is wrong with the sources of a bundle.
type Error struct {
	Messages []Message
	More     bool // there is more than Messages has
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

// Reason names the error for programs.
func (*Error) Reason() string { return "build_failed" }

func problem(format string, args ...any) *Error {
	return &Error{Messages: []Message{{Text: fmt.Sprintf(format, args...)}}}
}

// message takes over one of esbuild's.
func message(m api.Message) Message {
	out := Message{Text: m.Text}
	if at := m.Location; at != nil {
		column := min(at.Column, len(at.LineText))
		out.File, out.Line, out.Source = filepath.ToSlash(at.File), at.Line, strings.TrimRight(at.LineText, "\r")
		out.Column = utf8.RuneCountInString(at.LineText[:column]) + 1
	}
	return out
}

// explain makes one error of esbuild's, with advice for this runtime where an import was not found.
func (r *resolver) explain(list []api.Message) error {
	e := &Error{More: len(list) > maxMessages}
	for _, m := range list[:min(len(list), maxMessages)] {
		out := message(m)
		if name, ok := literal(m.Location); ok && r.missing[name] {
			out.Text = r.absent(name, m.Location.File)
		}
		e.Messages = append(e.Messages, out)
	}
	return e
}

// literal returns the text of a string in the source, if a location is exactly that.
func literal(at *api.Location) (string, bool) {
	if at == nil || at.Length < 3 || at.Column+at.Length > len(at.LineText) {
		return "", false
	}
	text := at.LineText[at.Column : at.Column+at.Length]
	if text[0] != text[len(text)-1] || !strings.ContainsRune(`'"`+"`", rune(text[0])) {
		return "", false
	}
	text, err := strconv.Unquote(`"` + text[1:len(text)-1] + `"`)
	return text, err == nil
}

// absent says why an import of a file leads nowhere, and what to do.
func (r *resolver) absent(name, importer string) string {
	builtin, node := strings.CutPrefix(name, "node:")
	instead, known := builtins[packageName(builtin)]
	from := ""
	if pkg := packageOf(importer); pkg != "" {
		from = ", which the package " + pkg + " imports,"
	}
	switch {
	case node || known:
		text := fmt.Sprintf("%s%s is part of Node, and functions do not run in Node", name, from)
		if instead != "" {
			text += ": use " + instead
		}
		return text
	case strings.HasPrefix(name, "."), filepath.IsAbs(name):
		return fmt.Sprintf("%s does not exist", name)
	}
	pkg := packageName(name)
	if r.space.installed(r.dir, pkg) {
		return fmt.Sprintf("the package %s has no browser export named %s", pkg, name)
	}
	if r.lists(pkg) {
		return fmt.Sprintf("the package %s%s is not installed: run 'npm install'", pkg, from)
	}
	return fmt.Sprintf("the package %s%s is not installed: run 'npm install %[1]s'", pkg, from)
}

// lists reports whether the project's package.json names a package.
func (r *resolver) lists(pkg string) bool {
	raw, err := os.ReadFile(filepath.Join(r.dir, "package.json"))
	return err == nil && strings.Contains(string(raw), strconv.Quote(pkg))
}

// Largest names what takes most of the code, for whoever has to make it smaller.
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
			return sizes[b] - sizes[a]
		}
		return strings.Compare(a, b)
	})
	var parts []string
	for _, name := range names[:min(n, len(names))] {
		parts = append(parts, fmt.Sprintf("%s %d KB", name, (sizes[name]+999)/1000))
	}
	return strings.Join(parts, ", ")
}
