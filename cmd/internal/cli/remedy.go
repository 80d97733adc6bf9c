package cli

import (
	"fmt"
	"strings"
	"sync"

	"github.com/claviger/claviger/internal/remedy"
)

// formatText returns the error as text in which each remedy starts on a new line. All commands print their errors this way.
func (f *Failure) formatText() string {
	if f.Stack != "" || f.Messages != nil { // the text comes from a function or a compiler, so leave it as it is
		return f.Error
	}
	text := f.Error
	for _, clause := range f.Failures {
		text = strings.ReplaceAll(text, ", got "+clause.Got+"; ", ", got "+clause.Got+"\n")
		if clause.Hint != "" {
			// Move the hint out of its parentheses onto a line of its own.
			inline := " (" + clause.Hint + ")"
			ownLine := "\n" + OneLine(clause.Hint)
			text = strings.NewReplacer(inline+"; ", ownLine+"\n", inline, ownLine).Replace(text)
		}
	}
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if i > 0 && !isErrorLine(line) {
			continue
		}
		if problem, advice := remedy.Split(line); advice != "" {
			lines[i] = problem + "\n" + advice
		}
	}
	return strings.Join(lines, "\n")
}

// isErrorLine reports whether a later line of an error message is a further error. The other lines are advice, which
// begins with a capital letter or with "if", and commands, which are indented.
func isErrorLine(line string) bool {
	if line == "" {
		return false
	}
	isAdvice := strings.HasPrefix(line, "if ") || (line[0] >= 'A' && line[0] <= 'Z')
	isCommand := line[0] == ' '
	return !isAdvice && !isCommand
}

// textSet is safe for concurrent use. It is no sync.Map, whose generic methods would be compiled again in every package that can
// reach Streams.
type textSet struct {
	mu    sync.Mutex
	texts map[string]bool
}

// add reports whether the text is new.
func (s *textSet) add(text string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	isNew := !s.texts[text]
	s.texts[text] = true
	return isNew
}

// Notice prints a message that is neither a result nor an error on standard error. Each text is printed only once per
// command. With --json, it has the form of a log line.
func (s *Streams) Notice(text string) {
	if s.noticed != nil && !s.noticed.add(text) {
		return
	}
	if s.JSON {
		_ = writeJSON(s.Err, map[string]string{"level": "WARN", "msg": text}) // a failed write does not stop the command
		return
	}
	fmt.Fprintln(s.Err, OneLine(text))
}
