package engine

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"
)

// logBuffer keeps a bounded number of lines and bytes. A line that is cut says so, and so does a last line when others were
// dropped.
type logBuffer struct {
	lines     []LogLine
	notes     []LogLine // the runtime's own, few, kept in any case
	maxLines  int
	bytesLeft int
	dropped   int
	truncated bool
}

// cutMark ends a text that was longer.
const cutMark = "… (cut)"

func (l *logBuffer) add(level string, raw []byte) {
	if len(l.lines) >= l.maxLines || l.bytesLeft <= len(cutMark) {
		l.dropped++
		l.truncated = true
		return
	}
	text, most := strings.ToValidUTF8(string(bytes.TrimRight(raw, "\n")), "\uFFFD"), min(maxLogLine, l.bytesLeft)
	l.truncated = l.truncated || len(text) > most
	line := clip(text, most)
	l.bytesLeft -= len(line)
	l.lines = append(l.lines, LogLine{Level: level, Text: line})
}

// note adds a line of the runtime's own.
func (l *logBuffer) note(level, text string) {
	l.notes = append(l.notes, LogLine{Level: level, Text: clip(text, maxLogLine)})
}

// all returns the script's lines and the runtime's.
func (l *logBuffer) all() []LogLine {
	lines := l.lines
	if l.dropped > 0 {
		lines = append(lines, LogLine{Level: "engine", Text: fmt.Sprintf("%d more lines were dropped", l.dropped)})
	}
	return append(lines, l.notes...)
}

// clip bounds a tenant's text and makes it valid UTF-8. A text that is cut ends with cutMark.
func clip(s string, max int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= max {
		return s
	}
	end := max - len(cutMark)
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + cutMark
}
