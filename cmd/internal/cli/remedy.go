package cli

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/remedy"
)

// lines is the error for people: each remedy begins a line. All commands print their errors through it.
func (f *Failure) lines() string {
	if f.Stack != "" || f.Messages != nil { // the words of a function or of a compiler
		return f.Error
	}
	text := f.Error
	for _, clause := range f.Failures {
		text = strings.ReplaceAll(text, ", got "+clause.Got+"; ", ", got "+clause.Got+"\n")
		if clause.Hint != "" {
			said, own := " ("+clause.Hint+")", "\n"+OneLine(clause.Hint)
			text = strings.NewReplacer(said+"; ", own+"\n", said, own).Replace(text)
		}
	}
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if i > 0 && !isRefusal(line) {
			continue
		}
		if refusal, remedy := remedy.Split(line); remedy != "" {
			lines[i] = refusal + "\n" + remedy
		}
	}
	return strings.Join(lines, "\n")
}

// isRefusal reports whether a later line of an error is one more refusal. Sentences of advice begin in upper case, and commands are indented.
func isRefusal(line string) bool {
	return line != "" && !strings.HasPrefix(line, "if ") && line[0] != ' ' && (line[0] < 'A' || line[0] > 'Z')
}

// Notice says something on standard error that is neither a result nor an error, once for a command. With --json it is a line as in a log.
func (s *Streams) Notice(text string) {
	if s.noticed != nil {
		if _, said := s.noticed.LoadOrStore(text, true); said {
			return
		}
	}
	if s.JSON {
		_ = writeJSON(s.Err, map[string]string{"level": "WARN", "msg": text}) // the command goes on without a reader
		return
	}
	fmt.Fprintln(s.Err, OneLine(text))
}
