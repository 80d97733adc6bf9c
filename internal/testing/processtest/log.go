// Package processtest runs programs in the background of a test, keeps their output, and waits for texts in it.
package processtest

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"time"
)

// Log collects the output of a program. It is safe for concurrent use, and the zero value is an empty log.
type Log struct {
	onLine         func(string) // only for a Process, where package exec calls Write from one goroutine
	unfinishedLine []byte       // empty without onLine

	mu    sync.Mutex
	text  strings.Builder
	grown chan struct{} // closed at the next write; nil if nobody has read since the last one
}

// Write appends to the log. It calls onLine first, so that a test that sees a line also sees its effect.
func (l *Log) Write(b []byte) (int, error) {
	if l.onLine != nil {
		l.unfinishedLine = append(l.unfinishedLine, b...)
		for {
			line, rest, finished := bytes.Cut(l.unfinishedLine, []byte("\n"))
			if !finished {
				break
			}
			l.unfinishedLine = rest
			l.onLine(string(line))
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.grown != nil {
		close(l.grown)
		l.grown = nil
	}
	return l.text.Write(b)
}

func (l *Log) read() (text string, grown <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.grown == nil {
		l.grown = make(chan struct{})
	}
	return l.text.String(), l.grown
}

// String returns the whole log so far.
func (l *Log) String() string {
	text, _ := l.read()
	return text
}

// Tail returns the end of the log, for the message of a failed test.
func (l *Log) Tail() string {
	text := l.String()
	return text[max(0, len(text)-8000):]
}

// Await waits until the log contains one of the texts, and reports whether it does. It gives up after the timeout, or when complete is
// closed, which means that nothing more will be written.
func (l *Log) Await(complete <-chan struct{}, timeout time.Duration, anyOf ...string) bool {
	limit := time.After(timeout)
	for {
		text, grown := l.read()
		if containsAny(text, anyOf) {
			return true
		}
		select {
		case <-grown:
		case <-complete:
			return containsAny(l.String(), anyOf)
		case <-limit:
			return false
		}
	}
}

func containsAny(text string, anyOf []string) bool {
	return slices.ContainsFunc(anyOf, func(wanted string) bool { return strings.Contains(text, wanted) })
}
