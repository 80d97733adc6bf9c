package compose

import (
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// maxNesting bounds defaults within defaults, as in ${A:-${B:-c}}.
const maxNesting = 8

var (
	plainReference  = lazyregexp.New(`^\$([A-Za-z_]\w*)`)
	bracedReference = lazyregexp.New(`(?s)^([A-Za-z_]\w*)(?:(:?[-+?])(.*))?$`)

	// errReference does not quote the text, which may be a password.
	errReference = errors.New("a reference to a variable is malformed; write ${NAME} or ${NAME:-DEFAULT}, and $$ for a dollar sign")
)

// parseTemplate splits a value into literal text and references to variables. compose-go can only substitute them at once.
func parseTemplate(rest string, depth int) (container.Text, error) {
	if depth > maxNesting {
		return nil, fmt.Errorf("its defaults are nested more than %d deep", maxNesting)
	}
	var text container.Text
	for rest != "" {
		part, length, err := parsePart(rest, depth)
		if err != nil {
			return nil, err
		}
		text = append(text, part)
		rest = rest[length:]
	}
	return text, nil
}

func parsePart(text string, depth int) (part container.Part, length int, err error) {
	if strings.HasPrefix(text, "$$") {
		return container.Part{Literal: "$"}, 2, nil
	}
	if match := plainReference.FindStringSubmatch(text); match != nil {
		return container.Part{Variable: match[1]}, len(match[0]), nil
	}
	if !strings.HasPrefix(text, "${") {
		tail, _, _ := strings.Cut(text[1:], "$")
		return container.Part{Literal: text[:1] + tail}, 1 + len(tail), nil
	}
	match := bracedReference.FindStringSubmatch(insideBraces(text[1:]))
	if match == nil {
		return part, 0, errReference
	}
	part = container.Part{Variable: match[1], Operator: match[2]}
	if !strings.HasSuffix(part.Operator, "?") { // which is followed by a message
		part.Operand, err = parseTemplate(match[3], depth+1)
	}
	return part, len("${}") + len(match[0]), err
}

// insideBraces returns the text between the opening brace at its start and the matching one, or "" if there is none.
func insideBraces(text string) string {
	open := 0
	for i, c := range text {
		switch c {
		case '{':
			open++
		case '}':
			open--
		}
		if open == 0 {
			return text[1:i]
		}
	}
	return ""
}

// variableNames includes the names in defaults.
func variableNames(text container.Text) []string {
	var names []string
	for _, part := range text {
		if part.Variable != "" {
			names = append(names, part.Variable)
			names = append(names, variableNames(part.Operand)...)
		}
	}
	return names
}

// visibleText returns what the host can read of a text: its literals and defaults, with a marker for each other variable.
func visibleText(text container.Text) string {
	var visible strings.Builder
	for _, part := range text {
		if part.Variable != "" && len(part.Operand) == 0 {
			visible.WriteString(marker)
		}
		visible.WriteString(part.Literal + visibleText(part.Operand))
	}
	return visible.String()
}
