package container

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrMissingVariable means that a Text needs a secret variable that has no value.
var ErrMissingVariable = errors.New("the secret " + VariablesSecret + " has no value for the variable")

// Text is a string that may refer to secret variables. Its value is the concatenation of its parts.
type Text []Part

// Part is either literal text or a reference to a secret variable.
type Part struct {
	Literal  string `json:"literal,omitempty"`
	Variable string `json:"variable,omitempty"` // a field of VariablesSecret
	// Operator is one of Compose's: "-", ":-", "+", ":+", "?" or ":?". Without one, a missing variable is an error, as with "?".
	Operator string `json:"operator,omitempty"`
	Operand  Text   `json:"operand,omitempty"` // the default after "-", or the replacement after "+"
	// Unquoted marks a reference outside quotes, in a command that was written as one string. See ExpandArgs.
	Unquoted bool `json:"unquoted,omitempty"`
}

// Literal returns a Text without variables.
func Literal(text string) Text { return Text{{Literal: text}} }

// HasVariables reports whether the text refers to a secret variable.
func (t Text) HasVariables() bool {
	return slices.ContainsFunc(t, func(p Part) bool { return p.Variable != "" })
}

// appendVariables appends the names of the variables that the text refers to, including those in defaults.
func (t Text) appendVariables(names []string) []string {
	for _, part := range t {
		if part.Variable != "" {
			names = part.Operand.appendVariables(append(names, part.Variable))
		}
	}
	return names
}

// Expand returns the text with the values of its variables. A value is never expanded again, and never appears in an error.
func (t Text) Expand(variables map[string]string) (string, error) {
	var expanded strings.Builder
	for _, part := range t {
		value, err := part.expand(variables)
		if err != nil {
			return "", err
		}
		expanded.WriteString(value)
	}
	return expanded.String(), nil
}

// ExpandArgs expands a command. As in Docker, unquoted references that expand to nothing give no argument.
func ExpandArgs(words []Text, variables map[string]string) ([]string, error) {
	var args []string
	for _, word := range words {
		arg, err := word.Expand(variables)
		if err != nil {
			return nil, err
		}
		unquoted := len(word) > 0 && !slices.ContainsFunc(word, func(p Part) bool { return !p.Unquoted })
		if arg != "" || !unquoted {
			args = append(args, arg)
		}
	}
	return args, nil
}

func (p Part) expand(variables map[string]string) (string, error) {
	if p.Variable == "" {
		return p.Literal, nil
	}
	value, isSet := variables[p.Variable]
	if strings.ContainsRune(value, 0) {
		return "", fmt.Errorf("the variable %s contains a NUL byte: pass it as a secret file instead", p.Variable)
	}
	operator, emptyIsUnset := strings.CutPrefix(p.Operator, ":")
	if emptyIsUnset && value == "" {
		isSet = false
	}
	switch {
	case operator == "-" && !isSet, operator == "+" && isSet:
		return p.Operand.Expand(variables)
	case operator == "+":
		return "", nil
	case !isSet:
		return "", fmt.Errorf("%w %s", ErrMissingVariable, p.Variable)
	}
	return value, nil
}
