package engine

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"
)

// logBuffer collects the log of a call, up to a limit of lines and bytes. It marks truncated lines, and reports the number
// of dropped lines in a final line.
type logBuffer struct {
	lines     []LogLine
	notes     []LogLine // the runtime's own lines, which are few and are never dropped
	maxLines  int
	bytesLeft int
	dropped   int
	truncated bool
}

// cutMark is appended to a truncated text.
const cutMark = "… (cut)"

// add appends a line from the tenant's code, or drops it if the buffer is full.
func (l *logBuffer) add(level string, raw []byte) {
	if len(l.lines) >= l.maxLines || l.bytesLeft <= len(cutMark) {
		l.dropped++
		l.truncated = true
		return
	}
	text := strings.ToValidUTF8(string(bytes.TrimRight(raw, "\n")), "\uFFFD")
	limit := min(maxLogLine, l.bytesLeft)
	if len(text) > limit {
		l.truncated = true
	}
	line := truncateText(text, limit)
	l.bytesLeft -= len(line)
	l.lines = append(l.lines, LogLine{Level: level, Text: line})
}

// addNote appends a line from the runtime, which does not count against the limits.
func (l *logBuffer) addNote(level, text string) {
	l.notes = append(l.notes, LogLine{Level: level, Text: truncateText(text, maxLogLine)})
}

// allLines returns the script's lines, followed by the runtime's.
func (l *logBuffer) allLines() []LogLine {
	lines := l.lines
	if l.dropped > 0 {
		lines = append(lines, LogLine{Level: "engine", Text: fmt.Sprintf("%d more lines were dropped", l.dropped)})
	}
	return append(lines, l.notes...)
}

// truncateText makes a tenant's text valid UTF-8, and shortens it to at most limit bytes. A shortened text ends with
// cutMark.
func truncateText(s string, limit int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= limit {
		return s
	}
	end := limit - len(cutMark)
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + cutMark
}
