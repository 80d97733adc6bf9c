// Package remedy writes what people are told to do: words that they paste into a shell, and the remedy of an error on a line of its own.
package remedy

import (
	"regexp"
	"strings"
)

var plainWord = regexp.MustCompile(`^[A-Za-z0-9_./:@+-]+$`)

// Word quotes a word so that a POSIX shell reads it back unchanged.
func Word(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// Path is Word for the name of a file. A command does not take the result for a flag.
func Path(name string) string {
	if strings.HasPrefix(name, "-") && name != "-" {
		name = "./" + name
	}
	return Word(name)
}

// verbs begin a remedy.
const verbs = `add|ask|begin|bring|build|call|check|choose|compare|continue|copy|correct|create|delete|deploy|end|fetch|fix|get|give|go on|install|keep|leave|let|look|` +
	`make|mend|mount|move|name|pass|propose|put|remove|rename|renew|repair|repeat|replace|restart|restore|run|save|say|see|send|set|sign|specify|start|stop|take|try|update|use|wait|write`

var (
	// remedyStart matches the punctuation before a remedy, and its first word.
	remedyStart = regexp.MustCompile(`^(?:[;:] (?:(?:` + verbs + `) |'?claviger )|; (?:if |to |--[a-z])|\. (?:If |To |(?i:` + verbs + `) ))`)
	// operation matches a step that Go names in an error, such as "write /tmp/x: no space left" or `name "X" is taken`.
	operation = regexp.MustCompile(`^\w+ (?:"|tcp |[^ ]+(?: [^ ]+)?: )`)
)

// isLabel reports whether a text ends with a single word before a colon, such as a package or a flag. That is no refusal yet.
func isLabel(text string) bool {
	before := text[:max(0, strings.LastIndexByte(text, ' '))]
	return before == "" || strings.HasSuffix(before, ":")
}

// Split cuts one line of an error into the refusal and its remedy. Errors are written as "what is wrong; what to do", with a verb at the start
// of the remedy. Text in double quotes or parentheses is not cut. The remedy is empty if the line has none.
func Split(line string) (refusal, remedy string) {
	depth, quoted := 0, false
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case quoted && c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '(':
			depth++
		case c == ')':
			depth = max(0, depth-1)
		case depth > 0 || (c != ';' && c != ':' && c != '.') || !remedyStart.MatchString(line[i:]):
		case c == '.':
			return line[:i+1], line[i+2:]
		case c == ';' || (!isLabel(line[:i]) && !operation.MatchString(line[i+2:])):
			return line[:i], line[i+2:]
		}
	}
	return line, ""
}
