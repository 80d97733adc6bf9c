package aws

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/markdowntest"
)

const checkout = "../.."

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	must(t, err)
	return string(text)
}

// shellLine matches a line with its indented continuations.
var shellLine = regexp.MustCompile(`(?m)^\S.*(\n  .*)*`)

// readPage returns the lines of all code blocks of the guide.
func readPage(t *testing.T) (lines []string) {
	for _, block := range markdowntest.Code(readFile(t, checkout+"/docs/how-to/aws.md")) {
		lines = append(lines, shellLine.FindAllString(block, -1)...)
	}
	return lines
}

// indexOfLine returns the index of the first line that contains a text.
func indexOfLine(t *testing.T, lines []string, text string) int {
	t.Helper()
	i := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, text) })
	if i < 0 {
		t.Fatalf("no further command of the page contains %q", text)
	}
	return i
}

func TestPageKeepsItsCountOfCommands(t *testing.T) {
	lines := readPage(t)
	firstRun := lines[:indexOfLine(t, lines, "curl ")+1]
	var update []string
	for _, line := range lines[indexOfLine(t, lines, "log_readers")+1 : indexOfLine(t, lines, "policy revoke")+1] {
		update = append(update, strings.Split(line, "&&")...)
	}
	t.Logf("%d commands up to the first response; %d for an update, besides the edit and the check with curl", len(firstRun), len(update))
	if len(firstRun) != 12 {
		t.Errorf("the first response takes %d commands, but the page says 12", len(firstRun))
	}
	if len(update) != 4 {
		t.Errorf("an update takes %d commands, but the page says 4", len(update))
	}
	for _, command := range slices.Concat(firstRun, update) {
		if strings.ContainsAny(command, ";&|`$(") || strings.Contains(command, "sh -c") {
			t.Errorf("%q can hide several commands", command)
		}
	}
}
