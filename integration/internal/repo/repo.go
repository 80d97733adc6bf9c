package repo

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// Module is the path of the main module.
const Module = "github.com/claviger/claviger"

// TypeScriptClient is the folder of the TypeScript client, relative to the folder of a suite.
const TypeScriptClient = "../../clients/typescript"

// ReadFile returns the text of a file, given its path from the root of the repository.
func ReadFile(t testing.TB, name string) string {
	t.Helper()
	return texttest.ReadFile(t, harness.Checkout(name))
}

// TableRows returns the first two cells of each table row in one section of a page. The page's path is relative to docs.
func TableRows(t testing.TB, page, section string) (rows [][2]string) {
	t.Helper()
	raw, err := os.ReadFile(harness.Checkout("docs", page))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(raw), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	for line := range strings.Lines(text) {
		if c := strings.Split(line, "|"); len(c) >= 4 && c[0] == "" {
			rows = append(rows, [2]string{c[1], c[2]})
		}
	}
	return rows
}

// QuotedName matches a name in backquotes, such as a metric or an error code in a table.
var QuotedName = regexp.MustCompile("`([a-z_]+)`")
