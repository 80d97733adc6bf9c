// Package remedy formats instructions for users. It quotes words that they will paste into a shell, and splits an error message into
// the problem and its remedy, so that the remedy can be printed on its own line.
package remedy

import (
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
)

var plainWord = lazyregexp.New(`^[A-Za-z0-9_./:@+-]+$`)

// Word quotes a word so that a POSIX shell reads it back unchanged.
func Word(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// Path is like Word, for a file name. It also keeps a command from mistaking a name that begins with "-" for a flag.
func Path(name string) string {
	if strings.HasPrefix(name, "-") && name != "-" {
		name = "./" + name
	}
	return Word(name)
}

// verbs are the words with which a remedy can begin.
const verbs = `add|ask|begin|bring|build|call|check|choose|compare|continue|copy|correct|create|delete|deploy|end|fetch|fix|get|give|go on|install|keep|leave|let|look|` +
	`make|mend|mount|move|name|pass|propose|put|remove|rename|renew|repair|repeat|replace|restart|restore|run|save|say|see|send|set|sign|specify|start|stop|take|try|update|use|wait|write`

var (
	// remedyStart matches the punctuation before a remedy, and its first word.
	remedyStart = lazyregexp.New(`^(?:[;:] (?:(?:` + verbs + `) |'?claviger )|; (?:if |to |--[a-z])|\. (?:If |To |(?i:` + verbs + `) ))`)
	// operationPrefix matches the name of an operation in a Go error, as in "write /tmp/x: no space left" or `name "X" is taken`. Such text
	// begins with one of the verbs, but is not a remedy.
	operationPrefix = lazyregexp.New(`^\w+ (?:"|tcp |[^ ]+(?: [^ ]+)?: )`)
)

// isLabel reports whether the last colon-separated part of text is a single word, such as the name of a package or a flag. Such a text is
// only a prefix, and does not state a problem yet.
func isLabel(text string) bool {
	before := text[:max(0, strings.LastIndexByte(text, ' '))] // text without its last word
	return before == "" || strings.HasSuffix(before, ":")
}

// Split splits one line of an error into the problem and its remedy. Errors are written as "what is wrong; what to do", and the remedy
// begins with a verb. A colon or a full stop can also separate the two. Split never cuts inside double quotes or parentheses. If the line
// has no remedy, remedy is empty.
func Split(line string) (problem, remedy string) {
	depth := 0 // of parentheses
	quoted := false
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case quoted && c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
			// Skip quoted text.
		case c == '(':
			depth++
		case c == ')':
			depth = max(0, depth-1)
		case depth == 0 && remedyFollows(line, i):
			// The separator is followed by a space. A full stop stays with the problem.
			if c == '.' {
				return line[:i+1], line[i+2:]
			}
			return line[:i], line[i+2:]
		}
	}
	return line, ""
}

// remedyFollows reports whether line[i] is the punctuation that separates a problem from its remedy.
func remedyFollows(line string, i int) bool {
	switch line[i] {
	case ';', '.':
		return remedyStart.MatchString(line[i:])
	case ':': // a colon also separates the parts of a wrapped Go error, so it needs more checks
		return remedyStart.MatchString(line[i:]) && !isLabel(line[:i]) && !operationPrefix.MatchString(line[i+2:])
	}
	return false
}
