package manual

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestReadme runs the README's commands as written, and compares their output with the page. It adds only free ports to 'claviger dev'.
func TestReadme(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	page, bin := repo.ReadFile(t, "README.md"), t.TempDir()
	r := newPageReader(t, append(readerEnvironment(bin), "GOBIN="+bin))
	r.dir = harness.Checkout()
	defer func() { t.Log(&r.transcript) }()
	for _, command := range commandsOfBlock("sh", markdowntest.Script(page)) {
		switch command {
		case "go test ./...": // the short tier, which CI runs by itself
		case "claviger dev":
			r.dir = t.TempDir()
			r.startServer(command, "Interrupt to stop")
		default:
			r.runCommand(command)
		}
	}

	r.values = map[string]string{}
	for _, example := range strings.Split("\n"+markdowntest.First(t, page, "console"), "\n$ ")[1:] {
		command, firstLine, _ := strings.Cut(strings.TrimSpace(example), "\n")
		r.typeCommand(command, firstLine+"\n…\n") // the README omits the other lines
	}
	if len(r.values) != 1 || !showsError.MatchString(page) {
		t.Errorf("the page shows the keys %q, want one key and a refusal", r.values)
	}
}
