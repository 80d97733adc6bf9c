//go:build unix

package signingtest

import (
	"slices"
	"strconv"
	"strings"
)

// step is one line of a script: a verb, followed by words and by options such as by=alice,bob.
type step []string

// script is a sequence of steps. It stays playable if any step but the first, or any word but a verb, is left out.
type script []step

// parseScript reads steps that are separated by newlines or semicolons. A # starts a comment.
func parseScript(text string) (s script) {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		for part := range strings.SplitSeq(line, ";") {
			if words := strings.Fields(part); len(words) > 0 {
				s = append(s, words)
			}
		}
	}
	return s
}

func (s script) String() string {
	var lines []string
	for _, st := range s {
		lines = append(lines, st.String())
	}
	return strings.Join(lines, "; ")
}

func (s step) String() string { return strings.Join(s, " ") }

func (s step) verb() string { return s[0] }

func (s step) has(word string) bool { return slices.Contains(s[1:], word) }

func (s step) option(name string) string {
	for _, word := range s {
		if value, found := strings.CutPrefix(word, name+"="); found {
			return value
		}
	}
	return ""
}

func (s step) list(name string) []string {
	return strings.FieldsFunc(s.option(name), func(r rune) bool { return r == ',' })
}

func (s step) number(name string, fallback int) int {
	n, err := strconv.Atoi(s.option(name))
	if err != nil {
		return fallback
	}
	return n
}

// shrink returns a script that still fails, and from which no single step or word can be removed.
func shrink(s script, fails func(script) bool) script {
	for size := len(s) / 4; size > 1; size /= 2 {
		s = dropSteps(s, size, fails)
	}
	for {
		before := s.String()
		s = dropWords(dropSteps(s, 1, fails), fails)
		if s.String() == before {
			return s
		}
	}
}

func dropSteps(s script, size int, fails func(script) bool) script {
	for at := len(s) - size; at >= 1; at -= size {
		if shorter := slices.Concat(s[:at], s[at+size:]); fails(shorter) {
			s = shorter
		}
	}
	return s
}

func dropWords(s script, fails func(script) bool) script {
	for i := range s {
		for at := len(s[i]) - 1; at >= 1; at-- {
			name, _, _ := strings.Cut(s[i][at], "=")
			if name == "by" || name == "build" || name == "as" { // without these, a step does nothing
				continue
			}
			shorter := slices.Clone(s)
			shorter[i] = slices.Concat(s[i][:at], s[i][at+1:])
			if fails(shorter) {
				s = shorter
			}
		}
	}
	return s
}
