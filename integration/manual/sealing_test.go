package manual

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/markdowntest"
)

// followSealing follows the tutorial, and then checks that its program stays small, and refuses the simulator in production.
func followSealing(r *pageReader) {
	const tutorial = "docs/tutorials/sealing.md"
	const maxMainLines, maxBinarySize = 20, 16_000_000
	r.followPage(tutorial)
	source := string(r.readFile("orders/main.go"))
	for line := range strings.Lines(markdowntest.First(r.t, repo.ReadFile(r.t, tutorial), "go")) {
		if !strings.Contains(source, line) {
			r.t.Errorf("%s quotes a line that is not in main.go: %s", tutorial, line)
		}
	}

	r.runCommand("go build -o orders . && ./orders", "contains: two chairs")
	info, err := os.Stat(filepath.Join(r.dir, "orders/orders"))
	if err != nil {
		r.t.Fatal(err)
	}
	lines := strings.Count(regexp.MustCompile(`(?s)func main\(.*?\n}\n`).FindString(source), "\n")
	imports := strings.Count(source, `"`+repo.Module)
	r.t.Logf("the program has %d lines in main, %d import of this module, and %d bytes", lines, imports, info.Size())
	if lines == 0 || lines > maxMainLines || imports != 1 || info.Size() > maxBinarySize {
		r.t.Errorf("want at most %d lines, one import, and at most %d bytes", maxMainLines, maxBinarySize)
	}
	r.runCommand("! go run -tags nosim .", "the pin: it is empty; .* --pin >production.json")
	r.runCommand("cp claviger.json production.json && ! go run -tags nosim .",
		"claviger: invalid configuration: the pin: .* built without the simulator")

	// A clone lacks the development pin. It compiles, and runs after one command.
	r.runCommand("rm claviger.json && ! go run .", "run 'claviger init seal \\.'")
	r.runCommand("claviger init seal . && go run .", "contains: two chairs")
}

func followState(r *pageReader) {
	r.installPackages(fromCheckout())
	r.followPage("docs/tutorials/state.md")
	r.runCommand("rm orders/data/counter.state && ! go run -C orders .", "not the newest state: the blob is missing")
	r.runCommand("! "+ordersAgent+"-- python3 counter.py", `Error: stale: .*--accept`)
}
