package compose

import (
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
)

// splitCommand splits a command as Compose does. It returns nil if a quote is not closed.
func splitCommand(line string) []string {
	var words types.ShellCommand
	if err := words.DecodeMapstructure(line); err != nil {
		return nil
	}
	return words
}

// reviewCommandLine handles a command that is written as one string, after its references were hidden. Docker splits it after it
// has filled in the values. A guest splits it before, so that the writer of a secret cannot add arguments.
func (v *variables) reviewCommandLine(line, where string) {
	// With spaces around it, a reference becomes a word of its own unless it is in quotes.
	for _, word := range splitCommand(hiddenReference.ReplaceAllString(line, " $0 ")) {
		if match := hiddenReference.FindStringSubmatch(word); match != nil && match[0] == word {
			number, _ := strconv.Atoi(match[1])
			v.hidden[number].Unquoted = true
		}
	}
	var words []container.Text
	for _, word := range splitCommand(line) {
		words = append(words, v.revealReferences(word))
	}
	text := v.revealReferences(line)
	values := v.localValues(text)
	for _, part := range text {
		if _, isSet := values[part.Variable]; !isSet && !strings.ContainsAny(part.Operator, "+-") {
			values[part.Variable] = "value" // so that the other variables are still compared
		}
	}
	inDocker, err := v.expand(text, values)
	if err != nil {
		return // reported when the secret is stored
	}
	inGuest, err := container.ExpandArgs(words, values)
	if err == nil && !slices.Equal(inGuest, splitCommand(inDocker)) {
		v.report.warn(where, "the value of %s is passed as one argument, while Docker would interpret its spaces, quotes and other special characters; "+
			"write the command as a list", strings.Join(variableNames(text), " or "))
	}
}

func (p *Project) translateCommand(words []string, where string) []container.Text {
	if words == nil {
		return nil
	}
	command := []container.Text{}
	for _, word := range words {
		command = append(command, p.variables.restoreReferences(word, where))
	}
	p.checkLiterals(where, command...)
	return command
}
