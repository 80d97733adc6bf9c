//go:build linux

package images

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/markdowntest"
)

// How 'cluster approve' and 'cluster apply' print a cluster's id.
const (
	clusterIDPattern = `--cluster-id ([0-9a-f]{64})`
	clusterMatches   = `Cluster ([0-9a-f]{64}) matches`
)

// typesYes is a prelude that confirms a plan and a statement.
const typesYes = `exec <<<$'yes\nyes'`

func readPage(t *testing.T, name string) string {
	t.Helper()
	return readFile(t, filepath.Join(checkout, "docs", name))
}

// commandsOf returns the commands in the code blocks between a heading and the next one, without their comments.
func commandsOf(t *testing.T, page, heading string) []string {
	t.Helper()
	_, section, _ := strings.Cut(readPage(t, page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	var commands []string
	for _, block := range markdowntest.Blocks(section) {
		if block.Language == "yaml" {
			continue
		}
		for line := range strings.Lines(regexp.MustCompile(`\\\n *`).ReplaceAllString(block.Text, "")) {
			line, _, _ = strings.Cut(line, " # ")
			if line = strings.TrimSpace(line); line != "" {
				commands = append(commands, line)
			}
		}
	}
	if len(commands) == 0 {
		t.Fatalf("%s has no commands under %q", page, heading)
	}
	return commands
}
